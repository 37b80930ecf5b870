//! A retry of the gateway never executes a write to a Quartet service twice.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use reqwest::RequestBuilder;

use crate::support::proxy::{Proxy, route};
use crate::support::{Backend, Reply, gateway, http, problem};

/// In a script, closes the connection without a response.
const LOST: u16 = 0;

/// Starts a node that responds to writes with the statuses in `script`, and otherwise with 200.
async fn node(script: &'static [u16]) -> Backend {
    let writes = AtomicUsize::new(0);
    Backend::start(move |received| {
        let is_write = !received.request_line().starts_with("GET");
        let step = if is_write { script.get(writes.fetch_add(1, Relaxed)) } else { None };
        match step.copied().unwrap_or(200) {
            LOST => Reply::ThenClose(Vec::new()),
            status => {
                let head = format!("HTTP/1.1 {status} X\r\nx-quartet-node: n\r\ncontent-length: 0");
                Reply::Bytes(format!("{head}\r\n\r\n").into_bytes())
            }
        }
    })
    .await
}

/// Returns the `Idempotency-Key` of each write that the node has received.
fn keys(node: &Backend) -> Vec<Option<String>> {
    let mut writes = node.received();
    writes.retain(|request| !request.request_line().starts_with("GET"));
    writes.iter().map(|write| write.header("idempotency-key").pop().map(str::to_owned)).collect()
}

/// Sends one request through a new gateway, whose pool has a connection to the node.
async fn send(
    node: &Backend,
    request: &str,
    change: impl FnOnce(RequestBuilder) -> RequestBuilder,
) -> reqwest::Response {
    let gateway = gateway(&[node]).await;
    http().get(format!("{}/broker/warm", gateway.url)).send().await.unwrap();
    let (method, path) = request.split_once(' ').unwrap();
    let request = http().request(method.parse().unwrap(), format!("{}/broker{path}", gateway.url));
    change(request).send().await.unwrap()
}

#[tokio::test]
async fn all_attempts_of_write_have_same_added_key() {
    for request in ["PUT /v1/kv/a", "DELETE /v1/kv/a", "DELETE /v1/leases/7"] {
        let node = node(&[LOST, 504]).await;
        assert_eq!(send(&node, request, |request| request.body("1")).await.status(), 200);
        let keys = keys(&node);
        assert!(keys[0].is_some(), "{request}");
        assert_eq!(keys, vec![keys[0].clone(); 3], "{request}");
    }
}

#[tokio::test]
async fn write_that_ignores_key_is_not_resent_after_unknown_outcome() {
    for request in [
        "PUT /v1/queues/jobs",
        "DELETE /v1/topics/orders",
        "POST /v1/live/publish/prices",
        "POST /v3/kv/put",
    ] {
        for script in [&[LOST], &[504]] {
            let node = node(script).await;
            let response = send(&node, request, |request| request.header("idempotency-key", "k"));
            assert_eq!(response.await.status(), 504, "{request}");
            assert_eq!(keys(&node).len(), 1, "{request}");
        }
    }
}

#[tokio::test]
async fn rejected_write_is_resent_unless_it_is_for_etcd_api() {
    for (request, status) in [("PUT /v1/queues/jobs", 200), ("POST /v3/kv/put", 503)] {
        let node = node(&[503]).await;
        let response = send(&node, request, |request| request.header("idempotency-key", "k"));
        assert_eq!(response.await.status(), status, "{request}");
    }
}

#[tokio::test]
async fn write_that_cannot_be_retried_gets_no_key() {
    type Change = fn(RequestBuilder) -> RequestBuilder;
    let cases: [(&str, Change); 5] = [
        ("POST /v1/queues/jobs/messages", |request| request),
        ("DELETE /v1/kv/a?prefix=true", |request| request),
        ("PUT /v1/kv/a", |request| request.header("if-match", "1")),
        ("PUT /v1/kv/a", |request| request.header("x-attempt", "2")),
        ("PUT /v1/kv/a", |request| request.body(vec![0; 65 * 1024])),
    ];
    for (request, change) in cases {
        let node = node(&[LOST]).await;
        assert_eq!(send(&node, request, change).await.status(), 504, "{request}");
        assert_eq!(keys(&node), [None], "{request}");
    }
}

#[tokio::test]
async fn write_is_sent_without_added_key_after_rejection_and_then_not_resent() {
    let cases: [(&[u16], u16); 4] =
        [(&[429], 200), (&[503], 200), (&[507], 200), (&[429, LOST], 504)];
    for (script, status) in cases {
        let node = node(script).await;
        let response = send(&node, "PUT /v1/kv/a", |request| request.body("1")).await;
        assert_eq!(response.status(), status, "{script:?}");
        assert!(matches!(keys(&node)[..], [Some(_), None]), "{script:?}");
    }
}

#[tokio::test]
async fn rejection_after_lost_response_is_indeterminate_and_keeps_key() {
    let scripts: [&[u16]; 3] = [&[LOST, 429], &[LOST, 507], &[504, 503, 503]];
    for script in scripts {
        let node = node(script).await;
        let response = send(&node, "PUT /v1/kv/a", |request| request.body("1")).await;
        assert_eq!(problem(response).await.code, "indeterminate", "{script:?}");
        assert!(keys(&node).iter().all(Option::is_some), "{script:?}");
    }
}

#[tokio::test]
async fn write_through_route_to_quartet_node_is_not_resent() {
    let node = node(&[LOST]).await;
    let proxy = Proxy::start(&route("consul", "/kv", &node, "strip_prefix = true")).await;
    assert_eq!(proxy.status("/kv/v1/kv/a", "").await, 200);
    let response = http().put(proxy.url("/kv/v1/kv/a")).body("1").send().await.unwrap();
    assert_eq!(problem(response).await.code, "indeterminate");
    assert_eq!(keys(&node), [None]);
}

//! A public listener in front of applications and of services that ignore its mark.

use crate::support::backend::RecordedRequest;
use crate::support::proxy::{Proxy, route};
use crate::support::{Backend, Reply, http};

async fn public_proxy(backend: &Backend) -> (Proxy, tempfile::NamedTempFile) {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    let routes = route("app", "/app", backend, "strip_prefix = true");
    let proxy = Proxy::start_with(&routes, |config, options| {
        config.auth.tokens_file = tokens.path().to_str().unwrap().to_owned();
        config.base.listen = "127.0.0.1:0".parse().unwrap();
        config.base.peer_listen = config.base.listen;
        options.use_configured_addresses = true;
        options.extensions.extra_listen = vec!["0.0.0.0:0".to_owned()];
    })
    .await;
    (proxy, tokens)
}

async fn post(proxy: &Proxy, path: &str) -> u16 {
    http().post(proxy.url(path)).body("1").send().await.unwrap().status().as_u16()
}

fn node_reply(status: &str) -> Reply {
    let head = format!("HTTP/1.1 {status}\r\nx-quartet-node: n\r\ncontent-length: 0\r\n\r\n");
    Reply::Bytes(head.into())
}

fn is_probe(request: &RecordedRequest) -> bool {
    request.head.contains("exposure probe")
}

#[tokio::test]
async fn application_receives_marked_requests_and_no_probe() {
    let app = Backend::always("ok").await;
    let (proxy, _tokens) = public_proxy(&app).await;
    assert_eq!(post(&proxy, "/app/v1/orders").await, 200);
    for forged in ["x-quartet-public: 1\r\n", "connection: x-quartet-public\r\n"] {
        assert_eq!(proxy.status("/app/socket.io/", forged).await, 200);
    }
    assert_eq!(post(&proxy, "/app/v1/queues").await, 200);
    assert_eq!(app.received().len(), 4);
    for request in app.received() {
        assert_eq!(request.header("x-quartet-public"), [app.address.port().to_string()]);
    }
}

#[tokio::test]
async fn application_with_path_of_service_is_served_although_it_ignores_probe() {
    let app =
        Backend::start(
            |request| {
                if is_probe(request) { Reply::Bytes(Vec::new()) } else { Reply::ok("") }
            },
        )
        .await;
    let (proxy, _tokens) = public_proxy(&app).await;
    for _ in 0..3 {
        assert_eq!(post(&proxy, "/app/v1/batch").await, 200);
    }
    assert_eq!(app.received().len(), 1 + 3);
}

#[tokio::test]
async fn older_service_without_authentication_receives_no_write() {
    for path in ["/v1/kv/a", "/v1/%6bv/a", "/v3/kv/put", "/etcdserverpb.KV/Put", "/peer/v1/a"] {
        let service = Backend::start(|_| node_reply("200 OK")).await;
        let (proxy, _tokens) = public_proxy(&service).await;
        assert_eq!(post(&proxy, &format!("/app{path}")).await, 403, "{path}");
        assert!(service.received().iter().all(is_probe), "{path}");
    }
}

#[tokio::test]
async fn response_of_older_service_is_passed_on_only_if_it_authenticates() {
    for (anonymous, expected) in [("200 OK", 403), ("401 Unauthorized", 200)] {
        let service = Backend::start(move |request| {
            node_reply(if is_probe(request) { anonymous } else { "200 OK" })
        })
        .await;
        let (proxy, _tokens) = public_proxy(&service).await;
        for path in ["/app/v1/kv/a", "/app/metrics", "/app/v1/kv/a"] {
            assert_eq!(proxy.status(path, "").await, expected, "{path}");
        }
    }
}

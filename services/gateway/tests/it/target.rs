//! Validation of the request target and `Host` before routing (rows T1 to T5 of the proxy
//! checklist).

use crate::support::raw::{exchange, get, status};
use crate::support::{Backend, gateway, http, problem};

#[tokio::test]
async fn t1_missing_duplicate_or_malformed_host_is_rejected() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    for hosts in [
        "",
        "host: a\r\nhost: a\r\n",
        "host: a\r\nhost: b\r\n",
        "host: a b\r\n",
        "host: u@a\r\n",
        "host:\r\n",
        "host: a/b\r\n",
        "host: a:port\r\n",
    ] {
        let request = format!("GET /broker/x HTTP/1.1\r\nconnection: close\r\n{hosts}\r\n");
        let response = exchange(&gateway.url, request).await;
        assert_eq!(status(&response), 400, "{hosts:?}: {response}");
        assert!(response.contains("application/problem+json"), "{hosts:?}: {response}");
    }
    assert!(backend.received().is_empty());
    let old = exchange(&gateway.url, "GET /broker/x HTTP/1.0\r\n\r\n").await;
    assert_eq!(status(&old), 200);
    assert_eq!(backend.only_request().header("host"), [backend.address.to_string()]);
}

#[tokio::test]
async fn t2_absolute_target_overrides_host_header() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let request =
        "GET http://real.test/broker/x?q HTTP/1.1\r\nhost: other.test\r\nconnection: close\r\n\r\n";
    assert_eq!(status(&exchange(&gateway.url, request).await), 200);
    let received = backend.only_request();
    assert_eq!(received.request_line(), "GET /x?q HTTP/1.1");
    assert_eq!(received.header("host"), ["real.test"]);
    assert_eq!(received.header("x-forwarded-host"), ["real.test"]);
}

#[tokio::test]
async fn t3_dot_segments_are_rejected_and_other_paths_forwarded_verbatim() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    for bad in ["/broker/../replica/x", "/broker/a/%2e%2E/b", "/broker/./a", "/broker/.."] {
        let response = exchange(&gateway.url, get(bad, "")).await;
        assert_eq!(status(&response), 400, "{bad}: {response}");
    }
    for elsewhere in ["/%62roker/x", "//broker/x", "/Broker/x", "/brokers/x"] {
        let response = exchange(&gateway.url, get(elsewhere, "")).await;
        assert_eq!(status(&response), 404, "{elsewhere}: {response}");
    }
    assert!(backend.received().is_empty());
    // Keys of Quartet's services may contain any bytes, so their paths are forwarded byte for byte.
    for (index, rest) in
        ["/v1/kv//a%2Fb%00%5c", "/a%2eb/c..d", "/x?a=../b&c=%ff"].iter().enumerate()
    {
        let response = exchange(&gateway.url, get(&format!("/broker{rest}"), "")).await;
        assert_eq!(status(&response), 200, "{response}");
        assert_eq!(backend.received()[index].request_line(), format!("GET {rest} HTTP/1.1"));
    }
}

#[tokio::test]
async fn t4_underscore_header_passes_unless_gateway_sets_it() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    for name in ["x_forwarded_for", "x-forwarded_prefix", "transfer_encoding", "x_deadline_ms"] {
        let response = exchange(&gateway.url, get("/broker/x", &format!("{name}: 1\r\n"))).await;
        assert_eq!(status(&response), 400);
        assert!(response.contains(name), "{response}");
    }
    exchange(&gateway.url, get("/broker/x", "x-attr-order_id: 5\r\n")).await;
    assert_eq!(backend.only_request().header("x-attr-order_id"), ["5"]);
}

#[tokio::test]
async fn t5_connect_is_rejected() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let target = backend.address;
    let request =
        format!("CONNECT {target} HTTP/1.1\r\nhost: {target}\r\nconnection: close\r\n\r\n");
    let mut raw = crate::support::raw::RawClient::connect(&gateway.url).await;
    raw.send(request).await;
    let response = raw.read_to_end().await;
    assert_eq!(status(&response), 405, "{response}");
    assert!(response.contains("allow: GET, HEAD, POST"), "{response}");
    assert!(response.contains("\"code\":\"method-not-allowed\""), "{response}");
    assert_eq!(backend.connections(), 0);
}

#[tokio::test]
async fn unmatched_path_returns_404_listing_service_prefixes() {
    let gateway = gateway(&[]).await;
    for path in ["/nowhere", "/v1/nothing", "/v1/kv/a"] {
        let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
        assert_eq!(response.status(), 404, "{path}");
        let problem = problem(response).await;
        assert_eq!(problem.code, "route-not-found", "{path}");
        assert!(problem.detail.contains("/broker/"), "{}", problem.detail);
        assert!(problem.trace_id.is_some());
    }
}

#[tokio::test]
async fn service_without_endpoints_returns_503_with_remedy() {
    let gateway = gateway(&[]).await;
    let response = http().get(format!("{}/replica/v1/kv/a", gateway.url)).send().await.unwrap();
    assert_eq!(response.status(), 503);
    assert!(response.headers().contains_key("retry-after"));
    let problem = problem(response).await;
    assert_eq!(problem.code, "no-endpoint");
    assert!(problem.detail.contains("quartet/services/replica/"), "{}", problem.detail);
    assert!(problem.detail.contains("[upstreams.replica]"), "{}", problem.detail);
}

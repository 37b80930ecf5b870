//! The PROXY protocol. `scripts/test-proxy` tests it with HAProxy.

use serde_json::json;

use crate::support::Backend;
use crate::support::proxy::{Proxy, route};
use crate::support::raw::{RawClient, exchange, get, status};

async fn start(routes: &str, trusted: &str) -> Proxy {
    Proxy::start_with(routes, |config, options| {
        config.base.limits.max_connections = 100;
        config.base.limits.address_share = 0.02;
        let settings = json!({ "proxy_protocol": { "trusted": [trusted] } });
        options.extensions = options.extensions.clone().with_service(&settings);
    })
    .await
}

fn header(client: &str) -> String {
    format!("PROXY TCP4 {client} 192.0.2.1 4711 80\r\n")
}

#[tokio::test]
async fn route_and_access_log_see_client_of_trusted_load_balancer() {
    let backend = Backend::always("ok").await;
    let routes = route("app", "/", &backend, "auth.allow = ['203.0.113.0/24']");
    let proxy = start(&routes, "127.0.0.0/8").await;
    let send = async |header: String, path: &str| {
        let request = header + &get(path, "x-forwarded-for: 203.0.113.99\r\n");
        status(&exchange(&proxy.gateway.url, request).await)
    };
    assert_eq!(send(header("203.0.113.7"), "/allowed").await, 200);
    assert_eq!(backend.only_request().header("x-forwarded-for"), ["203.0.113.7"]);
    assert_eq!(proxy.logged("/allowed").await["client"], "203.0.113.7");
    assert_eq!(send(header("198.51.100.7"), "/other").await, 403);
    assert_eq!(send("PROXY UNKNOWN\r\n".to_owned(), "/local").await, 403);
    assert_eq!(send(String::new(), "/direct").await, 403);

    // The load balancer's client cannot add a header of its own.
    assert_eq!(send(header("198.51.100.8") + &header("203.0.113.7"), "/forged").await, 400);
    assert_eq!(proxy.logged("").await["client"], "198.51.100.8");
}

#[tokio::test]
async fn header_of_untrusted_peer_is_malformed_request() {
    let backend = Backend::always("ok").await;
    let proxy = start(&route("app", "/", &backend, ""), "10.0.0.0/8").await;
    let response = exchange(&proxy.gateway.url, header("203.0.113.7") + &get("/", "")).await;
    assert_eq!(status(&response), 400);
    assert!(backend.received().is_empty());
}

#[tokio::test]
async fn connection_limit_applies_to_each_client() {
    let backend = Backend::always("ok").await;
    let proxy = start(&route("app", "/", &backend, ""), "127.0.0.1").await;
    let mut open = Vec::new();
    for (client, expected) in [(1, 200), (1, 200), (1, 429), (2, 200), (3, 200)] {
        let mut raw = RawClient::connect(&proxy.gateway.url).await;
        raw.send(header(&format!("203.0.113.{client}")) + "GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            .await;
        assert_eq!(status(&raw.read_head().await), expected, "client {client}");
        open.push(raw);
    }
}

#[tokio::test]
async fn header_may_arrive_in_parts_but_not_stall_or_be_malformed() {
    let backend = Backend::always("ok").await;
    let proxy = start(&route("app", "/", &backend, ""), "127.0.0.1").await;
    let mut stalled = RawClient::connect(&proxy.gateway.url).await;
    stalled.send("PROXY TCP4 203").await;
    let mut abandoned = RawClient::connect(&proxy.gateway.url).await;
    abandoned.send("PRO").await;
    drop(abandoned);

    let mut slow = RawClient::connect(&proxy.gateway.url).await;
    for part in header("203.0.113.7").as_bytes().chunks(3) {
        slow.send(part).await;
        tokio::task::yield_now().await;
    }
    slow.send(get("/slow", "")).await;
    assert_eq!(status(&slow.read_to_end().await), 200);
    assert_eq!(proxy.logged("/slow").await["client"], "203.0.113.7");

    assert_eq!(exchange(&proxy.gateway.url, header("a.b.c.d") + &get("/", "")).await, "");
    assert_eq!(stalled.read_to_end().await, "");
    let metrics = proxy.metrics().await;
    for outcome in ["proxied", "invalid", "timeout", "closed"] {
        let series = format!("proxy_protocol_connections_total{{outcome=\"{outcome}\"}} 1\n");
        assert!(metrics.contains(&series), "{series}");
    }
}

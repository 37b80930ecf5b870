//! Ordinary requests that must reach the upstream: encoded slashes, underscores and path prefixes.

use serde_json::{Value, json};

use crate::routes::{get, put, shop};
use crate::support::raw::{self, exchange, status};
use crate::support::{Backend, gateway_with, http};

#[tokio::test]
async fn t3_encoded_slash_passes_unless_decoding_changes_route() {
    let backend = Backend::always("ok").await;
    let (_etcd, gateway) = shop(&backend, json!({})).await;
    put(&gateway, "admin", &backend, json!({"match": {"path_prefix": "/shop/admin"}})).await;
    put(&gateway, "all", &backend, json!({"match": {"path_prefix": "/"}})).await;
    for bad in ["/shop/admin%2Fx", "/shop/%2Fadmin", "/shop/a%2F..%2Fb", "/shop%2fx", "/v1%2Fx"] {
        assert_eq!(status(&exchange(&gateway.url, raw::get(bad, "")).await), 400, "{bad}");
    }
    for (index, good) in ["/shop/@a%2Fb", "/shop/@a%2fb?c", "/shop/q/%2F/x"].iter().enumerate() {
        assert_eq!(status(&exchange(&gateway.url, raw::get(good, "")).await), 200, "{good}");
        assert_eq!(backend.received()[index].request_line(), format!("GET {good} HTTP/1.1"));
    }
}

#[tokio::test]
async fn t4_underscore_header_is_rejected_only_where_route_uses_it() {
    let backend = Backend::always("ok").await;
    let rewrite = json!({"request_headers": {"set": {"x-user": "guest"}}});
    let policy = json!({"rate_limit": {"requests": 100, "by": {"header": "X-Api-Key"}}});
    let (_etcd, gateway) = shop(&backend, json!({"rewrite": rewrite, "policy": policy})).await;
    let matches = json!({"path_prefix": "/shop", "headers": {"x-canary": "1", "tenant_id": "*"}});
    put(&gateway, "canary", &backend, json!({"match": matches})).await;
    put(&gateway, "other", &backend, json!({"match": {"path_prefix": "/other"}})).await;
    let send = async |path: &str, name: &str| {
        get(&gateway, path).header(name, "1").send().await.unwrap().status()
    };
    for name in ["x_user", "x_api_key", "x_canary"] {
        assert_eq!(send("/shop", name).await, 400, "{name}");
        assert_eq!(send("/other", name).await, 200, "{name}");
    }
    assert_eq!(send("/shop", "tenant_id").await, 200);
}

#[tokio::test]
async fn h6_strip_prefix_replaces_forwarded_prefix_of_client() {
    let backend = Backend::always("ok").await;
    let (_etcd, gateway) = shop(&backend, json!({"strip_prefix": true})).await;
    put(&gateway, "other", &backend, json!({"match": {"path_prefix": "/other"}})).await;
    for path in ["/shop/x", "/other/x"] {
        get(&gateway, path).header("x-forwarded-prefix", "/forged").send().await.unwrap();
    }
    let received = backend.received();
    assert_eq!(received[0].header("x-forwarded-prefix"), ["/shop"]);
    assert!(received[1].header("x-forwarded-prefix").is_empty());
}

#[tokio::test]
async fn h6_forwarded_prefix_is_kept_only_from_trusted_proxy() {
    for (trusted, outer) in [("127.0.0.1", "/api"), ("192.0.2.1", "")] {
        let backend = Backend::always("ok").await;
        let gateway =
            gateway_with(&[&backend], |config| config.trusted_proxies = vec![trusted.into()]).await;
        let send = |path| get(&gateway, path).header("x-forwarded-prefix", "/api").send();
        send("/broker/x").await.unwrap();
        assert_eq!(
            backend.only_request().header("x-forwarded-prefix"),
            [format!("{outer}/broker")]
        );
        let index: Value = send("/").await.unwrap().json().await.unwrap();
        assert_eq!(index["links"]["docs"], format!("{outer}/docs"));
    }
}

#[tokio::test]
async fn proxied_health_path_is_limited_and_measured() {
    let backend = Backend::always("ok").await;
    let (_etcd, gateway) = shop(&backend, json!({"match": {"path_prefix": "/health"}})).await;
    let request = http().get(format!("{}/health", gateway.url)).header("x-deadline-ms", "0");
    assert_eq!(request.send().await.unwrap().status(), 504);
    let metrics = get(&gateway, "/metrics").send().await.unwrap().text().await.unwrap();
    let is_counted = |line: &str| line.starts_with("http_server_") && line.contains("\"504\"");
    assert!(metrics.lines().any(is_counted), "{metrics}");
}

//! What a route leaves unchanged, and the settings that applications need.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::{BreakerState, EndpointHealth};
use testkit::eventually;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::span_details::Traced;
use crate::support::proxy::{Proxy, route};
use crate::support::raw::{RawClient, exchange, get, status};
use crate::support::{Backend, Reply, http, upstream};

#[tokio::test]
async fn application_keeps_its_response_headers() {
    let own = "x-trace-id: own\r\nlocation: http://app/v1/a\r\ncontent-security-policy: own\r\n";
    let reply = format!("HTTP/1.1 302 Found\r\n{own}content-length: 0\r\n\r\n");
    let backend = Backend::start(move |_| Reply::Bytes(reply.clone().into())).await;
    let proxy = Proxy::start(&route("app", "/", &backend, "")).await;
    let response = proxy.get("/a?dry_run=true", "origin: https://other.test\r\n").await;
    for line in own.lines() {
        let name = line.split(' ').next().unwrap();
        assert!(response.contains(line) && response.matches(name).count() == 1, "{response}");
    }
}

#[tokio::test]
async fn server_span_has_client_address() {
    let backend = Backend::always("ok").await;
    let routes = route("app", "/", &backend, "");
    let proxy =
        Proxy::start_with(&routes, |config, _| config.trusted_proxies = vec!["127.0.0.1".into()])
            .await;
    let request = http().get(proxy.url("/a")).header("x-forwarded-for", "203.0.113.7");
    let traced = Traced::send(request, 2).await;
    assert_eq!(traced.of_kind("server")[0].attributes["client.address"], "203.0.113.7");
}

#[tokio::test]
async fn cut_response_resets_http10_connection_and_is_counted() {
    let cut = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n";
    let backend = Backend::start(|received| match received.index {
        0 => Reply::ThenClose([&cut[..], b"0\r\n\r\n"].concat()),
        _ => Reply::ThenClose(cut.to_vec()),
    })
    .await;
    let proxy = Proxy::start(&route("app", "/", &backend, "")).await;
    for (path, is_complete) in [("/whole", true), ("/cut", false)] {
        let mut stream = TcpStream::connect(proxy.gateway.context.listen).await.unwrap();
        stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        assert_eq!(stream.read_to_end(&mut Vec::new()).await.is_ok(), is_complete, "{path}");
    }
    assert_eq!(proxy.logged("/cut").await["code"], "bad-gateway");
    let series = r#"gateway_responses_truncated_total{service="route:app"} 1"#;
    assert!(proxy.metrics().await.contains(series));
}

#[tokio::test]
async fn body_limit_of_route_replaces_that_of_gateway() {
    let backend = Backend::always("ok").await;
    let routes =
        [("large", "max_body_bytes = 300000"), ("small", "max_body_bytes = 10"), ("plain", "")];
    let routes = routes.map(|(name, limit)| route(name, &format!("/{name}"), &backend, limit));
    let proxy = Proxy::start_with(&routes.concat(), |config, _| {
        config.base.limits.max_body_bytes = 100_000
    })
    .await;
    for (path, limit) in [("/large", 300_000), ("/small", 10), ("/plain", 100_000)] {
        for (len, expected) in [(limit, 200), (limit + 1, 413)] {
            let body = "x".repeat(len);
            let head = format!("POST {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n");
            let declared = format!("{head}content-length: {len}\r\n\r\n{body}");
            let chunked =
                format!("{head}transfer-encoding: chunked\r\n\r\n{len:x}\r\n{body}\r\n0\r\n\r\n");
            for request in [declared, chunked] {
                assert_eq!(
                    status(&exchange(&proxy.gateway.url, request).await),
                    expected,
                    "{path} {len}"
                );
            }
        }
    }
}

#[tokio::test]
async fn route_may_wait_longer_than_gateway_timeouts() {
    let head = Arc::new(Notify::new());
    let tail = Arc::new(Notify::new());
    let start = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\no".to_vec();
    let chunks = vec![(start, Arc::clone(&head)), (b"k".to_vec(), Arc::clone(&tail))];
    let backend = Backend::start(move |_| Reply::Chunks(chunks.clone())).await;
    let proxy = Proxy::start(&route("app", "/", &backend, "policy.timeout_ms = 900000")).await;
    let mut client = RawClient::connect(&proxy.gateway.url).await;
    client.send(get("/a", "")).await;
    eventually("the request arrives", async || backend.received().pop()).await;
    for (part, end) in [(head, "\r\n\r\no"), (tail, "k")] {
        for _ in 0..80 {
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        part.notify_one();
        client.read_until(end).await;
    }
}

#[tokio::test]
async fn exact_path_precedes_prefix_and_matches_nothing_below() {
    let exact = Backend::always("exact").await;
    let rest = Backend::always("rest").await;
    let routes = route("a", "/page", &rest, "") + &route("b", "/page", &exact, "exact_path = true");
    let proxy = Proxy::start(&routes).await;
    for (path, body) in
        [("/page", "exact"), ("/page?a", "exact"), ("/page/", "rest"), ("/page/a", "rest")]
    {
        assert!(proxy.get(path, "").await.ends_with(body), "{path}");
    }
}

#[tokio::test]
async fn lenient_route_forwards_empty_segments_and_backslashes_but_no_dot_segments() {
    let backend = Backend::always("ok").await;
    let routes =
        route("a", "/lenient", &backend, "lenient_paths = true") + &route("b", "/", &backend, "");
    let proxy = Proxy::start(&routes).await;
    for rest in ["/https://a.test/b", "/DOMAIN%5Cuser", "/a\\b"] {
        assert_eq!(proxy.status(&format!("/lenient{rest}"), "").await, 200);
        assert_eq!(
            backend.received().pop().unwrap().request_line(),
            format!("GET /lenient{rest} HTTP/1.1")
        );
        assert_eq!(proxy.status(&format!("/strict{rest}"), "").await, 400);
    }
    for path in ["/lenient/..%5ca", "/lenient/..\\a", "/lenient//../a", "/lenient/%00"] {
        assert_eq!(proxy.status(path, "").await, 400, "{path}");
    }
}

fn sticky_route(backends: &[Backend], sticky: &str) -> String {
    let urls: Vec<_> = backends.iter().map(|backend| &backend.url).collect();
    format!("[routes.app]\nmatch.path_prefix = '/'\nendpoints = {urls:?}\nsticky = {sticky}\n")
}

async fn three_backends() -> Vec<Backend> {
    vec![Backend::always("0").await, Backend::always("1").await, Backend::always("2").await]
}

#[tokio::test]
async fn sticky_header_keeps_client_on_one_endpoint_under_load() {
    let backends = three_backends().await;
    let proxy = Proxy::start(&sticky_route(&backends, "{ header = 'x-user' }")).await;
    let served = async |user: usize| proxy.get("/", &format!("x-user: {user}\r\n")).await.pop();
    let of_one = futures_util::future::join_all((0..60).map(|_| served(0))).await;
    assert_eq!(BTreeSet::from_iter(of_one).len(), 1);
    let of_all = futures_util::future::join_all((0..60).map(served)).await;
    assert_eq!(BTreeSet::from_iter(of_all).len(), 3);
}

#[tokio::test]
async fn cookie_holds_on_every_gateway_and_moves_when_its_endpoint_fails() {
    let mut backends = three_backends().await;
    let sticky = "{ cookie = 'node', max_age_seconds = 60 }";
    let first = Proxy::start(&sticky_route(&backends[..1], sticky)).await;
    let second = Proxy::start(&sticky_route(&backends, sticky)).await;
    let cookie_of = |response: &str| {
        let value = response.lines().find_map(|line| line.strip_prefix("set-cookie: "))?;
        assert!(value.ends_with("; Path=/; HttpOnly; SameSite=Lax; Max-Age=60"), "{value}");
        Some(format!("cookie: a=b; {}\r\n", value.split(';').next()?))
    };
    let cookie = cookie_of(&first.get("/", "cookie: node=invalid\r\n").await).unwrap();
    for _ in 0..20 {
        let response = second.get("/", &cookie).await;
        assert!(response.ends_with('0') && cookie_of(&response).is_none(), "{response}");
    }
    drop(backends.remove(0));
    let mut moved = second.get("/", &cookie).await;
    let cookie = cookie_of(&moved).unwrap();
    let endpoint = moved.pop();
    for _ in 0..20 {
        assert_eq!(second.get("/", &cookie).await.pop(), endpoint);
    }
}

#[tokio::test]
async fn only_listed_statuses_open_breaker() {
    let backend =
        Backend::start(|request| Reply::status(&format!("{} X", &request.head[5..8]), "")).await;
    let settings =
        "failure_statuses = [500]\npolicy = { retries = 0, breaker.open_min_ms = 600000 }";
    let proxy = Proxy::start(&route("app", "/", &backend, settings)).await;
    for (code, state) in [(503, BreakerState::Closed), (500, BreakerState::Open)] {
        for _ in 0..5 {
            assert_eq!(proxy.status(&format!("/{code}"), "").await, code);
        }
        assert_eq!(upstream(&proxy.gateway, "route:app").await.endpoints[0].breaker, state);
    }
}

#[tokio::test]
async fn health_check_has_host_and_headers_of_route_and_its_own_statuses() {
    let backend = Backend::start(|received| match received.index {
        0..3 => Reply::status("401 Unauthorized", ""),
        _ => Reply::ok(""),
    })
    .await;
    let settings = "match.host = 'shop.test'\nrewrite.request_headers.set.x-key = 'k'\n\
                    health_path = '/up'\nhealth_check = { interval_ms = 100, statuses = [401] }";
    let proxy = Proxy::start(&route("app", "/", &backend, settings)).await;
    eventually("the status 200 fails the check", async || {
        let endpoint = upstream(&proxy.gateway, "route:app").await.endpoints.remove(0);
        let is_ejected = endpoint.health == EndpointHealth::Ejected;
        endpoint.last_failure.filter(|cause| is_ejected && cause.contains("200 OK"))
    })
    .await;
    let check = &backend.received()[0];
    assert_eq!((check.header("host"), check.header("x-key")), (vec!["shop.test"], vec!["k"]));
}

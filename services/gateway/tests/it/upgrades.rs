//! Protocol upgrades such as WebSocket (rows U1 to U3 of the proxy checklist).

use testkit::eventually;

use crate::support::proxy::Proxy;
use crate::support::raw::{RawClient, get, status};
use crate::support::{Backend, Reply, gateway, gateway_with, upstream};

const UPGRADE: &str = "GET /broker/ws HTTP/1.1\r\nhost: gw.test\r\nconnection: keep-alive, Upgrade\r\n\
                       upgrade: websocket\r\nsec-websocket-key: x\r\n\r\n";

pub(crate) fn switch(protocol: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: {protocol}\r\n\
         sec-websocket-accept: y\r\n\r\n"
    )
    .into_bytes()
}

#[tokio::test]
async fn u1_bytes_flow_both_ways_after_accepted_upgrade() {
    let backend = Backend::start(|_| Reply::ThenEcho(switch("WebSocket"))).await;
    let gateway = gateway(&[&backend]).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send(UPGRADE).await;
    let head = raw.read_head().await;
    assert_eq!(status(&head), 101);
    for header in ["connection: upgrade", "upgrade: WebSocket", "sec-websocket-accept: y"] {
        assert!(head.contains(header), "{header}: {head}");
    }
    for message in ["first.", "\u{0}\u{1}GET / HTTP/1.1\r\n\r\n."] {
        raw.send(message).await;
        assert_eq!(raw.read_until(".").await, message.split_inclusive('.').next().unwrap());
        if message.len() > 10 {
            raw.read_until(".").await;
        }
    }
    let received = backend.only_request();
    assert_eq!(received.header("connection"), ["upgrade"]);
    assert_eq!(received.header("upgrade"), ["websocket"]);
    assert_eq!(received.header("sec-websocket-key"), ["x"]);
    drop(raw);
    eventually("the tunnel ends with the client", async || {
        (upstream(&gateway, "broker").await.endpoints[0].pool.open == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn u1_connection_stays_http_without_101() {
    let backend = Backend::always("no tunnel").await;
    let gateway = gateway(&[&backend]).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send(UPGRADE).await;
    assert_eq!(status(&raw.read_until("no tunnel").await), 200);
    // In CVE-2026-2833, another proxy passed these bytes to the upstream unparsed.
    raw.send(get("/nowhere", "")).await;
    assert_eq!(status(&raw.read_to_end().await), 404);
    assert_eq!(backend.received().len(), 1);
}

#[tokio::test]
async fn u2_unrequested_protocol_switch_returns_502() {
    let backend = Backend::start(|_| Reply::ThenEcho(switch("other"))).await;
    let gateway = gateway(&[&backend]).await;
    for request in [UPGRADE.to_owned(), get("/broker/x", "")] {
        let mut raw = RawClient::connect(&gateway.url).await;
        raw.send(request).await;
        assert_eq!(status(&raw.read_head().await), 502);
    }
    assert_eq!(backend.received().len(), 2, "nothing is retried");
    eventually("the upstream connections are closed", async || {
        (upstream(&gateway, "broker").await.endpoints[0].pool.open == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn u3_upgrade_is_not_retried_and_idle_tunnel_is_closed() {
    let backend = Backend::start(|received| match received.index {
        0 => Reply::status("503 Service Unavailable", ""),
        _ => Reply::ThenEcho(switch("websocket")),
    })
    .await;
    let gateway = gateway_with(&[&backend], |config| config.idle_timeout_seconds = 1).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send(UPGRADE).await;
    assert_eq!(status(&raw.read_head().await), 503);
    assert_eq!(backend.received().len(), 1);
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send(UPGRADE).await;
    assert_eq!(status(&raw.read_head().await), 101);
    assert_eq!(
        raw.read_to_end().await,
        String::from_utf8_lossy(b"\x88\x02\x03\xe9"),
        "Close, 1001"
    );
}

/// A client that could tunnel HTTP/2 to the upstream would bypass every route.
#[tokio::test]
async fn u2_upgrade_to_protocol_that_carries_requests_is_not_forwarded() {
    for protocol in ["h2c", "H2C", "websocket, h2c", "HTTP/2.0", "TLS/1.2"] {
        let backend = Backend::start(move |received| match received.header("upgrade").is_empty() {
            true => Reply::ok("no tunnel"),
            false => Reply::ThenEcho(switch(protocol)),
        })
        .await;
        let gateway = gateway(&[&backend]).await;
        let headers = format!("upgrade: {protocol}\r\nhttp2-settings: AAMAAABkAAQAoAAA\r\n");
        let request = "GET /broker/x HTTP/1.1\r\nhost: gw.test\r\nconnection: upgrade\r\n";
        let mut raw = RawClient::connect(&gateway.url).await;
        raw.send(format!("{request}{headers}\r\n")).await;
        assert_eq!(status(&raw.read_head().await), 200, "{protocol}");
        assert!(backend.only_request().header("http2-settings").is_empty(), "{protocol}");
    }
}

#[tokio::test]
async fn u1_upgrade_with_zero_content_length_is_accepted() {
    let backend = Backend::start(|_| Reply::ThenEcho(switch("tcp"))).await;
    let gateway = gateway(&[&backend]).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    let attach = "POST /broker/attach HTTP/1.1\r\nhost: gw.test\r\nconnection: upgrade\r\n\
                  upgrade: tcp\r\ncontent-length: 0\r\n\r\n";
    raw.send(attach).await;
    assert_eq!(status(&raw.read_head().await), 101);
    raw.send("echo.").await;
    assert_eq!(raw.read_until(".").await, "echo.");
}

#[tokio::test]
async fn upgrade_sets_and_honors_session_cookie() {
    let mut backends = Vec::new();
    for _ in 0..3 {
        backends.push(Backend::start(|_| Reply::ThenEcho(switch("websocket"))).await);
    }
    let urls: Vec<_> = backends.iter().map(|backend| &backend.url).collect();
    let proxy = Proxy::start(&format!(
        "[routes.app]\nmatch.path_prefix = '/'\nendpoints = {urls:?}\n\
         policy.balance = 'round_robin'\nsticky.cookie = 'node'"
    ))
    .await;
    let upgrade = async |cookie: &str| {
        let mut raw = RawClient::connect(&proxy.gateway.url).await;
        raw.send(format!(
            "GET /ws HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
             cookie: {cookie}\r\n\r\n"
        ))
        .await;
        let head = raw.read_head().await;
        assert_eq!(status(&head), 101);
        let cookie = head.lines().find_map(|line| line.strip_prefix("set-cookie: "))?;
        cookie.split(';').next().map(str::to_owned)
    };
    let cookie = upgrade("a=b").await.expect("the 101 response sets the cookie");
    for _ in 0..5 {
        assert_eq!(upgrade(&cookie).await, None);
    }
    let served = backends.iter().find(|backend| backend.received().len() == 6).unwrap();
    assert_eq!(proxy.logged("/ws").await["endpoint"], served.address.to_string());
}

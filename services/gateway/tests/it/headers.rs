//! Header forwarding (rows H1 to H9 of the proxy checklist).

use crate::support::raw::{RawClient, exchange, get, status};
use crate::support::{Backend, Reply, gateway, gateway_with, http, http2};

#[tokio::test]
async fn h1_h2_hop_by_hop_headers_are_removed_in_both_directions() {
    let backend = Backend::start(|_| {
        Reply::Bytes(
            b"HTTP/1.1 200 OK\r\nconnection: x-back\r\nconnection: keep-alive\r\nx-back: 1\r\n\
              keep-alive: timeout=9\r\nproxy-authenticate: Basic\r\nx-kept: 2\r\n\
              content-length: 2\r\n\r\nok"
                .to_vec(),
        )
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let request = "GET /broker/x HTTP/1.1\r\nhost: gw.test\r\nconnection: x-one\r\n\
                   connection: close, x-two\r\nx-one: 1\r\nx-two: 2\r\nx-three: 3\r\n\
                   keep-alive: timeout=9\r\nproxy-connection: keep-alive\r\n\
                   proxy-authorization: Basic eA==\r\nupgrade: h2c\r\n\r\n";
    let response = exchange(&gateway.url, request).await;
    let received = backend.only_request();
    for removed in [
        "x-one",
        "x-two",
        "keep-alive",
        "proxy-connection",
        "proxy-authorization",
        "connection",
        "upgrade",
    ] {
        assert!(received.header(removed).is_empty(), "{removed}: {}", received.head);
    }
    assert_eq!(received.header("x-three"), ["3"]);
    for removed in ["x-back", "keep-alive: timeout", "proxy-authenticate"] {
        assert!(!response.contains(removed), "{removed}: {response}");
    }
    assert!(response.contains("x-kept: 2"), "{response}");
}

#[tokio::test]
async fn h3_connection_header_cannot_remove_gateway_headers() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let request = format!(
        "GET /broker/x HTTP/1.1\r\nhost: gw.test\r\n\
         connection: close, x-forwarded-for, authorization, traceparent, host\r\n\
         authorization: Bearer t\r\ntraceparent: {trace}\r\n\r\n"
    );
    let response = exchange(&gateway.url, request).await;
    assert_eq!(status(&response), 200);
    let received = backend.only_request();
    assert_eq!(received.header("x-forwarded-for"), ["127.0.0.1"]);
    assert_eq!(received.header("authorization"), ["Bearer t"]);
    assert_eq!(received.header("host"), ["gw.test"]);
    let [traceparent] = received.header("traceparent")[..] else { panic!("{}", received.head) };
    assert_eq!(traceparent.split('-').nth(1), trace.split('-').nth(1));
    assert!(response.contains("x-trace-id: 0af7651916cd43dd8448eb211c80319c"), "{response}");
}

#[tokio::test]
async fn h4_te_is_reduced_to_trailers_or_removed() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let te = "te: gzip, trailers\r\n";
    exchange(&gateway.url, get("/broker/x", te)).await;
    exchange(&gateway.url, get("/broker/x", "te: gzip\r\n")).await;
    let received = backend.received();
    assert_eq!(received[0].header("te"), ["trailers"]);
    assert!(received[1].header("te").is_empty());
}

#[tokio::test]
async fn h5_trailers_are_forwarded_in_both_directions() {
    let backend = Backend::start(|_| {
        Reply::Bytes(
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\ntrailer: x-sum\r\n\r\n\
              2\r\nok\r\n0\r\nx-sum: 7\r\nconnection: close\r\n\r\n"
                .to_vec(),
        )
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let request = "POST /broker/x HTTP/1.1\r\nhost: gw.test\r\nte: trailers\r\n\
                   connection: te, close\r\ntrailer: x-up\r\ntransfer-encoding: chunked\r\n\r\n\
                   3\r\nabc\r\n0\r\nx-up: 9\r\n\r\n";
    let response = exchange(&gateway.url, request).await;
    let received = backend.only_request();
    assert_eq!(received.header("trailer"), ["x-up"]);
    let body = String::from_utf8(received.body).unwrap();
    assert!(body.ends_with("0\r\nx-up: 9\r\n\r\n"), "{body:?}");
    assert!(response.contains("trailer: x-sum"), "{response}");
    assert!(response.ends_with("0\r\nx-sum: 7\r\n\r\n"), "{response:?}");
}

#[tokio::test]
async fn h6_forwarding_headers_of_untrusted_client_are_replaced() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let claims = "forwarded: for=10.9.9.9\r\nx-forwarded-for: 10.9.9.9\r\nx-real-ip: 10.9.9.9\r\n\
                  x-forwarded-proto: https\r\nx-forwarded-host: evil.test\r\n\
                  x-quartet-forwarded-by: broker-9\r\n";
    exchange(&gateway.url, get("/broker/x", claims)).await;
    let received = backend.only_request();
    assert!(!received.head.contains("10.9.9.9"), "{}", received.head);
    assert!(!received.head.contains("x-quartet-forwarded-by"), "{}", received.head);
    assert_eq!(received.header("x-forwarded-for"), ["127.0.0.1"]);
    assert_eq!(received.header("x-forwarded-host"), ["gw.test"]);
    assert_eq!(received.header("x-forwarded-proto"), ["http"]);
}

#[tokio::test]
async fn h7_oversized_upload_gets_no_100_continue() {
    let backend = Backend::always("ok").await;
    let gateway = gateway_with(&[&backend], |config| {
        config.base.limits.max_body_bytes = 1000;
    })
    .await;
    let post = |len: usize| {
        format!(
            "POST /broker/x HTTP/1.1\r\nhost: gw.test\r\nexpect: 100-continue\r\n\
             connection: close\r\ncontent-length: {len}\r\n\r\n"
        )
    };
    let rejected = exchange(&gateway.url, post(1001)).await;
    assert_eq!(status(&rejected), 413, "{rejected}");
    assert!(!rejected.contains(" 100 "), "{rejected}");
    assert!(backend.received().is_empty());

    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send(post(5)).await;
    assert!(raw.read_head().await.starts_with("HTTP/1.1 100 "));
    raw.send("hello").await;
    assert_eq!(status(&raw.read_to_end().await), 200);
    let received = backend.only_request();
    assert!(received.header("expect").is_empty(), "{}", received.head);
    assert_eq!(received.body, b"hello");
}

#[tokio::test]
async fn h9_encoded_content_is_forwarded_unchanged() {
    let bytes: &[u8] = &[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3, 255, 0, 1];
    let backend = Backend::start(move |_| {
        let head = format!(
            "HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\ncontent-length: {}\r\n\r\n",
            bytes.len()
        );
        Reply::Bytes([head.as_bytes(), bytes].concat())
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let response = http()
        .get(format!("{}/broker/x", gateway.url))
        .header("accept-encoding", "gzip")
        .send()
        .await
        .unwrap();
    assert_eq!(response.headers()["content-encoding"], "gzip");
    assert_eq!(&response.bytes().await.unwrap()[..], bytes);
    assert_eq!(backend.only_request().header("accept-encoding"), ["gzip"]);
}

#[tokio::test]
async fn response_names_serving_node_and_trace() {
    let backend = Backend::start(|received| {
        let trace = received.header("traceparent")[0].split('-').nth(1).unwrap().to_owned();
        Reply::Bytes(
            format!(
                "HTTP/1.1 200 OK\r\nx-quartet-node: broker-7\r\nx-trace-id: {trace}\r\n\
                 content-length: 0\r\n\r\n"
            )
            .into_bytes(),
        )
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    assert_eq!(response.headers()["x-quartet-node"], "broker-7");
    let received = backend.only_request();
    let trace = response.headers().get_all("x-trace-id").iter().collect::<Vec<_>>();
    assert_eq!(trace, [received.header("traceparent")[0].split('-').nth(1).unwrap()]);
    let own = http().get(format!("{}/v1/methods", gateway.url)).send().await.unwrap();
    assert_eq!(own.headers()["x-quartet-node"], "gateway-1");
}

#[tokio::test]
async fn remaining_deadline_is_propagated() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    exchange(&gateway.url, get("/broker/x", "x-deadline-ms: 5000\r\n")).await;
    exchange(&gateway.url, get("/broker/x", "")).await;
    exchange(&gateway.url, get("/broker/x", "accept: text/event-stream\r\n")).await;
    let received = backend.received();
    let remaining = |index: usize| {
        received[index]
            .header("x-deadline-ms")
            .first()
            .map(|remaining| remaining.parse::<u64>().unwrap())
    };
    assert!((1..5000).contains(&remaining(0).unwrap()));
    assert!(
        (1..75_000).contains(&remaining(1).unwrap()),
        "the default applies without a client deadline"
    );
    assert_eq!(remaining(2), None, "an event stream has no deadline");
    let late = exchange(&gateway.url, get("/broker/x", "x-deadline-ms: 0\r\n")).await;
    assert_eq!(status(&late), 504);
    let wrong = exchange(&gateway.url, get("/broker/x", "x-deadline-ms: soon\r\n")).await;
    assert_eq!(status(&wrong), 400);
    assert_eq!(backend.received().len(), 3);
}

#[tokio::test]
async fn f7_http2_cookie_headers_are_joined() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let request = http2().get(format!("{}/broker/x", gateway.url)).header("cookie", "a=1");
    let request = request.header("cookie", "b=2").header("cookie", "c=3");
    assert_eq!(request.send().await.unwrap().status(), 200);
    assert_eq!(backend.only_request().header("cookie"), ["a=1; b=2; c=3"]);
}

#[tokio::test]
async fn response_with_300_headers_is_forwarded() {
    let backend = Backend::start(|_| {
        let lines: String = (0..300).map(|line| format!("x-{line}: 1\r\n")).collect();
        Reply::Bytes(format!("HTTP/1.1 200 OK\r\n{lines}content-length: 2\r\n\r\nok").into())
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    for _ in 0..3 {
        let response = exchange(&gateway.url, get("/broker/x", "")).await;
        assert_eq!(status(&response), 200, "{response}");
        assert!(response.contains("x-299: 1"), "{response}");
    }
}

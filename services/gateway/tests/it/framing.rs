//! Message framing and request smuggling (rows F1 to F8 of the proxy checklist).

use std::convert::Infallible;

use crate::support::backend::response;
use crate::support::raw::{RawClient, exchange, get, status};
use crate::support::{Backend, Reply, gateway, http, http2};

#[tokio::test]
async fn f1_request_with_two_framings_is_forwarded_with_one_and_closes_connection() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let hidden = "0\r\n\r\nGET /broker/hidden HTTP/1.1\r\nhost: gw.test\r\n\r\n";
    let both = [
        "content-length: 5\r\ntransfer-encoding: chunked\r\n",
        "transfer-encoding: chunked\r\ncontent-length: 5\r\n",
    ];
    for (index, framing) in both.into_iter().enumerate() {
        let request =
            format!("POST /broker/shown HTTP/1.1\r\nhost: gw.test\r\n{framing}\r\n{hidden}");
        let response = exchange(&gateway.url, request).await;
        assert!(matches!(status(&response), 200 | 400), "{response}");
        assert_eq!(
            response.matches("HTTP/1.1 ").count(),
            1,
            "a second request was served: {response}"
        );
        let received = backend.received();
        assert!(received.len() <= index + 1, "{received:?}");
        for request in &received {
            assert!(!request.head.contains("hidden"), "{}", request.head);
            let framings =
                request.header("content-length").len() + request.header("transfer-encoding").len();
            assert_eq!(framings, 1, "{}", request.head);
        }
    }
}

#[tokio::test]
async fn f2_transfer_coding_not_ending_in_chunked_is_rejected() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    for (version, coding) in [("1.1", "gzip"), ("1.1", "chunked, gzip"), ("1.0", "chunked")] {
        let request = format!(
            "POST /broker/x HTTP/{version}\r\nhost: gw.test\r\ntransfer-encoding: {coding}\r\n\r\n\
             0\r\n\r\nGET /broker/hidden HTTP/1.1\r\nhost: gw.test\r\n\r\n"
        );
        let response = exchange(&gateway.url, request).await;
        assert_eq!(status(&response), 400, "{coding}: {response}");
        assert_eq!(response.matches("HTTP/1.").count(), 1, "{response}");
    }
    assert!(backend.received().is_empty());
}

#[tokio::test]
async fn f3_conflicting_or_malformed_content_length_is_rejected() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let post = |lengths: &str| {
        format!(
            "POST /broker/x HTTP/1.1\r\nhost: gw.test\r\nconnection: close\r\n{lengths}\r\nhello"
        )
    };
    for bad in [
        "content-length: 5\r\ncontent-length: 6\r\n",
        "content-length: 5, 6\r\n",
        "content-length: +5\r\n",
        "content-length: -5\r\n",
        "content-length: 0x5\r\n",
        "content-length: 5 5\r\n",
        "content-length: five\r\n",
    ] {
        let response = exchange(&gateway.url, post(bad)).await;
        assert_eq!(status(&response), 400, "{bad}: {response}");
    }
    assert!(backend.received().is_empty());
    let twice = post("content-length: 5\r\ncontent-length: 5\r\n");
    assert_eq!(status(&exchange(&gateway.url, twice).await), 200);
    let received = backend.only_request();
    assert_eq!((received.header("content-length"), &received.body[..]), (vec!["5"], &b"hello"[..]));
}

#[tokio::test]
async fn f4_response_with_two_framings_is_read_as_chunked_and_closes_connection() {
    let backend = Backend::start(|_| {
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 3\r\ntransfer-encoding: chunked\r\n\r\n";
        Reply::Bytes(format!("{head}5\r\nhello\r\n0\r\n\r\n").into_bytes())
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    for _ in 0..2 {
        let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(response.headers().get("content-length"), None);
        assert_eq!(response.text().await.unwrap(), "hello");
    }
    assert_eq!(backend.connections(), 2);
}

#[tokio::test]
async fn f5_truncated_response_is_truncated_for_client() {
    let truncated = [
        "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nonly this",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhello\r\n",
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n20\r\nhello",
    ];
    for response in truncated {
        let backend = Backend::start(|_| Reply::ThenClose(response.as_bytes().to_vec())).await;
        let gateway = gateway(&[&backend]).await;
        let reply = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(reply.status(), 200);
        assert!(reply.bytes().await.is_err(), "the truncated body looked complete: {response}");
        let raw = exchange(&gateway.url, get("/broker/x", "")).await;
        assert!(!raw.ends_with("0\r\n\r\n"), "{raw}");
        let reply = http2().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!((reply.version(), reply.status().as_u16()), (http::Version::HTTP_2, 200));
        assert!(reply.bytes().await.is_err(), "the truncated HTTP/2 stream looked complete");
        // A request is never retried once its response has started.
        assert_eq!(backend.received().len(), 3, "{response}");
    }
}

#[tokio::test]
async fn f6_early_response_does_not_turn_body_into_requests() {
    let backend = Backend::start_early(|received| match received.request_line().contains("/x ") {
        true => Reply::ThenClose(response("413 Payload Too Large", "no")),
        false => Reply::ok("after"),
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let hidden = "GET /broker/hidden HTTP/1.1\r\nhost: gw.test\r\n\r\n".repeat(4000);
    let len = hidden.len();
    let mut raw = RawClient::connect(&gateway.url).await;
    let head = format!("POST /broker/x HTTP/1.1\r\nhost: gw.test\r\ncontent-length: {len}\r\n\r\n");
    raw.send(head).await;
    assert_eq!(status(&raw.read_head().await), 413);
    // The gateway either drains the rest of the body or closes the connection. The next request is
    // served only in the first case.
    raw.try_send(hidden).await;
    raw.try_send(get("/broker/after", "")).await;
    let rest = raw.read_to_end().await;
    assert!(rest.matches("HTTP/1.1 ").count() <= 1, "a part of the body was served: {rest}");
    assert!(backend.received().iter().all(|received| !received.head.contains("hidden")));
}

#[tokio::test]
async fn f6_gateway_rejection_does_not_turn_body_into_requests() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let hidden = "GET /broker/hidden HTTP/1.1\r\nhost: gw.test\r\n\r\n".repeat(2000);
    let len = hidden.len();
    let rejected =
        format!("POST /nowhere HTTP/1.1\r\nhost: gw.test\r\ncontent-length: {len}\r\n\r\n{hidden}");
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.try_send(rejected).await;
    let response = raw.read_to_end().await;
    assert_eq!(response.matches("HTTP/1.1 ").count(), 1, "{response}");
    assert_eq!(status(&response), 404);
    assert!(backend.received().is_empty());
}

#[tokio::test]
async fn f7_http_versions_are_translated() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let old = "GET /broker/old HTTP/1.0\r\nhost: old.test\r\n\r\n";
    let response = exchange(&gateway.url, old).await;
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
    assert!(!response.to_ascii_lowercase().contains("transfer-encoding"), "{response}");

    let h2 = http2();
    let body = reqwest::Body::wrap_stream(futures_util::stream::iter(
        ["a", "b"].map(Ok::<_, std::io::Error>),
    ));
    let url = format!("{}/broker/new", gateway.url);
    let response = h2.post(url).body(body).send().await.unwrap();
    assert_eq!((response.version(), response.status().as_u16()), (http::Version::HTTP_2, 200));
    let received = &backend.received()[1];
    assert_eq!(received.request_line(), "POST /new HTTP/1.1");
    assert_eq!(received.header("transfer-encoding"), ["chunked"]);
    assert_eq!(received.header("host"), [gateway.url.strip_prefix("http://").unwrap()]);
    assert_eq!(backend.received()[0].header("host"), ["old.test"]);
}

#[tokio::test]
async fn f7_body_of_unknown_length_is_forwarded_for_any_method() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let request = "GET /broker/search HTTP/1.1\r\nhost: gw.test\r\nconnection: close\r\n\
                   transfer-encoding: chunked\r\n\r\n4\r\nfind\r\n0\r\n\r\n";
    assert_eq!(status(&exchange(&gateway.url, request).await), 200);

    let h2 = http2();
    let body =
        reqwest::Body::wrap_stream(futures_util::stream::iter([Ok::<_, Infallible>("find")]));
    let url = format!("{}/broker/search", gateway.url);
    assert_eq!(h2.get(&url).body(body).send().await.unwrap().status(), 200);
    // A request without a body must not be forwarded as chunked.
    assert_eq!(h2.get(&url).send().await.unwrap().status(), 200);

    let received = backend.received();
    for request in &received[..2] {
        assert_eq!(request.header("transfer-encoding"), ["chunked"]);
        assert_eq!(String::from_utf8_lossy(&request.body), "4\r\nfind\r\n0\r\n\r\n");
    }
    assert!(received[2].header("transfer-encoding").is_empty(), "{}", received[2].head);
}

#[tokio::test]
async fn f8_bodiless_responses_keep_content_length_and_connection() {
    let backend = Backend::start(|received| {
        Reply::Bytes(match received.request_line().split(' ').nth(1).unwrap() {
            "/head" => b"HTTP/1.1 200 OK\r\ncontent-length: 1234\r\n\r\n".to_vec(),
            "/204" => b"HTTP/1.1 204 No Content\r\n\r\n".to_vec(),
            "/304" => b"HTTP/1.1 304 Not Modified\r\netag: \"1\"\r\n\r\n".to_vec(),
            _ => b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nlast".to_vec(),
        })
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    for (method, path, code) in [("HEAD", "head", 200), ("GET", "204", 204), ("GET", "304", 304)] {
        raw.send(format!("{method} /broker/{path} HTTP/1.1\r\nhost: gw.test\r\n\r\n")).await;
        let head = raw.read_head().await;
        assert_eq!(status(&head), code);
        assert_eq!(head.contains("content-length: 1234"), path == "head", "{head}");
    }
    raw.send(get("/broker/last", "")).await;
    let last = raw.read_to_end().await;
    assert!(last.ends_with("\r\n\r\nlast"), "{last}");
    assert_eq!(backend.connections(), 1);
}

#[tokio::test]
async fn non_http_response_returns_502() {
    let backend = Backend::start(|_| Reply::ThenClose(b"SSH-2.0-OpenSSH\r\n".to_vec())).await;
    let gateway = gateway(&[&backend]).await;
    let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    assert_eq!(response.status(), 502);
    assert_eq!(crate::support::problem(response).await.code, "bad-gateway");
}

#[tokio::test]
async fn h8_interim_response_is_not_taken_as_final() {
    let backend = Backend::start(|_| {
        Reply::Bytes(
            b"HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
                .to_vec(),
        )
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.text().await.unwrap(), "ok");
}

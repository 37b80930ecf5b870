//! Responses to malformed, oversized and slow request headers.

use api::headers;
use api::problem::ProblemDetails;

use crate::raw::{REQUEST, Raw, RawResponse};
use crate::running;

#[track_caller]
fn check(response: &RawResponse, status: u16, code: &str) {
    assert_eq!(response.status(), status, "{response:?}");
    assert_eq!(response.header("content-type"), Some(headers::PROBLEM_JSON), "{response:?}");
    assert_eq!(response.header("connection"), Some("close"), "{response:?}");
    assert_eq!(response.header(headers::NODE), Some("trial-1"), "{response:?}");
    assert!(response.header("date").is_some(), "{response:?}");
    let details: ProblemDetails = serde_json::from_str(&response.body).unwrap();
    assert_eq!((details.status, details.code.as_str()), (status, code));
    assert_eq!(details.trace_id.as_deref(), response.header(headers::TRACE_ID));
    assert_eq!(details.trace_id.unwrap().len(), 32);
}

fn malformed() -> Vec<(Vec<u8>, u16, &'static str)> {
    let long = [b"GET / HTTP/1.1\r\nx: ".as_slice(), &[b'y'; 128 * 1024]].concat();
    let target = [b"GET /".as_slice(), &[b'y'; 128 * 1024], b" HTTP/1.1\r\n\r\n"].concat();
    let many = format!("GET / HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(200)).into_bytes();
    let two = b"POST /echo HTTP/1.1\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\nx".to_vec();
    vec![
        (b"GARBAGE\r\n\r\n".to_vec(), 400, "invalid-request"),
        (b"\x16\x03\x01\x00\x05hello".to_vec(), 400, "invalid-request"),
        (b"GET / HTTP/1.1\r\na b: c\r\n\r\n".to_vec(), 400, "invalid-request"),
        (b"POST / HTTP/1.1\r\ntransfer-encoding: gzip\r\n\r\n".to_vec(), 400, "invalid-request"),
        (b"GET /items?match=orders.> HTTP/1.1\r\n\r\n".to_vec(), 400, "invalid-request"),
        (two, 400, "invalid-request"),
        (long, 431, "head-too-large"),
        (target, 414, "uri-too-long"),
        (many, 431, "head-too-large"),
    ]
}

#[tokio::test]
async fn malformed_request_gets_problem() {
    let server = running(|_| ()).await;
    for (head, status, code) in malformed() {
        let mut raw = Raw::connect(&server).await;
        raw.send(&head).await;
        check(&raw.response().await, status, code);
        assert!(raw.until_closed().await.is_empty());
    }
}

#[tokio::test]
async fn malformed_request_after_valid_or_pipelined_one_gets_problem() {
    let server = running(|_| ()).await;
    for (head, status, code) in malformed() {
        let mut raw = Raw::connect(&server).await;
        raw.send(REQUEST).await;
        assert_eq!(raw.response().await.body, "7");
        raw.send(&head).await;
        check(&raw.response().await, status, code);
    }
    let mut raw = Raw::connect(&server).await;
    raw.send(&[REQUEST, b"GARBAGE\r\n\r\n"].concat()).await;
    let text = String::from_utf8(raw.until_closed().await).unwrap();
    let (first, second) = text.split_once("\r\n\r\n7").unwrap();
    assert!(first.starts_with("HTTP/1.1 200") && second.starts_with("HTTP/1.1 400"), "{text}");
    assert!(second.contains("\"code\":\"invalid-request\""), "{text}");
}

#[tokio::test]
async fn header_timeout_gets_408_problem() {
    let server = running(|base| base.limits.header_timeout_seconds = 1).await;
    for partial in [&b"P"[..], b"PRI * HT", b"GET /items/7 HT", b"GET / HTTP/1.1\r\nx: y"] {
        let mut raw = Raw::connect(&server).await;
        raw.send(partial).await;
        check(&raw.response().await, 408, "request-timeout");
        assert!(raw.until_closed().await.is_empty());
    }
    // A client that has sent nothing would take a 408 for the response to its next request.
    assert!(Raw::connect(&server).await.until_closed().await.is_empty());
}

#[tokio::test]
async fn body_resembling_parse_error_is_not_replaced() {
    let server = running(|_| ()).await;
    let lookalike = "HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";
    for body in [lookalike.to_owned(), lookalike.repeat(20_000)] {
        let mut raw = Raw::connect(&server).await;
        let head = format!("POST /echo HTTP/1.1\r\ncontent-length: {}\r\n\r\n", body.len());
        for _ in 0..3 {
            raw.send(head.as_bytes()).await;
            raw.send(body.as_bytes()).await;
            assert!(raw.response().await.body == body);
        }
    }
}

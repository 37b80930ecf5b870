//! Responses that are ready before the request body has been read.

use reqwest::Client;
use tokio::task::JoinSet;

use crate::raw::{REQUEST, Raw};
use crate::running;

const SIZES: [usize; 8] = [0, 1, 1_000, 16 * 1024, 65_536, 65_537, 300_000, 9_000_000];

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the task belongs to the test")]
async fn pooled_client_never_reuses_closing_connection() {
    let server = running(|_| ()).await;
    let client = Client::builder().http1_only().build().unwrap();
    let mut tasks = JoinSet::new();
    for task in 0..4 {
        let client = client.clone();
        let url = server.url.clone();
        tasks.spawn(async move {
            for round in 0..40 {
                let size = SIZES[(task + round) % SIZES.len()];
                for (path, status) in [("nowhere", 404), ("items/7", 405), ("sum", 415)] {
                    let request = client.post(format!("{url}/{path}")).body(vec![b'x'; size]);
                    let request = request.header("content-type", "text/plain");
                    let expected = if size > 8 * 1024 * 1024 { 413 } else { status };
                    let response = request.send().await.unwrap_or_else(|error| {
                        panic!("{size} bytes to /{path}: {error:?}");
                    });
                    assert_eq!(response.status(), expected, "{size} bytes to /{path}");
                    let text = response.text().await.unwrap();
                    assert!(text.contains("\"trace_id\""), "{text}");
                }
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
}

#[tokio::test]
async fn small_unread_body_is_drained_and_connection_is_reused() {
    let server = running(|_| ()).await;
    let mut raw = Raw::connect(&server).await;
    for (framing, end) in [
        ("content-length: 60000\r\n\r\n", ""),
        ("transfer-encoding: chunked\r\n\r\nea60\r\n", "\r\n0\r\n\r\n"),
    ] {
        // A single write, because the server waits only briefly for the rest of the body.
        let body = "x".repeat(60_000);
        raw.send(
            format!("POST /nowhere HTTP/1.1\r\nhost: trial\r\n{framing}{body}{end}").as_bytes(),
        )
        .await;
        let response = raw.response().await;
        assert_eq!((response.status(), response.header("connection")), (404, None), "{response:?}");
        raw.send(REQUEST).await;
        assert_eq!(raw.response().await.body, "7");
    }
}

#[tokio::test]
async fn large_unread_body_gets_connection_close() {
    let server = running(|_| ()).await;
    for version in ["1.0", "1.1"] {
        let mut raw = Raw::connect(&server).await;
        let head = format!(
            "POST /nowhere HTTP/{version}\r\nhost: trial\r\nconnection: keep-alive\r\n\
             content-length: 5000000\r\n\r\n"
        );
        raw.send(head.as_bytes()).await;
        // Send the whole body before reading. Without a lingering close, a reset would lose the
        // response.
        raw.send(&vec![b'x'; 5_000_000]).await;
        let response = raw.response().await;
        assert_eq!(response.status(), 404);
        assert_eq!(response.header("connection"), Some("close"), "{response:?}");
        assert!(raw.until_closed().await.is_empty());
    }
}

#[tokio::test]
async fn stalled_unread_body_gets_connection_close() {
    let server = running(|_| ()).await;
    let mut raw = Raw::connect(&server).await;
    raw.send(b"POST /nowhere HTTP/1.1\r\nhost: trial\r\ncontent-length: 10\r\n\r\nhalf").await;
    let response = raw.response().await;
    assert_eq!((response.status(), response.header("connection")), (404, Some("close")));
}

#[tokio::test]
async fn rejected_request_gets_no_100_continue() {
    let server = running(|_| ()).await;
    let mut raw = Raw::connect(&server).await;
    let head = "POST /nowhere HTTP/1.1\r\nhost: trial\r\nexpect: 100-continue\r\n\
                content-length: 10\r\n\r\n";
    raw.send(head.as_bytes()).await;
    let response = raw.response().await;
    assert_eq!((response.status(), response.header("connection")), (404, Some("close")));
}

//! The budget for bodies in memory, and compressed request bodies.

use std::io::Read as _;
use std::time::Duration;

use axum::routing::get;
use chassis::FastPath;
use chassis::config::Limits;
use chassis::extract::Body;
use chassis::fast_path::call;
use chassis::testing::{self, Running};
use http::Method;

use crate::raw::{Raw, TIMEOUT};
use crate::service::{self, Config};

const MIB: usize = 1 << 20;

/// Larger than the socket buffers, so that it stays in the server while it is not read.
const LARGE_BYTES: usize = 16 * MIB;

/// A server with `/large` on the router and `/fast/echo` on the fast path.
async fn running(budget: usize, change: impl FnOnce(&mut Limits)) -> Running<Config> {
    let mut config = Config::default();
    let mut options = testing::Options::of::<Config>();
    options.extensions.limits.max_buffered_bytes = budget as u64;
    change(&mut config.base.limits);
    testing::start_with(config, options, async |context| {
        let mut service = service::start(context).await?;
        let large = || async { vec![0_u8; LARGE_BYTES] };
        service.public = service.public.route("/large", get(large).post(large));
        let echo = call(&(), |Body(body): Body| async { body });
        service.front = Some(FastPath::default().route(&Method::POST, "/fast/echo", echo));
        Ok(service)
    })
    .await
    .unwrap()
}

async fn until_used(server: &Running<Config>, bytes: usize) {
    let reached = async {
        while server.context.budget().used() != bytes as u64 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let reached = tokio::time::timeout(TIMEOUT, reached).await;
    assert!(reached.is_ok(), "{} bytes are charged, not {bytes}", server.context.budget().used());
}

/// Declares a body of `declared` bytes, and sends `sent` of them.
async fn upload(server: &Running<Config>, declared: usize, sent: usize) -> Raw {
    let mut raw = Raw::connect(server).await;
    let head =
        format!("POST /echo HTTP/1.1\r\nhost: localhost\r\ncontent-length: {declared}\r\n\r\n");
    raw.send(&[head.as_bytes(), &vec![b'x'; sent]].concat()).await;
    raw
}

/// Requests `/large` and does not read the response.
async fn unread(server: &Running<Config>, method: &str) -> Raw {
    let mut raw = Raw::connect(server).await;
    raw.send(format!("{method} /large HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes()).await;
    raw
}

fn http2() -> reqwest::Client {
    reqwest::Client::builder().http2_prior_knowledge().build().unwrap()
}

#[tokio::test]
async fn unfinished_uploads_exhaust_budget_only_for_large_bodies() {
    let server = running(MIB, |_| ()).await;
    let hanging = upload(&server, 700_001, 700_000).await;
    until_used(&server, 700_000).await;

    let rejected = upload(&server, 300_000, 0).await.response().await;
    assert_eq!((rejected.status(), rejected.header("retry-after")), (503, Some("1")));
    let mut chunked = Raw::connect(&server).await;
    let head = "POST /fast/echo HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n";
    chunked.send(format!("{head}{:x}\r\n{}", 300_000, "x".repeat(300_000)).as_bytes()).await;
    assert_eq!(chunked.response().await.status(), 503);
    let url = format!("{}/fast/echo", server.url);
    assert_eq!(http2().post(&url).body(vec![0; 300_000]).send().await.unwrap().status(), 503);

    assert_eq!(upload(&server, 100_000, 100_000).await.response().await.body.len(), 100_000);
    until_used(&server, 700_000).await;
    let metrics = reqwest::get(format!("{}/metrics", server.url)).await.unwrap();
    let metrics = metrics.text().await.unwrap();
    assert!(metrics.contains("http_server_buffer_rejections_total 3\n"), "{metrics}");
    assert!(metrics.contains("http_server_buffered_bytes 700000"), "{metrics}");

    drop(hanging);
    until_used(&server, 0).await;
    assert_eq!(upload(&server, 300_000, 300_000).await.response().await.status(), 200);
}

#[tokio::test]
async fn declared_bodies_use_no_budget_and_leave_permits_for_small_requests() {
    let server = running(MIB, |limits| limits.max_in_flight = 4).await;
    let mut idle = Vec::new();
    for _ in 0..3 {
        let mut raw = Raw::connect(&server).await;
        let head = "POST /echo HTTP/1.1\r\nhost: localhost\r\nexpect: 100-continue\r\n";
        raw.send(format!("{head}content-length: 8000000\r\n\r\n").as_bytes()).await;
        assert_eq!(raw.response().await.status(), 100);
        idle.push(raw);
    }
    assert_eq!(server.context.budget().used(), 0);
    assert_eq!(upload(&server, 8_000_000, 0).await.response().await.status(), 503);
    assert_eq!(upload(&server, 10, 10).await.response().await.status(), 200);
}

#[tokio::test]
async fn unread_responses_stay_charged_and_writes_are_rejected_only_before_they_run() {
    let server = running(LARGE_BYTES * 3 / 2, |_| ()).await;
    let read = http2().get(format!("{}/large", server.url)).send().await.unwrap();
    until_used(&server, LARGE_BYTES).await;
    assert_eq!(unread(&server, "GET").await.response().await.status(), 503);

    let write = unread(&server, "POST").await;
    until_used(&server, 2 * LARGE_BYTES).await;
    assert_eq!(unread(&server, "POST").await.response().await.status(), 503);
    assert_eq!(upload(&server, 10, 10).await.response().await.status(), 200);

    drop(write);
    assert_eq!(read.bytes().await.unwrap().len(), LARGE_BYTES);
    until_used(&server, 0).await;
}

#[tokio::test]
async fn stalled_response_is_dropped_after_body_timeout() {
    let server = running(LARGE_BYTES, |limits| {
        limits.body_timeout_seconds = 1;
        limits.header_timeout_seconds = 2;
    })
    .await;
    let response = http2().get(format!("{}/large", server.url)).send().await.unwrap();
    assert_eq!(response.status(), 200);
    until_used(&server, 0).await;
    assert!(response.bytes().await.is_err());
}

#[tokio::test]
async fn compressed_body_is_decoded_within_limit_on_router_and_fast_path() {
    let server = running(MIB, |limits| limits.max_body_bytes = 100_000).await;
    let gzip = |len: usize| {
        let content = vec![b'x'; len];
        let mut encoded = Vec::new();
        let mut encoder = flate2::read::GzEncoder::new(&content[..], flate2::Compression::fast());
        encoder.read_to_end(&mut encoded).unwrap();
        encoded
    };
    for (client, path) in [(reqwest::Client::new(), "/fast/echo"), (http2(), "/echo")] {
        let post = async |coding: &str, body: Vec<u8>| {
            let request = client.post(format!("{}{path}", server.url)).body(body);
            request.header("content-encoding", coding).send().await.unwrap()
        };
        assert_eq!(post("gzip", gzip(100_000)).await.text().await.unwrap(), "x".repeat(100_000));
        assert_eq!(post("gzip", gzip(100_001)).await.status(), 413);
        assert_eq!(post("gzip", b"plain".to_vec()).await.status(), 400);
        let unsupported = post("br", b"x".to_vec()).await;
        assert_eq!(unsupported.status(), 415);
        assert_eq!(unsupported.headers()["accept-encoding"], "gzip, deflate");
    }
}

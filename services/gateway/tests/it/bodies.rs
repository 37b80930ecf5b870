//! Body streaming, size limits, timeouts and cancellation (rows B1 to B5 of the proxy checklist).

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use api::gateway::EndpointHealth;
use futures_util::StreamExt;
use testkit::eventually;
use tokio::sync::Notify;

use crate::support::backend::response;
use crate::support::raw::{RawClient, status};
use crate::support::{Backend, Reply, gateway, gateway_with, http, problem, upstream};

#[tokio::test]
async fn b2_response_chunks_are_forwarded_without_buffering() {
    let go: Vec<_> = (0..5).map(|_| Arc::new(Notify::new())).collect();
    let head = b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\
                 transfer-encoding: chunked\r\n\r\n";
    let chunk = |n: usize| format!("9\r\ndata: {n}\n\n\r\n").into_bytes();
    let mut chunks = vec![(head.to_vec(), Arc::clone(&go[0]))];
    chunks.extend((1..5).map(|n| (chunk(n), Arc::clone(&go[n]))));
    let chunks = std::sync::Mutex::new(Some(chunks));
    let backend =
        Backend::start(move |_| Reply::Chunks(chunks.lock().unwrap().take().unwrap_or_default()))
            .await;
    let gateway = gateway(&[&backend]).await;
    go[0].notify_one();
    let response = http().get(format!("{}/broker/events", gateway.url)).send().await.unwrap();
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut events = response.bytes_stream();
    for (n, go) in go.iter().enumerate().skip(1) {
        // The backend writes each event only after the client has received the previous one.
        go.notify_one();
        let event = events.next().await.unwrap().unwrap();
        assert_eq!(event, format!("data: {n}\n\n"));
    }
}

#[tokio::test]
async fn b2_upload_chunks_are_forwarded_without_buffering() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let backend = Backend::always("").await.with_address(listener.local_addr().unwrap());
    let gateway = gateway(&[&backend]).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send(
        "POST /broker/x HTTP/1.1\r\nhost: gw.test\r\nconnection: close\r\n\
         transfer-encoding: chunked\r\n\r\n5\r\nfirst\r\n",
    )
    .await;
    let (mut upstream, _) = listener.accept().await.unwrap();
    let mut bytes = Vec::new();
    while !bytes.ends_with(b"first\r\n") {
        assert!(upstream.read_buf(&mut bytes).await.unwrap() > 0);
    }
    // Send the rest only after the upstream has received the first chunk.
    raw.send("4\r\nlast\r\n0\r\n\r\n").await;
    while !bytes.ends_with(b"0\r\n\r\n") {
        assert!(upstream.read_buf(&mut bytes).await.unwrap() > 0);
    }
    upstream.write_all(&response("200 OK", "ok")).await.unwrap();
    assert_eq!(status(&raw.read_to_end().await), 200);
}

#[tokio::test]
async fn drain_ends_event_stream_cleanly() {
    let go = Arc::new(Notify::new());
    go.notify_one();
    let backend = Backend::start(move |_| {
        let bytes = b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\n\
                      transfer-encoding: chunked\r\n\r\n3\r\n:\n\n\r\n";
        let never = Arc::new(Notify::new());
        Reply::Chunks(vec![(bytes.to_vec(), Arc::clone(&go)), (Vec::new(), never)])
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    let response = http().get(format!("{}/broker/events", gateway.url)).send().await.unwrap();
    let mut events = response.bytes_stream();
    assert!(events.next().await.unwrap().is_ok());
    let (end, ()) = tokio::join!(events.next(), gateway.stop());
    assert!(end.is_none(), "the stream must end cleanly: {end:?}");
}

#[tokio::test]
async fn drain_ends_long_poll_and_completes_other_requests() {
    let go = Arc::new(Notify::new());
    let closed = Arc::new(Notify::new());
    let release = Arc::clone(&go);
    let close = Arc::clone(&closed);
    let backend =
        Backend::start(move |received| match received.request_line().contains("wait_seconds") {
            true => Reply::Hang(Arc::clone(&close)),
            false => Reply::Chunks(vec![(response("200 OK", "done"), Arc::clone(&release))]),
        })
        .await;
    let gateway = gateway(&[&backend]).await;
    let poll = http().get(format!("{}/broker/x?wait_seconds=30", gateway.url)).send();
    let work = http().post(format!("{}/broker/x", gateway.url)).body("b").send();
    let stop = async {
        eventually("both requests have arrived", async || {
            (backend.received().len() == 2).then_some(())
        })
        .await;
        let finish = async {
            closed.notified().await;
            go.notify_one();
        };
        tokio::join!(gateway.stop(), finish)
    };
    let (poll, work, _) = tokio::join!(poll, work, stop);
    let poll = poll.unwrap();
    assert_eq!(poll.status(), 503);
    assert_eq!(problem(poll).await.code, "unavailable");
    assert_eq!(work.unwrap().text().await.unwrap(), "done");
}

#[tokio::test]
async fn b3_oversized_body_is_rejected_with_or_without_content_length() {
    let backend = Backend::always("ok").await;
    let gateway =
        gateway_with(&[&backend], |config| config.base.limits.max_body_bytes = 100_000).await;
    let url = format!("{}/broker/x", gateway.url);
    let sized = http().post(&url).body(vec![b'x'; 100_001]).send().await.unwrap();
    assert_eq!(sized.status(), 413);
    assert_eq!(problem(sized).await.code, "too-large");
    assert_eq!(backend.connections(), 0, "the upstream must not be contacted");

    let chunks = (0..200).map(|_| Ok::<_, std::io::Error>(vec![b'x'; 1000]));
    let body = reqwest::Body::wrap_stream(futures_util::stream::iter(chunks));
    let chunked = http().post(&url).body(body).send().await;
    // The gateway may close the connection while the client is still writing.
    if let Ok(chunked) = chunked {
        assert_eq!(chunked.status(), 413);
        assert_eq!(problem(chunked).await.code, "too-large");
    }
    assert!(backend.received().is_empty(), "the upstream must not get a complete request");
    let fits = http().post(&url).body(vec![b'x'; 100_000]).send().await.unwrap();
    assert_eq!(fits.status(), 200);
    let view = upstream(&gateway, "broker").await;
    assert_eq!(view.endpoints[0].failures, 0, "a client error is not an endpoint failure");
}

#[tokio::test]
async fn b4_client_disconnect_cancels_upstream_request_without_counting_failure() {
    const CLIENTS: usize = 50;
    let closed = Arc::new(Notify::new());
    let close = Arc::clone(&closed);
    let backend = Backend::start(move |_| Reply::Hang(Arc::clone(&close))).await;
    let gateway = gateway(&[&backend]).await;
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut raw = RawClient::connect(&gateway.url).await;
        raw.send("GET /broker/x HTTP/1.1\r\nhost: gw.test\r\n\r\n").await;
        clients.push(raw);
    }
    eventually("all requests have arrived", async || {
        (backend.received().len() == CLIENTS).then_some(())
    })
    .await;
    assert_eq!(upstream(&gateway, "broker").await.endpoints[0].in_flight, CLIENTS as u64);
    drop(clients);
    let endpoint = eventually("nothing is in flight", async || {
        let view = upstream(&gateway, "broker").await;
        (view.endpoints[0].in_flight == 0).then(|| view.endpoints[0].clone())
    })
    .await;
    assert_eq!((endpoint.failures, endpoint.health), (0, EndpointHealth::Healthy));
    closed.notified().await;
    eventually("the upstream connections are closed", async || {
        (upstream(&gateway, "broker").await.endpoints[0].pool.open == 0).then_some(())
    })
    .await;
}

#[tokio::test]
async fn b5_stalled_response_body_times_out() {
    let go = Arc::new(Notify::new());
    go.notify_one();
    let backend = Backend::start(move |_| {
        let partial = b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nbegun".to_vec();
        Reply::Chunks(vec![(partial, Arc::clone(&go)), (Vec::new(), Arc::new(Notify::new()))])
    })
    .await;
    let gateway = gateway_with(&[&backend], |config| config.idle_timeout_seconds = 1).await;
    let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
    assert_eq!(response.status(), 200);
    assert!(response.bytes().await.is_err());
}

#[tokio::test]
async fn b2_stalled_request_body_times_out() {
    let backend = Backend::always("ok").await;
    let gateway =
        gateway_with(&[&backend], |config| config.base.limits.body_timeout_seconds = 1).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send("POST /broker/x HTTP/1.1\r\nhost: gw.test\r\ncontent-length: 9\r\n\r\nbegun").await;
    let response = raw.read_to_end().await;
    assert_eq!(status(&response), 408, "{response}");
    assert_eq!(upstream(&gateway, "broker").await.endpoints[0].failures, 0);
}

#[tokio::test]
async fn b2_trickled_request_body_does_not_extend_timeout() {
    let backend = Backend::always("ok").await;
    let gateway =
        gateway_with(&[&backend], |config| config.base.limits.request_timeout_seconds = 1).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send("POST /broker/x HTTP/1.1\r\nhost: gw.test\r\ncontent-length: 1000000\r\n\r\n").await;
    let head = loop {
        assert!(raw.try_send("x").await, "the connection closed before a response");
        let response = tokio::time::timeout(Duration::from_millis(20), raw.read_head());
        if let Ok(head) = response.await {
            break head;
        }
    };
    assert_eq!(status(&head), 504, "{head}");
    assert!(head.contains("connection: close"), "{head}");
}

/// Returns the resident set size of this process.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/statm").unwrap();
    status.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

/// Starts an upstream that reads `len` bytes and responds with `len` bytes, buffering neither.
async fn sink_and_source(len: usize) -> std::net::SocketAddr {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    crate::support::backend::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut chunk = vec![0; 64 * 1024];
        let mut read = 0;
        while read < len {
            read += stream.read(&mut chunk).await.unwrap();
        }
        let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {len}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        for _ in 0..len / chunk.len() {
            stream.write_all(&chunk).await.unwrap();
        }
    });
    address
}

/// Runs the test `name` in a process of its own, unless this is that process. Returns whether it did.
fn ran_in_child_process(name: &str) -> bool {
    let arguments = ["--exact", name, "--test-threads=1"];
    if std::env::args().skip(1).eq(arguments) {
        return false;
    }
    let child = Command::new(std::env::current_exe().unwrap()).args(arguments).output().unwrap();
    let stdout = String::from_utf8_lossy(&child.stdout);
    assert!(stdout.contains("1 passed"), "{stdout}");
    true
}

#[tokio::test]
async fn b1_large_body_is_not_buffered_in_either_direction() {
    const LEN: usize = 64 * 1024 * 1024;
    // Concurrent tests would add to the resident set.
    if ran_in_child_process("bodies::b1_large_body_is_not_buffered_in_either_direction") {
        return;
    }
    let address = sink_and_source(LEN).await;
    let backend = Backend::always("").await.with_address(address);
    let gateway =
        gateway_with(&[&backend], |config| config.base.limits.max_body_bytes = 1 << 40).await;
    let part = bytes::Bytes::from(vec![b'x'; 64 * 1024]);
    let parts = (0..LEN / part.len()).map(move |_| Ok::<_, std::io::Error>(part.clone()));
    let body = reqwest::Body::wrap_stream(futures_util::stream::iter(parts));
    let before = resident_bytes();
    let response = http()
        .post(format!("{}/broker/x", gateway.url))
        .header("content-length", LEN)
        .body(body)
        .timeout(Duration::from_secs(60))
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    let mut peak = resident_bytes();
    let mut received = 0;
    let mut chunks = response.bytes_stream();
    while let Some(chunk) = chunks.next().await {
        received += chunk.unwrap().len();
        peak = peak.max(resident_bytes());
    }
    assert_eq!(received, LEN);
    let grown = peak.saturating_sub(before);
    assert!(grown < LEN / 2, "resident memory grew by {grown} bytes");
}

#[tokio::test]
async fn connection_is_reused_after_complete_response() {
    let backend = Backend::start(|_| Reply::Bytes(response("200 OK", "ok"))).await;
    let gateway = gateway(&[&backend]).await;
    for _ in 0..20 {
        let reply = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(reply.text().await.unwrap(), "ok");
    }
    assert!(backend.connections() <= 2, "{}", backend.connections());
}

#[tokio::test]
async fn p2_connection_past_max_age_is_replaced() {
    let backend = Backend::always("ok").await;
    let gateway = gateway_with(&[&backend], |config| config.pool.max_age_seconds = 0).await;
    for _ in 0..3 {
        let response = http().get(format!("{}/broker/x", gateway.url)).send().await.unwrap();
        assert_eq!(response.text().await.unwrap(), "ok");
    }
    assert_eq!(backend.connections(), 3);
}

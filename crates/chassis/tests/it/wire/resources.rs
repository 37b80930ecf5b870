//! The bounds on a connection's memory and on its time.

use std::time::Duration;

use chassis::testing::token_entry;
use chassis::wire::MemoryPolicy;
use testkit::eventually;
use tokio::io::AsyncWriteExt as _;

use super::fixture::{Server, Setup};

const UPLOAD_BYTES: usize = 1 << 20;

fn upload() -> String {
    format!("UPLOAD {UPLOAD_BYTES}\n{}", "x".repeat(UPLOAD_BYTES))
}

#[tokio::test]
async fn client_that_sends_whole_pipeline_before_reading_gets_all_replies() {
    let setup =
        Setup { listener: |listener| listener.read_ahead_bytes(64 << 20), ..Setup::default() };
    let server = Server::start(setup).await;
    let mut peer = server.connect().await;
    // The replies and then the requests each exceed the buffers of the kernel.
    peer.send(&"FILL 1000000\n".repeat(16)).await;
    peer.send(&upload().repeat(16)).await;
    eventually("the input is charged", async || server.running.context.budget().used() > 16 << 20)
        .await;
    assert!(server.handled().len() < 16, "the replies that wait stop further requests");
    for _ in 0..16 {
        assert_eq!(peer.line().await.len(), 1_000_000);
    }
    for _ in 0..16 {
        assert_eq!(peer.line().await, "STORED");
    }
    eventually("the memory is free", async || server.running.context.budget().used() == 0).await;
}

#[tokio::test]
async fn frame_waits_for_memory_budget_and_small_requests_pass() {
    let server = Server::start(Setup::default()).await;
    let mut others = server.running.context.budget().charge();
    others.resize(256 << 20).unwrap();
    let mut uploader = server.connect().await;
    let mut bystander = server.connect().await;
    let upload = upload();
    let release = async {
        eventually("the frame is refused memory", async || {
            let format = telemetry::metrics::Format::for_accept("");
            let metrics = server.running.context.metrics.encode(format);
            !metrics.contains("http_server_buffer_rejections_total 0\n")
        })
        .await;
        assert_eq!(bystander.call("ECHO small").await, "small");
        assert_eq!(server.handled(), ["ECHO small"]);
        drop(others);
    };
    tokio::join!(uploader.send(&upload), release);
    assert_eq!(uploader.line().await, "STORED");
}

#[tokio::test]
async fn exhausted_budget_closes_connection_if_protocol_chooses_so() {
    let setup = Setup {
        listener: |listener| listener.memory_policy(MemoryPolicy::Close),
        ..Setup::default()
    };
    let server = Server::start(setup).await;
    let mut others = server.running.context.budget().charge();
    others.resize(256 << 20).unwrap();
    let mut peer = server.connect().await;
    peer.send(&format!("UPLOAD {UPLOAD_BYTES}\n")).await;
    assert_eq!(peer.remaining_lines().await, ["BYE MemoryBudget"]);
    server.wait_for_close("memory_budget").await;
}

#[tokio::test]
async fn trickle_does_not_extend_time_of_frame() {
    let setup = Setup {
        listener: |listener| listener.transfer_timeout(Duration::from_millis(200)),
        ..Setup::default()
    };
    let server = Server::start(setup).await;
    let mut peer = server.connect().await;
    peer.send(&format!("UPLOAD {UPLOAD_BYTES}\n")).await;
    let trickle = async {
        while peer.0.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        () = server.wait_for_close("request_timeout") => (),
        () = trickle => server.wait_for_close("request_timeout").await,
    }
}

/// Starts a server that requires a login. It needs the file for as long as it runs.
async fn start_with_tokens(login_seconds: u64) -> (Server, tempfile::NamedTempFile) {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&tokens, token_entry("reader", "roles = ['read']")).unwrap();
    let mut setup = Setup::default();
    setup.config.auth.tokens_file = tokens.path().to_str().unwrap().to_owned();
    setup.config.base.limits.body_timeout_seconds = login_seconds;
    (Server::start(setup).await, tokens)
}

#[tokio::test]
async fn client_without_login_gets_only_small_buffers() {
    let (server, _tokens) = start_with_tokens(600).await;
    let mut uploader = server.connect().await;
    uploader.send(&format!("UPLOAD {UPLOAD_BYTES}\n")).await;
    assert_eq!(uploader.remaining_lines().await, ["BYE FrameTooLarge"]);
}

#[tokio::test]
async fn requests_do_not_extend_login_deadline() {
    let (server, _tokens) = start_with_tokens(1).await;
    let mut talker = server.connect().await;
    eventually("the deadline passes", async || talker.call("ECHO hi").await != "hi").await;
    server.wait_for_close("login_timeout").await;
}

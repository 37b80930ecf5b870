//! Output that no request has asked for: greetings, heartbeats and pushed messages.

use testkit::eventually;
use tokio::net::TcpStream;

use super::fixture::{Peer, Server, Setup};

#[tokio::test]
async fn server_speaks_before_client_has_sent_anything() {
    let server = Server::start(Setup::default()).await;
    let mut peer = Peer::new(TcpStream::connect(server.address()).await.unwrap());
    assert_eq!(peer.line().await, "INFO tls=false");
}

#[tokio::test]
async fn messages_reach_idle_subscriber_in_order() {
    let server = Server::start(Setup::default()).await;
    let mut subscriber = server.connect().await;
    assert_eq!(subscriber.call("SUB").await, "SUBSCRIBED");
    let mut publisher = server.connect().await;
    let messages: String = (0..1000).map(|number| format!("PUB {number}\n")).collect();
    publisher.send(&messages).await;
    for number in 0..1000 {
        assert_eq!(subscriber.line().await, format!("MSG {number}"));
    }
}

/// The flush of a NATS client relies on this.
#[tokio::test]
async fn reply_follows_messages_that_earlier_requests_have_caused() {
    let server = Server::start(Setup::default()).await;
    let mut peer = server.connect().await;
    peer.send("SUB\nPUB own\nECHO PONG\n").await;
    for expected in ["SUBSCRIBED", "MSG own", "PONG"] {
        assert_eq!(peer.line().await, expected);
    }
}

#[tokio::test]
async fn subscriber_that_does_not_read_is_closed_and_frees_its_memory() {
    let server = Server::start(Setup::default()).await;
    let mut subscriber = server.connect().await;
    assert_eq!(subscriber.call("SUB").await, "SUBSCRIBED");
    let message = "x".repeat(64 << 10);
    while !server.shared.subscribers.lock().unwrap().is_empty() {
        server.shared.publish(&message);
        tokio::task::yield_now().await;
        let used = server.running.context.budget().used();
        assert!(used < 4 << 20, "{used} bytes");
    }
    server.wait_for_close("slow_reader").await;
    eventually("the memory is free", async || server.running.context.budget().used() == 0).await;
}

#[tokio::test]
async fn heartbeats_continue_during_deferred_reply_and_silent_client_is_closed_after_it() {
    let server = Server::start(Setup::default()).await;
    let mut peer = server.connect().await;
    peer.send("HEARTBEAT 50\nDEFER confirmed\n").await;
    // These take longer than the idle timeout, which does not run while the client is owed a reply.
    for _ in 0..10 {
        assert_eq!(peer.line().await, "BEAT");
    }
    server.shared.permits.add_permits(1);
    let mut lines = peer.remaining_lines().await;
    lines.retain(|line| line != "BEAT");
    assert_eq!(lines, ["confirmed", "BYE IdleTimeout"]);
    server.wait_for_close("idle_timeout").await;
}

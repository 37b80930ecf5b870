//! Deferred and blocking replies, and the end of a connection that has some.

use chassis::testing::token_entry;
use testkit::eventually;
use tokio::io::AsyncWriteExt as _;

use super::fixture::{Server, Setup};

#[tokio::test]
async fn later_requests_run_during_deferred_reply_and_their_replies_wait() {
    let server = Server::start(Setup::default()).await;
    let mut peer = server.connect().await;
    peer.send("ECHO 1\nDEFER 2\nECHO 3\nDEFER 4\nECHO 5\n").await;
    assert_eq!(peer.line().await, "1");
    eventually("all requests are handled", async || server.handled().len() == 5).await;
    server.wait_for_waiters(1).await;
    server.shared.permits.add_permits(2);
    for expected in ["2", "3", "4", "5"] {
        assert_eq!(peer.line().await, expected);
    }
}

#[tokio::test]
async fn no_request_is_handled_beyond_limit_of_deferred_replies() {
    let setup = Setup { listener: |listener| listener.max_deferred_replies(2), ..Setup::default() };
    let server = Server::start(setup).await;
    let mut peer = server.connect().await;
    peer.send("DEFER 1\nDEFER 2\nDEFER 3\nDEFER 4\n").await;
    server.wait_for_waiters(1).await;
    assert_eq!(server.handled(), ["DEFER 1", "DEFER 2"]);
    server.shared.permits.add_permits(4);
    for expected in ["1", "2", "3", "4"] {
        assert_eq!(peer.line().await, expected);
    }
}

#[tokio::test]
async fn earlier_replies_are_sent_while_handler_waits() {
    let server = Server::start(Setup::default()).await;
    let mut peer = server.connect().await;
    peer.send("ECHO 1\nWAIT\n").await;
    assert_eq!(peer.line().await, "1");
    server.shared.permits.add_permits(1);
    assert_eq!(peer.line().await, "DONE");
}

#[tokio::test]
async fn blocking_reply_delays_later_requests_but_not_pushed_messages() {
    let server = Server::start(Setup::default()).await;
    let mut peer = server.connect().await;
    assert_eq!(peer.call("SUB\nPOP\nECHO after").await, "SUBSCRIBED");
    server.wait_for_waiters(1).await;
    server.shared.publish("meanwhile");
    assert_eq!(peer.line().await, "MSG meanwhile");
    assert_eq!(server.handled(), ["SUB", "POP"]);
    server.shared.permits.add_permits(1);
    assert_eq!(peer.line().await, "ITEM");
    assert_eq!(peer.line().await, "after");
}

#[tokio::test]
async fn blocked_client_that_disconnects_takes_no_item() {
    let server = Server::start(Setup::default()).await;
    let mut peer = server.connect().await;
    peer.send("POP\nECHO after\n").await;
    server.wait_for_waiters(1).await;
    peer.0.shutdown().await.unwrap();
    assert_eq!(peer.remaining_lines().await, ["BYE ClientClosed"]);
    server.shared.permits.add_permits(1);
    assert_eq!(server.connect().await.call("POP").await, "ITEM");
}

#[tokio::test]
async fn half_closed_client_gets_replies_to_all_its_requests() {
    let server = Server::start(Setup::default()).await;
    server.shared.permits.add_permits(1);
    let mut peer = server.connect().await;
    peer.send("DEFER 1\nECHO 2\n").await;
    peer.0.shutdown().await.unwrap();
    assert_eq!(peer.remaining_lines().await, ["1", "2", "BYE ClientClosed"]);
}

#[tokio::test]
async fn protocol_error_closes_after_earlier_replies_despite_unread_input() {
    let server = Server::start(Setup::default()).await;
    let mut peer = server.connect().await;
    peer.send(&format!("DEFER 1\nNONSENSE\n{}", "ECHO ignored\n".repeat(100_000))).await;
    server.wait_for_close("malformed").await;
    server.shared.permits.add_permits(1);
    assert_eq!(peer.remaining_lines().await, ["1", "BYE Malformed"]);
}

#[tokio::test]
async fn drain_finishes_deferred_reply_and_cancels_blocking_one() {
    let server = Server::start(Setup::default()).await;
    let mut deferring = server.connect().await;
    let mut blocked = server.connect().await;
    deferring.send("DEFER 1\n").await;
    blocked.send("POP\n").await;
    server.wait_for_waiters(2).await;
    let Server { running, shared } = server;
    let clients = async move {
        assert_eq!(blocked.remaining_lines().await, ["BYE Draining"]);
        deferring.send("ECHO late\n").await;
        shared.permits.add_permits(1);
        assert_eq!(deferring.remaining_lines().await, ["1", "BYE Draining"]);
    };
    tokio::join!(running.stop(), clients);
}

#[tokio::test]
async fn revocation_of_current_token_drops_unfinished_replies() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    let entry = |token| token_entry(token, "roles = ['read']");
    std::fs::write(&tokens, entry("revoked") + &entry("kept")).unwrap();
    let mut setup = Setup::default();
    setup.config.auth.tokens_file = tokens.path().to_str().unwrap().to_owned();
    let server = Server::start(setup).await;
    let mut switched = server.connect().await;
    assert_eq!(switched.call("AUTH revoked").await, "WELCOME");
    assert_eq!(switched.call("AUTH kept").await, "WELCOME");
    let mut revoked = server.connect().await;
    assert_eq!(revoked.call("AUTH kept").await, "WELCOME");
    assert_eq!(revoked.call("AUTH revoked\nDEFER secret\nPOP").await, "WELCOME");
    server.wait_for_waiters(1).await;

    // A reload must not see an empty file, which would revoke both tokens.
    let replacement = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&replacement, entry("kept")).unwrap();
    replacement.persist(&tokens).unwrap();
    assert_eq!(revoked.remaining_lines().await, ["BYE Revoked"]);
    server.wait_for_waiters(0).await;
    assert_eq!(switched.call("ECHO open").await, "open");
    server.wait_for_close("revoked").await;
}

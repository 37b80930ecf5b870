//! The checks, each of which starts a service and uses only the description of its protocol.

use std::net::Ipv4Addr;

use testkit::{Signal, eventually};

use super::client::Client;
use super::protocols::Protocol;
use super::server::Server;
use crate::security::Tokens;

/// Every protocol takes its timeouts from these settings, except for Kafka's fixed idle timeout.
const SHORT_TIMEOUTS: [&str; 3] = [
    "limits.header_timeout_seconds = 1",
    "limits.body_timeout_seconds = 1",
    "limits.idle_timeout_seconds = 1",
];

const PIPELINE_LEN: u16 = 200;

fn pipeline(protocol: &Protocol) -> Vec<u8> {
    (1..=PIPELINE_LEN).flat_map(protocol.request).collect()
}

pub(super) async fn pipelined_requests_get_replies_in_order(protocol: &'static Protocol) {
    let server = Server::start(protocol, &[]).await;
    let mut client = Client::connect(&server).await;
    // The segments end in the middle of requests.
    for segment in pipeline(protocol).chunks(997) {
        client.send(segment).await;
    }
    for id in 1..=PIPELINE_LEN {
        client.expect_reply(id).await;
    }
    drop(client);
    server.wait_for_open(0).await;
    assert!(server.warnings().is_empty(), "an ordinary close is not reported");
}

pub(super) async fn oversized_and_malformed_requests_close_only_their_connection(
    protocol: &'static Protocol,
) {
    let server = Server::start(protocol, &[]).await;
    let mut bystander = Client::connect(&server).await;
    for (request, reason) in [
        ((protocol.oversized_request)(), "frame_too_large"),
        (protocol.malformed_request.to_vec(), "malformed"),
    ] {
        let mut client = Client::connect(&server).await;
        client.expect_service().await;
        client.send(&request).await;
        client.expect_close().await;
        server.wait_for_report(reason, 1).await;
    }
    bystander.expect_service().await;
    server.wait_for_open(1).await;
}

/// Sends all of a request but its last byte, and waits for the server to give up.
async fn stall_within_request(server: &Server) {
    let mut request = (server.protocol.request)(1);
    request.pop();
    // On a slow machine, the idle timeout can expire before the first byte is sent.
    eventually("a request times out", async || {
        let mut client = Client::connect(server).await;
        let _ = client.try_send(&request).await;
        client.expect_close().await;
        server.closed_connections("request_timeout").await > 0
    })
    .await;
}

pub(super) async fn incomplete_request_times_out(protocol: &'static Protocol) {
    let settings = ["limits.header_timeout_seconds = 1", "limits.body_timeout_seconds = 1"];
    let server = Server::start(protocol, &settings).await;
    stall_within_request(&server).await;
    server.wait_for_report("request_timeout", 1).await;
    server.wait_for_open(0).await;
}

pub(super) async fn idle_client_is_closed(protocol: &'static Protocol) {
    let server = Server::start(protocol, &SHORT_TIMEOUTS).await;
    let silent = Client::connect(&server).await;
    let mut served = Client::connect(&server).await;
    served.send_request(1).await;
    silent.expect_close().await;
    served.expect_close().await;
    server.wait_for_closed("idle_timeout", 2).await;
    server.wait_for_open(0).await;
    assert!(server.warnings_for("idle_timeout").is_empty(), "an idle connection is routine");
}

pub(super) async fn idle_client_outlasts_timeouts(protocol: &'static Protocol) {
    let server = Server::start(protocol, &SHORT_TIMEOUTS).await;
    let mut idle = Client::connect(&server).await;
    idle.expect_service().await;
    // This shows that the timeouts have passed, without a clock in the test.
    stall_within_request(&server).await;
    idle.expect_service().await;
}

pub(super) async fn client_that_does_not_read_is_closed(protocol: &'static Protocol) {
    let server = Server::start(protocol, &SHORT_TIMEOUTS).await;
    let requests = (protocol.request_with_large_reply)().repeat(4000);
    // On a slow machine, another timeout can expire while the client is still sending.
    eventually("a slow reader is closed", async || {
        let mut client = Client::connect_with_small_buffers(&server).await;
        // The server may stop reading, and then resets the connection.
        let _ = client.try_send(&requests).await;
        // Only an accepted connection gets a reply.
        client.next_reply().await;
        server.wait_for_open(0).await;
        server.closed_connections("slow_reader").await > 0
    })
    .await;
    server.wait_for_report("slow_reader", 1).await;
}

/// With only one slot, the next client is served only after the vanished one has lost it.
const ONE_SLOT: &str = "limits.max_connections = 1";

async fn expect_slot_of_vanished_client_to_be_freed(server: &Server) {
    server.wait_for_report("unresponsive", 1).await;
    Client::connect(server).await.expect_service().await;
}

pub(super) async fn vanished_idle_client_frees_its_slot(protocol: &'static Protocol) {
    let settings =
        [ONE_SLOT, "limits.tcp_keepalive_seconds = 1", "limits.tcp_user_timeout_seconds = 2"];
    let server = Server::start(protocol, &settings).await;
    let client = Client::connect(&server).await;
    server.wait_for_open(1).await;
    client.vanish();
    expect_slot_of_vanished_client_to_be_freed(&server).await;
}

pub(super) async fn vanished_client_with_unacknowledged_reply_frees_its_slot(
    protocol: &'static Protocol,
) {
    let settings =
        [ONE_SLOT, "limits.tcp_keepalive_seconds = 0", "limits.tcp_user_timeout_seconds = 2"];
    let server = Server::start(protocol, &settings).await;
    let mut client = Client::connect(&server).await;
    client.expect_service().await;
    client.vanish();
    client.send_request(2).await;
    expect_slot_of_vanished_client_to_be_freed(&server).await;
}

pub(super) async fn connection_beyond_total_limit_waits_for_free_slot(protocol: &'static Protocol) {
    let settings = ["limits.max_connections = 2", "limits.address_share = 1.0"];
    let server = Server::start(protocol, &settings).await;
    let mut first = Client::connect(&server).await;
    let mut second = Client::connect(&server).await;
    let mut waiting = Client::connect(&server).await;
    waiting.send_request(3).await;
    first.expect_service().await;
    second.expect_service().await;
    eventually("the limit is counted", async || server.times_limit_was_reached().await == 1).await;
    eventually("the limit is logged", async || server.warnings().len() == 1).await;
    assert_eq!(server.open_connections().await, 2);
    drop(first);
    waiting.expect_reply(3).await;
}

pub(super) async fn connection_beyond_address_limit_is_rejected(protocol: &'static Protocol) {
    const REJECTIONS: usize = 20;
    let settings = ["limits.max_connections = 8", "limits.address_share = 0.25"];
    let server = Server::start(protocol, &settings).await;
    let mut admitted = [Client::connect(&server).await, Client::connect(&server).await];
    for _ in 0..REJECTIONS {
        Client::connect(&server).await.expect_close().await;
    }
    server.wait_for_report("address_limit", REJECTIONS as u64).await;
    assert!(server.warnings_for("address_limit").len() < REJECTIONS, "the log is rate-limited");
    Client::connect_from(&server, Ipv4Addr::new(127, 0, 0, 2)).await.expect_service().await;
    for client in &mut admitted {
        client.expect_service().await;
    }
    drop(admitted);
    server.wait_for_open(0).await;
    Client::connect(&server).await.expect_service().await;
}

pub(super) async fn tls_errors_are_reported_and_valid_handshake_is_served(
    protocol: &'static Protocol,
) {
    check_tls(protocol, &[]).await;
}

pub(super) async fn check_tls(protocol: &'static Protocol, settings: &[&str]) {
    let generate = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let identity = generate();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, identity.cert.pem() + &identity.signing_key.serialize_pem()).unwrap();
    let certificate_file = format!("tls.certificate_file = {:?}", file.path());
    let key_file = format!("tls.key_file = {:?}", file.path());
    let server =
        Server::start(protocol, &[settings, &[&certificate_file, &key_file]].concat()).await;

    // A load balancer's health check is not an error.
    drop(Client::connect(&server).await);
    let mut plaintext = Client::connect(&server).await;
    plaintext.send_request(1).await;
    plaintext.expect_close().await;
    server.wait_for_open(0).await;
    server.wait_for_report("tls", 1).await;

    let other_certificate = generate().cert.der().clone();
    assert!(Client::connect(&server).await.start_tls(other_certificate).await.is_err());
    server.wait_for_closed("tls", 2).await;

    let secured = Client::connect(&server).await.start_tls(identity.cert.der().clone()).await;
    secured.unwrap().expect_service().await;
    server.wait_for_open(0).await;
    assert_eq!(server.closed_connections("tls").await, 2);
}

pub(super) async fn client_that_never_logs_in_is_closed(protocol: &'static Protocol) {
    let tokens = Tokens::new();
    let settings = ["limits.body_timeout_seconds = 1"];
    let server = Server::start_with_tokens(protocol, &tokens, &settings).await;
    Client::connect(&server).await.expect_close().await;
    server.wait_for_report("login_timeout", 1).await;
    server.wait_for_open(0).await;
}

/// Replaces the file in one step, so that a reload never sees it without the other tokens.
fn remove_token(tokens: &Tokens, name: &str) {
    const TABLE_HEADER: &str = "[[token]]";
    let text = std::fs::read_to_string(tokens.file()).unwrap();
    let mut entries: Vec<_> = text.split(TABLE_HEADER).collect();
    entries.retain(|entry| !entry.contains(&format!("name = {name:?}")));
    let replacement = tokens.file().with_extension("new");
    std::fs::write(&replacement, entries.join(TABLE_HEADER)).unwrap();
    std::fs::rename(replacement, tokens.file()).unwrap();
}

pub(super) async fn revoked_token_closes_connection(protocol: &'static Protocol) {
    let tokens = Tokens::new();
    let kept_token = tokens.make(&["kept", "--role", "admin"]).await;
    let revoked_token = tokens.make(&["revoked", "--role", "admin"]).await;
    let server = Server::start_with_tokens(protocol, &tokens, &[]).await;
    let mut kept = Client::connect(&server).await;
    kept.log_in(&kept_token).await;
    let mut revoked = Client::connect(&server).await;
    revoked.log_in(&revoked_token).await;
    revoked.expect_service().await;

    remove_token(&tokens, "revoked");
    revoked.expect_close().await;
    server.wait_for_report("revoked", 1).await;
    kept.expect_service().await;
}

pub(super) async fn drain_closes_connections_without_waiting_for_clients(
    protocol: &'static Protocol,
) {
    let mut server = Server::start(protocol, &[]).await;
    let mut idle = Client::connect(&server).await;
    idle.expect_service().await;
    let mut busy = Client::connect(&server).await;
    busy.send(&pipeline(protocol)).await;
    busy.expect_reply(1).await;

    server.node.signal(Signal::TERM);
    // The requests that have started before the drain get their replies, without a gap.
    let mut expected_id = 2;
    while let Some(reply) = busy.next_reply().await {
        assert_eq!(reply.id, Some(expected_id));
        expected_id += 1;
    }
    // Neither client has closed its side, and the drain timeout is far longer than this wait.
    assert!(server.node.exit().await.success());
    idle.expect_close().await;
    assert!(server.warnings().is_empty(), "a drain is not reported");
}

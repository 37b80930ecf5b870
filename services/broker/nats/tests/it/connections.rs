//! The handshake, errors, the keep-alive and the shutdown.

use serde_json::json;
use testkit::eventually;

use crate::brokers::{Broker, Setup};
use crate::client::*;

#[tokio::test]
async fn info_describes_single_broker() {
    let broker = Broker::start().await;
    let info = Client::open(broker.address).await.info;
    assert_eq!(info["version"], "2.10.0");
    assert_eq!(info["quartet_version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(info["server_name"], "broker-1");
    assert_eq!(info["port"], broker.address.port());
    assert_eq!(info["proto"], 1);
    assert_eq!(info["headers"], true);
    for absent in ["auth_required", "tls_required", "connect_urls", "ldm"] {
        assert!(info.get(absent).is_none(), "{info}");
    }
}

#[tokio::test]
async fn client_without_options_is_verbose_and_pedantic() {
    let broker = Broker::start().await;
    for (connect, acknowledgement) in [("", ""), ("CONNECT {}\r\n", "+OK\r\n")] {
        let mut client = Client::open(broker.address).await;
        let operations = format!("{connect}SUB a 1\r\nUNSUB 1\r\nPUB a 0\r\n\r\nPONG\r\n");
        assert_eq!(client.exchange(operations).await, "+OK\r\n".repeat(3) + acknowledgement);
        for subject in ["a.*", "a..b"] {
            let received = client.exchange(publish(subject, "")).await;
            assert_eq!(received, "-ERR 'Invalid Publish Subject'\r\n+OK\r\n");
        }
    }
}

#[tokio::test]
async fn invalid_subject_keeps_connection() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.execute("SUB inbox 1\r\n").await;
    for (operation, expected) in [
        (&b"SUB a..b 2\r\n"[..], "-ERR 'Invalid Subject'\r\n"),
        (b"SUB >.a 2\r\n", "-ERR 'Invalid Subject'\r\n"),
        (b"PUB a..b inbox 0\r\n\r\n", &no_responders("a..b", "inbox", 1)),
        (b"PUB \xff 0\r\n\r\n", "-ERR 'Invalid Publish Subject'\r\n"),
        (
            b"PUB a b. 0\r\n\r\n",
            "-ERR 'Permissions Violation for Publish with Reply of \"b.\"'\r\n",
        ),
    ] {
        assert_eq!(client.exchange(operation).await, expected);
    }
    assert_eq!(broker.metric(r#"nats_server_errors_total{error="invalid_subject"}"#).await, 4.0);
}

#[tokio::test]
async fn malformed_input_closes_connection_after_earlier_operations() {
    let broker = Broker::start().await;
    let long_line = format!("SUB {}", "x".repeat(5000));
    for (input, error) in [
        ("GET", "Unknown Protocol Operation"),
        ("PUB a 1\r\nxx\r\n", "Unknown Protocol Operation"),
        ("PUB a x\r\n", "Parser Error"),
        ("PUB a 999999999\r\n", "Maximum Payload Violation"),
        (&long_line, "maximum control line exceeded"),
        ("CONNECT {\r\n", "Parser Error"),
        ("CONNECT {\"protocol\":7}\r\n", "invalid client protocol"),
    ] {
        let mut client = broker.connect().await;
        client.send(format!("SUB a 1\r\nPUB a 0\r\n\r\n{input}")).await;
        assert_eq!(client.closed().await, format!("MSG a 1 0\r\n\r\n-ERR '{error}'\r\n"));
    }
    assert_eq!(broker.metric("nats_server_subscriptions").await, 0.0);
}

#[tokio::test]
async fn client_that_ignores_pings_is_closed() {
    let settings = json!({ "nats": { "ping_interval_seconds": 1, "max_pings_outstanding": 1 } });
    let broker = Broker::start_with(Setup { settings, ..Setup::default() }).await;
    let received = Client::open(broker.address).await.closed().await;
    assert_eq!(received, "PING\r\n-ERR 'Stale Connection'\r\n");
}

#[tokio::test]
async fn shutdown_sends_lame_duck_info_only_to_client_that_accepts_it() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let mut old_client = Client::connect(broker.address, json!({ "protocol": 0 })).await;
    let clients = async move {
        assert_eq!(client.next_info().await["ldm"], true);
        assert_eq!(client.closed().await, "");
        assert_eq!(old_client.closed().await, "");
        assert!(old_client.info.get("ldm").is_none());
    };
    tokio::join!(broker.running.stop(), clients);
}

#[tokio::test]
async fn lame_duck_serves_clients_during_drain_delay() {
    let configure: fn(&mut broker::Config) = |config| config.base.drain.delay_ms = 600_000;
    let broker = Broker::start_with(Setup { configure: Some(configure), ..Setup::default() }).await;
    let mut client = broker.connect().await;
    let served = async {
        assert_eq!(client.next_info().await["ldm"], true);
        assert_eq!(client.exchange("SUB a 1\r\nPUB a 0\r\n\r\n").await, "MSG a 1 0\r\n\r\n");
    };
    tokio::select! {
        _ = broker.running.stop() => panic!("the delay has ended"),
        () = served => (),
    }
}

#[tokio::test]
async fn connection_is_listed_with_subscriptions_but_without_name_of_inbox() {
    let broker = Broker::start().await;
    let mut client = Client::connect(broker.address, json!({ "name": "billing" })).await;
    client.execute("SUB orders.* 1\r\nSUB _INBOX.secretsecretsecretsecr.* 2\r\n").await;
    let listed = broker.get("/v1/node/connections?protocol=nats").await.to_string();
    assert!(listed.contains("billing"), "{listed}");
    let consumers = async || broker.get("/v1/node/consumers?kind=live-subject").await.to_string();
    let listed = consumers().await;
    assert!(listed.contains("orders.*") && listed.contains("_INBOX.>"), "{listed}");
    assert!(!listed.contains("secret"), "{listed}");
    drop(client);
    eventually("the consumer is gone", async || !consumers().await.contains("orders.*")).await;
}

//! Logins and permissions.

use serde_json::json;

use crate::brokers::{Broker, Setup};
use crate::client::*;

const TOKENS: &[(&str, &str)] = &[
    ("requester", "roles = ['write']\nprefixes = ['shop.']"),
    ("responder", "roles = ['read']\nprefixes = ['shop.']"),
];

const INBOX: &str = "_INBOX.Zk3vQ9rT1xWb7LmN0pYc2a";

async fn start() -> Broker {
    Broker::start_with(Setup { tokens: TOKENS, ..Setup::default() }).await
}

fn violation(operation: &str) -> String {
    format!("-ERR 'Permissions Violation for {operation}'\r\n")
}

#[tokio::test]
async fn login_needs_token_as_first_operation() {
    let broker = start().await;
    for input in ["CONNECT {}\r\n", "CONNECT {\"auth_token\":\"wrong\"}\r\n", "PING\r\n", "PUB a 9"]
    {
        let mut client = Client::open(broker.address).await;
        assert_eq!(client.info["auth_required"], true);
        client.send(input).await;
        assert_eq!(client.closed().await, "-ERR 'Authorization Violation'\r\n");
    }
    let options = json!({ "user": "anyone", "pass": "responder" });
    Client::connect(broker.address, options).await.execute("SUB shop.> 1\r\n").await;
}

#[tokio::test]
async fn permissions_violation_has_no_effect_and_keeps_connection() {
    let broker = start().await;
    let mut admin = broker.connect().await;
    admin.execute("SUB > 1\r\n").await;
    let mut requester = broker.connect_as("requester").await;
    for (subjects, operation) in [
        ("bank.a", r#"Publish to "bank.a""#),
        ("shop.a bank.a", r#"Publish with Reply of "bank.a""#),
    ] {
        assert_eq!(requester.exchange(publish(subjects, "")).await, violation(operation));
    }
    let mut responder = broker.connect_as("responder").await;
    for (arguments, operation) in [
        (">", r#"Subscription to ">""#),
        ("_INBOX.>", r#"Subscription to "_INBOX.>""#),
        ("bank.* q", r#"Subscription to "bank.*" using queue "q""#),
    ] {
        let received = responder.exchange(format!("SUB {arguments} 1\r\n")).await;
        assert_eq!(received, violation(operation));
    }
    assert_eq!(admin.exchange(publish("bank.b", "")).await, "MSG bank.b 1 0\r\n\r\n");
    assert_eq!(responder.received().await, "");
}

#[tokio::test]
async fn responder_may_answer_and_only_requester_sees_reply() {
    let broker = start().await;
    let mut admin = broker.connect().await;
    admin.execute("SUB *.*.* 1\r\n").await;
    let mut responder = broker.connect_as("responder").await;
    responder.execute("SUB shop.price 1\r\n").await;
    let mut requester = broker.connect_as("requester").await;
    requester.execute(format!("SUB {INBOX}.* 1\r\nPUB shop.price {INBOX}.1 0\r\n\r\n")).await;
    assert_eq!(responder.received().await, format!("MSG shop.price 1 {INBOX}.1 0\r\n\r\n"));
    responder.execute(publish(&format!("{INBOX}.1"), "7")).await;
    assert_eq!(requester.received().await, format!("MSG {INBOX}.1 1 1\r\n7\r\n"));
    assert_eq!(admin.received().await, "");
}

#[tokio::test]
async fn second_login_ends_subscriptions_of_first() {
    let broker = start().await;
    let mut client = broker.connect().await;
    let login = json!({ "auth_token": "responder", "verbose": false });
    client.execute(format!("SUB bank.a 1\r\nCONNECT {login}\r\n")).await;
    broker.connect().await.execute(publish("bank.a", "")).await;
    assert_eq!(client.received().await, "");
}

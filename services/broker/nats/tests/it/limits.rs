//! Slow consumers, rate limits and the memory budget.

use serde_json::json;
use testkit::eventually;

use crate::brokers::{Broker, Setup};
use crate::client::*;

const BUFFERED: &str = "http_server_buffered_bytes";
const SLOW_CONSUMERS: &str = "nats_server_slow_consumers_total";

#[tokio::test]
async fn slow_consumer_is_closed_and_counted_while_others_lose_nothing() {
    let settings = json!({ "live": { "max_pending_bytes": 4 << 20 } });
    let broker = Broker::start_with(Setup { settings, ..Setup::default() }).await;
    let mut stuck = broker.connect().await;
    stuck.execute("SUB a 1\r\n").await;
    let mut healthy = broker.connect().await;
    healthy.execute("SUB a 1\r\n").await;
    let payload = "x".repeat(50_000);
    let expected = format!("MSG a 1 50000\r\n{payload}\r\n").repeat(10);
    let mut most_buffered = 0.0_f64;
    // The kernel's buffers take an unknown number of messages first.
    for round in 0.. {
        assert!(round < 100, "50 MB wait for the subscriber");
        assert!(healthy.exchange(publish("a", &payload).repeat(10)).await == expected);
        most_buffered = most_buffered.max(broker.metric(BUFFERED).await);
        if broker.metric(SLOW_CONSUMERS).await == 1.0 {
            break;
        }
    }
    assert!((3e6..5e6).contains(&most_buffered), "{most_buffered}");
    eventually("the memory is released", async || broker.metric(BUFFERED).await < 1e5).await;
    assert!(!stuck.closed().await.contains("-ERR"), "a client must be able to reconnect");
}

/// A copy for each subscriber would exceed the default memory budget.
#[tokio::test]
async fn large_message_reaches_300_subscribers() {
    let broker = Broker::start().await;
    let mut subscribers = Vec::new();
    for _ in 0..300 {
        let mut subscriber = broker.connect().await;
        subscriber.execute("SUB a 1\r\n").await;
        subscribers.push(subscriber);
    }
    let payload = "y".repeat(1_000_000);
    broker.connect().await.execute(publish("a", &payload)).await;
    assert!(broker.metric(BUFFERED).await < 3e6);
    let expected = format!("MSG a 1 1000000\r\n{payload}\r\n");
    for mut subscriber in subscribers {
        assert!(subscriber.received().await == expected);
    }
}

#[tokio::test]
async fn subscription_beyond_limit_is_rejected_and_keeps_connection() {
    let settings = json!({ "nats": { "max_subscriptions": 2 } });
    let broker = Broker::start_with(Setup { settings, ..Setup::default() }).await;
    let mut client = broker.connect().await;
    let received = client.exchange("SUB a 1\r\nSUB b 2\r\nSUB c 3\r\n").await;
    assert_eq!(received, "-ERR 'maximum subscriptions exceeded'\r\n");
    let received = client.exchange("UNSUB 1\r\nSUB c 4\r\nPUB c 0\r\n\r\n").await;
    assert_eq!(received, "MSG c 4 0\r\n\r\n");
}

#[tokio::test]
async fn rate_limit_delays_small_and_large_messages_without_losing_any() {
    let tokens = &[
        ("requests", "roles = ['read', 'write']\nrequests_per_second = 20"),
        ("bytes", "roles = ['read', 'write']\nbytes_per_second = 200000"),
    ];
    let broker = Broker::start_with(Setup { tokens, ..Setup::default() }).await;
    for (limit, size, count) in [("requests", 1, 45), ("bytes", 100_000, 4)] {
        let labels = format!(r#"kind="token",client="{limit}",limit="{limit}",action="delayed""#);
        let delays = format!("rate_limit_throttled_total{{{labels}}}");
        let mut client = broker.connect_as(limit).await;
        client.execute("SUB a 1\r\n").await;
        let payload = "x".repeat(size);
        let expected = format!("MSG a 1 {size}\r\n{payload}\r\n").repeat(count);
        // A slow machine needs more messages to exceed the rate.
        eventually("the client is delayed", async || {
            assert!(client.exchange(publish("a", &payload).repeat(count)).await == expected);
            broker.metric(&delays).await > 0.0
        })
        .await;
        client.execute("UNSUB 1\r\n").await;
    }
}

#[tokio::test]
async fn incomplete_message_counts_against_memory_budget() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let operation = publish("a", &"x".repeat(1_000_000));
    let (start, end) = operation.split_at(900_000);
    client.send(start).await;
    eventually("the start is charged", async || broker.metric(BUFFERED).await > 7e5).await;
    client.execute(end).await;
    eventually("the memory is released", async || broker.metric(BUFFERED).await < 1e5).await;
}

//! Publishing and subscribing on one broker.

use serde_json::json;
use testkit::eventually;

use crate::brokers::Broker;
use crate::client::*;

#[tokio::test]
async fn each_matching_subscription_gets_message_before_pong() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    // The second `SUB` with a sid has no effect, and an unknown sid is ignored.
    client.execute("SUB a.* 1\r\nSUB b.> 2\r\nSUB > 1\r\nUNSUB 9\r\n").await;
    let publishes =
        "PUB a.b  2\r\nhi\r\npub\tb.ü.c r 0\r\n\r\nHPUB a.c 0 1\r\nx\r\nPUB b 0\r\n\r\n";
    let expected = "MSG a.b 1 2\r\nhi\r\nMSG b.ü.c 2 r 0\r\n\r\nMSG a.c 1 1\r\nx\r\n";
    assert_eq!(client.exchange(publishes).await, expected);
    assert_eq!(broker.metric("nats_server_subscriptions").await, 2.0);
    for (series, count) in [("published_messages", 4.0), ("delivered_bytes", 3.0)] {
        let series = format!("nats_server_{series}_total");
        eventually(&series, async || broker.metric(&series).await == count).await;
    }
}

#[tokio::test]
async fn header_block_is_unchanged_or_stripped_for_client_without_headers() {
    let broker = Broker::start().await;
    let options = json!({ "headers": false, "no_responders": false });
    let mut old_client = Client::connect(broker.address, options).await;
    old_client.execute("SUB a 1\r\n").await;
    let content = "NATS/1.0\r\nb:  1\r\nB: 2\r\n\r\nhi\r\n";
    let mut client = broker.connect().await;
    let received = client.exchange(format!("SUB a 7\r\nHPUB a 25 27\r\n{content}")).await;
    assert_eq!(received, format!("HMSG a 7 25 27\r\n{content}"));
    assert_eq!(old_client.received().await, "MSG a 1 2\r\nhi\r\n");
}

#[tokio::test]
async fn client_without_echo_gets_only_messages_of_others() {
    let broker = Broker::start().await;
    let mut silent = Client::connect(broker.address, json!({ "echo": false })).await;
    let mut other = broker.connect().await;
    other.execute("SUB job workers 1\r\n").await;
    silent.execute("SUB job workers 1\r\nSUB news 2\r\n").await;
    silent.execute(publish("job", "").repeat(20) + &publish("news", "own")).await;
    let received = other.exchange(publish("news", "x")).await;
    assert_eq!(received, "MSG job 1 0\r\n\r\n".repeat(20));
    assert_eq!(silent.received().await, "MSG news 2 1\r\nx\r\n");
}

#[tokio::test]
async fn maximum_of_unsub_counts_from_start_and_frees_sid() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let one = publish("a", "");
    let delivery = "MSG a 1 0\r\n\r\n";
    let operations = format!("SUB a 1\r\n{one}UNSUB 1 3\r\n{}", one.repeat(5));
    assert_eq!(client.exchange(operations).await, delivery.repeat(3));
    let operations = format!("SUB a 1\r\n{one}{one}UNSUB 1 2\r\n{one}SUB a 1\r\nUNSUB 1 1\r\n");
    assert_eq!(client.exchange(operations).await, delivery.repeat(2));

    broker.connect().await.execute(one.repeat(2)).await;
    let is_removed = async || broker.metric("nats_server_subscriptions").await == 0.0;
    eventually("the finished subscription is removed", is_removed).await;
    assert_eq!(client.received().await, delivery);
}

#[tokio::test]
async fn request_without_subscriber_gets_status_only_if_client_has_asked() {
    let broker = Broker::start().await;
    let request = "SUB inbox.* 1\r\nPUB absent inbox.1 0\r\n\r\n";
    let mut old_client = Client::connect(broker.address, json!({ "no_responders": false })).await;
    old_client.execute(request).await;
    let received = broker.connect().await.exchange(request).await;
    assert_eq!(received, no_responders("absent", "inbox.1", 1));
    assert_eq!(old_client.received().await, "");
}

#[tokio::test]
async fn jetstream_call_fails_at_once_despite_subscriber_of_everything() {
    let broker = Broker::start().await;
    let mut observer = broker.connect().await;
    observer.execute("SUB > 1\r\n").await;
    let mut client = broker.connect().await;
    assert!(client.info.get("jetstream").is_none());
    client.execute("SUB inbox 1\r\n").await;
    for subject in ["$JS.API.INFO", "$JS.hub.API.CONSUMER.CREATE.orders.c.orders.>"] {
        let received = client.exchange(publish(&format!("{subject} inbox"), "{}")).await;
        assert_eq!(received, no_responders(subject, "inbox", 1));
    }
    assert_eq!(observer.received().await, "");
}

#[tokio::test]
async fn messages_of_all_sizes_arrive_in_order_at_client_that_reads_late() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let max_payload = client.info["max_payload"].as_u64().unwrap() as usize;
    let mut operations = "SUB a 1\r\n".to_owned();
    let mut expected = String::new();
    let sizes = [0, 70_000, 1, max_payload, 65_000, 300_000, 128].into_iter().cycle();
    for (size, letter) in sizes.zip(('a'..='z').chain('A'..='Z')) {
        let payload = letter.to_string().repeat(size);
        operations.push_str(&publish("a", &payload));
        expected.push_str(&format!("MSG a 1 {size}\r\n{payload}\r\n"));
    }
    assert!(client.exchange(operations).await == expected);
}

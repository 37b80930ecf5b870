//! The batchers behind a channel: topics as destinations, and batches that a destination splits.

use amqp::method::*;
use amqp::{FieldTable, Properties};
use reqwest::Method as HttpMethod;
use serde_json::{Value, json};
use testkit::eventually;

use crate::brokers::Broker;
use crate::client::*;

async fn rest(broker: &Broker, method: HttpMethod, path: &str, body: Value) {
    broker.request(method, path).json(&body).send().await.unwrap().error_for_status().unwrap();
}

#[tokio::test]
async fn bound_topic_stores_pipeline_in_order_and_rejects_only_messages_without_key() {
    let broker = Broker::start().await;
    rest(&broker, HttpMethod::PUT, "/v1/topics/t", json!({ "compact_by_key": true })).await;
    let binding = json!({ "destination_type": "topic", "destination": "t" });
    rest(&broker, HttpMethod::POST, "/v1/exchanges/amq.fanout/bindings", binding).await;
    let mut client = broker.connect().await;
    client.call(ConfirmSelect::default()).await;
    let keys = ["a", "b", "", "c", "d", "", "e"];
    for key in keys {
        client.publish(route("amq.fanout", key), &Properties::default(), b"event").await;
    }
    assert_eq!(client.confirms(1..=7).await, keys.map(|key| !key.is_empty()));
    let page = broker.get("/v1/topics/t/messages?from=earliest").await;
    let stored: Vec<_> =
        page["messages"].as_array().unwrap().iter().map(|message| &message["key"]).collect();
    assert_eq!(stored, ["a", "b", "c", "d", "e"]);
}

#[tokio::test]
async fn unroutable_messages_do_not_reorder_routable_ones() {
    const COUNT: u8 = 100;
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    client.call(binding("amq.direct", "bound", "jobs")).await;
    for number in 0..COUNT {
        for key in ["unbound", "bound"] {
            client.publish(route("amq.direct", key), &Properties::default(), &[number]).await;
        }
    }
    client.call(BasicConsume { no_ack: true, ..consumer("jobs") }).await;
    for number in 0..COUNT {
        assert_eq!(client.delivery().await.body, [number][..]);
    }
    let unroutable = broker.metric("messaging_quartet_unroutable_messages_total").await;
    assert_eq!(unroutable, f64::from(COUNT));
}

#[tokio::test]
async fn full_queue_dead_letters_every_rejected_message_of_pipeline() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let arguments = FieldTable::new()
        .with("x-max-length", 2)
        .with("x-overflow", "reject-publish-dlx")
        .with("x-dead-letter-exchange", "")
        .with("x-dead-letter-routing-key", "overflow");
    client.declare(durable("overflow")).await;
    client.declare(QueueDeclare { arguments, ..durable("small") }).await;
    client.call(ConfirmSelect::default()).await;
    for _ in 0..20 {
        client.send_to("small", "job").await;
    }
    let expected: Vec<bool> = (0..20).map(|number| number < 2).collect();
    assert_eq!(client.confirms(1..=20).await, expected);
    eventually("the rejected messages are dead-lettered", async || {
        client.ready("overflow").await == 18
    })
    .await;
}

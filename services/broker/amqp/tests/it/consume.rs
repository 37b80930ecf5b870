//! Consumers, prefetch limits and delivery tags.

use amqp::FieldTable;
use amqp::method::*;
use serde_json::json;
use testkit::eventually;

use crate::brokers::{Broker, Setup};
use crate::client::*;

/// Connects, and fills the queue `jobs` with the numbers below `count`.
async fn with_jobs(broker: &Broker, count: u32) -> Client {
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    for number in 0..count {
        client.send_to("jobs", number.to_string()).await;
    }
    assert_eq!(client.ready("jobs").await, count);
    client
}

#[tokio::test]
async fn raised_prefetch_applies_to_running_consumer() {
    let broker = Broker::start().await;
    let mut client = with_jobs(&broker, 5).await;
    client.call(prefetch(1)).await;
    client.call(consumer("jobs")).await;
    assert_eq!(client.delivery().await.body, "0");
    assert_eq!(client.ready("jobs").await, 4);
    client.call(prefetch(3)).await;
    assert_eq!(client.delivery().await.body, "1");
    assert_eq!(client.delivery().await.body, "2");
    assert_eq!(client.ready("jobs").await, 2);
    client.ack(2).await;
    assert_eq!(client.delivery().await.body, "3");
}

#[tokio::test]
async fn global_prefetch_limits_all_consumers_of_channel() {
    let broker = Broker::start().await;
    let mut client = with_jobs(&broker, 5).await;
    client.call(BasicQos { global: true, ..prefetch(2) }).await;
    for tag in ["first", "second"] {
        client.call(BasicConsume { consumer_tag: tag.into(), ..consumer("jobs") }).await;
    }
    client.delivery().await;
    client.delivery().await;
    assert_eq!(client.ready("jobs").await, 3);
    client.ack(1).await;
    assert_eq!(client.delivery().await.tag, 3);
}

#[tokio::test]
async fn tags_outlive_cancel_and_unknown_tag_closes_channel() {
    let broker = Broker::start().await;
    let mut client = with_jobs(&broker, 4).await;
    client.call(consumer("jobs")).await;
    for tag in 1..=4 {
        assert_eq!(client.delivery().await.tag, tag);
    }
    client.call(BasicCancel { consumer_tag: "jobs".into(), no_wait: false }).await;
    client.send(BasicAck { delivery_tag: 2, multiple: true }).await;
    client.send(BasicReject { delivery_tag: 3, requeue: false }).await;
    client.ack(2).await;
    let closed = client.closed().await;
    assert_eq!((closed.code, closed.method), (406, BasicAck::ID));

    let returned = client.get("jobs").await.unwrap();
    assert!(returned.body == "3" && returned.redelivered && returned.tag == 1, "{returned:?}");
    client.send(BasicAck { delivery_tag: 0, multiple: true }).await;
    client.call(ChannelClose::default()).await;
    client.open_channel(1).await;
    assert!(client.get("jobs").await.is_none());
}

#[tokio::test]
async fn nack_and_recover_requeue_at_original_position() {
    let broker = Broker::start().await;
    let mut client = with_jobs(&broker, 3).await;
    assert!(!client.get("jobs").await.unwrap().redelivered);
    client.send(BasicNack { delivery_tag: 1, multiple: false, requeue: true }).await;
    for _ in 0..2 {
        let message = client.get("jobs").await.unwrap();
        assert!(message.body == "0" && message.redelivered, "{message:?}");
        assert_eq!(client.get("jobs").await.unwrap().body, "1");
        client.call(BasicRecover { requeue: true }).await;
    }
    assert_eq!(client.ready("jobs").await, 3);
}

#[tokio::test]
async fn dropped_connection_returns_its_messages() {
    let broker = Broker::start().await;
    let mut first = with_jobs(&broker, 1).await;
    first.call(consumer("jobs")).await;
    first.delivery().await;
    let mut second = broker.connect().await;
    second.call(consumer("jobs")).await;
    drop(first);
    assert!(second.delivery().await.redelivered);
}

#[tokio::test]
async fn exclusive_consumer_and_reused_tag_are_enforced() {
    let broker = Broker::start().await;
    let mut owner = with_jobs(&broker, 0).await;
    owner.call(BasicConsume { exclusive: true, ..consumer("jobs") }).await;
    let closed = broker.connect().await.try_call(consumer("jobs")).await.unwrap_err();
    assert_eq!((closed.code, closed.method), (403, BasicConsume::ID));
    assert!(closed.text.contains("exclusive"), "{closed:?}");
    assert_eq!(owner.error(consumer("jobs")).await, 530);
}

#[tokio::test]
async fn deleted_queue_cancels_its_consumers() {
    let broker = Broker::start().await;
    let mut client = with_jobs(&broker, 1).await;
    let unnamed = BasicConsume { consumer_tag: String::new(), ..consumer("jobs") };
    let Method::BasicConsumeOk(consuming) = client.call(unnamed).await else { panic!() };
    let message = client.delivery().await;
    let delete = QueueDelete { queue: "jobs".into(), ..QueueDelete::default() };
    broker.connect().await.call(delete).await;
    let cancel = BasicCancel { consumer_tag: consuming.consumer_tag, no_wait: true };
    assert_eq!(client.method().await, cancel.into());
    client.ack(message.tag).await;
    assert_eq!(client.declare(durable("jobs")).await.consumer_count, 0);
}

#[tokio::test]
async fn ack_timeout_closes_channel_and_requeues() {
    let settings = json!({ "amqp": { "consumer_timeout_seconds": 1 } });
    let broker = Broker::start_with(Setup { settings, ..Setup::default() }).await;
    let mut client = with_jobs(&broker, 1).await;
    client.call(consumer("jobs")).await;
    let closed = client.closed().await;
    assert!(closed.code == 406 && closed.text.contains("timed out"), "{closed:?}");
    assert_eq!(client.ready("jobs").await, 1);
}

#[tokio::test]
async fn rejected_message_returns_through_delay_queue_with_its_history() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let to = |queue: &str| {
        FieldTable::new()
            .with("x-dead-letter-exchange", "")
            .with("x-dead-letter-routing-key", queue)
    };
    client.declare(QueueDeclare { arguments: to("delay"), ..durable("work") }).await;
    let arguments = to("work").with("x-message-ttl", 1);
    client.declare(QueueDeclare { arguments, ..durable("delay") }).await;
    client.send_to("work", "job").await;
    client.call(consumer("work")).await;
    for _ in 0..2 {
        let delivery_tag = client.delivery().await.tag;
        client.send(BasicReject { delivery_tag, requeue: false }).await;
    }
    let headers = client.delivery().await.properties.headers.unwrap();
    let Some(amqp::Value::Array(deaths)) = headers.get("x-death") else { panic!("{headers:?}") };
    let describe = |death| {
        let amqp::Value::Table(death) = death else { panic!("{death:?}") };
        let field = |name| death.get(name).unwrap();
        format!("{} {}", field("reason").as_str().unwrap(), field("count").as_integer().unwrap())
    };
    assert_eq!(deaths.iter().map(describe).collect::<Vec<_>>(), ["expired 2", "rejected 2"]);
}

#[tokio::test]
async fn auto_delete_queue_is_deleted_after_its_last_consumer() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(QueueDeclare { auto_delete: true, ..durable("results") }).await;
    client.call(consumer("results")).await;
    client.call(BasicCancel { consumer_tag: "results".into(), no_wait: false }).await;
    eventually("the queue is deleted", async || {
        client.try_call(passive("results")).await.is_err_and(|closed| closed.code == 404)
    })
    .await;
}

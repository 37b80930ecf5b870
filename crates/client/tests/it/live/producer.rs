//! The producer against a real broker.

use std::collections::BTreeMap;

use api::broker::{Capacity, QueueSpec, TopicSpec};
use client::Outcome;
use client::broker::{Broker, Payload, Read, SendOptions};
use futures_util::TryStreamExt as _;
use futures_util::future::{join_all, try_join_all};
use telemetry::trace::{TraceContext, WithContext as _};

use crate::process::Service;

#[tokio::test]
async fn each_publish_gets_position_of_its_own_message() {
    let service = Service::start("broker", &[]).await;
    let broker = Broker::new(service.client());
    let spec = TopicSpec { partitions: Some(4), ..TopicSpec::default() };
    broker.put_topic("events", &spec).await.unwrap();
    let producer = broker.producer();
    let publishes = (0..100).map(async |number: usize| {
        let key = (!number.is_multiple_of(10)).then(|| format!("key-{}", number % 13));
        producer.publish("events", key.as_deref(), Payload::json(&number)?).await
    });
    let positions = try_join_all(publishes).await.unwrap();
    let read = Read { limit: Some(30), ..Read::earliest() };
    let stored: Vec<_> = broker.scan("events", &read).try_collect().await.unwrap();
    assert_eq!(stored.len(), 100);
    let stored: BTreeMap<_, _> = stored
        .into_iter()
        .map(|message| ((message.partition, message.offset), message.data.unwrap()))
        .collect();
    for (number, position) in positions.into_iter().enumerate() {
        assert_eq!(stored[&(position.partition, position.offset)].get(), number.to_string());
    }

    // The caller's retry is deduplicated, also from another trace.
    let keyed = || {
        let payload = Payload::bytes("once").idempotency_key("order-1");
        producer.publish("events", None, payload).with_context(TraceContext::random())
    };
    assert_eq!(keyed().await.unwrap(), keyed().await.unwrap());
}

#[tokio::test]
async fn rejected_messages_do_not_fail_their_batch() {
    let service =
        Service::start("broker", &[("QUARTET_BROKER__MAX_MESSAGE_BYTES", "1024".into())]).await;
    let broker = Broker::new(service.client());
    let capacity = Capacity { messages: Some(3), bytes: None };
    broker.put_queue("jobs", &QueueSpec { capacity, ..QueueSpec::default() }).await.unwrap();
    let producer = broker.producer();
    let messages = [(1, 0), (2_000, 0), (1, 0), (1, 31), (1, 0), (1, 0)];
    let sends = messages.map(async |(bytes, priority)| {
        let options = SendOptions { priority: Some(priority), ..SendOptions::default() };
        producer.send("jobs", Payload::bytes(vec![0xff; bytes]), &options).await
    });
    let results = join_all(sends).await.into_iter().map(|result| {
        result.unwrap_or_else(|error| {
            assert_eq!(error.outcome, Outcome::NotDone);
            error.code.into()
        })
    });
    let expected = ["1", "too-large", "2", "invalid-request", "3", "queue-full"];
    assert_eq!(results.collect::<Vec<_>>(), expected);
}

//! The selectors and message groups of RabbitMQ's JMS client.

use amqp::method::*;
use amqp::{FieldTable, Value};

use crate::brokers::Broker;
use crate::client::*;

fn selecting(queue: &str, topic: &str, selector: &str) -> QueueBind {
    let arguments =
        FieldTable::new().with("rjms_erlang_selector", selector).with("rjms_version", "3.5.0");
    QueueBind { arguments, ..binding("session", topic, queue) }
}

/// Publishes the messages 0, 1 and 2 of one group to the queue `jobs`.
async fn publish_group(broker: &Broker) {
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    client.call(ConfirmSelect::default()).await;
    let properties = with_headers(FieldTable::new().with("JMSXGroupID", "order-7"));
    for number in 0..3 {
        client.publish(route("", "jobs"), &properties, &[number]).await;
    }
    assert_eq!(client.confirms(1..=3).await, [true; 3]);
}

#[tokio::test]
async fn subscriber_gets_messages_for_which_its_selector_is_true() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.call(ExchangeDeclare { auto_delete: true, ..exchange("session", "x-jms-topic") }).await;
    client.declare(durable("large")).await;
    let closed = client.try_call(selecting("large", "orders", "size > 10")).await.unwrap_err();
    assert!(closed.code == 406 && closed.text.contains("rjms_erlang_selector"), "{closed:?}");
    let input = ExchangeBind {
        source: "amq.topic".into(),
        destination: "session".into(),
        routing_key: "orders".into(),
        ..ExchangeBind::default()
    };
    client.call(input).await;
    client.call(selecting("large", "orders", r#"{'not',{'<=',{'ident',<<"size">>},10}}."#)).await;

    client.call(ConfirmSelect::default()).await;
    let sizes = [Value::I8(11), Value::I64(10), Value::F32(10.5), Value::Void];
    for (number, size) in (0..).zip(sizes) {
        let properties = with_headers(FieldTable::new().with("size", size));
        client.publish(route("amq.topic", "orders"), &properties, &[number]).await;
    }
    assert_eq!(client.confirms(1..=4).await, [true; 4]);
    for number in [0, 2] {
        assert_eq!(client.get("large").await.unwrap().body, [number][..]);
    }
    assert!(client.get("large").await.is_none());
    assert_eq!(broker.get("/v1/exchanges/session").await["type"], "x-jms-topic");
}

#[tokio::test]
async fn new_sessions_of_durable_subscriber_remove_oldest_exchange_and_lose_no_message() {
    const SESSIONS: u8 = 20;
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("audit")).await;
    client.call(ConfirmSelect::default()).await;
    let properties = with_headers(FieldTable::new());
    for number in 0..SESSIONS {
        let session = format!("session-{number}");
        let arguments = FieldTable::new().with("rjms_version", "3.5.0");
        let declare = exchange(&session, "x-jms-topic");
        client.call(ExchangeDeclare { auto_delete: true, arguments, ..declare }).await;
        let input = ExchangeBind {
            source: "amq.topic".into(),
            destination: session.clone(),
            routing_key: "orders".into(),
            ..ExchangeBind::default()
        };
        client.call(input).await;
        client.call(QueueBind { exchange: session, ..selecting("audit", "orders", "true.") }).await;
        client.publish(route("amq.topic", "orders"), &properties, &[number]).await;
        assert_eq!(client.confirms([u64::from(number) + 1]).await, [true]);
    }
    assert_eq!(client.ready("audit").await, u32::from(SESSIONS));
    let directory = broker.get("/v1/exchanges").await.to_string();
    assert_eq!(directory.matches(r#""name":"session-"#).count(), 17, "{directory}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn selector_that_exceeds_budget_is_evaluated_completely() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.call(exchange("session", "x-jms-topic")).await;
    client.declare(durable("urgent")).await;
    // The 512 patterns examine 2 MB per message.
    let mut term = r#"{'like',{'ident',<<"note">>},<<"%urgent%">>,no_escape}"#.to_owned();
    for _ in 0..9 {
        term = format!("{{'and',{term},{term}}}");
    }
    client.call(selecting("urgent", "", &format!("{term}."))).await;

    client.call(ConfirmSelect::default()).await;
    for (number, ending) in (0..).zip(["later", "urgent"]) {
        let note = format!("{}{ending}", "x".repeat(4_000));
        let properties = with_headers(FieldTable::new().with("note", note.as_str()));
        client.publish(route("session", ""), &properties, &[number]).await;
    }
    assert_eq!(client.confirms(1..=2).await, [true; 2]);
    assert_eq!(client.get("urgent").await.unwrap().body, [1][..]);
    assert!(client.get("urgent").await.is_none());
}

#[tokio::test]
async fn transacted_consumer_gets_whole_group_in_order_also_after_rollback() {
    let broker = Broker::start().await;
    publish_group(&broker).await;
    let mut client = broker.connect().await;
    client.call(TxSelect {}).await;
    client.call(prefetch(5)).await;
    client.call(consumer("jobs")).await;
    for is_redelivered in [false, true] {
        for number in 0..3 {
            let message = client.delivery().await;
            assert_eq!((message.body[0], message.redelivered), (number, is_redelivered));
            client.ack(message.tag).await;
        }
        if !is_redelivered {
            client.call(TxRollback {}).await;
            client.call(BasicRecover { requeue: true }).await;
        }
    }
    client.call(TxCommit {}).await;
    client.close().await;
    assert_eq!(broker.connect().await.ready("jobs").await, 0);
}

#[tokio::test]
async fn single_gets_continue_group_only_on_channel_that_holds_it() {
    let broker = Broker::start().await;
    publish_group(&broker).await;
    let mut holder = broker.connect().await;
    let mut other = broker.connect().await;
    for number in 0..2 {
        assert_eq!(holder.get("jobs").await.unwrap().body, [number][..]);
        assert!(other.get("jobs").await.is_none());
    }
    holder.send(BasicAck { delivery_tag: 2, multiple: true }).await;
    holder.close().await;
    assert_eq!(other.get("jobs").await.unwrap().body, [2][..]);
}

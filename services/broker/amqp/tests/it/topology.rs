//! Declarations, bindings and their errors.

use std::time::Duration;

use amqp::method::*;
use amqp::{FieldTable, Properties, Value};
use chassis::clock::Clock;

use crate::brokers::{Broker, Setup};
use crate::client::*;

#[tokio::test]
async fn redeclaration_must_be_equivalent_with_integers_compared_by_value() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let with_ttl = |ttl: Value| QueueDeclare {
        arguments: FieldTable::new().with("x-message-ttl", ttl),
        ..durable("jobs")
    };
    client.declare(with_ttl(Value::I16(5_000))).await;
    client.declare(with_ttl(Value::I64(5_000))).await;
    let closed = client.try_call(with_ttl(Value::I32(1))).await.unwrap_err();
    assert_eq!((closed.code, closed.method), (406, QueueDeclare::ID));
    assert!(closed.text.contains("x-message-ttl"), "{closed:?}");

    client.call(exchange("events", "topic")).await;
    client.call(exchange("events", "topic")).await;
    assert_eq!(client.error(exchange("events", "fanout")).await, 406);
}

#[tokio::test]
async fn invalid_method_gets_reply_code_of_rabbitmq() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(durable("jobs")).await;
    client.send_to("jobs", "job").await;
    let delete_exchange =
        |name: &str| ExchangeDelete { exchange: name.into(), ..ExchangeDelete::default() };
    let if_empty = QueueDelete { queue: "jobs".into(), if_empty: true, ..QueueDelete::default() };
    let cases: [(Method, u16); 12] = [
        (if_empty.into(), 406),
        (passive("missing").into(), 404),
        (consumer("missing").into(), 404),
        (BasicGet::default().into(), 404),
        (durable("amq.mine").into(), 403),
        (durable("quartet.replies").into(), 403),
        (exchange("amq.mine", "direct").into(), 403),
        (ExchangeDeclare { passive: true, ..exchange("missing", "") }.into(), 404),
        (delete_exchange("amq.topic").into(), 403),
        (binding("", "key", "jobs").into(), 403),
        (binding("missing", "key", "jobs").into(), 404),
        (binding("amq.direct", "key", "missing").into(), 404),
    ];
    for (method, code) in cases {
        let id = method.id();
        let closed = client.try_call(method).await.unwrap_err();
        assert_eq!((closed.code, closed.method), (code, id), "{closed:?}");
    }
    client.call(delete_exchange("missing")).await;
    client.call(ExchangeDeclare { durable: true, ..exchange("amq.topic", "topic") }).await;
}

#[tokio::test]
async fn empty_name_refers_to_last_declared_queue() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let queue = client.declare(exclusive("")).await.queue;
    assert!(queue.starts_with("amq.gen-"), "{queue}");
    client.call(binding("amq.direct", "", "")).await;
    client.publish(route("amq.direct", &queue), &Properties::default(), b"").await;
    assert_eq!(client.call(QueuePurge::default()).await, QueuePurgeOk { message_count: 1 }.into());
}

#[tokio::test]
async fn exclusive_queue_is_locked_and_its_name_is_free_after_close() {
    let broker = Broker::start().await;
    let mut owner = broker.connect().await;
    owner.declare(exclusive("mine")).await;
    let mut other = broker.connect().await;
    let methods: [Method; 6] = [
        exclusive("mine").into(),
        passive("mine").into(),
        consumer("mine").into(),
        binding("amq.direct", "key", "mine").into(),
        QueuePurge { queue: "mine".into(), no_wait: false }.into(),
        QueueDelete { queue: "mine".into(), ..QueueDelete::default() }.into(),
    ];
    for method in methods {
        assert_eq!(other.error(method).await, 405);
    }
    other.send_to("mine", "reply").await;
    owner.call(consumer("mine")).await;
    assert_eq!(owner.delivery().await.body, "reply");
    owner.close().await;
    assert_eq!(other.declare(exclusive("mine")).await.message_count, 0);
}

#[tokio::test]
async fn redeclaration_may_omit_only_alternate_from_policy() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let declared = FieldTable::new().with("alternate-exchange", "amq.fanout");
    let imported = declared.clone().with("x-quartet-alternate-from-policy", true);
    client.call(ExchangeDeclare { arguments: declared, ..exchange("declared", "direct") }).await;
    client.call(ExchangeDeclare { arguments: imported, ..exchange("imported", "direct") }).await;
    client.call(exchange("imported", "direct")).await;
    client.declare(durable("rest")).await;
    client.call(binding("amq.fanout", "", "rest")).await;
    client.publish(route("imported", "unbound"), &Properties::default(), b"").await;
    assert_eq!(client.ready("rest").await, 1);
    for different in [exchange("declared", "direct"), exchange("imported", "topic")] {
        assert_eq!(broker.connect().await.error(different).await, 406);
    }
}

#[tokio::test]
async fn cycle_of_exchanges_stores_one_copy_and_alternate_gets_the_rest() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let arguments = FieldTable::new().with("alternate-exchange", "amq.fanout");
    client.call(ExchangeDeclare { arguments, ..exchange("outer", "topic") }).await;
    client.call(ExchangeDeclare { internal: true, ..exchange("inner", "fanout") }).await;
    for (source, destination) in [("outer", "inner"), ("inner", "outer")] {
        let bind = ExchangeBind {
            destination: destination.into(),
            source: source.into(),
            routing_key: "#.eu.#".into(),
            ..ExchangeBind::default()
        };
        client.call(bind).await;
    }
    for (source, queue) in [("inner", "matched"), ("amq.fanout", "rest")] {
        client.declare(durable(queue)).await;
        client.call(binding(source, "", queue)).await;
    }
    for key in ["eu", "order.eu.paid", "order.us"] {
        client.publish(route("outer", key), &Properties::default(), b"").await;
    }
    assert_eq!((client.ready("matched").await, client.ready("rest").await), (2, 1));
    client.publish(route("inner", ""), &Properties::default(), b"").await;
    assert_eq!(client.closed().await.code, 403);
}

#[tokio::test]
async fn passive_declaration_restarts_expiry() {
    let clock = Clock::manual(Clock::system().unix_ms());
    let broker = Broker::start_with(Setup { clock: Some(clock.clone()), ..Setup::default() }).await;
    let mut client = broker.connect().await;
    let arguments = FieldTable::new().with("x-expires", 60_000);
    client.declare(QueueDeclare { arguments, ..durable("session") }).await;
    for seconds in [0, 40, 40] {
        clock.advance(Duration::from_secs(seconds));
        client.declare(passive("session")).await;
    }
    clock.advance(Duration::from_secs(61));
    assert_eq!(client.error(passive("session")).await, 404);
}

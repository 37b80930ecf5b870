//! Logins and permissions.

use amqp::method::*;
use amqp::{FieldArray, FieldTable, Properties, Value};

use crate::brokers::{Broker, Setup};
use crate::client::*;

const TOKENS: &[(&str, &str)] = &[
    ("writer", "roles = ['write']\nprefixes = ['shop.']"),
    ("worker", "roles = ['consume']\nprefixes = ['shop.']"),
    ("owner", "roles = ['admin']\nprefixes = ['shop.']"),
    ("archiver", "roles = ['archive']"),
];

/// Starts a broker with an exchange and a queue inside the tokens' prefix, and with two outside.
async fn start() -> Broker {
    let broker = Broker::start_with(Setup { tokens: TOKENS, ..Setup::default() }).await;
    let mut admin = broker.connect().await;
    for (source, queue) in [("shop.events", "shop.jobs"), ("bank.events", "bank.jobs")] {
        admin.call(exchange(source, "fanout")).await;
        admin.declare(durable(queue)).await;
        admin.call(binding(source, "", queue)).await;
    }
    broker
}

#[tokio::test]
async fn login_needs_token_with_role_in_virtual_host() {
    let broker = start().await;
    for (token, virtual_host, code) in [
        ("guest", "/", Some(403)),
        ("archiver", "/", Some(403)),
        ("writer", "bank", Some(530)),
        ("writer", "shop", None),
    ] {
        let handshake = Handshake { token, virtual_host, ..Handshake::default() };
        let closed = Client::connect(broker.address, handshake).await.err();
        assert_eq!(closed.map(|closed| closed.code), code, "{token} in {virtual_host}");
    }
}

#[tokio::test]
async fn publish_needs_write_for_exchange_or_for_each_queue() {
    let broker = start().await;
    let mut writer = broker.connect_as("writer").await;
    let plain = Properties::default();
    let foreign: FieldArray = [Value::from("bank.jobs")].into_iter().collect();
    let blind_copy = with_headers(FieldTable::new().with("BCC", foreign));
    for (method, properties) in [
        (route("bank.events", ""), &plain),
        (route("", "bank.jobs"), &plain),
        (route("", "shop.jobs"), &blind_copy),
    ] {
        writer.publish(method, properties, b"").await;
        assert_eq!(writer.closed().await.code, 403);
    }
    let mut worker = broker.connect_as("worker").await;
    worker.send_to("shop.jobs", "").await;
    assert_eq!(worker.closed().await.code, 403);
    let mut admin = broker.connect().await;
    admin.send_to("quartet.rpc", "").await;
    assert_eq!(admin.closed().await.code, 403);

    let mut signed = Properties::default();
    signed.user_id = Some("writer".into());
    writer.publish(route("shop.events", ""), &signed, b"").await;
    assert_eq!(writer.ready("shop.jobs").await, 1);
    assert_eq!(admin.ready("bank.jobs").await, 0);
}

#[tokio::test]
async fn clients_without_admin_repeat_declarations_and_create_only_temporary_queues() {
    let broker = start().await;
    for token in ["writer", "worker"] {
        let mut client = broker.connect_as(token).await;
        client.call(exchange("shop.events", "fanout")).await;
        client.declare(durable("shop.jobs")).await;
        client.call(binding("shop.events", "", "shop.jobs")).await;
        client.declare(exclusive(&format!("shop.{token}"))).await;
        let denied: [Method; 10] = [
            exchange("shop.new", "fanout").into(),
            durable("shop.new").into(),
            durable("bank.jobs").into(),
            passive("bank.jobs").into(),
            exclusive("bank.mine").into(),
            consumer("bank.jobs").into(),
            binding("bank.events", "", "shop.jobs").into(),
            binding("shop.events", "", "bank.jobs").into(),
            QueuePurge { queue: "shop.jobs".into(), no_wait: false }.into(),
            QueueDelete { queue: "shop.jobs".into(), ..QueueDelete::default() }.into(),
        ];
        for method in denied {
            assert_eq!(client.error(method.clone()).await, 403, "{token}: {method:?}");
        }
    }
    let mut writer = broker.connect_as("writer").await;
    assert_eq!(writer.error(consumer("shop.jobs")).await, 403);
    let own = writer.declare(exclusive("")).await.queue;
    assert_eq!(writer.error(binding("shop.events", "", &own)).await, 403);
}

#[tokio::test]
async fn server_named_queue_serves_its_declarer_outside_its_prefixes() {
    let broker = start().await;
    let mut worker = broker.connect_as("worker").await;
    let auto_delete = QueueDeclare { auto_delete: true, ..QueueDeclare::default() };
    let queue = worker.declare(auto_delete).await.queue;
    worker.call(binding("shop.events", "", &queue)).await;
    worker.call(consumer(&queue)).await;
    broker.connect_as("writer").await.send_to(&queue, "reply").await;
    assert_eq!(worker.delivery().await.body, "reply");
    assert_eq!(broker.connect_as("worker").await.error(consumer(&queue)).await, 403);
}

#[tokio::test]
async fn dead_letters_and_alternate_exchange_cannot_leave_prefixes() {
    let broker = start().await;
    let mut owner = broker.connect_as("owner").await;
    let dead_letters = |exchange: &str| FieldTable::new().with("x-dead-letter-exchange", exchange);
    for arguments in [
        dead_letters("bank.events"),
        dead_letters(""),
        dead_letters("").with("x-dead-letter-routing-key", "bank.jobs"),
    ] {
        assert_eq!(owner.error(QueueDeclare { arguments, ..durable("shop.new") }).await, 403);
    }
    let arguments = FieldTable::new().with("alternate-exchange", "bank.events");
    let leaking = ExchangeDeclare { arguments, ..exchange("shop.new", "direct") };
    assert_eq!(owner.error(leaking).await, 403);

    let allowed = QueueDeclare { arguments: dead_letters("shop.events"), ..durable("shop.new") };
    owner.declare(allowed.clone()).await;
    broker.connect_as("worker").await.declare(allowed).await;
}

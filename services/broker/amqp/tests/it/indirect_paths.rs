//! Prefixes, roles and storage limits on the paths that do not name their destination.

use amqp::method::*;
use amqp::{FieldArray, FieldTable, Properties, Value};
use serde_json::{Value as Json, json};
use testkit::eventually;

use crate::brokers::{ADMIN, Broker, Setup};
use crate::client::*;

const REDRIVE: &str = "POST queues/shop.dead/redrive";
const DIRECT_REPLIES: &str = "amq.rabbitmq.reply-to";

async fn start() -> Broker {
    let tokens = &[
        ("shop", "roles = ['admin']\nprefixes = ['other.', 'shop.']"),
        ("screen", "roles = ['observe']"),
    ];
    Broker::start_with(Setup { tokens, ..Setup::default() }).await
}

/// Sends `"METHOD PATH"`, with a path below `/v1/`.
async fn rest(broker: &Broker, token: &str, line: &str, body: Json) -> reqwest::Response {
    let (method, path) = line.split_once(' ').unwrap();
    let url = format!("{}/v1/{path}", broker.running.url);
    let request = reqwest::Client::new().request(method.parse().unwrap(), url);
    request.bearer_auth(token).json(&body).send().await.unwrap()
}

async fn as_admin(broker: &Broker, line: &str, body: Json) -> Json {
    rest(broker, ADMIN, line, body).await.error_for_status().unwrap().json().await.unwrap()
}

/// The arguments of a queue that dead-letters every message immediately.
fn expiring_to(exchange: &str, routing_key: &str) -> FieldTable {
    FieldTable::new()
        .with("x-message-ttl", 0_i32)
        .with("x-dead-letter-exchange", exchange)
        .with("x-dead-letter-routing-key", routing_key)
}

async fn wait_for_messages(broker: &Broker, queue: &str, count: u64) {
    eventually("the queue has the messages", async || {
        let view = broker.get(&format!("/v1/queues/{queue}")).await;
        if view["stats"]["messages"] == count { Ok(()) } else { Err(view) }
    })
    .await;
}

/// Receives a request over REST, and returns the status of its reply.
async fn reply(broker: &Broker, token: &str, queue: &str) -> u16 {
    let receive = json!({ "max": 1, "wait_seconds": 30 });
    let received = as_admin(broker, &format!("POST queues/{queue}/receive"), receive).await;
    let reply = json!({ "ack_id": received["messages"][0]["ack_id"], "data": 1 });
    rest(broker, token, &format!("POST queues/{queue}/replies"), reply).await.status().as_u16()
}

fn replying_to(queue: &str) -> Properties {
    let mut properties = Properties::default();
    properties.reply_to = Some(queue.into());
    properties.correlation_id = Some("1".into());
    properties
}

#[tokio::test]
async fn redrive_needs_write_for_sources_behind_exchanges_and_removed_bindings() {
    let broker = start().await;
    let mut admin = broker.connect().await;
    let arguments = FieldTable::new().with("alternate-exchange", "bank.rest");
    admin.call(ExchangeDeclare { arguments, ..exchange("bank.dead", "direct") }).await;
    admin.call(exchange("bank.rest", "fanout")).await;
    admin.call(exchange("shop.all", "fanout")).await;
    for (source, destination) in [("bank.rest", "shop.all"), ("shop.all", "bank.rest")] {
        admin
            .call(ExchangeBind {
                source: source.into(),
                destination: destination.into(),
                ..ExchangeBind::default()
            })
            .await;
    }
    admin.declare(durable("shop.dead")).await;
    admin.call(binding("shop.all", "", "shop.dead")).await;
    let redrive = async |line| rest(&broker, "shop", line, json!({})).await.status();
    assert_eq!(redrive(REDRIVE).await, 200);

    admin
        .declare(QueueDeclare { arguments: expiring_to("bank.dead", ""), ..durable("bank.jobs") })
        .await;
    assert_eq!(redrive(REDRIVE).await, 403);
    admin.send_to("bank.jobs", "").await;
    wait_for_messages(&broker, "shop.dead", 1).await;
    admin.call(ExchangeDelete { exchange: "shop.all".into(), ..ExchangeDelete::default() }).await;
    assert_eq!(redrive(REDRIVE).await, 403);
    assert_eq!(redrive("POST queues/shop.dead/redrives").await, 403);

    // SQS redrives only a queue that is the dead-letter queue of another one.
    as_admin(
        &broker,
        "PUT queues/shop.jobs",
        json!({ "dead_letter": "shop.dead", "max_deliveries": 1 }),
    )
    .await;
    let task = json!({ "SourceArn": "arn:aws:sqs:us-east-1:000000000000:shop.dead" });
    let sqs = reqwest::Client::new().post(&broker.running.url).bearer_auth("shop");
    let sqs = sqs.header("x-amz-target", "AmazonSQS.StartMessageMoveTask").body(task.to_string());
    assert_eq!(sqs.send().await.unwrap().status(), 403);

    as_admin(&broker, "POST queues/shop.dead/purge", json!({})).await;
    let own = QueueDeclare { arguments: expiring_to("", "shop.dead"), ..exclusive("") };
    let mut shop = broker.connect_as("shop").await;
    shop.declare(own).await;
    assert_eq!(redrive(REDRIVE).await, 200);
}

#[tokio::test]
async fn redrive_needs_write_for_topic_of_former_source() {
    let broker = start().await;
    let subscription = "topics/bank/subscriptions/s";
    as_admin(&broker, "PUT queues/shop.dead", json!({})).await;
    as_admin(&broker, "PUT topics/bank", json!({})).await;
    let settings = json!({ "dead_letter": "shop.dead", "max_deliveries": 1 });
    as_admin(&broker, &format!("PUT {subscription}"), settings).await;
    as_admin(&broker, "POST topics/bank/messages", json!(1)).await;
    let pulled =
        as_admin(&broker, &format!("POST {subscription}/pull"), json!({ "wait_seconds": 30 }))
            .await;
    let nack = json!({ "ack_ids": [pulled["messages"][0]["ack_id"]] });
    as_admin(&broker, &format!("POST {subscription}/nack"), nack).await;
    wait_for_messages(&broker, "shop.dead", 1).await;
    as_admin(&broker, &format!("PUT {subscription}"), json!({})).await;
    assert_eq!(rest(&broker, "shop", REDRIVE, json!({})).await.status(), 403);
}

#[tokio::test]
async fn dead_letter_does_not_follow_copy_keys_out_of_prefixes() {
    let broker = start().await;
    broker.connect().await.declare(durable("bank.jobs")).await;
    let mut shop = broker.connect_as("shop").await;
    shop.declare(durable("shop.dead")).await;
    shop.declare(QueueDeclare { arguments: expiring_to("", "shop.dead"), ..durable("shop.jobs") })
        .await;
    shop.call(exchange("shop.all", "fanout")).await;
    shop.call(binding("shop.all", "", "shop.jobs")).await;
    for header in ["CC", "BCC"] {
        let foreign: FieldArray = [Value::from("bank.jobs")].into_iter().collect();
        let properties = with_headers(FieldTable::new().with(header, foreign));
        shop.publish(route("shop.all", "bank.jobs"), &properties, b"").await;
    }
    wait_for_messages(&broker, "shop.dead", 2).await;
    wait_for_messages(&broker, "shop.jobs", 0).await;
    assert_eq!(broker.connect().await.ready("bank.jobs").await, 0);
}

#[tokio::test]
async fn server_named_queue_counts_toward_storage_limit_of_its_token() {
    let broker = start().await;
    as_admin(&broker, "PUT storage-limits/shop.", json!({ "bytes": 1_000 })).await;
    let mut shop = broker.connect_as("shop").await;
    shop.declare(durable("shop.jobs")).await;
    let generated = shop.declare(exclusive("")).await.queue;
    assert!(generated.starts_with("amq.gen-"), "{generated}");
    let mut admin = broker.connect().await;
    let unlimited = admin.declare(exclusive("")).await.queue;

    shop.call(ConfirmSelect::default()).await;
    let sends =
        [(&*generated, true), (&*generated, false), ("shop.jobs", false), (&*unlimited, true)];
    for (sequence, (queue, is_stored)) in (1..).zip(sends) {
        shop.send_to(queue, vec![0; 2_000]).await;
        assert_eq!(shop.confirms([sequence]).await, [is_stored], "{queue}");
    }
    shop.send_to("amq.gen-guessable", "").await;
    assert_eq!(shop.closed().await.code, 403);
}

#[tokio::test]
async fn rest_reply_stays_in_virtual_host_and_reaches_server_named_queue() {
    let broker = start().await;
    let mut admin = broker.connect().await;
    admin.declare(durable("replies")).await;
    let handshake = Handshake { token: "shop", virtual_host: "shop", ..Handshake::default() };
    let mut shop = Client::connect(broker.address, handshake).await.unwrap();
    shop.declare(durable("jobs")).await;
    shop.declare(durable("replies")).await;
    shop.publish(route("", "jobs"), &replying_to("replies"), b"").await;
    assert_eq!(reply(&broker, ADMIN, "shop.jobs").await, 200);
    assert_eq!(shop.ready("replies").await, 1);
    assert_eq!(admin.ready("replies").await, 0);

    let generated = admin.declare(exclusive("")).await.queue;
    admin.publish(route("", "shop.jobs"), &replying_to(&generated), b"").await;
    assert_eq!(reply(&broker, "shop", "shop.jobs").await, 200);
    assert_eq!(admin.ready(&generated).await, 1);
}

#[tokio::test]
async fn reply_passes_only_storage_limit_of_its_request() {
    let broker = start().await;
    let mut admin = broker.connect().await;
    admin.declare(durable("shop.replies")).await;
    for queue in ["shop.jobs", "bank.jobs"] {
        admin.declare(durable(queue)).await;
        admin.publish(route("", queue), &replying_to("shop.replies"), b"job").await;
        wait_for_messages(&broker, queue, 1).await;
    }
    as_admin(&broker, "PUT storage-limits/shop.", json!({ "bytes": 1 })).await;
    assert_eq!(reply(&broker, ADMIN, "bank.jobs").await, 429);
    assert_eq!(reply(&broker, ADMIN, "shop.jobs").await, 200);
}

#[tokio::test]
async fn observer_inspects_queues_and_neither_consumes_nor_replies() {
    let broker = start().await;
    let mut admin = broker.connect().await;
    admin.declare(durable("jobs")).await;
    let mailbox = BasicConsume { no_ack: true, ..consumer(DIRECT_REPLIES) };
    admin.call(mailbox.clone()).await;
    admin.publish(route("", "jobs"), &replying_to(DIRECT_REPLIES), b"").await;
    wait_for_messages(&broker, "jobs", 1).await;

    let mut screen = broker.connect_as("screen").await;
    assert_eq!(screen.ready("jobs").await, 1);
    let denied: [Method; 3] = [consumer("jobs").into(), mailbox.into(), exclusive("").into()];
    for method in denied {
        assert_eq!(screen.error(method.clone()).await, 403, "{method:?}");
    }
    let peeked: Json =
        rest(&broker, "screen", "GET queues/jobs/peek", json!({})).await.json().await.unwrap();
    screen.send_to(peeked["messages"][0]["attributes"]["reply-to"].as_str().unwrap(), "").await;
    assert_eq!(screen.closed().await.code, 403);

    let arguments = FieldTable::new().with("x-expires", 500_i32);
    admin.declare(QueueDeclare { arguments, ..durable("idle") }).await;
    eventually("the observed queue expires", async || {
        screen.try_call(passive("idle")).await.is_err_and(|closed| closed.code == 404)
    })
    .await;
}

#[tokio::test]
async fn dead_letters_and_redrives_pass_only_storage_limit_of_their_source() {
    let broker = start().await;
    let mut admin = broker.connect().await;
    admin.call(exchange("shop.all", "fanout")).await;
    admin.declare(durable("shop.dead")).await;
    admin.call(binding("shop.all", "", "shop.dead")).await;
    as_admin(&broker, "PUT topics/shop.log", json!({})).await;
    let to_topic = json!({ "destination_type": "topic", "destination": "shop.log" });
    as_admin(&broker, "POST exchanges/shop.all/bindings", to_topic).await;
    for queue in ["shop.jobs", "bank.jobs"] {
        let arguments = FieldTable::new().with("x-dead-letter-exchange", "shop.all");
        admin.declare(QueueDeclare { arguments, ..durable(queue) }).await;
        admin.send_to(queue, "job").await;
        wait_for_messages(&broker, queue, 1).await;
    }
    as_admin(&broker, "PUT storage-limits/shop.", json!({ "bytes": 1 })).await;
    let redrive = json!({ "to": "shop.dead" });
    assert_eq!(as_admin(&broker, "POST queues/bank.jobs/redrive", redrive).await["moved"], 0);

    for queue in ["bank.jobs", "shop.jobs"] {
        let delivery_tag = admin.get(queue).await.unwrap().tag;
        admin.send(BasicReject { delivery_tag, requeue: false }).await;
    }
    let wait_for_copies = async |count: usize| {
        eventually("the topic has the dead letters", async || {
            let page = broker.get("/v1/topics/shop.log/messages?from=earliest").await;
            if page["messages"].as_array().unwrap().len() == count { Ok(()) } else { Err(page) }
        })
        .await;
        wait_for_messages(&broker, "shop.dead", count as u64).await;
    };
    wait_for_copies(1).await;
    as_admin(&broker, "PUT storage-limits/shop.", json!({ "bytes": 1_000_000 })).await;
    wait_for_copies(2).await;
}

//! Exchanges of the type `x-delayed-message`.

use amqp::method::*;
use amqp::{FieldTable, Properties, Value};
use reqwest::Method as HttpMethod;
use serde_json::json;
use testkit::eventually;

use crate::brokers::Broker;
use crate::client::*;
use crate::cluster::{connect, start_cluster};

const HOUR_MS: i64 = 3_600_000;

fn delayed_exchange(name: &str, kind: &str) -> ExchangeDeclare {
    let arguments = FieldTable::new().with("x-delayed-type", kind);
    ExchangeDeclare { arguments, ..exchange(name, "x-delayed-message") }
}

fn delayed_by(delay: impl Into<Value>) -> Properties {
    with_headers(FieldTable::new().with("x-delay", delay))
}

/// Declares the queue `jobs` behind the fanout exchange `later`, and enables confirms.
async fn declare_jobs(client: &mut Client, arguments: FieldTable) {
    client.call(delayed_exchange("later", "fanout")).await;
    client.declare(QueueDeclare { arguments, ..durable("jobs") }).await;
    client.call(binding("later", "", "jobs")).await;
    client.call(ConfirmSelect::default()).await;
}

fn delay_header(message: &Message) -> Option<Value> {
    message.properties.headers.as_ref()?.get("x-delay")
}

async fn rest(broker: &Broker, method: HttpMethod, path: &str, body: serde_json::Value) -> u16 {
    broker.request(method, path).json(&body).send().await.unwrap().status().as_u16()
}

#[test]
fn delayed_message_outlasts_ttls_purge_and_leader() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world).await;
        let mut publisher = connect(&cluster.nodes[0]).await;
        declare_jobs(&mut publisher, FieldTable::new().with("x-message-ttl", 0)).await;
        let mut properties = delayed_by(15_000);
        properties.expiration = Some("1000".into());
        let start = tokio::time::Instant::now();
        publisher.publish(route("later", ""), &properties, b"reminder").await;
        assert_eq!(publisher.confirms([1]).await, [true]);
        assert_eq!(publisher.ready("jobs").await, 0);
        publisher.call(QueuePurge { queue: "jobs".into(), ..QueuePurge::default() }).await;

        let leader_index = cluster.leader_of(0, "jobs").await;
        let mut brokers = cluster.nodes;
        let mut leader = brokers.remove(leader_index);
        let mut worker = connect(&brokers[0]).await;
        worker.call(consumer("jobs")).await;
        leader.kill().await;
        let message = worker.delivery().await;
        // The clock is simulated.
        assert!(start.elapsed().as_millis() >= 14_900);
        assert_eq!(message.body, "reminder");
        assert_eq!(delay_header(&message), Some(Value::I64(-15_000)));
        assert_eq!(message.properties.expiration, properties.expiration);
    });
}

#[tokio::test]
async fn only_positive_delay_behind_delayed_exchange_withholds_copy() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    declare_jobs(&mut client, FieldTable::new()).await;
    client.declare(durable("audit")).await;
    client.call(binding("amq.fanout", "", "audit")).await;
    let source = "amq.fanout".into();
    client.call(ExchangeBind { source, destination: "later".into(), ..Default::default() }).await;

    let delays = [Value::I64(HOUR_MS), "3600000".into(), Value::F64(3.6e6), Value::I64(-HOUR_MS)];
    for delay in delays {
        let method = BasicPublish { mandatory: true, ..route("amq.fanout", "") };
        client.publish(method, &delayed_by(delay), b"job").await;
    }
    assert_eq!(client.confirms(1..=4).await, [true; 4]);
    assert_eq!(client.ready("audit").await, 4);
    assert_eq!(delay_header(&client.get("audit").await.unwrap()), Some(Value::I64(HOUR_MS)));
    assert_eq!(client.ready("jobs").await, 1);
    assert_eq!(broker.get("/v1/queues/jobs").await["stats"]["delayed"], 3);
}

#[tokio::test]
async fn delay_that_cannot_be_honored_rejects_all_copies() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    assert_eq!(client.error(exchange("later", "x-delayed-message")).await, 406);
    declare_jobs(&mut client, FieldTable::new()).await;
    client.publish(route("later", ""), &delayed_by("soon"), b"job").await;
    client.publish(route("later", ""), &delayed_by(i64::MAX), b"job").await;
    assert_eq!(client.confirms(1..=2).await, [false; 2]);

    assert_eq!(rest(&broker, HttpMethod::PUT, "/v1/topics/t", json!({})).await, 201);
    let to_topic = json!({ "destination_type": "topic", "destination": "t" });
    assert_eq!(
        rest(&broker, HttpMethod::POST, "/v1/exchanges/later/bindings", to_topic).await,
        201
    );
    let mut unconfirmed = broker.connect().await;
    unconfirmed.publish(route("later", ""), &delayed_by(HOUR_MS), b"job").await;
    let closed = unconfirmed.closed().await;
    assert!(closed.code == 406 && closed.text.contains("topic `t`"), "{closed:?}");
    client.publish(route("later", ""), &Properties::default(), b"job").await;
    assert_eq!(client.confirms([3]).await, [true]);
    let queue = broker.get("/v1/queues/jobs").await;
    assert_eq!([&queue["stats"]["ready"], &queue["stats"]["delayed"]], [1, 0]);
}

#[tokio::test]
async fn dead_letter_is_delayed_once() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    declare_jobs(&mut client, FieldTable::new().with("x-dead-letter-exchange", "later")).await;
    client.publish(route("", "jobs"), &delayed_by(HOUR_MS), b"slow").await;
    client.publish(route("", "jobs"), &delayed_by(50), b"quick").await;
    assert_eq!(client.confirms(1..=2).await, [true; 2]);
    client.call(consumer("jobs")).await;
    for (body, delay_ms) in [("slow", HOUR_MS), ("quick", 50), ("quick", -50), ("quick", -50)] {
        let message = client.delivery().await;
        assert_eq!(message.body, body);
        assert_eq!(delay_header(&message).unwrap().as_integer(), Some(delay_ms));
        client.send(BasicReject { delivery_tag: message.tag, requeue: false }).await;
    }
    assert_eq!(broker.get("/v1/queues/jobs").await["stats"]["delayed"], 1);
}

#[tokio::test]
async fn rest_publish_with_two_delays_waits_for_longer_one() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    declare_jobs(&mut client, FieldTable::new()).await;
    for (body, own_delay_ms) in [("slow", HOUR_MS), ("quick", 1)] {
        let request = broker
            .request(HttpMethod::POST, "/v1/exchanges/later/messages")
            .header("x-attr-x-delay", "50")
            .header("x-delay-ms", own_delay_ms.to_string());
        assert_eq!(request.body(body).send().await.unwrap().status(), 201);
    }
    client.call(consumer("jobs")).await;
    assert_eq!(client.delivery().await.body, "quick");
    assert_eq!(broker.get("/v1/queues/jobs").await["stats"]["delayed"], 1);
}

#[tokio::test]
async fn rest_publish_and_forward_use_attribute_as_delay() {
    let broker = Broker::start().await;
    let path = "/v1/exchanges/later";
    let settings =
        json!({ "type": "x-delayed-message", "arguments": { "x-delayed-type": "fanout" } });
    assert_eq!(rest(&broker, HttpMethod::PUT, path, settings).await, 201);
    assert_eq!(broker.get(path).await["type"], "x-delayed-message");
    let other_rule = json!({ "arguments": { "x-delayed-type": "topic" } });
    assert_eq!(rest(&broker, HttpMethod::PATCH, path, other_rule).await, 409);
    assert_eq!(rest(&broker, HttpMethod::PATCH, path, json!({ "durable": false })).await, 200);
    let mut client = broker.connect().await;
    declare_jobs(&mut client, FieldTable::new().with("x-message-ttl", 60_000)).await;
    assert_eq!(rest(&broker, HttpMethod::PUT, "/v1/topics/t", json!({})).await, 201);
    let forward = json!({ "forward": { "exchange": "later" } });
    assert_eq!(rest(&broker, HttpMethod::PUT, "/v1/topics/t/subscriptions/s", forward).await, 201);

    for (path, delay, status) in [
        ("/v1/exchanges/later/messages", "3600000", 201),
        ("/v1/exchanges/later/messages", "soon", 400),
        ("/v1/topics/t/messages", "3600000", 201),
    ] {
        let request = broker.request(HttpMethod::POST, path).header("x-attr-x-delay", delay);
        assert_eq!(request.body("job").send().await.unwrap().status(), status, "{path} {delay}");
    }
    eventually("both messages are delayed", async || {
        broker.get("/v1/queues/jobs").await["stats"]["delayed"] == 2
    })
    .await;
}

//! The defaults of quorum queues, line breaks in names, and the separation of virtual hosts.

use amqp::method::*;
use amqp::{FieldTable, Properties};
use serde_json::{Value, json};
use testkit::eventually;

use crate::brokers::Broker;
use crate::client::*;
use crate::cluster::{connect, start_cluster};

fn quorum(queue: &str) -> QueueDeclare {
    QueueDeclare { arguments: FieldTable::new().with("x-queue-type", "quorum"), ..durable(queue) }
}

fn durable_topic(name: &str) -> ExchangeDeclare {
    ExchangeDeclare { durable: true, ..exchange(name, "topic") }
}

fn deletion(queue: &str) -> QueueDelete {
    QueueDelete { queue: queue.into(), ..QueueDelete::default() }
}

async fn connect_to(broker: &Broker, virtual_host: &str) -> Client {
    let handshake = Handshake { virtual_host, ..Handshake::default() };
    Client::connect(broker.address, handshake).await.unwrap()
}

async fn put(broker: &Broker, path: &str, body: &Value) -> u16 {
    let request = broker.request(reqwest::Method::PUT, &format!("/v1/{path}"));
    request.json(body).send().await.unwrap().status().as_u16()
}

/// Publishes one message per digit of `priorities`, with that digit as its body.
async fn publish_priorities(client: &mut Client, queue: &str, priorities: &str) {
    for digit in priorities.bytes() {
        let mut properties = Properties::default();
        properties.priority = Some(digit - b'0');
        client.publish(route("", queue), &properties, &[digit]).await;
    }
    assert_eq!(client.ready(queue).await as usize, priorities.len());
}

async fn drain(client: &mut Client, queue: &str) -> String {
    let mut bodies = String::new();
    while let Some(message) = client.get(queue).await {
        bodies.push_str(str::from_utf8(&message.body).unwrap());
    }
    bodies
}

#[tokio::test]
async fn quorum_queue_discards_message_after_21_deliveries_and_reports_it() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    client.declare(quorum("jobs")).await;
    client.send_to("jobs", "poison").await;
    client.call(consumer("jobs")).await;
    for _ in 0..21 {
        let delivery_tag = client.delivery().await.tag;
        client.send(BasicReject { delivery_tag, requeue: true }).await;
    }
    eventually("the loss is reported", async || {
        let readiness = broker.request(reqwest::Method::GET, "/readyz?verbose").send().await;
        readiness.unwrap().text().await.unwrap().contains("discarded 1 message of queue `jobs`")
    })
    .await;
    client.send_to("jobs", "next").await;
    assert_eq!(client.delivery().await.body, "next");
}

#[test]
fn broker_failures_count_no_delivery_and_keep_weighted_priorities() {
    simulator::test(async |world| {
        let mut cluster = start_cluster(&world).await;
        let mut client = connect(&cluster.nodes[0]).await;
        // With this limit, one counted return would discard the message.
        let mut declare = quorum("jobs");
        declare.arguments = declare.arguments.with("x-delivery-limit", 0);
        client.declare(declare).await;
        client.declare(quorum("ranked")).await;
        publish_priorities(&mut client, "jobs", "0").await;
        publish_priorities(&mut client, "ranked", "40159678").await;
        client.close().await;
        for is_crash in [true, false] {
            for node in &mut cluster.nodes {
                let mut worker = connect(node).await;
                worker.call(consumer("jobs")).await;
                assert_eq!(worker.delivery().await.body, "0");
                if is_crash {
                    node.kill().await;
                } else {
                    node.stop().await;
                }
                node.start().await;
            }
        }
        let mut client = connect(&cluster.nodes[0]).await;
        client.call(consumer("jobs")).await;
        assert_eq!(client.delivery().await.body, "0");
        assert_eq!(drain(&mut client, "ranked").await, "59467081");
    });
}

#[tokio::test]
async fn only_new_quorum_queues_and_their_exports_have_defaults() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    let declare = json!({ "arguments": { "x-queue-type": "quorum" } });
    client.declare(quorum("declared")).await;
    let view = broker.get("/v1/queues/declared").await;
    let mut exported = view["config"].clone();
    // A single broker accepts only its default number of replicas.
    exported["replicas"] = Value::Null;
    exported["declare"] = view["declaration"].clone();
    assert_eq!(put(&broker, "queues/restored", &exported).await, 201);
    // The export of a queue that release 0.3.0 has created.
    let old = json!({ "max_priority": 0, "declare": declare });
    assert_eq!(put(&broker, "queues/old", &old).await, 201);
    for (queue, status) in [("imported", 201), ("imported", 200), ("old", 200)] {
        let path = format!("queues/{queue}");
        assert_eq!(put(&broker, &path, &json!({ "declare": declare })).await, status);
    }
    for (queue, max_deliveries, order) in [
        ("declared", json!(21), "5904"),
        ("restored", json!(21), "5904"),
        ("imported", json!(21), "5904"),
        ("old", Value::Null, "0459"),
    ] {
        client.declare(quorum(queue)).await;
        let view = broker.get(&format!("/v1/queues/{queue}")).await;
        assert_eq!(view["config"]["max_deliveries"], max_deliveries, "{queue}");
        publish_priorities(&mut client, queue, "0459").await;
        assert_eq!(drain(&mut client, queue).await, order, "{queue}");
    }

    let patch = json!({ "max_deliveries": null, "max_priority": 9 });
    let request = broker.request(reqwest::Method::PATCH, "/v1/queues/declared");
    request.json(&patch).send().await.unwrap().error_for_status().unwrap();
    client.declare(quorum("declared")).await;
    publish_priorities(&mut client, "declared", "0459").await;
    assert_eq!(drain(&mut client, "declared").await, "9540");
}

#[tokio::test]
async fn line_breaks_are_removed_unless_resource_has_them() {
    let broker = Broker::start().await;
    let mut client = broker.connect().await;
    assert_eq!(client.declare(durable("jo\r\nbs\n")).await.queue, "jobs");
    client.call(exchange("events\n", "fanout")).await;
    client.call(binding("\nevents", "", "jobs\r")).await;
    client.publish(route("events", ""), &Properties::default(), b"").await;
    assert_eq!(client.ready("jobs\n").await, 1);

    assert_eq!(put(&broker, "queues/jobs%0A", &json!({ "options": {} })).await, 201);
    assert_eq!(client.declare(durable("jobs\n")).await.queue, "jobs\n");
    client.call(deletion("jobs\n")).await;
    assert_eq!(client.ready("jobs").await, 1);
}

#[tokio::test]
async fn name_of_one_virtual_host_is_rejected_in_others() {
    let broker = Broker::start().await;
    let hosts = [("/", "a.b.c"), ("a", "b.c"), ("a.b", "c")];
    for (owner_host, name) in hosts {
        let mut owner = connect_to(&broker, owner_host).await;
        owner.declare(durable(name)).await;
        owner.call(durable_topic(name)).await;
        // A replacement of the settings keeps the owner.
        assert_eq!(put(&broker, "exchanges/a.b.c", &json!({ "type": "topic" })).await, 200);
        assert_eq!(put(&broker, "queues/a.b.c", &json!({ "declare": {} })).await, 200);
        let exchange_deletion =
            |name: &str| ExchangeDelete { exchange: name.into(), ..ExchangeDelete::default() };
        for (other_host, name) in hosts.into_iter().filter(|(host, _)| *host != owner_host) {
            let mut other = connect_to(&broker, other_host).await;
            let mut methods: Vec<Method> = vec![
                durable(name).into(),
                deletion(name).into(),
                QueuePurge { queue: name.into(), no_wait: false }.into(),
                durable_topic(name).into(),
                exchange_deletion(name).into(),
            ];
            if other_host != "/" {
                methods.push(passive(name).into());
                methods.push(ExchangeDeclare { passive: true, ..exchange(name, "") }.into());
            }
            for method in methods {
                let closed = other.try_call(method).await.unwrap_err();
                assert_eq!(closed.code, 406, "{closed:?}");
                assert!(closed.text.contains(&format!("host '{owner_host}'")), "{closed:?}");
            }
            let arguments = json!({ "x-quartet-virtual-host": other_host });
            let queue = json!({ "declare": { "arguments": arguments } });
            assert_eq!(put(&broker, "queues/a.b.c", &queue).await, 409);
            let topic = json!({ "type": "topic", "arguments": arguments });
            assert_eq!(put(&broker, "exchanges/a.b.c", &topic).await, 409);
        }
        owner.declare(durable(name)).await;
        owner.call(deletion(name)).await;
        owner.call(exchange_deletion(name)).await;
    }
}

#[tokio::test]
async fn resource_without_owner_is_usable_from_every_virtual_host() {
    let broker = Broker::start().await;
    assert_eq!(put(&broker, "queues/shop.rest", &json!({})).await, 201);
    assert_eq!(put(&broker, "exchanges/shop.events", &json!({ "type": "topic" })).await, 201);
    // Release 0.3.0 stores a declaration in this form.
    let old = json!({ "declare": { "namespace": "shop." } });
    assert_eq!(put(&broker, "queues/shop.old", &old).await, 201);
    for (host, prefix) in [("shop", ""), ("/", "shop.")] {
        let mut client = connect_to(&broker, host).await;
        client.declare(durable(&format!("{prefix}rest"))).await;
        client.declare(durable(&format!("{prefix}old"))).await;
        client.call(durable_topic(&format!("{prefix}events"))).await;
    }
}

//! One message is one trace, whichever protocols and brokers it passes.

use amqp::method::{BasicAck, BasicConsume, BasicGet, BasicNack, BasicPublish, BasicReject};
use amqp::{FieldTable, Properties};
use axum::Router;
use axum::http::HeaderMap;
use axum::routing::post;
use reqwest::Method;
use serde_json::{Value, json};
use testkit::{TIMEOUT, eventually};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::amqp_client::AmqpClient;
use super::kafka_client::KafkaClient;
use super::traced_brokers::{TracedBrokers, Traces};
use super::traffic::{BUSY, nats_conversation};
use crate::node::ok;
use crate::otlp_sink::{ExportedSpan, hex};

const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";
const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const UNSAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
const COMPACT: &str = "telemetry.detail = 'compact'";

const ORDER_TREE: &str = "\
publish orders.*.new
  capture orders
    forward orders
      publish fulfilment
        receive packing
          ack packing
    process orders
    receive orders
      commit orders
";

/// The trace contexts that the three applications of an order have received.
struct ReceivedContexts {
    amqp: String,
    kafka: String,
    webhook: String,
}

/// Sends one NATS message through a capture, a topic and an exchange to an AMQP worker, and also to a
/// Kafka consumer and a webhook. The publisher and the worker use different brokers.
async fn place_order(brokers: &TracedBrokers, traceparent: Option<&str>) -> ReceivedContexts {
    let (sender, mut calls) = mpsc::channel(1);
    let webhook = post(async move |headers: HeaderMap| {
        sender.send(headers["traceparent"].to_str().unwrap().to_owned()).await.unwrap();
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let mut server = JoinSet::new();
    server.spawn(axum::serve(listener, Router::new().route("/", webhook)).into_future());

    for (path, body) in [
        ("/v1/topics/orders", json!({ "partitions": 1 })),
        ("/v1/queues/packing", json!({})),
        ("/v1/exchanges/fulfilment", json!({ "type": "fanout" })),
        ("/v1/topics/orders/subscriptions/mail", json!({ "push": { "url": url } })),
        (
            "/v1/topics/orders/subscriptions/pack",
            json!({ "forward": { "exchange": "fulfilment" } }),
        ),
        ("/v1/topics/orders/capture", json!({ "subjects": ["orders.>"] })),
    ] {
        brokers.call(Method::PUT, path, body).await;
    }
    let binding = json!({ "destination_type": "queue", "destination": "packing" });
    brokers.call(Method::POST, "/v1/exchanges/fulfilment/bindings", binding).await;
    brokers.until_messages("packing", 0).await;
    let mut worker = AmqpClient::connect(brokers.target("amqp", 2), BUSY).await;
    worker.call(BasicConsume { queue: "packing".into(), ..BasicConsume::default() }).await;

    let publish = match traceparent {
        Some(traceparent) => {
            let headers = format!("NATS/1.0\r\ntraceparent: {traceparent}\r\n\r\n");
            format!("HPUB orders.42.new {0} {0}\r\n{headers}\r\n", headers.len())
        }
        None => "PUB orders.42.new 0\r\n\r\n".to_owned(),
    };
    nats_conversation(brokers.target("nats", 1), BUSY, &publish).await;

    let amqp = worker.next_traceparent().await;
    worker.send(BasicAck { delivery_tag: 1, multiple: false }).await;
    brokers.until_messages("packing", 0).await;
    let (fetched_from, kafka) = eventually("a broker returns the record", async || {
        for number in 0..brokers.nodes.len() {
            let mut consumer = KafkaClient::open(brokers.target("kafka", number)).await;
            if let Some(traceparent) = consumer.fetch(0).await.pop() {
                return Some((number, traceparent));
            }
        }
        None
    })
    .await;
    commit(brokers, fetched_from, 1).await;
    let webhook = tokio::time::timeout(TIMEOUT, calls.recv()).await.unwrap().unwrap();
    // The next leader would deliver a message again whose ack is not stored when its broker stops.
    for subscription in ["mail", "pack"] {
        let path = format!("/v1/topics/orders/subscriptions/{subscription}");
        eventually("the order is acknowledged", async || {
            brokers.call(Method::GET, &path, Value::Null).await["stats"]["acked"] == 1
        })
        .await;
    }
    ReceivedContexts { amqp, kafka, webhook }
}

/// Commits an offset of `orders` on the group's coordinator, which it seeks from the node `first`.
async fn commit(brokers: &TracedBrokers, first: usize, offset: i64) {
    eventually("the coordinator accepts the commit", async || {
        for number in first..first + brokers.nodes.len() {
            let mut consumer = KafkaClient::open(brokers.target("kafka", number)).await;
            if consumer.commit("analytics", offset).await {
                return true;
            }
        }
        false
    })
    .await;
}

fn assert_applications_continue_order(traces: &Traces, received: &ReceivedContexts) {
    assert_eq!(traces.hop_of(&received.amqp), "publish fulfilment");
    assert_eq!(traces.hop_of(&received.kafka), "capture orders");
    assert_eq!(traces.hop_of(&received.webhook), "process orders");
}

fn links(traces: &Traces, name: &str) -> Vec<String> {
    traces.hop(name).span.links.iter().map(|link| hex(&link.span_id)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn order_across_protocols_is_one_nested_trace_by_default() {
    let brokers = TracedBrokers::single("").await;
    let received = place_order(&brokers, Some(SAMPLED)).await;
    let traces = brokers.stop().await;
    assert_eq!(traces.trees(), ORDER_TREE);
    assert_eq!(traces.hop("ack packing").trace_id(), TRACE_ID);
    assert_eq!(traces.orphans(), ["publish orders.*.new"]);
    assert_applications_continue_order(&traces, &received);
    for name in ["forward orders", "process orders", "receive orders", "commit orders"] {
        assert_eq!(links(&traces, name), [hex(&traces.hop("capture orders").span.span_id)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn order_without_traceparent_is_one_compact_trace_across_three_brokers() {
    let brokers = TracedBrokers::trio(COMPACT).await;
    let received = place_order(&brokers, None).await;
    let traces = brokers.stop().await;
    // A coordinator that has not served the fetch finds only the record's context.
    let is_same_broker =
        traces.hop("commit orders").instance == traces.hop("receive orders").instance;
    let expected = if is_same_broker {
        ORDER_TREE.to_owned()
    } else {
        ORDER_TREE
            .replace("      commit orders\n", "")
            .replace("    forward", "    commit orders\n    forward")
    };
    assert_eq!(traces.trees(), expected);
    assert_eq!(traces.orphans(), [""; 0]);
    assert_applications_continue_order(&traces, &received);
}

#[tokio::test(flavor = "multi_thread")]
async fn unsampled_order_has_no_spans() {
    let brokers = TracedBrokers::single(COMPACT).await;
    let received = place_order(&brokers, Some(UNSAMPLED)).await;
    assert_eq!(brokers.stop().await.trees(), "");
    assert_eq!([received.amqp, received.kafka], [UNSAMPLED; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn link_correlation_keeps_traces_separate_and_traceparent_unchanged() {
    let brokers = TracedBrokers::single("telemetry.messaging.correlation = 'link'").await;
    let received = place_order(&brokers, Some(SAMPLED)).await;
    let traces = brokers.stop().await;
    assert_eq!([received.amqp, received.kafka], [SAMPLED; 2]);
    for name in
        ["forward orders", "receive packing", "ack packing", "process orders", "receive orders"]
    {
        assert!(traces.hop(name).span.parent_span_id.is_empty(), "{name}");
        assert_eq!(links(&traces, name), ["b7ad6b7169203331"], "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letter_and_redrive_continue_trace_of_amqp_message() {
    let brokers = TracedBrokers::single(COMPACT).await;
    brokers.call(Method::PUT, "/v1/queues/dead", json!({})).await;
    brokers.call(Method::PUT, "/v1/queues/jobs", json!({ "dead_letter": "dead" })).await;
    let binding = json!({ "destination_type": "queue", "destination": "jobs" });
    brokers.call(Method::PUT, "/v1/exchanges/workers", json!({ "type": "fanout" })).await;
    brokers.call(Method::POST, "/v1/exchanges/workers/bindings", binding).await;
    let mut client = AmqpClient::connect(brokers.target("amqp", 0), BUSY).await;
    let mut properties = Properties::default();
    properties.headers = Some(FieldTable::new().with("traceparent", SAMPLED));
    let publish = BasicPublish { exchange: "workers".into(), ..BasicPublish::default() };
    client.publish_with(publish, &properties, "job").await;
    client.call(BasicGet { queue: "jobs".into(), no_ack: false }).await;
    client.send(BasicReject { delivery_tag: 1, requeue: false }).await;
    brokers.until_messages("dead", 1).await;
    brokers.until_messages("jobs", 0).await;
    brokers.call(Method::POST, "/v1/queues/dead/redrive", json!({})).await;
    let received =
        brokers.call(Method::POST, "/v1/queues/jobs/receive", json!({ "wait_seconds": 20 })).await;
    let ack = json!({ "ack_ids": [received["messages"][0]["ack_id"]] });
    let acked = ok(brokers.nodes[0].post("/v1/queues/jobs/ack").json(&ack)).await;
    assert_eq!(acked.headers()["x-trace-id"], TRACE_ID);

    let traces = brokers.stop().await;
    let expected = "\
publish workers
  dead-letter dead
    redrive jobs
      receive jobs
        ack jobs
  receive jobs
    reject jobs
";
    assert_eq!(traces.trees(), expected);
    let is_stray =
        |name: &str| name == "basic.get" || name.ends_with("/receive") || name.ends_with("/ack");
    let strays: Vec<_> = traces.0.iter().filter(|span| is_stray(&span.span.name)).collect();
    assert!(strays.is_empty(), "{strays:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sqs_message_and_topic_readers_join_trace_in_attribute() {
    let brokers = TracedBrokers::single(COMPACT).await;
    let node = &brokers.nodes[0];
    let sqs = async |action: &str, body: Value| -> Value {
        let request = node.post("/").header("x-amz-target", format!("AmazonSQS.{action}"));
        ok(request.body(body.to_string())).await.json().await.unwrap()
    };
    let url = &sqs("CreateQueue", json!({ "QueueName": "jobs" })).await["QueueUrl"];
    let attributes = json!({ "traceparent": { "DataType": "String", "StringValue": SAMPLED } });
    sqs(
        "SendMessage",
        json!({ "QueueUrl": url, "MessageBody": "x", "MessageAttributes": attributes }),
    )
    .await;
    let received = sqs("ReceiveMessage", json!({ "QueueUrl": url, "WaitTimeSeconds": 20 })).await;
    let handle = &received["Messages"][0]["ReceiptHandle"];
    sqs("DeleteMessage", json!({ "QueueUrl": url, "ReceiptHandle": handle })).await;

    brokers.call(Method::PUT, "/v1/topics/news", json!({ "partitions": 1 })).await;
    let publish = node.post("/v1/topics/news/messages").header("x-attr-traceparent", SAMPLED);
    ok(publish.body("x")).await;
    ok(node.get("/v1/topics/news/messages?wait_seconds=20")).await;

    let traces = brokers.stop().await;
    assert_eq!(
        traces.trees(),
        "publish jobs\npublish news\nreceive jobs\n  ack jobs\nreceive news\n"
    );
    for name in ["publish jobs", "publish news", "receive jobs", "receive news"] {
        assert_eq!(hex(&traces.hop(name).span.parent_span_id), "b7ad6b7169203331", "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn amqp_nack_is_child_of_its_delivery() {
    let brokers = TracedBrokers::single(COMPACT).await;
    brokers.call(Method::PUT, "/v1/queues/jobs", json!({})).await;
    let mut worker = AmqpClient::connect(brokers.target("amqp", 0), BUSY).await;
    worker.call(BasicConsume { queue: "jobs".into(), ..BasicConsume::default() }).await;
    let mut publisher = AmqpClient::connect(brokers.target("amqp", 0), BUSY).await;
    let mut properties = Properties::default();
    properties.headers = Some(FieldTable::new().with("traceparent", SAMPLED));
    let publish = BasicPublish { routing_key: "jobs".into(), ..BasicPublish::default() };
    publisher.publish_with(publish, &properties, "job").await;
    worker.next_traceparent().await;
    worker.send(BasicNack { delivery_tag: 1, multiple: false, requeue: true }).await;
    worker.next_traceparent().await;
    worker.send(BasicAck { delivery_tag: 2, multiple: false }).await;
    brokers.until_messages("jobs", 0).await;
    let expected = "publish jobs\n  receive jobs\n    ack jobs\n  receive jobs\n    nack jobs\n";
    assert_eq!(brokers.stop().await.trees(), expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_record_without_traceparent_is_one_trace_and_stays_unchanged() {
    let brokers = TracedBrokers::single(COMPACT).await;
    let mut client = KafkaClient::connect(brokers.target("kafka", 0)).await;
    for offset in 0..2 {
        client.produce("orders", &[None]).await;
        assert_eq!(client.fetch(offset).await, [""; 0]);
        commit(&brokers, 0, offset + 1).await;
    }
    let tree = "publish orders\n  receive orders\n    commit orders\n";
    assert_eq!(brokers.stop().await.trees(), tree.repeat(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_commit_of_one_record_without_known_delivery_is_child_of_its_producer() {
    let brokers = TracedBrokers::single(COMPACT).await;
    let mut client = KafkaClient::connect(brokers.target("kafka", 0)).await;
    client.produce("orders", &[None, None, Some(SAMPLED)]).await;
    commit(&brokers, 0, 2).await;
    commit(&brokers, 0, 3).await;
    let traces = brokers.stop().await;
    let is_last_commit = |span: &&ExportedSpan| {
        span.span.name == "commit orders"
            && span.attribute("messaging.kafka.offset").is_some_and(|offset| offset == "3")
    };
    let last_commit = traces.0.iter().find(is_last_commit).unwrap();
    assert_eq!(hex(&last_commit.span.parent_span_id), "b7ad6b7169203331");
}

/// Publishes two messages in separate traces, and consumes them together over REST and Kafka.
async fn consume_batch(settings: &str) -> Traces {
    let brokers = TracedBrokers::single(settings).await;
    let subscription = "/v1/topics/orders/subscriptions/bill";
    brokers.call(Method::PUT, "/v1/topics/orders", json!({ "partitions": 1 })).await;
    brokers.call(Method::PUT, subscription, json!({})).await;
    for number in 0..2 {
        brokers.call(Method::POST, "/v1/topics/orders/messages", json!(number)).await;
    }
    let pulled =
        brokers.call(Method::POST, &format!("{subscription}/pull"), json!({ "max": 2 })).await;
    let ack_ids = [0, 1].map(|index| &pulled["messages"][index]["ack_id"]);
    brokers.call(Method::POST, &format!("{subscription}/ack"), json!({ "ack_ids": ack_ids })).await;
    commit(&brokers, 0, 2).await;
    brokers.stop().await
}

#[tokio::test(flavor = "multi_thread")]
async fn batch_links_to_its_messages() {
    let traces = consume_batch("").await;
    let roots = "ack orders\ncommit orders\npublish orders\npublish orders\nreceive orders\n";
    assert_eq!(traces.trees(), roots);
    let publishes = traces.0.iter().filter(|span| span.span.name == "publish orders");
    let publishes: Vec<_> = publishes.map(|span| hex(&span.span.span_id)).collect();
    assert_eq!(links(&traces, "receive orders"), publishes);
    assert_eq!(links(&traces, "ack orders"), publishes);
    assert_eq!(links(&traces, "commit orders"), publishes[1..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn parent_correlation_adds_each_delivery_of_batch_to_its_trace() {
    let traces = consume_batch("telemetry.messaging.correlation = 'parent'").await;
    let joined = "publish orders\n  receive orders\n";
    assert_eq!(
        traces.trees(),
        format!("ack orders\ncommit orders\n{joined}{joined}receive orders\n")
    );
}

//! The dashboard's pages of queues and topics: order, consumers, sections and decoded messages.

use amqp::{FieldTable, Properties};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::support::{Backend, Reply, gateway, http};
use crate::ui_health::text;

/// Starts a broker that responds with the document for a request's target, or with 404.
async fn broker(document: impl Fn(&str) -> Option<Value> + Send + Sync + 'static) -> Backend {
    Backend::start(move |received| {
        let Some(body) = document(received.request_line().split(' ').nth(1).unwrap()) else {
            return Reply::status("404 Not Found", "{}");
        };
        let body = body.to_string();
        let headers = format!("x-quartet-node: broker-1\r\ncontent-length: {}", body.len());
        Reply::Bytes(format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}").into())
    })
    .await
}

fn queue(name: &str, messages: u64) -> Value {
    let stats = json!({ "messages": messages, "bytes": 0, "ready": messages, "in_flight": 0, "delayed": 0,
        "by_priority": [], "sent": 0, "acked": 0, "redelivered": 0, "dead_lettered": 0, "expired": 0,
        "discarded": 0, "refused": 0 });
    json!({ "name": name, "config": { "replicas": 3 }, "created_at": "", "stats": stats })
}

fn topic(name: &str, messages: u64) -> Value {
    let stats = json!({ "partition": 0, "earliest": 0, "next": messages, "messages": messages, "bytes": 0 });
    json!({ "name": name, "partitions": 1, "replicas": 3, "retention": {}, "created_at": "", "subscriptions": [],
        "messages": messages, "bytes": 0, "partition_stats": [stats], "placement": [single_replica()] })
}

fn single_replica() -> Value {
    json!({ "group": 1, "partition": 0, "leader": "broker-1", "term": 2, "preferred": "broker-1", "wanted": 3,
        "replicas": ["broker-1"] })
}

fn consumer(resource: &Value, protocol: &str, name: &str) -> Value {
    json!({ "resource": resource, "protocol": protocol, "address": "10.0.0.1", "name": name, "connections": 2,
        "age_seconds": 1, "idle_seconds": 0 })
}

#[tokio::test]
async fn thousands_of_queues_are_sorted_by_depth_across_pages() {
    const QUEUES: u64 = 2_000;
    // Each depth occurs twice, in no relation to the names.
    let depth = |number: u64| number * 7_919 % (QUEUES / 2);
    let queues: Vec<_> =
        (0..QUEUES).map(|number| queue(&format!("q{number}"), depth(number))).collect();
    let list = json!({ "queues": queues });
    let backend = broker(move |target| (target == "/v1/queues").then(|| list.clone())).await;
    let gateway = gateway(&[&backend]).await;
    let read = async |query: &str| {
        let url = format!("{}/ui/queues?{query}", gateway.url);
        let html = http().get(url).send().await.unwrap().text().await.unwrap();
        let rows = html.split("data-testid=\"queue-q").skip(1);
        let numbers = rows.map(|row| row.split_once('"').unwrap().0.parse().unwrap());
        (numbers.collect::<Vec<u64>>(), html)
    };
    let mut expected: Vec<u64> = (0..QUEUES).collect();
    expected.sort_by_key(|number| std::cmp::Reverse(depth(*number)));
    for page in [1, 2, 40] {
        assert_eq!(read(&format!("page={page}")).await.0, expected[(page - 1) * 50..page * 50]);
    }
    let (by_name, html) = read("sort=name&filter=q&page=2").await;
    assert_eq!(by_name, (50..100).collect::<Vec<_>>());
    assert!(html.contains("?filter=q&amp;sort=name&amp;page=3"), "{html}");
}

/// A broker whose own client polls the queue `mail`, as the client `shared` does on every broker.
async fn broker_with_consumers(own_client: &'static str) -> Backend {
    broker(move |target| {
        let in_queue = |name| json!({ "kind": "queue", "name": name });
        let subscription = json!({ "kind": "subscription", "name": "small", "subscription": "audit" });
        let mut orders = queue("orders", 9);
        orders["consumers"] = 4.into();
        let stats = json!({ "lag": 1, "in_flight": 0, "retrying": 0, "redelivered": 0, "acked": 0,
            "dead_lettered": 0, "discarded": 0 });
        let consumers = match target {
            "/readyz" => return Some(json!({ "checks": [] })),
            "/v1/queues" => return Some(json!({ "queues": [queue("idle", 7), queue("mail", 1), orders] })),
            "/v1/topics" => return Some(json!({ "topics": [topic("small", 1), topic("wide", 5)] })),
            "/v1/subscriptions?limit=1000" => {
                let audit = json!({ "topic": "small", "name": "audit", "config": {}, "created_at": "", "stats": stats });
                return Some(json!({ "subscriptions": [audit] }));
            }
            "/v1/node/consumers?limit=1000&kind=queue" => {
                let first = [consumer(&in_queue("mail"), "sqs", "shared")];
                return Some(json!({ "consumers": first, "protocols": {}, "cursor": "c" }));
            }
            "/v1/node/consumers?limit=1000&kind=queue&cursor=c" => json!([
                consumer(&in_queue("mail"), "http", own_client),
                consumer(&in_queue("orders"), "amqp", "worker"),
            ]),
            _ if target.contains("kind=topic") => json!([consumer(&subscription, "http", own_client)]),
            _ => return None,
        };
        Some(json!({ "consumers": consumers, "protocols": {} }))
    })
    .await
}

#[tokio::test]
async fn lists_count_registered_and_polling_consumers_of_all_brokers_once() {
    let first = broker_with_consumers("a").await;
    let second = broker_with_consumers("b").await;
    let gateway = gateway(&[&first, &second]).await;
    for (path, rows) in [
        ("/ui/queues", &["orders 9 4 ", "idle 7 0 ", "mail 1 3 "][..]),
        ("/ui/queues?sort=consumers", &["orders 9 4 ", "mail 1 3 ", "idle 7 0 "]),
        ("/ui/topics", &["wide 5 0 ", "small 1 2 "]),
        ("/ui/consumer-groups", &["audit 1 waiting subscription small 2"]),
    ] {
        let page = text(&gateway, path).await;
        let positions: Vec<_> = rows.iter().map(|row| page.find(row)).collect();
        assert!(positions[0].is_some() && positions.is_sorted(), "{path}: {page}");
    }
    drop(second);
    let page = text(&gateway, "/ui/queues").await;
    assert!(page.contains("mail 1 ≥ 2 ") && page.contains("idle 7 – "), "{page}");
}

/// Returns the attributes of an AMQP message that a consumer of `<work>` has rejected twice.
fn dead_letter_attributes() -> Value {
    let death = FieldTable::new()
        .with("count", 2_i64)
        .with("reason", "rejected")
        .with("queue", "<work>")
        .with("time", amqp::Value::Timestamp(60))
        .with("exchange", "shop")
        .with("routing-keys", amqp::Value::Array(["order.paid".into()].into_iter().collect()));
    let deaths = amqp::Value::Array([death.into()].into_iter().collect());
    let mut properties = Properties::default();
    properties.headers = Some(FieldTable::new().with("attempt", 3).with("x-death", deaths));
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    json!({ "quartet.amqp": BASE64.encode(encoded), "attempt": "3", "amqp.app-id": "checkout" })
}

#[tokio::test]
async fn pages_show_decoded_messages_first_actual_replicas_and_no_empty_section() {
    let backend = broker(|target| {
        let message = json!({ "id": "1", "partition": 0, "offset": 0, "deliveries": 0, "priority": 0, "data": "payload",
            "content_type": "text/plain", "attributes": dead_letter_attributes(), "published_at": "" });
        let mut queue = queue("dead", 1);
        queue["placement"] = single_replica();
        match target.split('?').next().unwrap() {
            "/v1/queues/dead" => Some(queue),
            "/v1/topics/dead" => Some(topic("dead", 1)),
            "/v1/queues/dead/peek" | "/v1/topics/dead/messages" => Some(json!({ "messages": [message], "next": "0:1" })),
            path if path.ends_with("/capture") => None,
            _ => Some(json!({ "bindings": [], "consumers": [], "protocols": {}, "subscriptions": [], "groups": [] })),
        }
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    for (path, empty_sections) in [
        ("/ui/queues/dead", ["consumers", "prefetch", "bindings", "capture"]),
        ("/ui/topics/dead", ["consumers", "subscriptions", "consumer-groups", "capture"]),
    ] {
        let page = text(&gateway, path).await;
        let row = "payload attempt=3 app-id=checkout rejected 2 times in &lt;work&gt; , published to shop with key \
                   order.paid 1970-01-01T00:01:00Z";
        assert!(page.find(row).is_some_and(|at| Some(at) < page.find("Term")), "{page}");
        assert!(page.contains("Replicas 1 ") && !page.contains("Replicas 3"), "{page}");
        assert!(!page.contains("quartet.amqp"), "{page}");
        let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
        let html = response.text().await.unwrap();
        for id in empty_sections {
            assert!(
                html.contains(&format!("<section id=\"{id}\" data-live hidden>")),
                "{id}: {html}"
            );
        }
    }
}

//! The contract of dead letters, forwards and redrives.

mod blocked;
mod deletion;
mod topologies;

use serde_json::{Value, json};

use crate::poll::eventually;
use crate::server::{Broker, data, read};

fn path(queue: &str) -> String {
    format!("/v1/queues/{queue}")
}

fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

async fn post_lines(broker: &Broker, path: &str, lines: impl IntoIterator<Item = Value>) {
    let lines: Vec<String> = lines.into_iter().map(|line| line.to_string()).collect();
    for batch in lines.chunks(1_000) {
        let ndjson = [("content-type", "application/x-ndjson")];
        read(broker.post_raw(path, &ndjson, &batch.join("\n")).await).await;
    }
}

async fn send_all(broker: &Broker, queue: &str, bodies: &[String]) {
    let lines = bodies.iter().map(|body| json!({ "data": body }));
    post_lines(broker, &format!("{}/messages", path(queue)), lines).await;
}

/// Creates a queue whose only message fills it.
async fn create_full(broker: &Broker, queue: &str) {
    broker.put(&path(queue), json!({ "capacity": { "messages": 1 } })).await;
    broker.send(queue, &["filler"]).await;
}

async fn bind(broker: &Broker, exchange: &str, key: &str, queue: &str) {
    let binding = json!({ "destination_type": "queue", "destination": queue, "routing_key": key });
    broker.post(&format!("/v1/exchanges/{exchange}/bindings"), binding).await;
}

/// Receives `count` messages, settles them with `action`, and returns their bodies.
async fn consume(broker: &Broker, queue: &str, action: &str, count: usize) -> Vec<String> {
    let mut bodies = Vec::new();
    while bodies.len() < count {
        let max = (count - bodies.len()).min(100) as u32;
        let received = eventually(&format!("{queue} delivers after {bodies:?}"), async || {
            let received = broker.receive(&format!("{}/receive", path(queue)), max, 1.0).await;
            (!received.is_empty()).then_some(received)
        })
        .await;
        broker.settle(&format!("{}/{action}", path(queue)), &received, json!({})).await;
        bodies.extend(data(&received).into_iter().map(String::from));
    }
    bodies
}

async fn until_stat(broker: &Broker, queue: &str, name: &str, value: usize) {
    broker.until(&path(queue), |view| view["stats"][name] == value).await;
}

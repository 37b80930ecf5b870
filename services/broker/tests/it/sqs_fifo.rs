//! An SQS queue keeps its type, and a FIFO queue its order and deduplication, under the native API.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, problem};
use crate::sqs::{call, error_code};

const QUEUE: &str = "/v1/queues/orders.fifo";

async fn create_fifo(broker: &Broker, name: &str) {
    let queue = json!({ "QueueName": name, "Attributes": { "FifoQueue": "true" } });
    call(broker, "CreateQueue", queue).await;
}

async fn assert_conflict(broker: &Broker, method: Method, path: &str, settings: Value) {
    let response = broker.request(method, path).json(&settings).send().await.unwrap();
    assert_eq!(problem(response, 409).await["code"], "conflict", "{settings}");
}

#[tokio::test]
async fn change_that_removes_fifo_guarantee_is_rejected() {
    let broker = Broker::start().await;
    create_fifo(&broker, "orders.fifo").await;
    let config = broker.get(QUEUE).await["config"].take();
    for (method, settings) in [
        (Method::PUT, json!({ "ack_deadline_seconds": 60 })),
        (Method::PUT, json!({ "fifo": true, "dedup_window_seconds": 0 })),
        (Method::PATCH, json!({ "fifo": false })),
        (Method::PATCH, json!({ "fifo": null })),
        (Method::PATCH, json!({ "dedup_window_seconds": 299 })),
    ] {
        assert_conflict(&broker, method, QUEUE, settings).await;
    }
    let standard = json!({ "QueueUrl": "orders.fifo", "Attributes": { "FifoQueue": "false" } });
    let code = error_code(&broker, "SetQueueAttributes", standard, 400).await;
    assert_eq!(code, "InvalidAttributeValue");
    assert_eq!(broker.get(QUEUE).await["config"], config);

    let longer = broker.put(QUEUE, json!({ "fifo": true, "dedup_window_seconds": 600 })).await;
    assert_eq!(longer["config"]["dedup_window_seconds"], 600.0);
    broker.stop().await;
}

#[tokio::test]
async fn standard_queue_never_passes_for_fifo_queue() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "jobs" })).await;
    for method in [Method::PUT, Method::PATCH] {
        assert_conflict(&broker, method, "/v1/queues/jobs", json!({ "fifo": true })).await;
    }
    broker.put(QUEUE, json!({})).await;
    let fifo = json!({ "QueueName": "orders.fifo", "Attributes": { "FifoQueue": "true" } });
    assert_eq!(error_code(&broker, "CreateQueue", fifo, 400).await, "QueueAlreadyExists");
    broker.stop().await;
}

#[tokio::test]
async fn group_order_survives_priorities_standard_dead_letter_queue_and_redrive() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    create_fifo(&broker, "orders.fifo").await;
    broker.call(Method::PATCH, QUEUE, json!({ "dead_letter": "dead", "max_deliveries": 1 })).await;
    for priority in ["1", "9", "5"] {
        let headers = [("x-group", "g"), ("x-priority", priority)];
        assert_eq!(
            broker.post_raw(&format!("{QUEUE}/messages"), &headers, priority).await.status(),
            201
        );
    }
    let receive = json!({ "QueueUrl": "orders.fifo", "MaxNumberOfMessages": 10 });
    let bodies = |messages: &[Value]| -> Vec<Value> {
        messages.iter().map(|message| message["Body"].clone()).collect()
    };
    let received = call(&broker, "ReceiveMessage", receive.clone()).await;
    let messages = received["Messages"].as_array().unwrap();
    assert_eq!(bodies(messages), ["1", "9", "5"]);
    for message in messages {
        let release = json!({ "QueueUrl": "orders.fifo", "VisibilityTimeout": 0,
            "ReceiptHandle": message["ReceiptHandle"] });
        call(&broker, "ChangeMessageVisibility", release).await;
    }
    broker.until(QUEUE, |queue| queue["stats"]["dead_lettered"] == 3).await;
    assert_eq!(broker.post(&format!("{QUEUE}/redrive"), json!({})).await["moved"], 3);
    let received = call(&broker, "ReceiveMessage", receive).await;
    assert_eq!(bodies(received["Messages"].as_array().unwrap()), ["1", "9", "5"]);
    broker.stop().await;
}

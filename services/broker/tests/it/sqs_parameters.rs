//! Request parameters and message attributes of the SQS API, as the AWS API reference defines them.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, read};
use crate::sqs::{call, error_code};

const XRAY: &str = "Root=1-5759e988-bd862e3fe1be46a994272793;Parent=53995c3f42cd8ad8;Sampled=1";

fn string(value: &str) -> Value {
    json!({ "DataType": "String", "StringValue": value })
}

/// Receives the next message with all of its attributes.
async fn receive(broker: &Broker, queue: &str) -> Value {
    let request = json!({ "QueueUrl": queue, "WaitTimeSeconds": 20,
        "MessageAttributeNames": ["*"], "MessageSystemAttributeNames": ["All"] });
    call(broker, "ReceiveMessage", request).await["Messages"][0].take()
}

#[tokio::test]
async fn trace_id_header_is_default_trace_attribute() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    let own = json!({ "AWSTraceHeader": string("Root=1-own") });
    let entries = json!([{ "Id": "a", "MessageBody": "a" },
        { "Id": "b", "MessageBody": "b", "MessageSystemAttributes": own }]);
    for (action, body) in [
        ("SendMessage", json!({ "QueueUrl": "q", "MessageBody": "single" })),
        ("SendMessageBatch", json!({ "QueueUrl": "q", "Entries": entries })),
    ] {
        let request = broker.request(Method::POST, "/").body(body.to_string());
        let request = request.header("x-amz-target", format!("AmazonSQS.{action}"));
        let sent = read(request.header("x-amzn-trace-id", XRAY).send().await.unwrap()).await;
        assert_eq!(sent.get("MD5OfMessageSystemAttributes"), None);
    }
    for expected in [XRAY, XRAY, "Root=1-own"] {
        assert_eq!(receive(&broker, "q").await["Attributes"]["AWSTraceHeader"], expected);
    }
    broker.stop().await;
}

#[tokio::test]
async fn asterisk_returns_all_attributes_as_sent() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    let attributes = json!({ "größe": string("XL"),
        "icon": { "DataType": "Binary.image/png", "BinaryValue": "AAE=" } });
    let message = json!({ "QueueUrl": "q", "MessageBody": "x", "MessageAttributes": attributes });
    let sent = call(&broker, "SendMessage", message).await;
    let received = receive(&broker, "q").await;
    assert_eq!(received["MessageAttributes"], attributes);
    assert_eq!(received["MD5OfMessageAttributes"], sent["MD5OfMessageAttributes"]);
    broker.stop().await;
}

#[tokio::test]
async fn receive_count_continues_in_dead_letter_queue_and_restarts_after_redrive() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/queues/q", json!({ "dead_letter": "dead", "max_deliveries": 1 })).await;
    broker.send("q", &["poison"]).await;
    for (queue, count) in [("q", "1"), ("dead", "2")] {
        let message = receive(&broker, queue).await;
        assert_eq!(message["Attributes"]["ApproximateReceiveCount"], count);
        let release = json!({ "QueueUrl": queue, "VisibilityTimeout": 0,
            "ReceiptHandle": message["ReceiptHandle"] });
        call(&broker, "ChangeMessageVisibility", release).await;
    }
    // A blank destination means the source queue.
    let source = "arn:aws:sqs:us-east-1:000000000000:dead";
    let task = json!({ "SourceArn": source, "DestinationArn": "" });
    call(&broker, "StartMessageMoveTask", task).await;
    assert_eq!(receive(&broker, "q").await["Attributes"]["ApproximateReceiveCount"], "1");
    broker.stop().await;
}

#[tokio::test]
async fn unenforced_protections_are_rejected() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    let encrypted = json!({ "SqsManagedSseEnabled": "true" });
    for (action, request) in [
        ("CreateQueue", json!({ "QueueName": "new", "Attributes": encrypted })),
        ("SetQueueAttributes", json!({ "QueueUrl": "q", "Attributes": encrypted })),
    ] {
        assert_eq!(error_code(&broker, action, request, 400).await, "InvalidAttributeValue");
    }
    let permission = json!({ "QueueUrl": "q", "Label": "purge",
        "AWSAccountIds": ["123456789012"], "Actions": ["PurgeQueue"] });
    let code = error_code(&broker, "AddPermission", permission, 400).await;
    assert!(code.ends_with("UnsupportedOperation"), "{code}");
    broker.stop().await;
}

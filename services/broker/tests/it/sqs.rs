//! The wire format of the SQS-compatible API. `scripts/test-sqs` covers more, through boto3.

use futures_util::future::join_all;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::server::{Broker, data, read};

const ACCOUNT: &str = "000000000000";

async fn send(broker: &Broker, action: &str, body: Value) -> Response {
    let request = broker.request(Method::POST, "/").body(body.to_string());
    let request = request.header("content-type", "application/x-amz-json-1.0");
    request.header("x-amz-target", format!("AmazonSQS.{action}")).send().await.unwrap()
}

pub(crate) async fn call(broker: &Broker, action: &str, body: Value) -> Value {
    read(send(broker, action, body).await).await
}

/// Asserts that the action fails with an SQS error of this status, and returns the error code.
pub(crate) async fn error_code(broker: &Broker, action: &str, body: Value, status: u16) -> String {
    let response = send(broker, action, body).await;
    assert_eq!(response.status(), status, "{action}");
    assert_eq!(response.headers()["content-type"], "application/x-amz-json-1.0");
    let code = response.headers()["x-amzn-query-error"].to_str().unwrap().to_owned();
    let body: Value = serde_json::from_str(&response.text().await.unwrap()).unwrap();
    let shape = body["__type"].as_str().unwrap();
    assert!(shape.starts_with("com.amazonaws.sqs#"), "{shape}");
    assert!(!body["message"].as_str().unwrap().is_empty());
    let (code, fault) = code.split_once(';').unwrap();
    assert_eq!(fault, if status < 429 { "Sender" } else { "Receiver" });
    code.to_owned()
}

#[tokio::test]
async fn messages_cross_between_sqs_and_native_api() {
    let broker = Broker::start().await;
    let queue = call(&broker, "CreateQueue", json!({ "QueueName": "Jobs" })).await;
    let url = queue["QueueUrl"].as_str().unwrap();
    assert!(url.ends_with(&format!("/{ACCOUNT}/Jobs")), "{url}");
    let attribute = json!({ "colour": { "DataType": "String", "StringValue": "red" } });
    let message =
        json!({ "QueueUrl": url, "MessageBody": "hello", "MessageAttributes": attribute });
    let sent = call(&broker, "SendMessage", message).await;
    assert_eq!(sent["MD5OfMessageBody"], "5d41402abc4b2a76b9719d911017c592");
    let received = broker.receive("/v1/queues/Jobs/receive", 1, 0.0).await;
    assert_eq!(received[0]["data"], "hello");
    assert_eq!(received[0]["attributes"]["sqs.colour"], "String:red");
    assert_eq!(broker.settle("/v1/queues/Jobs/ack", &received, json!({})).await, ["ok"]);

    broker.send("Jobs", &["back"]).await;
    let output = call(&broker, "ReceiveMessage", json!({ "QueueUrl": "Jobs" })).await;
    let output = &output["Messages"][0];
    assert_eq!(output["Body"], "back");
    let delete = json!({ "QueueUrl": url, "ReceiptHandle": output["ReceiptHandle"] });
    assert_eq!(call(&broker, "DeleteMessage", delete).await, json!({}));
    assert_eq!(broker.get("/v1/queues/Jobs").await["stats"]["acked"], 2);
    broker.stop().await;
}

/// Celery's workers and producers all create their queue when they start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creations_of_one_queue_all_succeed() {
    let broker = Broker::start().await;
    for name in (0..20).map(|round| format!("q{round}")) {
        let create_and_send = async |_| {
            let queue = call(&broker, "CreateQueue", json!({ "QueueName": name })).await;
            let message = json!({ "QueueUrl": queue["QueueUrl"], "MessageBody": "x" });
            call(&broker, "SendMessage", message).await;
        };
        join_all((0..8).map(create_and_send)).await;
        assert_eq!(broker.get(&format!("/v1/queues/{name}")).await["stats"]["messages"], 8);
    }
    broker.stop().await;
}

#[tokio::test]
async fn errors_use_sqs_format() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    let none = json!({ "QueueUrl": "none" });
    let nonexistent = "AWS.SimpleQueueService.NonExistentQueue";
    assert_eq!(error_code(&broker, "PurgeQueue", none, 400).await, nonexistent);
    assert_eq!(error_code(&broker, "FlyAway", json!({}), 400).await, "InvalidAction");
    assert_eq!(error_code(&broker, "SendMessage", json!("x"), 400).await, "SerializationException");
    let full = json!({ "QueueUrl": "q", "Attributes": { "MaxMessages": "1" } });
    call(&broker, "SetQueueAttributes", full).await;
    let message = json!({ "QueueUrl": "q", "MessageBody": "x" });
    call(&broker, "SendMessage", message.clone()).await;
    assert_eq!(error_code(&broker, "SendMessage", message, 429).await, "RequestThrottled");
    let large = json!({ "QueueUrl": "q", "MessageBody": "x".repeat(9 << 20) });
    assert_eq!(error_code(&broker, "SendMessage", large, 413).await, "InvalidParameterValue");
    broker.stop().await;
}

#[tokio::test]
async fn sqs_queue_drops_expired_messages_after_native_update() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    let short = json!({ "dead_letter": "dead", "message_ttl_seconds": 0.05 });
    broker.put("/v1/queues/q", short.clone()).await;
    broker.put("/v1/queues/ours", short).await;
    for queue in ["q", "ours"] {
        broker.send(queue, &[queue]).await;
    }
    let dead = broker.receive("/v1/queues/dead/receive", 1, 20.0).await;
    assert_eq!(data(&dead), ["ours"]);
    broker.until("/v1/queues/q", |queue| queue["stats"]["messages"] == 0).await;
    let stats = broker.get("/v1/queues/q").await["stats"].clone();
    assert_eq!((&stats["expired"], &stats["dead_lettered"]), (&json!(1), &json!(0)));
    broker.stop().await;
}

#[tokio::test]
async fn late_visibility_change_succeeds_on_standard_queue_until_redelivery() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    broker.send("q", &["slow"]).await;
    let receive =
        json!({ "QueueUrl": "q", "VisibilityTimeout": 0, "ReceiveRequestAttemptId": "a" });
    let first = call(&broker, "ReceiveMessage", receive.clone()).await["Messages"][0].clone();
    let change = |seconds: u32| json!({ "QueueUrl": "q", "ReceiptHandle": first["ReceiptHandle"], "VisibilityTimeout": seconds });
    call(&broker, "ChangeMessageVisibility", change(60)).await;
    assert_eq!(call(&broker, "ReceiveMessage", receive.clone()).await, json!({}));
    for _ in 0..2 {
        call(&broker, "ChangeMessageVisibility", change(0)).await;
    }
    assert_eq!(call(&broker, "ReceiveMessage", receive).await["Messages"][0]["Body"], "slow");
    let code = error_code(&broker, "ChangeMessageVisibility", change(60), 400).await;
    assert_eq!(code, "AWS.SimpleQueueService.MessageNotInflight");
    broker.stop().await;
}

/// Some SDKs omit an empty list.
#[tokio::test]
async fn batch_without_entries_is_empty_batch() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    for action in ["SendMessageBatch", "DeleteMessageBatch", "ChangeMessageVisibilityBatch"] {
        let code = error_code(&broker, action, json!({ "QueueUrl": "q" }), 400).await;
        assert_eq!(code, "AWS.SimpleQueueService.EmptyBatchRequest");
    }
    broker.stop().await;
}

/// A consumer that slightly overran its visibility timeout has still processed the message.
#[tokio::test]
async fn late_delete_succeeds_unless_message_was_redelivered() {
    let broker = Broker::start().await;
    call(&broker, "CreateQueue", json!({ "QueueName": "q" })).await;
    broker.send("q", &["slow"]).await;
    let receive = json!({ "QueueUrl": "q", "VisibilityTimeout": 0 });
    let output = call(&broker, "ReceiveMessage", receive).await;
    let late = json!({ "QueueUrl": "q", "ReceiptHandle": output["Messages"][0]["ReceiptHandle"] });
    let again = call(&broker, "ReceiveMessage", json!({ "QueueUrl": "q" })).await;
    call(&broker, "DeleteMessage", late).await;
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["messages"], 1, "redelivered");
    let handle = again["Messages"][0]["ReceiptHandle"].clone();
    let release = json!({ "QueueUrl": "q", "ReceiptHandle": handle, "VisibilityTimeout": 0 });
    call(&broker, "ChangeMessageVisibility", release).await;
    let late = json!({ "QueueUrl": "q", "ReceiptHandle": handle });
    call(&broker, "DeleteMessage", late).await;
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["messages"], 0);
    broker.stop().await;
}

#[tokio::test]
async fn sqs_attributes_and_tags_survive_restart_and_native_update() {
    let broker = Broker::start().await;
    let attributes = json!({ "FifoQueue": "true", "MaximumMessageSize": "2048" });
    let queue = json!({ "QueueName": "a.fifo", "Attributes": attributes, "tags": { "k": "v" } });
    call(&broker, "CreateQueue", queue).await;
    let broker = broker.restart().await;
    let all = json!({ "QueueUrl": "a.fifo", "AttributeNames": ["All"] });
    let all = call(&broker, "GetQueueAttributes", all).await;
    assert_eq!(all["Attributes"]["MaximumMessageSize"], "2048");
    assert_eq!(all["Attributes"]["FifoQueue"], "true");
    let tags = call(&broker, "ListQueueTags", json!({ "QueueUrl": "a.fifo" })).await;
    assert_eq!(tags, json!({ "Tags": { "k": "v" } }));
    // An update through the native API keeps the SQS-only settings.
    broker.put("/v1/queues/a.fifo", json!({ "fifo": true, "max_priority": 3 })).await;
    let tags = call(&broker, "ListQueueTags", json!({ "QueueUrl": "a.fifo" })).await;
    assert_eq!(tags, json!({ "Tags": { "k": "v" } }));
    broker.stop().await;
}

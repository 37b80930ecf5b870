//! The requests with which `restore-into` writes to a live queue.

use archive::extract::MessageImport;
use reqwest::Method;
use serde_json::json;

use crate::server::{Broker, read};

#[tokio::test]
async fn placeholder_is_never_delivered_and_counts_as_purged() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({ "message_ttl_seconds": 1 })).await;
    let import = MessageImport::Queue {
        dedup_prefix: "placeholder".to_owned(),
        idempotency_key: "key".to_owned(),
        data: Vec::new().into(),
    };
    let request = broker.request(Method::POST, "/v1/queues/q/import");
    read(request.body(archive::encode(&import)).send().await.unwrap()).await;
    assert!(broker.receive("/v1/queues/q/receive", 1, 0.0).await.is_empty());
    assert_eq!(broker.post("/v1/queues/q/purge", json!({})).await["removed"], 1);
    let stats = &broker.get("/v1/queues/q").await["stats"];
    assert_eq!((&stats["messages"], &stats["purged"]), (&json!(0), &json!(1)));
    broker.stop().await;
}

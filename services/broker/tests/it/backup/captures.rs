//! Captures in a backup.

use serde_json::json;

use super::{download, payloads, start_restored};
use crate::captures::request;
use crate::server::Broker;

#[tokio::test]
async fn restored_broker_captures_as_before() {
    let old = Broker::start().await;
    old.put("/v1/topics/t", json!({})).await;
    let capture = old.put("/v1/topics/t/capture", json!({ "subjects": ["a.>"] })).await;
    request(&old, "a.b", &[], "before").await;
    let backup = download(&old).await;
    old.stop().await;

    let new = start_restored(&backup).await;
    assert_eq!(new.get("/v1/topics/t/capture").await, capture);
    assert_eq!(request(&new, "a.b", &[], "after").await["stream"], "t");
    assert_eq!(
        payloads(&new.get("/v1/topics/t/messages?from=earliest").await),
        ["before", "after"]
    );
    new.stop().await;
}

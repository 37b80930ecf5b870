//! Backups with entries and snapshots of version 7.

use serde_json::json;

use super::{download, start_restored};
use crate::server::data;

/// The subscription `s` of topic `t` has dead-lettered `a` and `b` to the queue `dead`, and `a` was
/// redriven. Retention has removed both originals and the undelivered `c`. The queue `q` has a TTL.
const FIXTURE: &[u8] = include_bytes!("../../fixtures/backup-v1-extended");
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

#[tokio::test]
async fn restore_keeps_drop_counters_and_redriven_messages_and_allows_redrive() {
    let first = start_restored(FIXTURE).await;
    let broker = start_restored(&download(&first).await).await;
    first.stop().await;
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["sent"], 1);
    let stats = broker.get(SUBSCRIPTION).await["stats"].take();
    assert_eq!([&stats["lag"], &stats["dropped"]], [1, 1]);
    assert_eq!(broker.post("/v1/queues/dead/redrive", json!({})).await["moved"], 1);
    assert_eq!(data(&broker.receive(&format!("{SUBSCRIPTION}/pull"), 9, 0.0).await), ["a", "b"]);
    broker.stop().await;
}

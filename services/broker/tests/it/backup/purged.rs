//! Backups with entries and snapshots of version 8.

use serde_json::json;

use super::{download, payloads, start_restored};
use crate::server::data;

/// The topic `t` with the subscription `s` had `a`, `b` and `c` in one span. A purge removed `a`, and
/// then `d` was published.
const FIXTURE: &[u8] = include_bytes!("../../fixtures/backup-v1-purged");

#[tokio::test]
async fn restore_keeps_purge_and_allows_another() {
    let first = start_restored(FIXTURE).await;
    assert_eq!(payloads(&first.get("/v1/topics/t/messages").await), ["b", "c", "d"]);
    assert_eq!(first.post("/v1/topics/t/purge", json!({ "before": 2 })).await["removed"], 1);
    let broker = start_restored(&download(&first).await).await;
    first.stop().await;
    assert_eq!(payloads(&broker.get("/v1/topics/t/messages").await), ["c", "d"]);
    let subscription = "/v1/topics/t/subscriptions/s";
    assert_eq!(broker.get(subscription).await["stats"]["skipped"], 2);
    assert_eq!(data(&broker.receive(&format!("{subscription}/pull"), 9, 0.0).await), ["c", "d"]);
    // This purge crosses the gap that the restores have left in the offsets.
    let purged = broker.post("/v1/topics/t/purge", json!({ "before": "latest" })).await;
    assert_eq!(purged["removed"], 2);
    assert_eq!(broker.get(subscription).await["stats"]["skipped"], 4);
    broker.stop().await;
}

//! Base backups, their reusable parts, and batches of a backlog.

use archive::BATCH_BYTES;
use broker::Config;
use serde_json::json;
use testkit::eventually;

use super::{Archive, restore_into};
use crate::backup::content::{assert_populated, populate};
use crate::backup::payloads;
use crate::server::Broker;

const MESSAGE_BYTES: usize = 100_000;

/// Appends `count` large messages.
pub(super) async fn fill(broker: &Broker, path: &str, count: usize) {
    let body = "x".repeat(MESSAGE_BYTES);
    for _ in 0..count {
        assert_eq!(broker.post_raw(path, &[], &body).await.status(), 201);
    }
}

#[tokio::test]
async fn base_has_every_kind_of_state_and_idle_batch_has_no_data() {
    let broker = Broker::start().await;
    populate(&broker).await;
    let mut archive = Archive::start(&broker).await;
    let restored = archive.start_restored(Some(archive.checkpoint().time_ms)).await;
    assert_populated(&restored).await;
    restored.stop().await;
    eventually("a batch has no data", async || archive.poll(&broker).await == Ok(0)).await;
    broker.stop().await;
}

#[tokio::test]
async fn version_1_fixture_is_restored() {
    let dir = tempfile::tempdir().unwrap();
    let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/archive-v1");
    restore_into(&std::fs::read(fixture).unwrap(), None, dir.path()).unwrap();
    let restored = Broker::start_in(dir, Config::default()).await;
    assert_populated(&restored).await;
    assert_eq!(payloads(&restored.get("/v1/queues/late/peek").await), ["change"]);
    restored.stop().await;
}

#[tokio::test]
async fn new_base_sends_only_new_messages_also_after_purge() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    fill(&broker, "/v1/topics/t/messages", 100).await;
    let mut archive = Archive::start(&broker).await;
    broker.post("/v1/topics/t/purge", json!({ "before": 3 })).await;
    fill(&broker, "/v1/topics/t/messages", 2).await;
    assert_eq!(archive.take_base(&broker).await / MESSAGE_BYTES, 2);
    assert_eq!(archive.take_base(&broker).await / MESSAGE_BYTES, 0);
    broker.stop().await;

    let restored = archive.start_restored(None).await;
    assert_eq!(restored.get("/v1/topics/t").await["messages"], 99);
    for offset in [3, 99, 101] {
        let page = restored.get(&format!("/v1/topics/t/messages?from={offset}&limit=1")).await;
        assert_eq!(payloads(&page), ["x".repeat(MESSAGE_BYTES)]);
    }
    restored.stop().await;
}

#[tokio::test]
async fn restore_omits_entries_of_backlog_that_no_checkpoint_covers() {
    let broker = Broker::start().await;
    for queue in ["a", "b"] {
        broker.put(&format!("/v1/queues/{queue}"), json!({})).await;
    }
    let mut archive = Archive::start(&broker).await;
    broker.send("b", &["first"]).await;
    fill(&broker, "/v1/queues/a/messages", 100).await;
    broker.put("/v1/queues/late", json!({})).await;
    // The first queue fills this batch, so the archive lacks the earlier message of the second.
    let bytes = archive.poll(&broker).await.unwrap();
    assert!((BATCH_BYTES..BATCH_BYTES + 2 * MESSAGE_BYTES).contains(&bytes), "{bytes}");
    let restored = archive.start_restored(None).await;
    assert_eq!(restored.get("/v1/queues").await["queues"].as_array().unwrap().len(), 2);
    assert_eq!(restored.get("/v1/queues/a").await["stats"]["ready"], 0);
    restored.stop().await;

    archive.catch_up(&broker).await;
    broker.stop().await;
    let restored = archive.start_restored(None).await;
    for (queue, ready) in [("a", 100), ("b", 1), ("late", 0)] {
        assert_eq!(restored.get(&format!("/v1/queues/{queue}")).await["stats"]["ready"], ready);
    }
    restored.stop().await;
}

//! Lost pins, and input that a restore must reject.

use archive::{BASE_ROUTE, CHANGES_ROUTE, ChangesRequest, Frame};
use reqwest::Method;
use serde_json::json;
use testkit::eventually;

use super::bases::fill;
use super::{Archive, restore_into, separate_in_time};
use crate::backup::payloads;
use crate::server::{Broker, problem, read};

/// Purges the queue `q`, and writes enough for a snapshot.
pub(super) async fn purge_and_compact(broker: &Broker) {
    for _ in 0..4 {
        broker.post("/v1/queues/q/purge", json!({})).await;
        fill(broker, "/v1/queues/q/messages", 50).await;
    }
}

async fn live_bytes(broker: &Broker) -> f64 {
    let response = broker.request(Method::GET, "/metrics").send().await.unwrap();
    let metrics = response.text().await.unwrap();
    let line = metrics.lines().find(|line| line.starts_with("storage_live_bytes")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn pin_keeps_purged_entries_and_its_loss_needs_new_base() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let mut archive = Archive::start(&broker).await;
    broker.send("q", &["purged"]).await;
    let before_ms = separate_in_time().await;
    purge_and_compact(&broker).await;
    archive.catch_up(&broker).await;
    let restored = archive.start_restored(Some(before_ms)).await;
    assert_eq!(payloads(&restored.get("/v1/queues/q/peek").await), ["purged"]);
    restored.stop().await;

    let broker = broker.restart().await;
    purge_and_compact(&broker).await;
    eventually("the log is compacted", async || live_bytes(&broker).await < 15e6).await;
    let reason = archive.poll(&broker).await.unwrap_err();
    assert!(reason.contains("queue `q`"), "{reason}");
    archive.take_base(&broker).await;
    archive.catch_up(&broker).await;
    broker.stop().await;
}

#[tokio::test]
async fn queue_that_is_deleted_without_pin_needs_new_base() {
    let broker = Broker::start().await;
    let mut archive = Archive::start(&broker).await;
    let broker = broker.restart().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.send("q", &["lost"]).await;
    read(broker.request(Method::DELETE, "/v1/queues/q").send().await.unwrap()).await;
    let reason = archive.poll(&broker).await.unwrap_err();
    assert!(reason.contains("deleted partition or queue"), "{reason}");
    broker.stop().await;
}

#[tokio::test]
async fn restore_rejects_gaps_and_unreachable_targets_and_creates_nothing() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.send("q", &["in the base"]).await;
    let mut archive = Archive::start(&broker).await;
    let base_ms = archive.checkpoint().time_ms;
    for body in ["first", "second"] {
        broker.send("q", &[body]).await;
        archive.poll(&broker).await.unwrap();
    }
    archive.poll(&broker).await.unwrap();
    let end_ms = archive.checkpoint().time_ms;
    broker.stop().await;

    let root = tempfile::tempdir().unwrap();
    let assert_rejected = |stream: &[u8], option: Option<&str>, expected: &str| {
        let error = restore_into(stream, option, &root.path().join("new")).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(root.path().read_dir().unwrap().count(), 0);
    };
    for (batch, expected) in [(1, "of queue `q` follows entry"), (2, "but the input has had")] {
        let mut damaged = archive.clone();
        damaged.responses.remove(batch);
        assert_rejected(&damaged.stream(), None, expected);
    }
    let mut damaged = archive.clone();
    let is_reusable = |frame: &Frame| matches!(frame, Frame::Part { is_reusable: true, .. });
    let part = damaged.responses[0].iter().position(is_reusable).unwrap();
    damaged.responses[0].remove(part + 1);
    assert_rejected(&damaged.stream(), None, "lacks log entry");

    let stream = archive.stream();
    assert_rejected(&stream[..stream.len() - 1], None, "incomplete");
    assert_rejected(&stream, Some(&format!("--until-ms={}", base_ms - 1)), "base backup is newer");
    assert_rejected(&stream, Some(&format!("--until-ms={}", end_ms + 1)), "ends before it");
    assert_rejected(&stream, Some("--until-position=1"), "restore to a time");
}

#[tokio::test]
async fn invalid_request_or_cursor_is_rejected() {
    let broker = Broker::start().await;
    let history = Archive::start(&broker).await.origin().history.clone();
    for path in [BASE_ROUTE, CHANGES_ROUTE] {
        problem(broker.post_raw(path, &[], "{}").await, 400).await;
    }
    let request = ChangesRequest::new(history, "other".into(), 0);
    let request = broker.request(Method::POST, CHANGES_ROUTE).body(archive::encode(&request));
    problem(request.send().await.unwrap(), 400).await;
    broker.stop().await;
}

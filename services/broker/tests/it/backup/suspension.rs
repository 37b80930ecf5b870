//! The data that expires after a restore, and the suspension that keeps it.

use broker::Config;
use chassis::clock::Clock;
use reqwest::Method;
use serde_json::json;

use super::{download, payloads, restore_with};
use crate::server::{Broker, problem, read};
use crate::webhook_receiver::{Endpoint, OK};

const READ: &str = "/v1/topics/t/messages?from=earliest";
const PEEK: &str = "/v1/queues/q/peek";

async fn publish(broker: &Broker, topic: &str, body: &str) {
    read(broker.post_raw(&format!("/v1/topics/{topic}/messages"), &[], body).await).await;
}

async fn get_text(broker: &Broker, path: &str) -> String {
    broker.request(Method::GET, path).send().await.unwrap().text().await.unwrap()
}

/// Returns a backup with a webhook, in which a topic, a queue and a stream have expired.
async fn expired_backup(endpoint: &Endpoint) -> Vec<u8> {
    let broker = Broker::start_with_manual_clock().await;
    let expiry_ms = broker.context().clock.unix_ms() + 1_000;
    broker.put("/v1/topics/t", json!({ "retention": { "seconds": 1 } })).await;
    publish(&broker, "t", "old").await;
    broker.put("/v1/queues/q", json!({ "message_ttl_seconds": 1 })).await;
    broker.send("q", &["old"]).await;
    let stream = broker.request(Method::PUT, "/streams/s").header("content-type", "text/plain");
    let stream = stream.header("stream-expires-at", archive::format_time(expiry_ms));
    assert_eq!(stream.body("old").send().await.unwrap().status(), 201);
    broker.put("/v1/topics/hooks", json!({})).await;
    broker
        .put("/v1/topics/hooks/subscriptions/push", json!({ "push": { "url": endpoint.url } }))
        .await;
    let backup = download(&broker).await;
    broker.stop().await;
    let has_passed = async || Clock::system().unix_ms() > expiry_ms + 10;
    testkit::eventually("the data has expired", has_passed).await;
    backup
}

#[tokio::test]
async fn restore_names_expired_data_and_webhooks() {
    let backup = expired_backup(&Endpoint::start(&[], OK).await).await;
    let dir = tempfile::tempdir().unwrap();
    let report = restore_with(&backup, dir.path(), &["--suspend=none"]).unwrap();
    for expired in ["1 message of topic `t`", "1 message of queue `q`", "stream `"] {
        assert!(report.contains(&format!("expires at the start: {expired}")), "{report}");
    }
    assert_eq!(report.matches("expires at the start").count(), 3, "{report}");
    assert!(report.contains("will call 1 webhook"), "{report}");
}

#[tokio::test]
async fn restored_broker_deletes_and_calls_nothing_until_resumed() {
    let endpoint = Endpoint::start(&[], OK).await;
    let dir = tempfile::tempdir().unwrap();
    restore_with(&expired_backup(&endpoint).await, dir.path(), &[]).unwrap();
    let broker = Broker::start_in(dir, Config::default()).await;
    publish(&broker, "t", "new").await;
    publish(&broker, "hooks", "event").await;
    let broker = broker.restart().await;
    let readiness = get_text(&broker, "/readyz?verbose").await;
    assert!(readiness.contains("retention and webhooks are suspended"), "{readiness}");
    problem(broker.post_raw("/v1/cluster/resume/other", &[], "").await, 400).await;

    assert_eq!(endpoint.count(), 0);
    broker.post("/v1/cluster/resume/webhooks", json!({})).await;
    assert_eq!(endpoint.calls(1).await[0].text(), "event");
    assert_eq!(
        broker.get("/v1/cluster/suspension").await,
        json!({ "retention": true, "webhooks": false })
    );
    assert_eq!(payloads(&broker.get(READ).await), ["old", "new"]);
    assert_eq!(payloads(&broker.get(PEEK).await), ["old"]);
    assert_eq!(get_text(&broker, "/streams/s").await, "old");

    broker.post("/v1/cluster/resume/retention", json!({})).await;
    broker.until(READ, |page| !payloads(page).contains(&"old")).await;
    broker.until(PEEK, |page| payloads(page).is_empty()).await;
    broker.until_status(Method::GET, "/streams/s", 404).await;
    broker.stop().await;
}

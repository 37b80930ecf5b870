//! The field `settings` of a topic, and its interplay with `retention` and `compact_by_key`.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, problem};

const TOPIC: &str = "/v1/topics/t";

fn summary(topic: &Value) -> Value {
    json!([topic["compact_by_key"], topic["retention"], topic["settings"]])
}

#[tokio::test]
async fn settings_survive_other_changes_and_restart() {
    let broker = Broker::start().await;
    let settings = json!({ "compression.type": "zstd", "min.compaction.lag.ms": 5 });
    broker.put(TOPIC, json!({ "settings": settings })).await;
    broker.put(TOPIC, json!({ "partitions": 2 })).await;
    broker.call(Method::PATCH, TOPIC, json!({ "retention": { "seconds": 60 } })).await;
    let broker = broker.restart().await;
    let stored = json!({ "compression.type": "zstd", "min.compaction.lag.ms": "5" });
    broker.until("/v1/topics", |list| list["topics"][0]["settings"] == stored).await;
    assert_eq!(broker.put(TOPIC, broker.get(TOPIC).await).await["settings"], stored);

    let patch = json!({ "settings": { "min.compaction.lag.ms": null, "segment.ms": "9" } });
    let patched = broker.call(Method::PATCH, TOPIC, patch).await;
    assert_eq!(patched["settings"], json!({ "compression.type": "zstd", "segment.ms": "9" }));
    let reset = broker.call(Method::PATCH, TOPIC, json!({ "settings": null })).await;
    assert_eq!(summary(&reset), json!([false, { "seconds": 60 }, null]));
    broker.stop().await;
}

#[tokio::test]
async fn cleanup_policy_agrees_with_compaction_and_retention() {
    let broker = Broker::start().await;
    let minute = json!({ "seconds": 60 });
    broker.put(TOPIC, json!({ "retention": minute })).await;
    let policy = |policy: Value| json!({ "settings": { "cleanup.policy": policy } });
    for (patch, expected) in [
        (policy(json!("delete, compact")), json!([true, minute, null])),
        (policy(json!("compact")), json!([true, {}, null])),
        (json!({ "retention": minute }), json!([true, minute, null])),
        (policy(json!("")), json!([false, {}, { "cleanup.policy": "" }])),
        (policy(Value::Null), json!([false, {}, null])),
    ] {
        let patched = broker.call(Method::PATCH, TOPIC, patch.clone()).await;
        assert_eq!(summary(&patched), expected, "{patch}");
        assert_eq!(summary(&broker.put(TOPIC, patched).await), expected, "{patch}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn invalid_or_contradictory_settings_create_nothing() {
    let broker = Broker::start().await;
    let compact = json!({ "cleanup.policy": "compact" });
    for (body, expected) in [
        (json!({ "settings": { "compression": "zstd" } }), "Unknown topic config name"),
        (json!({ "settings": { "compression.type": "brotli" } }), "one of"),
        (json!({ "settings": { "segment.ms": [1] } }), "a string, a number or a boolean"),
        (json!({ "settings": { "retention.ms": 5 } }), "use the field `retention`"),
        (json!({ "settings": compact, "compact_by_key": false }), "contradicts"),
        (json!({ "settings": compact, "retention": { "bytes": 5 } }), "includes `delete`"),
    ] {
        let response = broker.request(Method::PUT, TOPIC).json(&body).send().await.unwrap();
        let detail = problem(response, 400).await["detail"].to_string();
        assert!(detail.contains(expected), "{detail}");
    }
    assert_eq!(broker.get("/v1/topics").await["topics"], json!([]));
    broker.stop().await;
}

#[tokio::test]
async fn new_topic_hashes_keys_as_java_client_and_existing_one_keeps_its_hash() {
    let broker = Broker::start().await;
    assert_eq!(
        broker.put("/v1/topics/new", json!({ "partitions": 8 })).await["key_hash"],
        "murmur2"
    );
    // These are the partitions that Kafka's default partitioner selects.
    for (key, partition) in [("alice", 5), ("bob", 6), ("carol", 2), ("dave", 6)] {
        let published = broker.post_raw("/v1/topics/new/messages", &[("x-key", key)], "m").await;
        let appended: Value = published.json().await.unwrap();
        assert_eq!(appended[0]["partition"], partition);
    }
    broker.put("/v1/topics/old", json!({ "key_hash": "fnv" })).await;
    let mut view = broker.put("/v1/topics/old", json!({ "partitions": 2 })).await;
    assert_eq!(view["key_hash"], "fnv");
    view["name"] = "copy".into();
    view["replicas"] = Value::Null;
    assert_eq!(broker.put("/v1/topics/copy", view).await["key_hash"], "fnv");
    broker.stop().await;
}

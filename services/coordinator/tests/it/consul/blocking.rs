//! The indexes of results, and the queries that wait for them.

use coordinator::Config;
use serde_json::json;

use super::{Consul, index};

/// The queries, each with a request that changes its result.
const CHANGES: [(&str, &str, &str); 7] = [
    ("kv/app/a?", "PUT kv/app/a", "2"),
    ("kv/app/?recurse", "DELETE kv/app/b", ""),
    ("kv/new?", "PUT kv/new", "1"),
    ("health/service/WEB?passing", "PUT agent/check/pass/service:w1", ""),
    ("health/service/web?", "PUT agent/maintenance?enable=true", ""),
    ("catalog/service/web?", "PUT agent/service/deregister/w2", ""),
    ("catalog/services?", "PUT agent/service/deregister/w1", ""),
];

async fn populated() -> Consul {
    let consul = Consul::start().await;
    consul.put("kv/app/b", "1").await;
    consul.put("kv/app/a", "1").await;
    for id in ["w1", "w2"] {
        consul.register(json!({"Name": "web", "ID": id, "Check": {"TTL": "1h"}})).await;
    }
    consul
}

#[tokio::test]
async fn change_or_delete_ends_wait_with_higher_index() {
    let consul = populated().await;
    for (query, change, body) in CHANGES {
        let before = consul.get(query).await;
        let path = format!("{query}&index={}", index(&before));
        let write = async {
            consul.until_blocked(1).await;
            assert_eq!(consul.call(change, body).await.status, 200, "{change}");
        };
        let (after, ()) = tokio::join!(consul.get(&path), write);
        assert!(index(&after) > index(&before) && after.body != before.body, "{query}");
    }
}

#[tokio::test]
async fn index_of_lost_history_does_not_block() {
    for arguments in [&[][..], &["--bump-revision", "100"]] {
        let mut consul = populated().await;
        let backup = consul.server.get("/v1/snapshot").await.body;
        consul.put("kv/app/a", "lost").await;
        let query = format!("GET kv/app/a?raw&index={}", index(&consul.get("kv/app/a").await));
        let _dir = crate::restore::roll_back(&mut consul.server, &backup, arguments).await;
        for _ in 0..2 {
            let request = consul.request(&query).timeout(testkit::TIMEOUT);
            assert_eq!(consul.server.send(request).await.text(), "1");
            consul.put("kv/other", "1").await;
        }
    }
}

#[tokio::test]
async fn unrelated_changes_move_no_index() {
    let consul = populated().await;
    consul.put("agent/check/pass/service:w1", "").await;
    let indexes = async |queries: &[&str]| {
        let responses =
            futures_util::future::join_all(queries.iter().map(|it| consul.get(it))).await;
        responses.iter().map(index).collect::<Vec<_>>()
    };
    let queries =
        ["kv/app/a", "kv/app/?keys", "kv/none", "health/service/web", "health/service/none"];
    let before = indexes(&queries).await;
    assert!(!before.contains(&0));
    consul.put("kv/apple", "1").await;
    consul.put("kv/app/a", "1").await;
    consul.put("agent/check/pass/service:w1?note=another", "").await;
    consul
        .put("catalog/register", json!({"Node": "n", "Address": "h", "Service": {"Service": "db"}}))
        .await;
    let revision = consul.server.put("/v1/kv/app/a", "native").await.json()["revision"].take();
    let compacted = consul.server.post("/v1/compact", json!({ "revision": revision })).await;
    assert_eq!(compacted.status, 200);
    assert_eq!(indexes(&queries).await, before);

    let definitions = ["catalog/services", "catalog/service/web"];
    let before = indexes(&definitions).await;
    consul.put("agent/check/warn/service:w1", "").await;
    assert_eq!(indexes(&definitions).await, before);
}

#[tokio::test]
async fn index_does_not_fall_when_compaction_discards_delete() {
    let mut consul = populated().await;
    consul.call("DELETE kv/app/a", "").await;
    consul.put("agent/service/deregister/w2", "").await;
    let queries = ["kv/app/a", "kv/app/?recurse", "health/service/web"];
    let mut before = Vec::new();
    for query in queries {
        before.push(index(&consul.get(query).await));
    }
    let revision = consul.server.put("/v1/kv/other", "1").await.json()["revision"].clone();
    assert_eq!(
        consul.server.post("/v1/compact", json!({ "revision": revision })).await.status,
        200
    );
    consul.server.restart().await;
    for (query, before) in queries.into_iter().zip(before) {
        assert!(index(&consul.get(query).await) >= before, "{query}");
    }
}

#[tokio::test]
async fn wait_outlasts_request_timeout_and_ends_with_usual_response() {
    let mut config = Config::default();
    config.base.limits.request_timeout_seconds = 1;
    let consul = Consul::start_with(config, json!({})).await;
    let response = consul.get("kv/none?index=99&wait=1500ms").await;
    assert_eq!((response.status, response.text(), index(&response)), (404, "", 1));
    assert_eq!(response.header("x-consul-lastcontact"), "0");
}

#[tokio::test]
async fn drain_ends_wait_with_current_result() {
    let mut consul = populated().await;
    let waiting =
        tokio_util::task::TaskTracker::new().spawn(consul.request("GET kv/app/a?index=999").send());
    consul.until_blocked(1).await;
    consul.server.drain().await;
    assert_eq!(waiting.await.unwrap().unwrap().status(), 200);
}

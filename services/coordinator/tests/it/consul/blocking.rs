//! The indexes of results, and the queries that wait for them.

use coordinator::Config;
use serde_json::json;

use super::{Consul, index};
use crate::idle_watches::WAKEUPS;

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
            futures_util::future::join_all(queries.iter().map(|query| consul.get(query))).await;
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
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn drain_ends_wait_with_current_result() {
    let mut consul = populated().await;
    let waiting =
        tokio_util::task::TaskTracker::new().spawn(consul.request("GET kv/app/a?index=999").send());
    consul.until_blocked(1).await;
    consul.server.drain().await;
    assert_eq!(waiting.await.unwrap().unwrap().status(), 200);
}

#[tokio::test]
async fn query_for_service_is_woken_by_its_own_nodes_and_by_no_others() {
    const QUERIES: usize = 20;
    let consul = Consul::start().await;
    let register = async |node: &str, service: &str, zone: &str| {
        let service = json!({"Service": service});
        let node = json!({"Node": node, "Address": "127.0.0.1", "NodeMeta": {"zone": zone}, "Service": service});
        consul.put("catalog/register", node).await;
    };
    register("own", "Web", "a").await;
    for (service, node, zone) in [("Web", "own", "b"), ("WEB", "added", "a"), ("WEB", "added", "b")]
    {
        let before = index(&consul.get("health/service/web").await);
        let path = format!("health/service/web?index={before}");
        let queries = futures_util::future::join_all((0..QUERIES).map(|_| consul.get(&path)));
        let write = async {
            consul.until_blocked(QUERIES).await;
            let wakeups = consul.server.metric(WAKEUPS).await;
            for number in 0..10 {
                register(&format!("other-{service}-{zone}-{number}"), "db", "a").await;
            }
            // A query that parks during a publication is woken once for each of its ranges.
            let wakeups = consul.server.metric(WAKEUPS).await - wakeups;
            assert!(wakeups <= 3 * QUERIES as u64, "{wakeups} wakeups");
            register(node, service, zone).await;
        };
        let (responses, ()) = tokio::join!(queries, write);
        assert!(responses.iter().all(|response| index(response) > before));
    }
}

#[tokio::test]
async fn query_for_node_returns_for_its_own_changes_and_for_no_others() {
    let consul = Consul::start().await;
    let instance = |node: &str, service: &str, port: u16| json!({"Node": node, "Address": "127.0.0.1", "Service": {"Service": service, "Port": port}});
    let changes = [
        ("catalog/register", instance("own", "web", 1)),
        ("catalog/register", instance("own", "db", 1)),
        ("catalog/register", instance("own", "db", 2)),
        ("catalog/deregister", json!({"Node": "own", "ServiceID": "db"})),
        ("catalog/register", json!({"Node": "own", "Address": "127.0.0.2"})),
        ("catalog/deregister", json!({"Node": "own"})),
    ];
    for (port, (path, change)) in (1..).zip(changes) {
        let before = consul.get("catalog/node/own").await;
        let query = format!("catalog/node/own?index={}", index(&before));
        let write = async {
            consul.until_blocked(1).await;
            consul.put("catalog/register", instance("other", "web", port)).await;
            assert_eq!(index(&consul.get("health/node/own").await), index(&before));
            consul.put(path, change).await;
        };
        let (after, ()) = tokio::join!(consul.get(&query), write);
        assert!(index(&after) > index(&before) && after.body != before.body, "change {port}");
    }
}

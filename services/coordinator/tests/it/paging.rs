//! `limit` and `cursor` on every list of the native API.

use serde_json::{Value, json};

use crate::server::Server;

/// Follows the cursor of `path` one item at a time, and returns the items of the list `field`.
async fn pages(server: &Server, path: &str, field: &str) -> Vec<Value> {
    let mut items = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = server.get(&format!("{path}limit=1&cursor={cursor}")).await.json();
        let [item] = &page[field].as_array().unwrap()[..] else { panic!("{path}: {page}") };
        assert!(!items.contains(item), "{path}: {item} is listed twice");
        items.push(item.clone());
        let Some(next) = page["cursor"].as_str() else { return items };
        assert!(next.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c)), "{next}");
        next.clone_into(&mut cursor);
    }
}

#[tokio::test]
async fn pages_of_every_list_add_up_to_whole_list() {
    let server = Server::start().await;
    for (id, ttl_seconds) in [(-5, 10), (3, 20), (300, 30)] {
        server.post("/v1/leases", json!({ "id": id, "ttl_seconds": ttl_seconds })).await;
    }
    for key in ["a%20b", "a%25", "%FF%00"] {
        server.put(&format!("/v1/kv/k/{key}?lease=3"), "v").await;
    }
    // `a-b/` sorts before `a/`.
    for name in ["a/1", "a/1-1", "a/2", "a-b/1", "b/1"] {
        server.put(&format!("/v1/services/{name}"), r#"{"address":"h","port":1}"#).await;
    }
    let waiter = |key| json!({ "put": { "key": key, "value": key } });
    for keys in [["q/d", "q/c"], ["q/b", "q/a"]] {
        server.post("/v1/txn", json!({ "then": keys.map(waiter) })).await;
    }
    for (path, field) in [
        ("/v1/kv?prefix=k/&", "kvs"),
        ("/v1/leases?", "leases"),
        ("/v1/leases/3?", "keys"),
        ("/v1/locks/q?", "waiters"),
        ("/v1/elections/q?", "candidates"),
        ("/v1/services?", "services"),
        ("/v1/services/a?healthy=true&", "instances"),
    ] {
        let whole = server.get(&format!("{path}consistency=strong")).await.json();
        assert_eq!((whole[field].as_array().unwrap().len(), whole.get("cursor")), (3, None));
        assert_eq!(json!(pages(&server, path, field).await), whole[field], "{path}");
        for bad in ["limit=0", "limit=x", "cursor=a", "consistency=weak"] {
            server.get(&format!("{path}{bad}")).await.assert_problem(400, "invalid-request");
        }
    }
}

#[tokio::test]
async fn lease_renewed_between_pages_is_listed_once() {
    let server = Server::start().await;
    for id in [1, 2] {
        server.post("/v1/leases", json!({ "id": id, "ttl_seconds": 60 })).await;
    }
    let first = server.get("/v1/leases?limit=1").await.json();
    server.clock.advance(std::time::Duration::from_secs(1));
    server.put("/v1/leases/1/keepalive", "").await;
    let rest = format!("/v1/leases?cursor={}", first["cursor"].as_str().unwrap());
    let rest = server.get(&rest).await.json();
    assert_eq!(first["leases"][0]["id"], "1");
    assert_eq!(rest, json!({"leases": [{"id": "2", "ttl_seconds": 60, "remaining_seconds": 59}]}));
}

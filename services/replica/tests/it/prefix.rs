//! Prefix deletes and listings without values.

use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::support::{http, send};

/// All keys, as a strong listing on `node` returns them.
pub(crate) async fn keys(cluster: &Cluster, node: usize) -> Vec<String> {
    let url = cluster.url(node, "/v1/kv?keys_only=true&consistency=strong");
    let page = send(http().get(url)).await.json();
    let key = |item: &Value| {
        assert!(item.get("value").is_none() && item["version"].is_string(), "{item}");
        item["key"].as_str().unwrap().to_owned()
    };
    page["items"].as_array().unwrap().iter().map(key).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_delete_through_follower_removes_all_pages_and_nothing_else() {
    let cluster = Cluster::start(2, |_| {}).await;
    for batch in 0..3 {
        let put = |at| json!({ "op": "put", "key": format!("a/{batch}/{at}"), "value": "v" });
        let body = json!({ "operations": (0..700).map(put).collect::<Vec<_>>() });
        assert_eq!(send(http().post(cluster.url(0, "/v1/batch")).json(&body)).await.status, 200);
    }
    for key in ["a", "a0", "%FF1", "%FF2", "b"] {
        cluster.put(0, key, "v").await;
    }
    for (path, deleted) in
        [("/a/?prefix=true", 2100), ("/a/?prefix", 0), ("?prefix=%FF&ack=async", 2)]
    {
        let response = send(http().delete(cluster.url(1, &format!("/v1/kv{path}")))).await;
        assert_eq!(response.json()["deleted"], deleted, "{path}: {response:?}");
        let list = http().get(cluster.url(1, "/v1/kv?prefix=a/"));
        let page = send(list.header("x-session", response.header("x-session"))).await;
        assert_eq!(page.json()["items"], json!([]));
    }
    for path in ["", "?prefix=", "/?prefix=true", "/a?prefix=maybe", "/a?prefix=true&ttl_seconds=1"]
    {
        let response = send(http().delete(cluster.url(1, &format!("/v1/kv{path}")))).await;
        assert_eq!(response.status, StatusCode::BAD_REQUEST, "{path}");
    }
    for header in ["if-match", "idempotency-key"] {
        let request = http().delete(cluster.url(1, "/v1/kv/a?prefix=true")).header(header, "*");
        assert_eq!(send(request).await.status, StatusCode::BAD_REQUEST, "{header}");
    }
    assert_eq!(keys(&cluster, 1).await, ["a", "a0", "b"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_only_page_is_not_cut_by_large_values() {
    let cluster = Cluster::start(1, |_| {}).await;
    for key in ["a", "b", "c"] {
        cluster.put(0, key, &"v".repeat(3 << 20)).await;
    }
    assert_eq!(keys(&cluster, 0).await, ["a", "b", "c"]);
}

//! Multi-key reads.

use replica::Failover;
use reqwest::RequestBuilder;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::slots;
use crate::support::{BufferedResponse, http, send, send_expiring};

fn read(cluster: &Cluster, node: usize, query: &str, keys: &[impl AsRef<str>]) -> RequestBuilder {
    let keys: Vec<_> = keys.iter().map(AsRef::as_ref).collect();
    http().post(cluster.url(node, &format!("/v1/batch/get{query}"))).json(&json!({ "keys": keys }))
}

fn field(response: &BufferedResponse, name: &str) -> Vec<Value> {
    assert_eq!(response.status, 200, "{}", response.text());
    response.json()["items"].as_array().unwrap().iter().map(|item| item[name].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_sees_whole_batches_and_honours_consistency() {
    let mut cluster = Cluster::start(2, |_| ()).await;
    let keys = ["b", "none", "%FF", "b", "%ff"];
    for round in 0..20 {
        let value = round.to_string();
        let put = |key| json!({ "op": "put", "key": key, "value": value });
        let batch = json!({ "operations": [put("b"), put("%FF")] });
        let (written, concurrent) = tokio::join!(
            send(http().post(cluster.url(0, "/v1/batch")).json(&batch)),
            send(read(&cluster, round % 2, "", &keys)),
        );
        let versions = field(&concurrent, "version");
        assert!(versions.is_empty() || versions == [versions[0].clone(), versions[0].clone()]);
        let query = ["", "?consistency=linearizable"][round % 2];
        let session = written.header("x-session");
        let after = send(read(&cluster, 1, query, &keys).header("x-session", session)).await;
        assert_eq!(field(&after, "key"), ["b", "%FF"]);
        assert_eq!(field(&after, "value"), [&*value, &*value]);
        assert_eq!(after.json()["missing"], json!(["none"]));
        // A replica that lags forwards a strong read.
        assert!(!query.is_empty() || after.header("x-role") == "replica", "{after:?}");
    }
    cluster.kill(1).await;
    send(http().delete(cluster.url(0, "/v1/kv/b?ack=async"))).await;
    let eventual = send(read(&cluster, 0, "?consistency=eventual", &keys)).await;
    assert_eq!((field(&eventual, "key").len(), eventual.header("x-committed")), (1, "false"));
    let strong = send_expiring(read(&cluster, 0, "?consistency=strong", &keys)).await;
    assert_eq!(strong.status, 503, "{strong:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_spans_groups_during_migration_and_is_bounded() {
    let [a, b] = slots::start(1, Failover::Static).await;
    let keys: Vec<_> = (0..16).map(|i| format!("key/{i}")).collect();
    for key in &keys {
        a.put(0, key, key).await;
    }
    slots::move_slots(&a, json!({"rebalance": true})).await;
    let settled = slots::settled([&a, &b], [512, 512]);
    let reading = async {
        for cluster in [&a, &b].into_iter().cycle() {
            let response = send(read(cluster, 0, "?consistency=strong", &keys)).await;
            assert_eq!(field(&response, "value"), keys);
        }
    };
    tokio::select! {
        () = settled => (),
        () = reading => unreachable!("the reads never end"),
    }
    for cluster in [&a, &b] {
        let response = send(read(cluster, 0, "", &keys)).await;
        assert_eq!(field(&response, "value"), keys);
        assert_eq!(response.header("x-session").split(',').count(), 2);
    }

    // `b` and `p` are in different groups, and `{b}2` is in the group of `b`.
    assert_ne!(slots::owner_of(&a, "b").await, slots::owner_of(&a, "p").await);
    let half = "v".repeat(api::replica::MAX_BATCH_BYTES / 2);
    for (key, value) in [("b", &*half), ("p", &*half), ("{b}2", &*half), ("{b}3", "v")] {
        assert_eq!(a.put(0, key, value).await.status, 200);
    }
    assert_eq!(send(read(&a, 0, "", &["b", "p"])).await.status, 200);
    for keys in [["b", "p", "{b}3"], ["b", "{b}2", "{b}3"]] {
        assert_eq!(send(read(&a, 0, "", &keys)).await.code(), "too-large");
    }
}

//! Resuming the change stream after a failover, after compaction, and on a prefix without changes.

use std::collections::BTreeMap;

use api::replica::Position;
use reqwest::StatusCode;
use serde_json::Value;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::streams::events;
use crate::support::{config, http, metric, send, start_standalone};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_resumes_on_other_node_after_failover() {
    let (mut cluster, old) = Cluster::elected(3).await;
    let next = (old + 1) % 3;
    let other = (old + 2) % 3;
    let mut written = Vec::new();
    for i in 0..10 {
        written.push(cluster.put(old, &format!("k/{i}"), "x").await.header("x-session").to_owned());
    }
    let url = |node: usize| cluster.url(node, "/v1/changes?prefix=k/");
    let first = events(&format!("{}&from=0:0", url(other)), None, 6).await;
    let last = first[5].0.clone();
    // The quorum need not have included the successor.
    cluster.converged().await;
    cluster.kill(old).await;
    cluster.promote(next).await;
    for i in 10..15 {
        written
            .push(cluster.put(other, &format!("k/{i}"), "x").await.header("x-session").to_owned());
    }
    for node in [next, other] {
        let url = cluster.url(node, "/v1/changes?prefix=k/");
        let rest = events(&url, Some(&last), 9).await;
        let ids: Vec<_> = first[..6].iter().chain(&rest).map(|(id, _)| id.clone()).collect();
        assert_eq!(ids, written, "gap or duplicate on node {node}");
    }
}

#[tokio::test]
async fn idle_prefix_still_receives_resume_positions() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let put = |key: String| send(http().put(format!("{}/v1/kv/{key}", node.url)).body("x"));
    put("quiet/%FF".into()).await;
    for i in 0..30 {
        let puts = (0..40).map(|j| put(format!("loud/{i}/{j}")));
        futures_util::future::join_all(puts).await;
    }
    let url = format!("{}/v1/changes?from=0:0&prefix=quiet/%25FF", node.url);
    let none = http().get(&url).send().await.unwrap();
    assert_eq!(none.status(), StatusCode::OK, "a literal percent sign is valid");
    let url = format!("{}/v1/changes?from=0:0&prefix=quiet/%FF", node.url);
    let mut stream = http().get(&url).send().await.unwrap();
    let mut text = String::new();
    let ids = |text: &str| -> Vec<String> {
        text.lines().filter_map(|line| line.strip_prefix("id: ")).map(str::to_owned).collect()
    };
    while ids(&text).len() < 3 {
        let chunk = stream.chunk().await.unwrap().expect("the stream stays open");
        text.push_str(std::str::from_utf8(&chunk).unwrap());
    }
    assert_eq!(text.matches("data:").count(), 1, "{text}");
    let resume: Position = ids(&text)[2].parse().unwrap();
    assert!(resume.index > 1000, "{text}");
    put("quiet/%FF/2".into()).await;
    let url = format!("{}/v1/changes?prefix=quiet/", node.url);
    let rest = events(&url, Some(&resume.to_string()), 1).await;
    assert_eq!(rest[0].1["changes"][0]["key"], "quiet/%FF/2");
    node.stop().await;
}

/// Reads until an event ID greater than `after` arrives, and returns it.
async fn next_id(stream: &mut reqwest::Response, after: Option<Position>) -> Position {
    let mut text = String::new();
    let read = async {
        loop {
            let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let mut ids = lines.filter_map(|line| line.trim_end().strip_prefix("id: "));
            if let Some(id) = ids.next_back() {
                let id = id.parse().expect("a position");
                if after < Some(id) {
                    return id;
                }
            }
            let chunk = stream
                .chunk()
                .await
                .expect("the stream is readable")
                .expect("the stream stays open");
            text.push_str(std::str::from_utf8(&chunk).expect("text"));
        }
    };
    tokio::time::timeout(testkit::TIMEOUT, read).await.expect("a resume position arrives")
}

#[tokio::test]
async fn disconnect_before_first_event_misses_no_change() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let put = |key: &str| send(http().put(format!("{}/v1/kv/{key}", node.url)).body("x"));
    put("before").await;
    let url = format!("{}/v1/changes", node.url);
    let mut stream = http().get(&url).send().await.unwrap();
    let start = next_id(&mut stream, None).await;
    drop(stream);
    put("between").await;
    let rest = events(&url, Some(&start.to_string()), 1).await;
    assert_eq!(rest[0].1["changes"][0]["key"], "between");
    node.stop().await;
}

/// Only the node that a client is connected to retains the log for it, so its resume position must
/// stay recent enough for the other nodes.
#[tokio::test]
async fn idle_prefix_resume_position_advances_by_time_and_by_volume() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let put = |bytes| send(http().put(format!("{}/v1/kv/loud", node.url)).body(vec![b'x'; bytes]));
    let url = format!("{}/v1/changes?prefix=quiet", node.url);
    let mut stream = http().get(&url).send().await.unwrap();
    let mut resume = next_id(&mut stream, None).await;
    for bytes in [1, 4_000_000] {
        let written: Position = put(bytes).await.header("x-session").parse().unwrap();
        while resume < written {
            resume = next_id(&mut stream, Some(resume)).await;
        }
    }
    node.stop().await;
}

/// Applies change events to `state`.
fn replay(state: &mut BTreeMap<String, String>, events: &[(String, Value)]) {
    for change in events.iter().flat_map(|(_, event)| event["changes"].as_array().expect("changes"))
    {
        let key = change["key"].as_str().expect("a key").to_owned();
        match change["value"].as_str() {
            Some(value) => state.insert(key, value.to_owned()),
            None => state.remove(&key),
        };
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_position_recovers_from_snapshot_without_gap() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.store.log_retention_bytes = 0;
    let node = chassis::testing::start(config, replica::start).await;
    let put = async |key: &str, value: String| {
        let put = send(http().put(format!("{}/v1/kv/{key}", node.url)).body(value)).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    };
    let first = async || {
        let status = send(http().get(format!("{}/v1/replication", node.url))).await.json();
        status["first_index"].as_u64().unwrap()
    };
    let changes = format!("{}/v1/changes", node.url);
    eventually("the log is compacted", async || {
        put("a", "x".repeat(500_000)).await;
        first().await > 1
    })
    .await;
    let gone = send(http().get(format!("{changes}?from=0:0"))).await;
    assert_eq!((gone.status, gone.code().as_str()), (StatusCode::GONE, "compacted"));
    let pointer = gone.json()["snapshot"].as_str().unwrap().to_owned();
    let snapshot = send(http().get(format!("{}{pointer}", node.url))).await;
    let lines: Vec<Value> =
        snapshot.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let at = lines[0]["position"].as_str().unwrap();
    let mut state: BTreeMap<String, String> = lines[1..lines.len() - 1]
        .iter()
        .map(|item| (item["key"].as_str().unwrap().into(), item["value"].as_str().unwrap().into()))
        .collect();
    // Before the reader resumes, write much more than the log would retain without the snapshot's
    // pin.
    for i in 0..40 {
        put(&format!("b/{}", i % 7), format!("{i}/{}", "x".repeat(200_000))).await;
    }
    send(http().delete(format!("{}/v1/kv/a", node.url))).await;
    eventually("engine and log synced", async || {
        let status = send(http().get(format!("{}/v1/replication", node.url))).await.json();
        status["applied_index"] == status["durable_index"]
    })
    .await;
    let rest = events(&format!("{changes}?from={at}"), None, 41).await;
    replay(&mut state, &rest);
    let all = send(http().get(format!("{}/v1/kv?limit=1000", node.url))).await.json();
    let items = all["items"].as_array().unwrap().iter();
    let expected: BTreeMap<String, String> = items
        .map(|item| (item["key"].as_str().unwrap().into(), item["value"].as_str().unwrap().into()))
        .collect();
    assert_eq!(state.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
    assert!(state == expected, "the values differ");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn future_position_is_awaited_then_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let put = send(http().put(format!("{}/v1/kv/a", node.url)).body("1")).await;
    let at: Position = put.header("x-session").parse().unwrap();
    let ahead = Position { index: at.index + 1000, ..at };
    let url = format!("{}/v1/changes?from={ahead}", node.url);
    let rejected = send(http().get(&url).header("x-deadline-ms", "200")).await;
    assert_eq!(rejected.code(), "too-stale", "{rejected:?}");
    // The primary may have logged a digest since the write.
    let reached: Position = serde_json::from_value(rejected.json()["position"].take()).unwrap();
    assert!((at..ahead).contains(&reached), "{rejected:?}");
    node.stop().await;
}

#[tokio::test]
async fn feed_with_cluster_id_of_deleted_store_is_history_lost() {
    let mut first_id = None;
    for expected in [StatusCode::OK, StatusCode::CONFLICT] {
        let dir = tempfile::tempdir().unwrap();
        let node = start_standalone(dir.path()).await;
        send(http().put(format!("{}/v1/kv/k", node.url)).body("v")).await;
        let status = send(http().get(format!("{}/v1/replication", node.url))).await.json();
        let id = first_id.get_or_insert(status["cluster_id"].as_str().unwrap().to_owned());
        let feed = http().get(format!("{}/v1/changes?from=1:2&cluster_id={id}", node.url));
        assert_eq!(feed.send().await.unwrap().status(), expected);
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feeds_of_other_prefixes_read_no_entries_and_miss_no_change() {
    const FEEDS: usize = 120;
    const PUTS: u64 = 30;
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let client = http();
    let put = |key: &str| send(client.put(format!("{}/v1/kv/{key}", node.url)).body("x"));
    let open = async |prefix: &str| {
        let url = format!("{}/v1/changes?prefix={prefix}", node.url);
        let mut feed = client.get(url).send().await.unwrap();
        next_id(&mut feed, None).await;
        feed
    };
    let mut feeds = Vec::new();
    for number in 0..FEEDS {
        feeds.push(open(&format!("quiet/{number}")).await);
    }
    for _ in 0..PUTS {
        put("loud").await;
    }
    put("quiet/117/key").await;
    // These are all prefixes of the key, with others between them in key order.
    for number in [1, 11, 117] {
        let mut text = String::new();
        while !text.contains("quiet/117/key") {
            let chunk = tokio::time::timeout(testkit::TIMEOUT, feeds[number].chunk()).await;
            text.push_str(std::str::from_utf8(&chunk.unwrap().unwrap().unwrap()).unwrap());
        }
    }
    let entries_read = metric(&node.url, "replica_change_feed_entries_read_total").await;
    assert!((PUTS..=PUTS + FEEDS as u64).contains(&entries_read), "read {entries_read} entries");
    drop(feeds);
    node.stop().await;
}

#[tokio::test]
async fn large_event_has_only_keys_of_each_feed() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let value = "x".repeat(50_000);
    let put = |key| serde_json::json!({"op": "put", "key": key, "value": value});
    let batch = serde_json::json!({"operations": [put("a1"), put("b1")]});
    let written = send(http().post(format!("{}/v1/batch", node.url)).json(&batch)).await;
    assert_eq!(written.status, StatusCode::OK);
    for (prefix, keys) in [("a", &["a1"][..]), ("a1", &["a1"]), ("b", &["b1"]), ("", &["a1", "b1"])]
    {
        let url = format!("{}/v1/changes?from=0:0&prefix={prefix}", node.url);
        let (id, event) = events(&url, None, 1).await.remove(0);
        assert_eq!(id, written.header("x-session"));
        assert_eq!(event["changes"], Value::from_iter(keys.iter().map(|key| put(key))));
    }
}

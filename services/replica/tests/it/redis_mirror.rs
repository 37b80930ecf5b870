//! The whole values of large Redis collections in the change feed and in snapshots.

use std::collections::BTreeMap;

use api::replica::{ChangeEvent, ChangeKind, Item};
use client::http::EventParser;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::redis_edits::has_logged_edits;
use crate::redis_large::{fill, lead, prepare_group, start_group};
use crate::support::{http, send, send_until_ok};

const COLLECTIONS: [(&str, &str); 4] =
    [("a/hash", "HSET"), ("a/list", "RPUSH"), ("a/set", "SADD"), ("a/zset", "ZADD")];
/// Each command changes a key under `a/`.
const COMMANDS: [&str; 13] = [
    "HSET a/hash field-1 changed new 1",
    "HDEL a/hash field-2",
    "LINSERT a/list BEFORE element-200 inserted",
    "LTRIM a/list 140 -1",
    "LPOP a/list",
    "SREM a/set element-3",
    "ZINCRBY a/zset 0.5 member-4",
    "ZPOPMIN a/zset 20",
    "EXPIRE a/zset 100000",
    "RENAME a/hash a/renamed",
    "HSET a/renamed after rename",
    "COPY a/list a/hash",
    "DEL a/set",
];

/// The content type and the value of each key.
type Keys = BTreeMap<String, (Option<String>, String)>;

/// A reader of the prefix `a/` that knows only whole values.
struct Mirror {
    response: reqwest::Response,
    parser: EventParser,
    keys: Keys,
}

impl Mirror {
    async fn open(cluster: &Cluster, node: usize, from: &str) -> Self {
        let url = cluster.url(node, &format!("/v1/changes?prefix=a/&from={from}"));
        let response = http().get(url).send().await.unwrap().error_for_status().unwrap();
        Self { response, parser: EventParser::default(), keys: Keys::new() }
    }

    /// Returns the ID and the data of the next event.
    async fn receive(&mut self) -> (String, Value) {
        loop {
            if let Some(event) = self.parser.take().unwrap() {
                return (event.id, event.data.parse().unwrap());
            }
            let chunk = tokio::time::timeout(testkit::TIMEOUT, self.response.chunk()).await;
            self.parser.push(&chunk.unwrap().unwrap().expect("the feed continues"));
        }
    }

    /// Applies the next event, and returns its first change.
    async fn apply(&mut self) -> Value {
        let (_, event) = self.receive().await;
        let first = event["changes"][0].clone();
        for change in serde_json::from_value::<ChangeEvent>(event).unwrap().changes {
            if change.op == ChangeKind::Put {
                let value = change.value.expect("each put has a value");
                self.keys.insert(change.key, (change.content_type, value));
            } else {
                self.keys.remove(&change.key);
            }
        }
        first
    }
}

async fn get(cluster: &Cluster, path: &str) -> String {
    send_until_ok(http().get(cluster.url(0, path))).await.text().to_owned()
}

fn keys_of(items: Vec<Item>) -> Keys {
    items.into_iter().map(|item| (item.key, (item.content_type, item.value.unwrap()))).collect()
}

async fn listed(cluster: &Cluster) -> Keys {
    let mut page: Value =
        get(cluster, "/v1/kv?prefix=a/&consistency=strong").await.parse().unwrap();
    keys_of(serde_json::from_value(page["items"].take()).unwrap())
}

async fn position(cluster: &Cluster) -> String {
    cluster.status(0).await["last"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn live_and_lagging_mirrors_pass_through_every_state() {
    let (cluster, mut client) = start_group(3).await;
    let mut states = Vec::new();
    for (key, command) in COLLECTIONS {
        for numbers in [0..150, 150..300] {
            fill(&mut client, command, key, numbers).await;
            states.push(listed(&cluster).await);
        }
    }
    let mut live = Mirror::open(&cluster, 1, &position(&cluster).await).await;
    live.keys = listed(&cluster).await;
    for command in COMMANDS {
        client.call(command).await.unwrap();
        let state = listed(&cluster).await;
        assert_eq!(live.apply().await.get("value_position"), None, "{command}");
        assert_eq!(live.keys, state, "{command}");
        states.push(state);
    }

    client.expect(&[("FLUSHALL", "+OK")]).await;
    assert!(has_logged_edits(&cluster, 1));
    let mut lagging = Mirror::open(&cluster, 2, "0:0").await;
    for state in states {
        lagging.apply().await;
        assert_eq!(lagging.keys, state);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumed_mirror_converges_after_renames_deletions_and_expiry() {
    let (cluster, mut client) = start_group(1).await;
    for (key, command) in COLLECTIONS {
        fill(&mut client, command, key, 0..300).await;
    }
    let from = position(&cluster).await;
    let initial = listed(&cluster).await;
    for command in COMMANDS {
        client.call(command).await.unwrap();
    }
    let mut live = Mirror::open(&cluster, 0, &position(&cluster).await).await;
    client.expect(&[("PEXPIRE a/zset 50", ":1")]).await;
    while live.apply().await["op"] == "put" {}
    client.expect(&[("SET a/set string", "+OK"), ("SET a/end 1", "+OK")]).await;
    // A snapshot waits until the engine has applied every write.
    get(&cluster, "/v1/snapshot").await;

    let mut mirror = Mirror::open(&cluster, 0, &from).await;
    mirror.keys = initial;
    let first = mirror.apply().await;
    assert_eq!(first["value"], "*0\r\n", "the key no longer has a hash");
    assert!(first["value_position"].is_string(), "{first}");
    assert_eq!(first["collection"]["written"].as_array().unwrap().len(), 2);
    while mirror.apply().await["key"] != "a/end" {}
    assert_eq!(mirror.keys, listed(&cluster).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn collection_changed_outside_prefix_returns_with_current_value() {
    let (cluster, mut client) = start_group(1).await;
    fill(&mut client, "HSET", "a/hash", 0..150).await;
    for command in ["RENAME a/hash b/hash", "HSET b/hash field-1 other-1", "RENAME b/hash a/hash"] {
        client.call(command).await.unwrap();
    }
    let mut mirror = Mirror::open(&cluster, 0, "0:0").await;
    for op in ["put", "delete", "put"] {
        assert_eq!(mirror.apply().await["op"], op);
    }
    assert_eq!(mirror.keys, listed(&cluster).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_event_is_split_and_oversized_collection_has_no_value() {
    let (cluster, mut client) = start_group(1).await;
    // JSON needs 6 bytes for each of these characters.
    let element = "\u{1}".repeat(1_000_000);
    let push = format!("*3\r\n$5\r\nRPUSH\r\n$3\r\na/1\r\n$1000000\r\n{element}\r\n");
    client.send_bytes(push.as_bytes()).await;
    assert_eq!(client.receive().await.unwrap(), ":1");
    client.expect(&[("COPY a/1 a/2", ":1"), ("COPY a/1 a/3", ":1")]).await;
    let from = position(&cluster).await;
    let mut mirror = Mirror::open(&cluster, 0, &from).await;
    client.pipeline(&["MULTI", "RPUSH a/1 x", "RPUSH a/2 x", "RPUSH a/3 x", "EXEC"]).await;

    let (id, first) = mirror.receive().await;
    assert_eq!((id, &first["more"]), (from, &json!(true)));
    let (id, last) = mirror.receive().await;
    assert_eq!((&json!(id), last.get("more")), (&first["position"], None));
    let expected = format!("*2\r\n$1000000\r\n{element}\r\n$1\r\nx\r\n");
    let changes = [&first, &last].into_iter().flat_map(|part| part["changes"].as_array().unwrap());
    assert_eq!(changes.filter(|change| change["value"] == expected).count(), 3);

    client.expect(&[(&format!("RPUSH a/1 {}", "y".repeat(50_000)), ":3")]).await;
    let (_, grown) = mirror.receive().await;
    assert_eq!(grown["changes"][0].get("value"), None);
    client.expect(&[("LTRIM a/1 1 -1", "+OK")]).await;
    assert!(mirror.apply().await["value"].as_str().unwrap().starts_with("*2\r\n$1\r\nx\r\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_with_values_has_one_line_per_collection_and_restores() {
    let mut source = prepare_group(1).await;
    source.newer_settings["redis"]["snapshot_values"] = true.into();
    source.launch().await;
    let mut client = lead(&source, 0).await;
    for (key, command) in COLLECTIONS {
        fill(&mut client, command, key, 0..300).await;
    }
    let expected = listed(&source).await;
    assert!(get(&source, "/v1/snapshot?values=false").await.contains(r#"{"element":"#));
    let invalid = send(http().get(source.url(0, "/v1/snapshot?values=some"))).await;
    assert_eq!(invalid.code(), "invalid-request");

    let snapshot = get(&source, "/v1/snapshot").await;
    let lines = Vec::from_iter(snapshot.lines());
    let items = lines[1..lines.len() - 1].iter().map(|line| serde_json::from_str(line).unwrap());
    assert_eq!(keys_of(items.collect()), expected);

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &snapshot).unwrap();
    let mut cluster = prepare_group(1).await;
    let restored = crate::restore::restore(file.path(), &cluster.dir(0));
    assert!(restored.status.success(), "{restored:?}");
    cluster.launch().await;
    let mut client = lead(&cluster, 0).await;
    assert_eq!(listed(&cluster).await, expected);
    client.expect(&[("RPUSH a/list last", ":301"), ("ZADD a/zset 1 last", ":1")]).await;
    assert!(!get(&cluster, "/v1/snapshot?values=true").await.contains(r#"{"element":"#));
}

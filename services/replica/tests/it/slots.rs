//! Sharding by slot: routing between groups, and slot migration under load.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use replica::{Failover, Group};
use reqwest::{Client, StatusCode};
use serde_json::{Value, json};
use testkit::{Link, eventually};
use tokio_util::task::TaskTracker;

use crate::cluster_fixture::Cluster;
use crate::kv::check_pages;
use crate::support::{BufferedResponse, http, metric, send, send_until_ok, start_standalone};

/// Starts the groups `a` and `b`. Initially `a` owns all slots.
pub(crate) async fn start(count: usize, failover: Failover) -> [Cluster; 2] {
    let mut clusters = prepared(count, failover).await;
    for cluster in &mut clusters {
        cluster.launch().await;
    }
    settled(clusters.each_ref(), [1024, 0]).await;
    clusters
}

/// Prepares the groups `a` and `b` without starting them.
pub(crate) async fn prepared(count: usize, failover: Failover) -> [Cluster; 2] {
    let groups: Arc<OnceLock<Vec<Group>>> = Arc::default();
    let prepare = |name: &'static str| {
        let groups = Arc::clone(&groups);
        Cluster::prepare(count, move |config| {
            config.replication.group = name.to_owned();
            config.replication.failover = failover;
            config.replication.groups =
                groups.get().expect("the groups are set before any node starts").clone();
        })
    };
    let clusters = [prepare("a").await, prepare("b").await];
    let group =
        |name: &str, cluster: &Cluster| Group { name: name.to_owned(), members: cluster.members() };
    let all = vec![group("a", &clusters[0]), group("b", &clusters[1])];
    groups.set(all).expect("the groups are set once");
    clusters
}

async fn table(cluster: &Cluster) -> Value {
    send(http().get(cluster.url(0, "/v1/slots"))).await.json()
}

/// Returns the number of slots of each group.
async fn counts(cluster: &Cluster) -> Vec<u64> {
    let table = table(cluster).await;
    let groups = table["groups"].as_array().expect("groups");
    groups.iter().map(|group| group["count"].as_u64().expect("a count")).collect()
}

/// Returns the group that owns `key`.
pub(crate) async fn owner_of(cluster: &Cluster, key: &str) -> String {
    let slot = send(http().get(cluster.url(0, &format!("/v1/slots?key={key}")))).await.json();
    slot["group"].as_str().expect("a group").to_owned()
}

pub(crate) async fn move_slots(cluster: &Cluster, request: Value) -> BufferedResponse {
    send(http().post(cluster.url(0, "/v1/slots/move")).json(&request)).await
}

/// Waits until both groups report no move and these slot counts. Each caches the other's table.
pub(crate) async fn settled(clusters: [&Cluster; 2], counts: [u64; 2]) {
    for cluster in clusters {
        eventually("the migration has finished", async || {
            let is_idle = table(cluster).await["moves"].as_array().is_some_and(Vec::is_empty);
            is_idle && self::counts(cluster).await == counts
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn prefix_delete_covers_all_groups_while_slots_move() {
    let [a, b] = start(1, Failover::Static).await;
    for i in 0..20 {
        a.put(0, &format!("early/{i}"), "v").await;
        a.put(0, &format!("late/{i}"), "v").await;
    }
    a.put(0, "other", "v").await;
    move_slots(&a, json!({"rebalance": true})).await;
    let delete =
        async |prefix| send(http().delete(b.url(0, &format!("/v1/kv/{prefix}?prefix=true")))).await;
    eventually("deleted during the move", async || delete("early").await.status == StatusCode::OK)
        .await;
    settled([&a, &b], [512, 512]).await;
    assert_eq!(delete("late").await.json()["deleted"], 20);
    assert_eq!(crate::prefix::keys(&a, 0).await, ["other"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_serves_every_group_and_listings_are_complete() {
    let [a, b] = start(1, Failover::Static).await;
    for i in 0..40 {
        let put = b.put(0, &format!("key/{i:02}"), &i.to_string()).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    let etag = a.get(0, "key/07").await.header("etag").to_owned();
    let with_ttl = send(http().put(a.url(0, "/v1/kv/short?ttl_seconds=3600")).body("x")).await;
    assert_eq!(with_ttl.status, StatusCode::OK, "{with_ttl:?}");
    let moved = move_slots(&a, json!({"rebalance": true})).await;
    assert_eq!(moved.status, StatusCode::OK, "{moved:?}");
    assert_eq!(moved.json()["moves"][0]["count"], 512);
    settled([&a, &b], [512, 512]).await;

    let mut key_counts = [0, 0];
    for i in 0..40 {
        let key = format!("key/{i:02}");
        key_counts[usize::from(owner_of(&a, &key).await == "b")] += 1;
        for cluster in [&a, &b] {
            let get = cluster.get(0, &key).await;
            assert_eq!(get.text(), i.to_string(), "{get:?}");
        }
    }
    assert!(key_counts[0] > 0 && key_counts[1] > 0, "{key_counts:?}");
    for cluster in [&a, &b] {
        let mut keys = Vec::new();
        let mut start = String::new();
        loop {
            let path = format!("/v1/kv?prefix=key/&limit=7{start}");
            let page = send(http().get(cluster.url(0, &path))).await;
            assert_eq!(page.status, StatusCode::OK, "{page:?}");
            let page = page.json();
            let items = page["items"].as_array().expect("items");
            keys.extend(items.iter().map(|item| item["key"].as_str().expect("a key").to_owned()));
            let Some(next) = page["next"].as_str() else { break };
            start = format!("&start={next}");
        }
        let expected: Vec<_> = (0..40).map(|i| format!("key/{i:02}")).collect();
        assert_eq!(keys, expected);
    }
    // A version stays valid after its key has migrated.
    let url = b.url(0, "/v1/kv/key/07");
    let other = send(http().put(&url).header("if-match", "\"1:2\"").body("no")).await;
    assert_eq!(other.code(), "precondition-failed");
    let same = send(http().put(&url).header("if-match", &etag).body("yes")).await;
    assert_eq!(same.status, StatusCode::OK, "{same:?}");
    // A position belongs to one group's history, and the other group rejects it.
    let digest = async |group: &str| {
        let at = same.header("etag").trim_matches('"');
        send(http().get(a.url(0, &format!("/v1/digest?at={at}&group={group}")))).await
    };
    let (owner, non_owner) =
        if owner_of(&a, "key/07").await == "a" { ("a", "b") } else { ("b", "a") };
    assert_eq!(digest(owner).await.status, StatusCode::OK);
    assert_eq!(digest(non_owner).await.status, StatusCode::BAD_REQUEST);
    let snapshots = ["a", "b"].map(|group| a.url(0, &format!("/v1/snapshot?group={group}")));
    let mut count = 0;
    for snapshot in snapshots {
        let lines = send(http().get(snapshot)).await;
        count += lines.text().lines().filter(|line| line.contains("\"version\"")).count();
    }
    assert_eq!(count, 41, "each key is in one group's snapshot");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pagination_spans_groups_for_binary_keys() {
    let [a, b] = start(1, Failover::Static).await;
    let moved = move_slots(&a, json!({"rebalance": true})).await;
    assert_eq!(moved.status, StatusCode::OK, "{moved:?}");
    settled([&a, &b], [512, 512]).await;
    check_pages(&a.url(0, ""), &b.url(0, "")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_must_stay_within_one_slot() {
    let [a, b] = start(1, Failover::Static).await;
    let batch = |keys: [&str; 2]| {
        let put = |key: &str| json!({"op": "put", "key": key, "value": "1"});
        let body = json!({"operations": keys.map(put)});
        send(http().post(b.url(0, "/v1/batch")).json(&body))
    };
    let rejected = batch(["foo", "hello"]).await;
    assert_eq!((rejected.status, rejected.code()), (StatusCode::BAD_REQUEST, "cross-slot".into()));
    assert_eq!(rejected.json()["slots"], json!({"foo": 918, "hello": 866}));
    let rejected = batch(["%7B7%7D/foo", "hello"]).await;
    assert!(
        rejected.text().contains("`{7}/foo` is in"),
        "the key must be shown decoded: {rejected:?}"
    );
    let stream = http().get(a.url(0, "/v1/changes?group=b")).send().await.unwrap();
    assert_eq!(stream.headers()["x-accel-buffering"], "no");
    assert_eq!(batch(["{7}/foo", "{7}/hello"]).await.status, StatusCode::OK);
    assert_eq!(
        a.get(0, "{7}/foo".replace('{', "%7B").replace('}', "%7D").as_str()).await.text(),
        "1"
    );
    for (request, status) in [
        (json!({"slots": "0-1024", "to": "b"}), 400),
        (json!({"slots": "0", "to": "c"}), 400),
        (json!({"slots": "0"}), 400),
        (json!({"slots": "0-9", "to": "a"}), 200),
    ] {
        let moved = move_slots(&a, request.clone()).await;
        assert_eq!(moved.status.as_u16(), status, "{request}: {moved:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_of_wiped_group_can_be_adopted_by_first_group() {
    let [a, mut b] = start(1, Failover::Static).await;
    for key in ["hello", "foo"] {
        assert_eq!(a.put(0, key, "1").await.status, StatusCode::OK);
    }
    let moved = move_slots(&a, json!({"slots": "866", "to": "b"})).await;
    assert_eq!(moved.status, StatusCode::OK, "{moved:?}");
    settled([&a, &b], [1023, 1]).await;
    b.kill(0).await;
    std::fs::remove_dir_all(b.dir(0)).expect("the data exists");
    b.run(0).await;
    settled([&a, &b], [1023, 0]).await;
    let lost = send(http().get(a.url(0, "/v1/kv/hello")).header("x-deadline-ms", "900")).await;
    assert!(lost.status.is_server_error(), "{lost:?}");
    eventually("adopted", async || {
        let adopted = move_slots(&a, json!({"adopt": true})).await;
        // The group must first delete its own stale records of the slot.
        adopted.status == StatusCode::OK
    })
    .await;
    settled([&a, &b], [1024, 0]).await;
    assert_eq!(b.get(0, "hello").await.code(), "key-not-found");
    assert_eq!(b.get(0, "foo").await.text(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_parameter_selects_target_group() {
    let [a, b] = start(3, Failover::Manual).await;
    let before = [a.primary().await, b.primary().await];
    let demoted = send_until_ok(http().post(a.url(0, "/v1/replication/demote?group=b"))).await;
    let now = [a.primary().await, b.primary().await];
    assert_eq!(now[0], before[0], "the other group must keep its primary");
    assert_eq!(demoted.json()["node"], format!("replica-{}", now[1] + 1));
    assert_ne!(now[1], before[1]);
    let back = json!({"node": format!("replica-{}", before[1] + 1)});
    let promote = http().post(a.url(1, "/v1/replication/promote?group=b")).json(&back);
    let promoted = send_until_ok(promote).await;
    assert_eq!(promoted.json(), back);
    assert_eq!([a.primary().await, b.primary().await], before);
    let unknown = send(http().post(a.url(0, "/v1/replication/demote?group=c"))).await;
    assert_eq!(unknown.status, StatusCode::BAD_REQUEST, "{unknown:?}");

    // No history has an epoch 0.
    let lost = send(http().get(a.url(0, "/v1/changes?group=b&from=0:1"))).await;
    assert_eq!(lost.code(), "history-lost");
    let pointer = lost.json()["snapshot"].as_str().expect("a pointer").to_owned();
    let snapshot = send(http().get(a.url(0, &pointer))).await;
    let first: Value = serde_json::from_str(snapshot.text().lines().next().unwrap()).unwrap();
    assert_eq!(first["group"], "b", "{pointer}");
}

#[tokio::test]
async fn single_group_owns_every_slot() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let table = send(http().get(format!("{}/v1/slots?key=hello", node.url))).await.json();
    assert_eq!((&table["slot"], &table["group"]), (&json!(866), &json!("main")));
    let moved =
        http().post(format!("{}/v1/slots/move", node.url)).json(&json!({"rebalance": true}));
    assert_eq!(send(moved).await.code(), "conflict");
}

/// A client that increments one key with compare-and-swap and reads it back from other nodes.
struct Counter {
    http: Client,
    key: String,
    urls: Arc<Vec<String>>,
    turn: usize,
    /// The version of the last acknowledged write.
    etag: Option<String>,
    /// The session token of that write.
    session: String,
    /// The session token of the last read since then.
    read_session: Option<String>,
    value: u64,
}

impl Counter {
    fn url(&mut self) -> String {
        self.turn += 1;
        format!("{}/v1/kv/{}", self.urls[self.turn % self.urls.len()], self.key)
    }

    async fn count(&mut self) {
        let next = self.value + 1;
        let put = loop {
            let url = self.url();
            let put = self.http.put(url).body(next.to_string());
            let put = put.header("idempotency-key", format!("{}/{next}", self.key));
            let put = match &self.etag {
                Some(etag) => put.header("if-match", etag),
                None => put.header("if-none-match", "*"),
            };
            let put = send(put).await;
            if put.status == StatusCode::OK {
                break put;
            }
            let code = put.code();
            // These errors occur during a switchover or migration, and the idempotency key makes a
            // retry safe.
            let retryable = ["indeterminate", "no-leader", "slot-moving", "fenced"];
            assert!(retryable.contains(&&*code), "{}: {put:?}", self.key);
        };
        self.value = next;
        self.etag = Some(put.header("etag").to_owned());
        self.session = put.header("x-session").to_owned();
        self.read_session = None;
    }

    async fn check(&mut self, query: &str) {
        let url = self.url() + query;
        let get = |session: &String| send(self.http.get(&url).header("x-session", session));
        let mut read = get(self.read_session.as_ref().unwrap_or(&self.session)).await;
        // A read's token also covers the uncommitted writes of other clients, which are lost if a
        // slow switchover turns into a failover. The token of a quorum write must stay valid.
        if read.status == StatusCode::CONFLICT && read.code() == "history-lost" {
            read = get(&self.session).await;
        }
        if read.status.is_server_error() {
            return;
        }
        assert_eq!(read.status, StatusCode::OK, "{url} after {}: {read:?}", self.value);
        assert_eq!(read.text(), self.value.to_string(), "{url}: {read:?}");
        assert_eq!(Some(read.header("etag")), self.etag.as_deref(), "{url}");
        self.read_session = Some(read.header("x-session").to_owned());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn slots_move_under_load_while_primaries_change() {
    const KEYS: usize = 12;
    let clusters = start(3, Failover::Manual).await;
    let urls = clusters.iter().flat_map(|cluster| (0..3).map(|node| cluster.url(node, "")));
    let urls: Arc<Vec<_>> = Arc::new(urls.collect());
    let stop = Arc::new(AtomicBool::new(false));
    let rounds = Arc::new(AtomicUsize::new(0));
    let tasks = TaskTracker::new();
    let counter = |key: usize| {
        let stop = Arc::clone(&stop);
        let rounds = Arc::clone(&rounds);
        let urls = Arc::clone(&urls);
        let key = format!("counter/{key}");
        let http = http();
        let session = String::new();
        let mut counter =
            Counter { http, key, urls, turn: 0, etag: None, session, read_session: None, value: 0 };
        tasks.spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                counter.count().await;
                counter.check("").await;
                counter.check("?consistency=strong").await;
                rounds.fetch_add(1, Ordering::Relaxed);
            }
            counter
        })
    };
    let counters: Vec<_> = (0..KEYS).map(counter).collect();
    for (request, counts) in [
        (json!({"rebalance": true}), [512, 512]),
        (json!({"slots": "0-1023", "to": "b"}), [0, 1024]),
        (json!({"slots": "256-767", "to": "a"}), [512, 512]),
        (json!({"slots": "0-1023", "to": "a"}), [1024, 0]),
    ] {
        let moved = move_slots(&clusters[0], request).await;
        assert_eq!(moved.status, StatusCode::OK, "{moved:?}");
        for (cluster, node) in clusters.iter().zip([1, 2]) {
            send_until_ok(http().post(cluster.url(node, "/v1/replication/demote"))).await;
        }
        settled(clusters.each_ref(), counts).await;
        let before = rounds.load(Ordering::Relaxed);
        eventually("the counters make progress", async || {
            rounds.load(Ordering::Relaxed) > before + KEYS
        })
        .await;
    }
    stop.store(true, Ordering::Relaxed);
    for counter in counters {
        let mut counter = counter.await.expect("no write was lost and no read was wrong");
        assert!(counter.value > 0);
        counter.check("?consistency=strong").await;
    }
    for cluster in &clusters {
        cluster.converged().await;
    }
}

/// Kills a group's primary and promotes another node. Returns the index of the killed node.
async fn lose_primary(cluster: &mut Cluster) -> usize {
    let lost = cluster.primary().await;
    cluster.kill(lost).await;
    eventually("another node is promoted", async || {
        let promote = cluster.url((lost + 1) % 3, "/v1/replication/promote");
        send(http().post(promote)).await.status == StatusCode::OK
            || send(http().post(cluster.url((lost + 2) % 3, "/v1/replication/promote")))
                .await
                .status
                == StatusCode::OK
    })
    .await;
    lost
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn migration_continues_after_both_primaries_die() {
    const KEYS: usize = 240;
    let [mut a, mut b] = start(3, Failover::Manual).await;
    let value = |key: usize| format!("{key}/").repeat(4_000);
    let tasks = TaskTracker::new();
    let keys = a.url(0, "/v1/kv");
    let writer = |part: usize| {
        let http = http();
        let keys = keys.clone();
        tasks.spawn(async move {
            for key in (0..KEYS).filter(|key| key % 8 == part) {
                let put = send(http.put(format!("{keys}/{key}")).body(value(key))).await;
                assert_eq!(put.status, StatusCode::OK, "{put:?}");
            }
        })
    };
    for writer in (0..8).map(writer).collect::<Vec<_>>() {
        writer.await.expect("every write succeeds");
    }
    let moved = move_slots(&a, json!({"slots": "0-1023", "to": "b"})).await;
    assert_eq!(moved.status, StatusCode::OK, "{moved:?}");
    let lost = [lose_primary(&mut b).await, lose_primary(&mut a).await];
    a.run(lost[1]).await;
    b.run(lost[0]).await;
    settled([&a, &b], [0, 1024]).await;
    for key in 0..KEYS {
        let url = a.url(key % 3, &format!("/v1/kv/{key}?consistency=strong"));
        let get = send(http().get(url)).await;
        assert_eq!((get.status, get.text()), (StatusCode::OK, &*value(key)), "{key}");
    }
    // The source group deletes the migrated records.
    eventually("the migrated records are deleted", async || {
        let groups = table(&b).await["groups"].clone();
        groups[0]["clearing"] == 0 && groups[1]["clearing"] == 0
    })
    .await;
    for cluster in [&a, &b] {
        for node in 0..3 {
            cluster.ready(node).await;
        }
        cluster.converged().await;
    }
}

/// A former primary must stop reporting its own failure once its successor has completed the work.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_primary_reports_no_stale_problem() {
    let [mut a, mut b] = prepared(3, Failover::Manual).await;
    a.launch().await;
    let problem = async |node| {
        let table = send(http().get(a.url(node, "/v1/slots"))).await.json();
        table["groups"][0]["problem"].clone()
    };
    let former = a.primary().await;
    eventually("the primary reports the missing group", async || problem(former).await.is_string())
        .await;
    eventually("the job reports failures", async || {
        let metrics = send(http().get(a.url(former, "/metrics"))).await;
        let series = r#"background_job_failures_total{name="slot_migration"} "#;
        metrics
            .text()
            .lines()
            .any(|line| line.strip_prefix(series).is_some_and(|count| count != "0"))
    })
    .await;
    a.promote((former + 1) % 3).await;
    b.launch().await;
    eventually("the slot table is initialized", async || counts(&b).await == [1024, 0]).await;
    for node in 0..3 {
        eventually("the node reports no problem", async || problem(node).await.is_null()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn move_resumes_after_restarts_of_both_groups_and_keeps_concurrent_writes() {
    const KEYS: u64 = 48;
    const VALUE_BYTES: u64 = 256 * 1024;
    let received = async |cluster: &Cluster| {
        metric(&cluster.url(0, ""), "copy_received_bytes_total{kind=\"slot_move\"}").await
    };
    let [mut a, mut b] = start(1, Failover::Static).await;
    for key in 0..KEYS {
        a.put(0, &format!("key/{key:02}"), &"x".repeat(VALUE_BYTES as usize)).await;
    }
    a.peer[0].set(Link::Throttled(4000));
    move_slots(&a, json!({"slots": "0-1023", "to": "b"})).await;
    eventually("a quarter has arrived", async || received(&b).await >= KEYS * VALUE_BYTES / 4)
        .await;
    a.peer[0].set(Link::Cut);
    eventually("the source group reports the bytes left", async || {
        let table = send(http().get(a.url(0, "/v1/slots"))).await.json();
        table["copies"][0]["kind"] == "slot_move" && table["copies"][0]["bytes_left"].is_u64()
    })
    .await;
    a.kill(0).await;
    a.run(0).await;
    a.put(0, "key/00", "changed").await;
    send(http().delete(a.url(0, "/v1/kv/key/01"))).await;
    a.peer[0].set(Link::Throttled(4000));
    eventually("half has arrived", async || received(&b).await >= KEYS * VALUE_BYTES / 2).await;
    a.peer[0].set(Link::Cut);
    let before_restart = received(&b).await;
    b.kill(0).await;
    a.put(0, "key/02", "changed").await;
    b.run(0).await;
    a.peer[0].set(Link::Open);
    settled([&a, &b], [0, 1024]).await;

    let total = before_restart + received(&b).await;
    assert!(total <= (KEYS + 8) * VALUE_BYTES, "received {total} bytes");
    assert_eq!(b.get(0, "key/00").await.text(), "changed");
    assert_eq!(b.get(0, "key/01").await.status, StatusCode::NOT_FOUND);
    assert_eq!(b.get(0, "key/02").await.text(), "changed");
    for key in 3..KEYS {
        assert_eq!(b.get(0, &format!("key/{key:02}")).await.body.len() as u64, VALUE_BYTES);
    }
}

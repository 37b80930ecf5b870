//! A full disk rejects new data with 507, still allows operations that reclaim space, and loses
//! nothing.
//!
//! Each service gets its own small file system. Mounting it requires root.

use std::collections::BTreeSet;
use std::fs;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use e2e::Disk;
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use testkit::eventually;

use crate::node::{Node, ok, prepared_pair};

/// Enough for the first WAL segments and their reserve.
const DISK: &str = "size=256m";
/// Also enough for the tables of the replica's engine.
const LARGE_DISK: &str = "size=512m";
const BODY_BYTES: usize = 1 << 20;
/// More than fits, so that a disk that never fills up fails the test instead of hanging it.
const SENDS_MAX: usize = 5_000;

#[tokio::test(flavor = "multi_thread")]
async fn full_broker_still_delivers_acks_and_deletes() {
    let mut broker = Node::prepared("broker", "");
    let Some(_disk) = Disk::mount(&broker.data_dir(), DISK) else { return };
    broker.restart().await;
    ok(broker.put("/v1/queues/full").json(&json!({}))).await;
    let stored = fill(|_| broker.post("/v1/queues/full/messages").body(vec![7; BODY_BYTES])).await;

    let receive = broker.post("/v1/queues/full/receive").json(&json!({ "max": 3 }));
    let batch: Value = ok(receive).await.json().await.unwrap();
    let messages = batch["messages"].as_array().unwrap();
    assert!(!messages.is_empty(), "a full broker must still deliver");
    let ack_ids: Vec<&Value> = messages.iter().map(|message| &message["ack_id"]).collect();
    let ack = broker.post("/v1/queues/full/ack").json(&json!({ "ack_ids": ack_ids }));
    let acked: Value = ok(ack).await.json().await.unwrap();
    assert!(!acked.to_string().contains("late"), "{acked}");

    broker.kill().await;
    broker.restart_degraded().await;
    let queue: Value = ok(broker.get("/v1/queues/full")).await.json().await.unwrap();
    let left = stored - messages.len();
    assert_eq!(queue["stats"]["messages"], left, "acks and sends must survive the crash");
    // The WAL first tries to reserve space, and rejects the request until it knows that there is
    // none.
    let broker = &broker;
    eventually("the queue is deleted", || async move {
        let delete = broker.client().delete(broker.url("/v1/queues/full"));
        delete.send().await.expect("a response").status().is_success()
    })
    .await;
    accepted(|| broker.put("/v1/queues/next").json(&json!({}))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_coordinator_still_reads_and_deletes() {
    let mut coordinator = Node::prepared("coordinator", "");
    let Some(_disk) = Disk::mount(&coordinator.data_dir(), DISK) else { return };
    coordinator.restart().await;
    let stored =
        fill(|n| coordinator.put(&format!("/v1/kv/full/{n:04}")).body(vec![7; BODY_BYTES])).await;

    let last = ok(coordinator.get(&format!("/v1/kv/full/{:04}", stored - 1))).await;
    assert_eq!(last.bytes().await.unwrap().len(), BODY_BYTES);
    ok(coordinator.client().delete(coordinator.url("/v1/kv/full/0000"))).await;
    let gone = coordinator.get("/v1/kv/full/0000").send().await.unwrap();
    assert_eq!(gone.status(), 404);

    coordinator.kill().await;
    coordinator.restart_degraded().await;
    let last = ok(coordinator.get(&format!("/v1/kv/full/{:04}", stored - 1))).await;
    assert_eq!(last.bytes().await.unwrap().len(), BODY_BYTES);

    let delete = coordinator.client().delete(coordinator.url("/v1/kv/full/?prefix=true"));
    let deleted: Value = ok(delete).await.json().await.unwrap();
    ok(coordinator.post("/v1/compact").json(&json!({ "revision": deleted["revision"] }))).await;
    accepted(|| coordinator.put("/v1/kv/next").body(vec![7; BODY_BYTES])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn allocating_reserve_does_not_make_disk_appear_full() {
    const SEGMENT_BYTES: usize = 64 << 20;
    let mut broker = Node::prepared("broker", "");
    let Some(_disk) = Disk::mount(&broker.data_dir(), DISK) else { return };
    broker.restart().await;
    ok(broker.put("/v1/queues/q").json(&json!({}))).await;
    let reserve = broker.data_dir().join("reserve");
    eventually("the broker allocates its reserve", async || reserve.exists()).await;
    let stored = fill(|_| broker.post("/v1/queues/q/messages").body(vec![7; BODY_BYTES])).await;
    assert!(stored * BODY_BYTES > SEGMENT_BYTES, "the broker stored only {stored} messages");
}

/// The two queues share every WAL segment, so none is freed without a rewrite.
#[tokio::test(flavor = "multi_thread")]
async fn full_broker_accepts_messages_after_one_of_two_queues_is_purged() {
    let mut broker = Node::prepared("broker", "");
    let Some(_disk) = Disk::mount(&broker.data_dir(), DISK) else { return };
    broker.restart().await;
    for queue in ["/v1/queues/q0", "/v1/queues/q1"] {
        ok(broker.put(queue).json(&json!({}))).await;
    }
    let send = |n: usize| {
        broker.post(&format!("/v1/queues/q{}/messages", n % 2)).body(vec![7; BODY_BYTES])
    };
    let stored = fill(send).await;
    ok(broker.post("/v1/queues/q1/purge")).await;
    accepted(|| send(1)).await;
    let queue: Value = ok(broker.get("/v1/queues/q0")).await.json().await.unwrap();
    assert_eq!(queue["stats"]["messages"], stored.div_ceil(2));
}

/// With this dirty ratio, only the full disk starts a pass.
#[tokio::test(flavor = "multi_thread")]
async fn full_broker_cleans_compacted_topic_and_accepts_messages_again() {
    const KEYS: usize = 3;
    let mut broker = Node::prepared("broker", "");
    let Some(_disk) = Disk::mount(&broker.data_dir(), DISK) else { return };
    broker.restart().await;
    let settings =
        json!({ "cleanup.policy": "compact", "segment.ms": 1, "min.cleanable.dirty.ratio": 1 });
    ok(broker.put("/v1/topics/t").json(&json!({ "settings": settings }))).await;
    let publish = |number: usize| {
        let request = broker.post("/v1/topics/t/messages").header("x-key", number % KEYS);
        request.body(vec![b'x'; BODY_BYTES])
    };
    let stored = fill(publish).await;
    eventually("the superseded messages are removed", async || {
        let topic: Value = ok(broker.get("/v1/topics/t")).await.json().await.unwrap();
        if topic["messages"] == KEYS { Ok(()) } else { Err(topic) }
    })
    .await;
    // A new key supersedes nothing.
    let new_key = || broker.post("/v1/topics/t/messages").header("x-key", "new").body("last");
    accepted(new_key).await;

    broker.kill().await;
    broker.restart().await;
    let page = ok(broker.get("/v1/topics/t/messages?from=earliest")).await;
    let page: Value = page.json().await.unwrap();
    let messages = page["messages"].as_array().unwrap();
    let offsets: Vec<_> = messages.iter().map(|message| message["offset"].clone()).collect();
    assert_eq!(offsets, (stored - KEYS..=stored).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn full_replica_accepts_puts_after_half_of_its_keys_are_deleted() {
    let mut node = Node::prepared("replica", "");
    let Some(_disk) = Disk::mount(&node.data_dir(), "size=192m") else { return };
    node.restart().await;
    // Incompressible, so that the tables are as large as the values.
    let value: Vec<u8> = (0..BODY_BYTES / 8)
        .flat_map(|n| BuildHasherDefault::<DefaultHasher>::default().hash_one(n).to_le_bytes())
        .collect();
    let put = |n: usize| node.put(&format!("/v1/kv/{n}")).body(value.clone());
    let stored = fill(put).await;
    // Two WAL segments and `store.min_free_bytes` leave 32 MiB, and a compaction needs half of them.
    assert!(stored <= 18, "{stored} values leave no space for a compaction");
    for n in (0..stored).step_by(2) {
        ok(node.client().delete(node.url(&format!("/v1/kv/{n}")))).await;
    }
    // The engine's own files take a varying part of the disk, so only half of the deleted amount is sure
    // to fit again.
    for n in 0..stored / 4 {
        accepted(|| put(stored + n)).await;
    }
    for n in 0..stored {
        let read = node.get(&format!("/v1/kv/{n}")).send().await.unwrap();
        assert_eq!(read.status().is_success(), n % 2 == 1, "key {n}");
    }
}

/// Retries a write until it succeeds.
async fn accepted(request: impl Fn() -> RequestBuilder) {
    eventually("a write is accepted again", async || {
        let response = request().send().await.expect("a response");
        if response.status().is_success() {
            Ok(())
        } else {
            Err(response.text().await.unwrap_or_default())
        }
    })
    .await;
}

/// The primary has no space for its log or its engine, while its replica has space.
#[tokio::test(flavor = "multi_thread")]
async fn full_primary_still_reads_and_deletes_and_resumes_when_space_returns() {
    let (mut primary, mut replica) = prepared_pair();
    let Some(disk) = Disk::mount(&primary.data_dir(), LARGE_DISK) else { return };
    primary.restart().await;
    replica.restart().await;
    let mut model = Model::default();
    model.put(&primary, 0..1_500).await;

    disk.fill();
    assert_rejected(&primary).await;
    model.check(&primary).await;
    // The engine has to store each delete, so it eventually runs out of space.
    let mut deleted = 0;
    while !readiness(&primary).await.contains("waiting for space") {
        assert!(deleted < 1_000, "the engine never runs out of space");
        // Also fill the space that the node has released.
        disk.fill();
        model.delete(&primary, deleted..deleted + 50).await;
        deleted += 50;
    }
    model.check(&primary).await;
    assert_rejected(&primary).await;

    primary.kill().await;
    primary.restart_degraded().await;
    model.check(&primary).await;
    model.delete(&primary, deleted..deleted + 10).await;
    assert_rejected(&primary).await;

    disk.clear();
    let url = primary.url("/v1/kv/kept/9999");
    eventually("a write is accepted again without a restart", || {
        let put = primary.client().put(&url).body("9999");
        async move { put.send().await.expect("a response").status().is_success() }
    })
    .await;
    model.put(&primary, 2_000..2_100).await;
    same_state(&primary, &replica).await;
    model.check(&primary).await;
    model.check(&replica).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn full_replica_catches_up_when_space_returns() {
    let (mut primary, mut replica) = prepared_pair();
    let Some(disk) = Disk::mount(&replica.data_dir(), LARGE_DISK) else { return };
    primary.restart().await;
    replica.restart().await;
    let mut model = Model { query: "?ack=async", ..Model::default() };
    model.put(&primary, 0..200).await;

    disk.fill();
    let mut next = 200;
    while !readiness(&replica).await.contains("waiting for space") {
        assert!(next < 20_000, "the engine never runs out of space");
        disk.fill();
        model.put(&primary, next..next + 100).await;
        next += 100;
    }
    let old = ok(replica.get("/v1/kv/kept/0?consistency=eventual")).await;
    assert_eq!(old.text().await.unwrap(), "0");
    replica.kill().await;
    replica.restart_degraded().await;
    model.put(&primary, next..next + 100).await;

    disk.clear();
    same_state(&primary, &replica).await;
    model.check(&replica).await;
    replica.ready().await;
}

/// Raft groups cannot start without a spare segment or the space for one.
#[tokio::test(flavor = "multi_thread")]
async fn full_broker_starts_its_groups_when_space_returns() {
    const QUEUES: usize = 200;
    let mut broker = Node::prepared("broker", "");
    let Some(disk) = Disk::mount(&broker.data_dir(), DISK) else { return };
    broker.restart().await;
    for number in 0..QUEUES {
        ok(broker.put(&format!("/v1/queues/q{number}")).json(&json!({}))).await;
        ok(broker.post(&format!("/v1/queues/q{number}/messages")).json(&number)).await;
    }
    // Fill most of the segment, so that its remainder is too small to use.
    for _ in 0..40 {
        let url = broker.url("/v1/queues/q0/messages");
        // A send is rejected as overloaded while the next segment is being reserved.
        eventually("a message is accepted", || {
            let send = broker.client().post(&url).body(vec![7; BODY_BYTES]);
            async move { send.send().await.expect("a response").status().is_success() }
        })
        .await;
    }
    broker.kill().await;
    for file in fs::read_dir(broker.data_dir().join("wal")).unwrap() {
        let path = file.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "spare") {
            fs::remove_file(path).unwrap();
        }
    }
    disk.fill();
    broker.spawn();
    let url = broker.url("/readyz?verbose");
    eventually("the broker reports that it waits for space", || {
        let request = broker.client().get(&url);
        async move {
            let Ok(response) = request.send().await else { return false };
            let body = response.text().await.unwrap_or_default();
            body.contains("the disk is full") && body.contains("every second")
        }
    })
    .await;

    disk.clear();
    broker.ready().await;
    for number in 0..QUEUES {
        let receive = broker.post(&format!("/v1/queues/q{number}/receive")).json(&json!({}));
        let batch: Value = ok(receive).await.json().await.unwrap();
        assert_eq!(batch["messages"][0]["data"], number, "{batch}");
    }
}

/// A model of the acknowledged keys. Each key's value is its number.
#[derive(Default)]
struct Model {
    present: BTreeSet<usize>,
    deleted: BTreeSet<usize>,
    query: &'static str,
}

impl Model {
    async fn put(&mut self, node: &Node, numbers: Range<usize>) {
        for number in numbers {
            let put = node.put(&format!("/v1/kv/kept/{number}{}", self.query));
            ok(put.body(number.to_string())).await;
            self.present.insert(number);
        }
    }

    async fn delete(&mut self, node: &Node, numbers: Range<usize>) {
        for number in numbers {
            let key = node.url(&format!("/v1/kv/kept/{number}{}", self.query));
            ok(node.client().delete(key)).await;
            self.present.remove(&number);
            self.deleted.insert(number);
        }
    }

    async fn check(&self, node: &Node) {
        for number in &self.present {
            let path = format!("/v1/kv/kept/{number}?consistency=eventual");
            let value = ok(node.get(&path)).await;
            assert_eq!(value.text().await.unwrap(), number.to_string());
        }
        for number in &self.deleted {
            let path = format!("/v1/kv/kept/{number}?consistency=eventual");
            let gone = node.get(&path).send().await.unwrap();
            assert_eq!(gone.status(), 404, "{number}");
        }
    }
}

/// Waits until a put is rejected with 507 and a remedy.
async fn assert_rejected(node: &Node) {
    let url = node.url("/v1/kv/refused");
    eventually("a write is rejected", || {
        let put = node.client().put(&url).body(vec![7; BODY_BYTES]);
        async move {
            let response = put.send().await.expect("a response");
            if response.status().is_success() {
                return false;
            }
            let problem: Value = response.json().await.expect("a problem");
            assert_eq!((&problem["status"], &problem["code"]), (&json!(507), &json!("disk-full")));
            assert!(problem["detail"].as_str().unwrap().contains("free space"), "{problem}");
            true
        }
    })
    .await;
}

async fn readiness(node: &Node) -> String {
    node.get("/readyz?verbose").send().await.expect("a response").text().await.unwrap()
}

/// Waits until both nodes have the same applied index and digest.
async fn same_state(primary: &Node, replica: &Node) {
    eventually("both have the same state", || async move {
        let one = status(primary).await;
        let two = status(replica).await;
        one["applied_index"] == two["applied_index"] && one["digest"] == two["digest"]
    })
    .await;
}

async fn status(node: &Node) -> Value {
    ok(node.get("/v1/replication")).await.json().await.unwrap()
}

/// Sends until the disk is full. Returns how many were acknowledged.
async fn fill(request: impl Fn(usize) -> RequestBuilder) -> usize {
    let mut stored = 0;
    for _ in 0..SENDS_MAX {
        let response = request(stored).send().await.expect("a response");
        let status = response.status();
        if status.is_success() {
            stored += 1;
            continue;
        }
        let problem: Value = response.json().await.expect("a problem");
        // The next segment is being reserved.
        if problem["code"] == "overloaded" {
            continue;
        }
        assert_eq!((status.as_u16(), &problem["code"]), (507, &json!("disk-full")), "{problem}");
        return stored;
    }
    panic!("the disk is never full");
}

/// A service writes its ready message and warnings to stderr, and must survive if those writes
/// fail.
#[tokio::test(flavor = "multi_thread")]
async fn service_with_unwritable_log_starts_and_drains() {
    for service in ["coordinator", "broker", "replica", "gateway"] {
        let settings = "log.format = \"text\"\nlog.level = \"debug\"";
        let mut node = Node::prepared(service, settings);
        node.make_log_unwritable();
        node.restart().await;
        assert!(node.terminate().await.success(), "{service} exited with an error");
    }
}

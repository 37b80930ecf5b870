//! States that are not what they should be: who notices, who is right, and how the wrong one comes back.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chassis::clock::Clock;
use fjall::{Database, KeyspaceCreateOptions, PersistMode};
use replica::Failover;
use reqwest::{RequestBuilder, StatusCode};
use serde_json::Value;
use testkit::eventually;
use tokio::task::JoinSet;

use crate::cluster_fixture::Cluster;
use crate::support::{Answer, alone, config, http, send};

/// Entries after which a primary has certainly logged a digest.
const ENTRIES: usize = 1100;

async fn start(count: usize, failover: Failover) -> Cluster {
    Cluster::start(count, move |config| config.replication.failover = failover).await
}

/// Changes a stored value behind the back of a node that does not run, as a disk or a bug may.
fn damage(dir: &Path, key: &str) -> Result<(), fjall::Error> {
    let database = Database::builder(dir.join("state/state-1")).open()?;
    let state = database.keyspace("state", KeyspaceCreateOptions::default)?;
    let key = format!("k{key}");
    let mut record = state.get(key.as_bytes())?.expect("it is stored").to_vec();
    *record.last_mut().expect("a record is not empty") ^= 1;
    state.insert(key.as_bytes(), record)?;
    database.persist(PersistMode::SyncAll)
}

fn newest_journal(state: &Path) -> PathBuf {
    let files = std::fs::read_dir(state).expect("a state");
    let files = files.map(|file| file.expect("a file").path());
    let journals = files.filter(|path| path.extension().is_some_and(|it| it == "jnl"));
    journals.max().expect("a journal")
}

/// Flips a bit of a value in a table of a node that does not run.
fn damage_table(dir: &Path, value: &str) {
    let current = std::fs::read_to_string(dir.join("state/CURRENT")).expect("it names the state");
    let state = dir.join("state").join(current);
    let database = Database::builder(&state).open().expect("nobody else uses the store");
    let keyspace = database.keyspace("state", KeyspaceCreateOptions::default).expect("it is there");
    keyspace.rotate_memtable_and_wait().expect("all goes into tables");
    drop((keyspace, database));
    let mut flipped = false;
    for table in std::fs::read_dir(state.join("keyspaces/1/tables")).expect("there are tables") {
        let table = table.expect("a table").path();
        let mut bytes = std::fs::read(&table).expect("it can be read");
        if let Some(at) = bytes.windows(value.len()).position(|found| found == value.as_bytes()) {
            bytes[at] ^= 1;
            std::fs::write(&table, bytes).expect("it can be written");
            flipped = true;
        }
    }
    assert!(flipped, "no table has {value}");
}

/// Writes two keys, and changes them on one node only.
async fn damaged(cluster: &mut Cluster, node: usize) {
    let writer = (node + 1) % cluster.nodes.len();
    for key in ["written-again", "left-alone"] {
        assert_eq!(cluster.put(writer, key, "1").await.status, StatusCode::OK);
    }
    cluster.converged().await;
    cluster.kill(node).await;
    for key in ["written-again", "left-alone"] {
        damage(&cluster.dir(node), key).expect("nobody else uses the store");
    }
    cluster.run(node).await;
    cluster.ready(node).await;
    assert_eq!(cluster.get(node, "left-alone").await.text(), "0", "nobody can have noticed yet");
}

/// Until the primary has stated another digest.
async fn write_much(cluster: &Cluster, node: usize) {
    let (url, next) = (cluster.url(node, "/v1/kv/much/"), Arc::new(AtomicUsize::new(0)));
    let mut writers = JoinSet::new();
    for _ in 0..32 {
        let (url, next, http) = (url.clone(), Arc::clone(&next), http());
        writers.spawn(async move {
            while let number @ ..ENTRIES = next.fetch_add(1, Ordering::Relaxed) {
                let put = send(http.put(format!("{url}{number}?ack=async")).body("x")).await;
                assert_eq!(put.status, StatusCode::OK, "{put:?}");
            }
        });
    }
    writers.join_all().await;
}

async fn verify(cluster: &Cluster, node: usize, query: &str) -> Value {
    let url = cluster.url(node, &format!("/v1/replication/verify{query}"));
    send(http().get(url)).await.json()
}

async fn rebuilt(cluster: &Cluster, node: usize) {
    eventually("rebuilt", async || cluster.status(node).await["resyncs"]["rebuild"] == 1).await;
    cluster.ready(node).await;
    cluster.converged().await;
    for key in ["written-again", "left-alone"] {
        let there = cluster.get((node + 1) % cluster.nodes.len(), key).await;
        assert_eq!(cluster.get(node, key).await.text(), there.text());
    }
    let verified = verify(cluster, node, "?count=true").await;
    assert_eq!(verified["equal"], true, "{verified}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_state_is_wrong_takes_that_of_the_others() {
    let mut cluster = start(3, Failover::Static).await;
    damaged(&mut cluster, 2).await;
    assert_eq!(cluster.put(0, "written-again", "2").await.status, StatusCode::OK);
    write_much(&cluster, 0).await;
    rebuilt(&cluster, 2).await;
    assert_eq!(cluster.status(2).await["resyncs"]["snapshot"], 0, "its log was right");
    // What it has now survives a restart.
    cluster.put(0, "later", "3").await;
    cluster.kill(2).await;
    cluster.run(2).await;
    cluster.ready(2).await;
    assert_eq!(cluster.get(2, "left-alone").await.text(), "1");
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_whose_state_is_wrong_makes_way_and_fails_no_write() {
    let mut cluster = start(3, Failover::Manual).await;
    damaged(&mut cluster, 1).await;
    let promoted = send(http().post(cluster.url(1, "/v1/replication/promote"))).await;
    assert_eq!(promoted.status, StatusCode::OK, "{promoted:?}");
    assert_eq!(cluster.put(1, "written-again", "2").await.status, StatusCode::OK);
    write_much(&cluster, 1).await;
    rebuilt(&cluster, 1).await;
    assert_eq!(cluster.status(1).await["role"], "replica");
    for node in [0, 2] {
        assert_eq!(cluster.status(node).await["resyncs"]["rebuild"], 0, "most had the same");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_named_primary_is_rebuilt_where_it_is() {
    let mut cluster = start(3, Failover::Static).await;
    damaged(&mut cluster, 0).await;
    let found = verify(&cluster, 1, "").await;
    assert_eq!(found["equal"], true, "digests tell what was written, not what is read: {found}");
    let found = verify(&cluster, 1, "?count=true").await;
    assert_eq!(found["equal"], false, "{found}");
    let adds_up: Vec<_> =
        found["nodes"].as_array().unwrap().iter().map(|node| &node["adds_up"]).collect();
    assert_eq!(adds_up, [false, true, true]);
    rebuilt(&cluster, 0).await;
    assert_eq!(cluster.put(0, "after", "2").await.status, StatusCode::OK);
    assert_eq!(cluster.status(0).await["role"], "primary");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_nodes_the_one_that_contradicts_itself_is_wrong() {
    let mut cluster = start(2, Failover::Static).await;
    damaged(&mut cluster, 1).await;
    assert_eq!(cluster.put(0, "written-again", "2").await.status, StatusCode::OK);
    write_much(&cluster, 0).await;
    rebuilt(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_state_serves_nobody_until_there_is_another_also_after_a_restart() {
    let mut cluster = start(3, Failover::Static).await;
    damaged(&mut cluster, 2).await;
    cluster.kill(0).await;
    cluster.kill(1).await;
    let found = verify(&cluster, 2, "?count=true").await;
    assert_eq!(found["equal"], false, "{found}");
    assert!(found["nodes"][0]["problem"].is_string(), "{found}");
    for restart in [false, true] {
        if restart {
            cluster.kill(2).await;
            cluster.run(2).await;
        }
        eventually("out", async || cluster.get(2, "left-alone").await.status != StatusCode::OK)
            .await;
        let read = cluster.get(2, "left-alone").await;
        assert_eq!(read.code(), "unavailable", "{read:?}");
        let ready = send(http().get(cluster.url(2, "/readyz?verbose"))).await;
        assert_eq!(ready.status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(ready.text().contains("corrupt or differs"), "{}", ready.text());
        let fault = cluster.status(2).await["fault"].clone();
        assert!(
            fault.as_str().is_some_and(|fault| fault.contains("corrupt or differs")),
            "{fault}"
        );
        let snapshot = send(http().get(cluster.url(2, "/v1/snapshot"))).await;
        assert_eq!(snapshot.status, StatusCode::SERVICE_UNAVAILABLE, "nor does it give it away");
    }
    cluster.run(0).await;
    cluster.run(1).await;
    rebuilt(&cluster, 2).await;
}

/// In a table `damaged` is in another block than all else that a node reads.
const DAMAGED: &str = "a value that is found in a table";

async fn write_blocks(url: &str) {
    let large = || (0..50_000).map(|_| rand::random_range('!'..='~')).collect::<String>();
    for (key, value) in [("a", large()), ("damaged", DAMAGED.to_owned()), ("e", large())] {
        let put = send(http().put(format!("{url}/v1/kv/{key}")).body(value)).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
}

/// Until all of the log is in the engine, of which neither answers nor reads tell anything.
async fn until_applied(url: &str) {
    let status = send(http().get(format!("{url}/v1/replication"))).await.json();
    let digest = format!("{url}/v1/digest?at={}", status["last"].as_str().expect("a position"));
    eventually("applied", async || send(http().get(&digest)).await.status == StatusCode::OK).await;
}

/// Whatever has met the damage first: it answers rightly, or that it cannot just now.
async fn until_done(request: impl Fn() -> RequestBuilder) -> Answer {
    eventually("the request succeeds", async || {
        let response = send(request()).await;
        let is_done = response.status == StatusCode::OK;
        assert!(is_done || response.status == StatusCode::SERVICE_UNAVAILABLE, "{response:?}");
        is_done.then_some(response)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_read_a_block_takes_the_state_of_the_others() {
    let mut cluster = start(3, Failover::Static).await;
    write_blocks(&cluster.url(0, "")).await;
    cluster.converged().await;
    for (node, overwrites) in [(2, false), (2, true), (0, false), (0, true)] {
        cluster.kill(node).await;
        damage_table(&cluster.dir(node), DAMAGED);
        cluster.run(node).await;
        let url = |node| cluster.url(node, "/v1/kv/damaged");
        if overwrites {
            // The engine has to know what it replaces.
            until_done(|| http().put(url(0)).body(DAMAGED)).await;
        }
        assert_eq!(until_done(|| http().get(url(node))).await.text(), DAMAGED);
        // What was read may not have been in the damaged table yet.
        eventually("equal", async || verify(&cluster, node, "?count=true").await["equal"] == true)
            .await;
        cluster.ready(node).await;
        cluster.converged().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_alone_that_cannot_read_a_block_goes_by_its_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = alone(dir.path()).await;
    write_blocks(&node.url).await;
    for overwrites in [false, true] {
        until_applied(&node.url).await;
        node.abort().await;
        damage_table(dir.path(), DAMAGED);
        node = alone(dir.path()).await;
        let url = format!("{}/v1/kv/damaged", node.url);
        if overwrites {
            until_done(|| http().put(&url).body(DAMAGED)).await;
        }
        assert_eq!(until_done(|| http().get(&url)).await.text(), DAMAGED);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_alone_whose_log_does_not_reach_back_serves_what_it_can_read() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.store.log_retention_bytes = 0;
    let node = chassis::testing::start(config.clone(), replica::start).await;
    write_blocks(&node.url).await;
    until_compacted(&node.url).await;
    node.abort().await;
    damage_table(dir.path(), DAMAGED);
    for _ in 0..2 {
        let node = chassis::testing::start(config.clone(), replica::start).await;
        let url = |key: &str| format!("{}/v1/kv/{key}", node.url);
        eventually("refused", async || {
            let put = send(http().put(url("damaged")).body("new")).await;
            assert!(put.status == 200 || put.code() == "unavailable", "{put:?}");
            put.status != 200
        })
        .await;
        assert_eq!(send(http().get(url("damaged"))).await.text(), "new", "it was acknowledged");
        assert_eq!(send(http().get(url("a"))).await.status, StatusCode::OK);
        let ready = send(http().get(format!("{}/readyz?verbose", node.url))).await;
        assert!(ready.text().contains("restore a backup"), "{}", ready.text());
        node.abort().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_cannot_be_opened_is_made_anew_from_a_log_that_has_all() {
    for has_all in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        config.store.log_retention_bytes = if has_all { u64::MAX } else { 0 };
        let node = chassis::testing::start(config.clone(), replica::start).await;
        // In a table this is beside what the records are the state of.
        let url = format!("{}/v1/kv/z", node.url);
        assert_eq!(send(http().put(url).body(DAMAGED)).await.status, StatusCode::OK);
        until_applied(&node.url).await;
        if !has_all {
            until_compacted(&node.url).await;
        }
        node.abort().await;
        damage_table(dir.path(), DAMAGED);
        let started = chassis::testing::try_start(config, Clock::system(), replica::start).await;
        match started {
            Ok(node) => {
                let read = send(http().get(format!("{}/v1/kv/z", node.url))).await;
                match has_all {
                    true => assert_eq!(read.text(), DAMAGED),
                    // The record may have come to lie where only a read meets the damage.
                    false => assert_eq!(read.code(), "unavailable", "{read:?}"),
                }
                node.stop().await;
            }
            Err(error) => assert!(!has_all && error.to_string().contains("Restore a backup")),
        }
    }
}

/// Writes until the log alone would not do.
async fn until_compacted(url: &str) {
    eventually("compacted", async || {
        let put = http().put(format!("{url}/v1/kv/b")).body("x".repeat(500_000));
        assert_eq!(send(put).await.status, StatusCode::OK);
        let status = send(http().get(format!("{url}/v1/replication"))).await.json();
        status["first_index"].as_u64().expect("an index") > 1
    })
    .await;
}

/// A power cut may leave what was written to the engine's journal in part, and a page in the middle missing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_journal_with_a_hole_costs_nothing_that_was_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.store.log_retention_bytes = 0;
    let node = chassis::testing::start(config.clone(), replica::start).await;
    let put = async |key: &str, value: String| {
        let put = send(http().put(format!("{}/v1/kv/{key}", node.url)).body(value)).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    };
    put("old", "1".to_owned()).await;
    until_compacted(&node.url).await;
    // So that the journal has it as it is.
    let random: String = (0..53_000).map(|_| rand::random_range('!'..='~')).collect();
    put("last", random.clone()).await;
    eventually("applied", async || {
        let status = send(http().get(format!("{}/v1/replication", node.url))).await.json();
        status["applied_index"] == status["commit_index"]
    })
    .await;
    node.abort().await;
    let journal = newest_journal(&dir.path().join("state/state-1"));
    let mut bytes = std::fs::read(&journal).unwrap();
    let value = &random.as_bytes()[20_000..20_100];
    let at = bytes.windows(value.len()).position(|found| found == value).expect("it is there");
    let page = at.next_multiple_of(4096);
    bytes[page..page + 4096].fill(0);
    std::fs::write(&journal, bytes).unwrap();

    let node = chassis::testing::start(config, replica::start).await;
    for (key, value) in [("old", "1".to_owned()), ("b", "x".repeat(500_000)), ("last", random)] {
        let read = send(http().get(format!("{}/v1/kv/{key}", node.url))).await;
        assert!(read.status == 200 && read.text() == value, "{key}: {}", read.status);
    }
    node.stop().await;
}

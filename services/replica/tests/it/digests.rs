//! Divergence and corruption of the state: detection by digest, quarantine and rebuild.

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
use crate::support::{BufferedResponse, config, http, send, start_standalone};

/// Number of entries after which a primary has certainly logged a digest.
const ENTRIES: usize = 1100;

async fn start(count: usize, failover: Failover) -> Cluster {
    Cluster::start(count, move |config| config.replication.failover = failover).await
}

/// Changes a stored value of a stopped node, as a faulty disk or a bug might.
fn corrupt_value(dir: &Path, key: &str) -> Result<(), fjall::Error> {
    let database = Database::builder(dir.join("state/state-1")).open()?;
    let state = database.keyspace("state", KeyspaceCreateOptions::default)?;
    let key = format!("k{key}");
    let mut record = state.get(key.as_bytes())?.expect("the key is stored").to_vec();
    *record.last_mut().expect("a record is not empty") ^= 1;
    state.insert(key.as_bytes(), record)?;
    database.persist(PersistMode::SyncAll)
}

/// Writes a record of a stopped node to the engine's journal, as 0.3.0 does with every record.
fn journal_record(dir: &Path, key: &str) -> Result<(), fjall::Error> {
    let database = Database::builder(dir.join("state/state-1")).open()?;
    let state = database.keyspace("state", KeyspaceCreateOptions::default)?;
    let key = format!("k{key}");
    let record = state.get(key.as_bytes())?.expect("the key is stored");
    state.insert(key.as_bytes(), record)?;
    database.persist(PersistMode::SyncAll)
}

fn newest_journal(state: &Path) -> PathBuf {
    let files = std::fs::read_dir(state).expect("a state");
    let files = files.map(|file| file.expect("a file").path());
    let journals =
        files.filter(|path| path.extension().is_some_and(|extension| extension == "jnl"));
    journals.max().expect("a journal")
}

/// Moves the records of a stopped node into tables, and returns their directory.
pub(crate) fn flush_tables(dir: &Path) -> PathBuf {
    let current = std::fs::read_to_string(dir.join("state/CURRENT")).expect("CURRENT is readable");
    let state = dir.join("state").join(current);
    let database = Database::builder(&state).open().expect("the store is not in use");
    let keyspace =
        database.keyspace("state", KeyspaceCreateOptions::default).expect("the data exists");
    keyspace.rotate_memtable_and_wait().expect("the memtable is flushed");
    state.join("keyspaces/1/tables")
}

/// Flips a bit of `value` in an engine table of a stopped node.
fn corrupt_table(dir: &Path, value: &str) {
    let mut flipped = false;
    for table in std::fs::read_dir(flush_tables(dir)).expect("there are tables") {
        let table = table.expect("a table").path();
        let mut bytes = std::fs::read(&table).expect("the table is readable");
        if let Some(at) = bytes.windows(value.len()).position(|found| found == value.as_bytes()) {
            bytes[at] ^= 1;
            std::fs::write(&table, bytes).expect("the table is writable");
            flipped = true;
        }
    }
    assert!(flipped, "no table has {value}");
}

/// Writes two keys and then corrupts them on `node` only.
async fn diverge(cluster: &mut Cluster, node: usize) {
    let writer = (node + 1) % cluster.nodes.len();
    for key in ["written-again", "left-alone"] {
        assert_eq!(cluster.put(writer, key, "1").await.status, StatusCode::OK);
    }
    cluster.converged().await;
    cluster.kill(node).await;
    for key in ["written-again", "left-alone"] {
        corrupt_value(&cluster.dir(node), key).expect("the store is not in use");
    }
    cluster.run(node).await;
    cluster.ready(node).await;
    cluster.converged().await;
    assert_eq!(
        cluster.get(node, "left-alone").await.text(),
        "0",
        "the corruption is still undetected"
    );
}

/// Writes enough entries for the primary to log another digest.
#[expect(clippy::disallowed_methods, reason = "the tasks of a test end with its runtime")]
async fn write_past_digest(cluster: &Cluster, node: usize) {
    let url = cluster.url(node, "/v1/kv/much/");
    let next = Arc::new(AtomicUsize::new(0));
    let mut writers = JoinSet::new();
    for _ in 0..32 {
        let url = url.clone();
        let next = Arc::clone(&next);
        let http = http();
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

async fn assert_rebuilt(cluster: &Cluster, node: usize) {
    eventually("rebuilt", async || cluster.status(node).await["resyncs"]["rebuild"] == 1).await;
    cluster.ready(node).await;
    cluster.converged().await;
    for key in ["written-again", "left-alone"] {
        let on_peer = cluster.get((node + 1) % cluster.nodes.len(), key).await;
        assert_eq!(cluster.get(node, key).await.text(), on_peer.text());
    }
    let verified = verify(cluster, node, "?count=true").await;
    assert_eq!(verified["equal"], true, "{verified}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_replica_is_rebuilt_from_peers() {
    let mut cluster = start(3, Failover::Static).await;
    diverge(&mut cluster, 2).await;
    assert_eq!(cluster.put(0, "written-again", "2").await.status, StatusCode::OK);
    write_past_digest(&cluster, 0).await;
    assert_rebuilt(&cluster, 2).await;
    assert_eq!(cluster.status(2).await["resyncs"]["snapshot"], 0, "the log was intact");
    // The rebuilt state survives a restart.
    cluster.put(0, "later", "3").await;
    cluster.kill(2).await;
    cluster.run(2).await;
    cluster.ready(2).await;
    assert_eq!(cluster.get(2, "left-alone").await.text(), "1");
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_primary_steps_down_without_failing_writes() {
    let mut cluster = start(3, Failover::Manual).await;
    diverge(&mut cluster, 1).await;
    cluster.promote(1).await;
    assert_eq!(cluster.put(1, "written-again", "2").await.status, StatusCode::OK);
    write_past_digest(&cluster, 1).await;
    assert_rebuilt(&cluster, 1).await;
    assert_eq!(cluster.status(1).await["role"], "replica");
    for node in [0, 2] {
        assert_eq!(
            cluster.status(node).await["resyncs"]["rebuild"],
            0,
            "the majority needs no rebuild"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_static_primary_is_rebuilt_and_stays_primary() {
    let mut cluster = start(3, Failover::Static).await;
    diverge(&mut cluster, 0).await;
    let found = verify(&cluster, 1, "").await;
    assert_eq!(found["equal"], true, "digests cover writes, not stored bytes: {found}");
    let found = verify(&cluster, 1, "?count=true").await;
    assert_eq!(found["equal"], false, "{found}");
    let adds_up: Vec<_> =
        found["nodes"].as_array().unwrap().iter().map(|node| &node["adds_up"]).collect();
    assert_eq!(adds_up, [false, true, true]);
    assert_rebuilt(&cluster, 0).await;
    assert_eq!(cluster.put(0, "after", "2").await.status, StatusCode::OK);
    assert_eq!(cluster.status(0).await["role"], "primary");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_group_of_two_self_inconsistent_node_is_rebuilt() {
    let mut cluster = start(2, Failover::Static).await;
    diverge(&mut cluster, 1).await;
    assert_eq!(cluster.put(0, "written-again", "2").await.status, StatusCode::OK);
    write_past_digest(&cluster, 0).await;
    assert_rebuilt(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quarantined_node_serves_nothing_until_rebuilt_even_after_restart() {
    let mut cluster = start(3, Failover::Static).await;
    diverge(&mut cluster, 2).await;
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
        eventually("the node is quarantined", async || {
            cluster.get(2, "left-alone").await.status != StatusCode::OK
        })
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
        assert_eq!(
            snapshot.status,
            StatusCode::SERVICE_UNAVAILABLE,
            "a quarantined node serves no snapshot"
        );
    }
    cluster.run(0).await;
    cluster.run(1).await;
    assert_rebuilt(&cluster, 2).await;
}

/// The value to corrupt. In a table it is in a different block from everything else that a node
/// reads.
pub(crate) const TARGET_VALUE: &str = "a value that is found in a table";

/// Writes [`TARGET_VALUE`] between two large values, and waits until the engine has all three.
pub(crate) async fn write_blocks(url: &str) {
    let large = || (0..50_000).map(|_| rand::random_range('!'..='~')).collect::<String>();
    for (key, value) in [("a", large()), ("damaged", TARGET_VALUE.to_owned()), ("e", large())] {
        let put = send(http().put(format!("{url}/v1/kv/{key}")).body(value)).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    until_applied(url).await;
}

/// Waits until the whole log is applied to the engine, which neither write responses nor reads
/// show.
pub(crate) async fn until_applied(url: &str) {
    let status = send(http().get(format!("{url}/v1/replication"))).await.json();
    let digest = format!("{url}/v1/digest?at={}", status["last"].as_str().expect("a position"));
    eventually("the log is applied", async || {
        send(http().get(&digest)).await.status == StatusCode::OK
    })
    .await;
}

/// Retries a request until it succeeds. Until then only 503 is acceptable, whichever operation hits
/// the corruption first.
async fn until_done(request: impl Fn() -> RequestBuilder) -> BufferedResponse {
    eventually("the request succeeds", async || {
        let response = send(request()).await;
        let is_done = response.status == StatusCode::OK;
        assert!(is_done || response.status == StatusCode::SERVICE_UNAVAILABLE, "{response:?}");
        is_done.then_some(response)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_with_corrupt_block_is_rebuilt_from_peers() {
    let mut cluster = start(3, Failover::Static).await;
    write_blocks(&cluster.url(0, "")).await;
    cluster.converged().await;
    for (node, overwrites) in [(2, false), (2, true), (0, false), (0, true)] {
        cluster.kill(node).await;
        corrupt_table(&cluster.dir(node), TARGET_VALUE);
        cluster.run(node).await;
        let url = |node| cluster.url(node, "/v1/kv/damaged");
        if overwrites {
            // An overwrite makes the engine read the old value.
            until_done(|| http().put(url(0)).body(TARGET_VALUE)).await;
        }
        assert_eq!(until_done(|| http().get(url(node))).await.text(), TARGET_VALUE);
        // The read may have been served from outside the corrupt table.
        eventually("all nodes are equal", async || {
            verify(&cluster, node, "?count=true").await["equal"] == true
        })
        .await;
        cluster.ready(node).await;
        cluster.converged().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_node_with_corrupt_block_is_rebuilt_from_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = start_standalone(dir.path()).await;
    write_blocks(&node.url).await;
    for overwrites in [false, true] {
        until_applied(&node.url).await;
        node.abort().await;
        corrupt_table(dir.path(), TARGET_VALUE);
        node = start_standalone(dir.path()).await;
        let url = format!("{}/v1/kv/damaged", node.url);
        if overwrites {
            until_done(|| http().put(&url).body(TARGET_VALUE)).await;
        }
        assert_eq!(until_done(|| http().get(&url)).await.text(), TARGET_VALUE);
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standalone_node_with_compacted_log_serves_readable_keys() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.store.log_retention_bytes = 0;
    let node = chassis::testing::start(config.clone(), replica::start).await;
    write_blocks(&node.url).await;
    until_compacted(&node.url).await;
    until_applied(&node.url).await;
    node.abort().await;
    corrupt_table(dir.path(), TARGET_VALUE);
    // A compaction in the engine can find the corruption before the first write arrives.
    let mut is_acknowledged = false;
    for _ in 0..2 {
        let node = chassis::testing::start(config.clone(), replica::start).await;
        let url = |key: &str| format!("{}/v1/kv/{key}", node.url);
        eventually("the write is rejected", async || {
            let put = send(http().put(url("damaged")).body("new")).await;
            assert!(put.status == 200 || put.code() == "unavailable", "{put:?}");
            is_acknowledged |= put.status == 200;
            put.status != 200
        })
        .await;
        let read = send(http().get(url("damaged"))).await;
        if is_acknowledged {
            assert_eq!(read.text(), "new", "the write was acknowledged")
        } else {
            assert_eq!(read.code(), "unavailable", "{read:?}")
        }
        assert_eq!(send(http().get(url("a"))).await.status, StatusCode::OK);
        let ready = send(http().get(format!("{}/readyz?verbose", node.url))).await;
        assert!(ready.text().contains("restore a backup"), "{}", ready.text());
        node.abort().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unopenable_store_is_rebuilt_only_from_complete_log() {
    for has_full_log in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        config.store.log_retention_bytes = if has_full_log { u64::MAX } else { 0 };
        let node = chassis::testing::start(config.clone(), replica::start).await;
        // In a table, this key is next to the metadata that identifies the applied state.
        let url = format!("{}/v1/kv/z", node.url);
        assert_eq!(send(http().put(url).body(TARGET_VALUE)).await.status, StatusCode::OK);
        until_applied(&node.url).await;
        if !has_full_log {
            until_compacted(&node.url).await;
        }
        node.abort().await;
        corrupt_table(dir.path(), TARGET_VALUE);
        let started = chassis::testing::try_start(config, Clock::system(), replica::start).await;
        match started {
            Ok(node) => {
                let read = send(http().get(format!("{}/v1/kv/z", node.url))).await;
                if has_full_log {
                    assert_eq!(read.text(), TARGET_VALUE)
                } else {
                    // The record may be in a block that only a read touches.
                    assert_eq!(read.code(), "unavailable", "{read:?}")
                }
                node.stop().await;
            }
            Err(error) => assert!(!has_full_log && error.to_string().contains("Restore a backup")),
        }
    }
}

/// Writes until the log is compacted, so that it no longer suffices for a rebuild.
pub(crate) async fn until_compacted(url: &str) {
    eventually("the log is compacted", async || {
        let put = http().put(format!("{url}/v1/kv/b")).body("x".repeat(500_000));
        assert_eq!(send(put).await.status, StatusCode::OK);
        let status = send(http().get(format!("{url}/v1/replication"))).await.json();
        status["first_index"].as_u64().expect("an index") > 1
    })
    .await;
}

/// A power failure can persist the engine's journal partially, with a page missing in the middle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn journal_with_missing_page_loses_no_acknowledged_write() {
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
    // The value is incompressible, so the journal contains it verbatim.
    let random: String = (0..53_000).map(|_| rand::random_range('!'..='~')).collect();
    put("last", random.clone()).await;
    eventually("the log is applied", async || {
        let status = send(http().get(format!("{}/v1/replication", node.url))).await.json();
        status["applied_index"] == status["commit_index"]
    })
    .await;
    node.abort().await;
    journal_record(dir.path(), "last").unwrap();
    let journal = newest_journal(&dir.path().join("state/state-1"));
    let mut bytes = std::fs::read(&journal).unwrap();
    let value = &random.as_bytes()[20_000..20_100];
    let at = bytes.windows(value.len()).position(|found| found == value).expect("the data exists");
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

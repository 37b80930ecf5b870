//! Large collections in backups, in a salvage, after `--force-new-cluster` and in a sharded store.

use std::path::Path;
use std::process::{Command, Output};

use replica::Failover;
use serde_json::{Value, json};
use storage::data_dir::Manifest;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::RedisClient;
use crate::redis_large::{
    await_used_bytes_below, contents, fill, fill_all, lead, prepare_group, start_group, used_bytes,
    verify,
};
use crate::redis_spanning::{ABSENT, PRESENT, WRITE};
use crate::slots::{move_slots, prepared, settled};
use crate::streams::events;
use crate::support::{http, send, send_until_ok};

async fn snapshot(cluster: &Cluster, query: &str) -> String {
    let url = cluster.url(0, &format!("/v1/snapshot{query}"));
    send_until_ok(http().get(url)).await.text().to_owned()
}

fn restore(snapshot: &str, to: &Path) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, snapshot).unwrap();
    crate::restore::restore(file.path(), to)
}

/// Uses a store as clients would, and checks that no element outlives its collection.
async fn use_and_empty(cluster: &Cluster, client: &mut RedisClient) {
    let before = contents(client).await;
    fill(client, "SADD", "new", 0..300).await;
    assert_eq!(contents(client).await, before, "a new collection must get an unused id");
    fill_all(client, 5000..5300).await;
    verify(cluster, 0).await;
    let dir = tempfile::tempdir().unwrap();
    let restored = restore(&snapshot(cluster, "").await, &dir.path().join("data"));
    assert!(restored.status.success(), "{restored:?}");
    client.expect(&[("FLUSHALL", "+OK")]).await;
    await_used_bytes_below(client, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_group_has_collections_without_their_deleted_elements() {
    let (source, mut client) = start_group(1).await;
    fill(&mut client, "SADD", "deleted", 9000..9300).await;
    fill_all(&mut client, 0..1000).await;
    client.expect(&[("XADD short 1-1 a b", "$3 1-1"), ("XTRIM stream MAXLEN 700", ":300")]).await;
    client.expect(&[("EXPIRE hash 100000", ":1"), ("SELECT 3", "+OK")]).await;
    fill(&mut client, "RPUSH", "list", 7000..7300).await;
    client
        .expect(&[("SELECT 0", "+OK"), ("LTRIM list 500 -1", "+OK"), ("DEL deleted", ":1")])
        .await;
    let snapshots = [snapshot(&source, "?stale=true").await, snapshot(&source, "").await];
    let expected = contents(&mut client).await;

    for snapshot in snapshots {
        assert!(snapshot.contains("\"element-500\"") && !snapshot.contains("\"element-499\""));
        let mut cluster = prepare_group(2).await;
        let restored = restore(&snapshot, &cluster.dir(0));
        assert!(String::from_utf8_lossy(&restored.stderr).contains("7 keys"), "{restored:?}");
        assert!(Manifest::load(&cluster.dir(0)).unwrap().unwrap().requires_release_0_3());
        cluster.launch().await;
        let mut client = lead(&cluster, 1).await;
        assert_eq!(contents(&mut client).await, expected);
        client.expect(&[("XLEN short", ":1")]).await;
        assert_ne!(client.call("TTL hash").await.unwrap(), ":-1");
        let other_database = client.pipeline(&["SELECT 3", "LINDEX list -1", "SELECT 0"]).await;
        assert_eq!(other_database[1], "$12 element-7299");
        use_and_empty(&cluster, &mut client).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_rejects_header_without_its_elements_even_without_checksum() {
    let (source, mut client) = start_group(1).await;
    fill_all(&mut client, 0..300).await;
    let snapshot = snapshot(&source, "").await;
    let lines: Vec<Value> = snapshot.lines().map(|line| line.parse().unwrap()).collect();
    let line_of = |key: &str| lines.iter().position(|line| line["key"] == key).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let target = dir.path().join("data");
    let assert_rejected = |edit: &dyn Fn(&mut Vec<Value>), reason: &str| {
        let mut edited = lines.clone();
        edit(&mut edited);
        let count = edited.iter().filter(|line| line["key"].is_string()).count();
        *edited.last_mut().unwrap() = json!({ "end": true, "count": count });
        let edited: Vec<_> = edited.iter().map(Value::to_string).collect();
        let output = restore(&edited.join("\n"), &target);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && stderr.contains(reason), "{reason}: {stderr}");
        assert!(!target.exists());
    };

    for key in ["hash", "list", "set", "stream", "zset"] {
        assert_rejected(&|lines| drop(lines.remove(line_of(key) + 5)), &format!("{key:?}"));
    }
    let forge = |lines: &mut Vec<Value>| {
        let mut header = lines[line_of("hash")].clone();
        header["key"] = "forged".into();
        lines.insert(1, header);
    };
    assert_rejected(&forge, "\"forged\"");
    let list = line_of("list");
    assert_rejected(&|lines| lines[list]["collection"] = "hash".into(), "\"list\"");
    assert_rejected(&|lines| lines[list]["collection"] = "future".into(), "\"list\"");
    assert_rejected(&|lines| lines[list]["value"] = "".into(), "must follow the key");
    assert_rejected(&|lines| lines[list]["content_type"] = "\0list".into(), "media type");
    assert_rejected(&|lines| lines.swap(list + 1, list + 2), "out of order");

    let output = restore(&snapshot.replace("value-7\"", "value-8\""), &target);
    assert!(String::from_utf8_lossy(&output.stderr).contains("digest"), "{output:?}");
}

/// Changes one byte of each occurrence of `text` in the files below `dir`.
fn damage(dir: &Path, text: &[u8]) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            damage(&path, text);
            continue;
        }
        // The entries of this test are at the start of a preallocated segment.
        let file = std::fs::File::options().read(true).write(true).open(&path).unwrap();
        let mut start = Vec::new();
        std::io::Read::read_to_end(&mut std::io::Read::take(&file, 1 << 20), &mut start).unwrap();
        for (offset, _) in start.windows(text.len()).enumerate().filter(|(_, found)| *found == text)
        {
            std::os::unix::fs::FileExt::write_all_at(&file, b"#", offset as u64).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_rebuilds_collections_that_lost_write_has_left_inconsistent() {
    let (mut source, mut client) = start_group(1).await;
    fill_all(&mut client, 0..300).await;
    fill(&mut client, "SADD", "intact", 0..300).await;
    fill(&mut client, "SADD", "old-name", 0..300).await;
    let lost = [
        "MULTI",
        "HSET hash lost-write 1",
        "RPUSH list lost-write",
        "SADD set lost-write",
        "ZREM zset member-5",
        "XADD stream 299-2 field lost-write",
        "RENAME old-name new-name",
        "EXEC",
    ];
    assert_eq!(client.pipeline(&lost).await[7], "*6 :1 :301 :1 :1 $5 299-2 +OK");
    fill_all(&mut client, 300..400).await;
    client.expect(&[("SADD new-name more", ":1"), ("EXPIRE list 100000", ":1")]).await;
    source.kill(0).await;
    std::fs::remove_dir_all(source.dir(0).join("state")).unwrap();
    damage(&source.dir(0).join("log"), b"lost-write");

    let mut cluster = prepare_group(1).await;
    let mut salvage = Command::new(env!("CARGO_BIN_EXE_quartet-replica"));
    salvage.arg("salvage").arg("--data-dir").arg(source.dir(0)).arg("--to").arg(cluster.dir(0));
    let output = salvage.arg("--allow-incomplete").output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    for key in ["hash", "list", "set", "zset", "stream", "old-name"] {
        assert!(report.contains(&format!("the collection {key:?}")), "{key}: {output:?}");
    }
    assert!(!report.contains("intact"), "{report}");

    cluster.launch().await;
    let mut client = lead(&cluster, 0).await;
    client
        .expect(&[
            ("HLEN hash", ":400"),
            ("LLEN list", ":400"),
            ("LRANGE list 299 300", "*2 $11 element-299 $11 element-300"),
            ("SCARD set", ":400"),
            ("ZCARD zset", ":400"),
            ("XLEN stream", ":400"),
            (
                "XREADGROUP GROUP workers worker COUNT 1 STREAMS stream >",
                "*1 *2 $6 stream *1 *2 $3 0-1 *2 $5 field $7 entry-0",
            ),
            ("SCARD intact", ":300"),
            ("SCARD new-name", ":301"),
            ("EXISTS old-name", ":0"),
        ])
        .await;
    assert_ne!(client.call("TTL list").await.unwrap(), ":-1");
    use_and_empty(&cluster, &mut client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_cluster_keeps_collections_and_sweeps() {
    let (mut cluster, mut client) = start_group(3).await;
    fill_all(&mut client, 0..300).await;
    let expected = contents(&mut client).await;
    let expected_bytes = used_bytes(&cluster, &mut client).await;
    fill(&mut client, "SADD", "deleted", 0..300).await;
    client.expect(&[("DEL deleted", ":1")]).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    cluster.run_forced(0).await.unwrap();
    assert_eq!(cluster.status(0).await["min_release"], "0.4.0");
    cluster.kill(0).await;
    let alone = |config: &mut replica::Config| config.replication.members.truncate(1);
    cluster.run_with(0, alone).await.unwrap();
    let mut client = lead(&cluster, 0).await;
    assert_eq!(contents(&mut client).await, expected);
    await_used_bytes_below(&mut client, expected_bytes + 1).await;
    use_and_empty(&cluster, &mut client).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slot_with_large_collection_is_backed_up_but_moves_only_after_its_deletion() {
    let [mut a, mut b] = prepared(1, Failover::Static).await;
    a.newer_settings = json!({ "redis": { "listen": ["127.0.0.1:0"] } });
    a.run_with(0, |config| config.replication.groups.clear()).await.unwrap();
    let mut client = RedisClient::of_node(&a, 0).await;
    fill(&mut client, "RPUSH", "jobs", 0..300).await;
    client.expect(&[("SET plain 1", "+OK")]).await;
    a.kill(0).await;
    a.newer_settings = json!({});
    a.launch().await;
    b.launch().await;
    settled([&a, &b], [1024, 0]).await;

    let saved = snapshot(&a, "").await;
    assert!(saved.contains("element-299"));
    let dir = tempfile::tempdir().unwrap();
    let restored = restore(&saved, &dir.path().join("data"));
    assert!(restored.status.success(), "{restored:?}");

    move_slots(&a, json!({"slots": "0-1023", "to": "b"})).await;
    eventually("the move names the collection", async || {
        let table = send(http().get(b.url(0, "/v1/slots"))).await.json();
        let problem = table["copies"][0]["error"].as_str().unwrap_or_default();
        if problem.contains("\"jobs\" is a large Redis collection") {
            Ok(())
        } else {
            Err(table.to_string())
        }
    })
    .await;
    assert!(send(http().delete(a.url(0, "/v1/kv/jobs"))).await.status.is_success());
    settled([&a, &b], [0, 1024]).await;
    assert_eq!(b.get(0, "plain").await.text(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_keeps_write_that_spans_entries_entirely_or_not_at_all() {
    let (mut source, mut client) = start_group(1).await;
    client.expect(&[(WRITE, ":1"), ("SET later 1", "+OK")]).await;
    source.kill(0).await;
    std::fs::remove_dir_all(source.dir(0).join("state")).unwrap();
    for expected in [PRESENT, ABSENT] {
        if expected == ABSENT {
            damage(&source.dir(0).join("log"), b"big1");
        }
        let mut cluster = prepare_group(1).await;
        let mut salvage = Command::new(env!("CARGO_BIN_EXE_quartet-replica"));
        salvage.arg("salvage").arg("--data-dir").arg(source.dir(0)).arg("--to").arg(cluster.dir(0));
        let output = salvage.arg("--allow-incomplete").output().unwrap();
        assert!(output.status.success(), "{output:?}");
        cluster.launch().await;
        lead(&cluster, 0).await.expect(&[expected, ("INCR later", ":2")]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn string_and_element_above_4_mib_reach_feed_and_backup() {
    let (source, mut client) = start_group(1).await;
    let copy = r#"EVAL "return redis.call('hset', 'hash', 'f', redis.call('get', 'large'))" 0"#;
    client.expect(&[("SETRANGE large 4199999 x", ":4200000"), (copy, ":1")]).await;
    let feed = events(&source.url(0, "/v1/changes?prefix=large&from=0:0"), None, 1).await;
    assert_eq!(feed[0].1["changes"][0]["value_base64"].as_str().unwrap().len(), 5_600_000);
    let mut cluster = prepare_group(1).await;
    let restored = restore(&snapshot(&source, "").await, &cluster.dir(0));
    assert!(restored.status.success(), "{restored:?}");
    cluster.launch().await;
    let lengths = [("STRLEN large", ":4200000"), ("HSTRLEN hash f", ":4200000")];
    lead(&cluster, 0).await.expect(&lengths).await;
}

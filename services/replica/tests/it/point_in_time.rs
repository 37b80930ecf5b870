//! Continuous backups: the frames of `/v1/archive`, restored with `restore --archive-stream`.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use archive::{BaseRequest, ChangesRequest, Checkpoint, Frame, Operation, Start};
use bytes::{Bytes, BytesMut};
use chassis::clock::Clock;
use replica::Failover;
use serde_json::{Value, json};
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_client::prepare_cluster;
use crate::redis_edits::has_logged_edits;
use crate::redis_large::{await_used_bytes_below, contents, fill, fill_all, lead, prepare_group};
use crate::redis_large_values::{STORE, STORED};
use crate::redis_spanning::{ABSENT, PRESENT, WRITE};
use crate::slots::{move_slots, prepared, settled, start};
use crate::support::{http, send_until_ok};

/// The responses of a base and of the batches after it.
#[derive(Clone)]
struct Archive(Vec<Vec<Frame>>);

async fn frames(cluster: &Cluster, node: usize, route: &str, request: Bytes) -> Vec<Frame> {
    let response = send_until_ok(http().post(cluster.url(node, route)).body(request)).await;
    let mut body = BytesMut::from(&response.body[..]);
    std::iter::from_fn(|| archive::decode(&mut body).unwrap()).collect()
}

impl Archive {
    async fn base(cluster: &Cluster, node: usize) -> Self {
        let request = archive::encode(&BaseRequest::default());
        Self(vec![frames(cluster, node, archive::BASE_ROUTE, request).await])
    }

    fn start(&self) -> &Start {
        let Frame::Start(start) = &self.0[0][0] else { panic!("no start") };
        start
    }

    fn checkpoint(&self) -> &Checkpoint {
        match &self.0.last().unwrap()[..] {
            [.., Frame::Checkpoint(checkpoint), Frame::End] => checkpoint,
            frames => panic!("no checkpoint in {frames:?}"),
        }
    }

    async fn changes(&self, cluster: &Cluster, node: usize) -> Vec<Frame> {
        let history = self.start().history.clone();
        let cursor = self.checkpoint().cursor.clone();
        let request = archive::encode(&ChangesRequest::new(history, cursor, 0));
        frames(cluster, node, archive::CHANGES_ROUTE, request).await
    }

    async fn needs_base(&self, cluster: &Cluster, node: usize) -> bool {
        matches!(self.changes(cluster, node).await[..], [_, Frame::NeedsBase(_), Frame::End])
    }

    /// Archives every write so far, and returns a time that is after them and before all later ones.
    async fn sync(&mut self, cluster: &Cluster, node: usize) -> u64 {
        let now_ms = Clock::system().unix_ms();
        loop {
            self.0.push(self.changes(cluster, node).await);
            if self.checkpoint().time_ms >= now_ms {
                return self.checkpoint().time_ms;
            }
        }
    }

    fn operations(&self) -> Vec<&Operation> {
        let operations = self.0.iter().flatten().filter_map(|frame| match frame {
            Frame::Operation(operation) => Some(operation),
            _ => None,
        });
        operations.collect()
    }

    /// Both results hold the output of the restore.
    fn restore(&self, data_dir: &Path, options: &[&str]) -> Result<String, String> {
        let input = tempfile::NamedTempFile::new().unwrap();
        let frames = self.0.iter().flatten().chain([&Frame::End]);
        std::fs::write(&input, frames.flat_map(archive::encode).collect::<Vec<_>>()).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_quartet-replica"));
        command.args(["restore", "--archive-stream", "--data-dir"]).arg(data_dir).args(options);
        let output = command.stdin(File::open(&input).unwrap()).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(stderr) } else { Err(stderr) }
    }
}

/// Returns the keys with `prefix`, each with its value, version and expiry time.
async fn keys(cluster: &Cluster, node: usize, prefix: &str) -> Value {
    let url = cluster.url(node, &format!("/v1/kv?prefix={prefix}&limit=1000&consistency=strong"));
    send_until_ok(http().get(url)).await.json()["items"].take()
}

async fn put_all(cluster: &Cluster, node: usize, prefix: &str) {
    for number in 0..20 {
        let url = cluster.url(node, &format!("/v1/kv/{prefix}/{number}?ttl_seconds=3600"));
        send_until_ok(http().put(url).body(number.to_string())).await;
    }
}

async fn delete_prefix(cluster: &Cluster, node: usize, prefix: &str) {
    send_until_ok(http().delete(cluster.url(node, &format!("/v1/kv?prefix={prefix}")))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_restored_to_moment_before_flush_across_failover() {
    let mut source = prepare_cluster(3, "quorum").await;
    source.launch().await;
    let mut client = lead(&source, 0).await;
    fill_all(&mut client, 0..300).await;
    let (mut archive, ()) =
        tokio::join!(Archive::base(&source, 1), put_all(&source, 2, "app/during"));
    tokio::join!(archive.sync(&source, 2), put_all(&source, 0, "app/polled"));
    fill_all(&mut client, 300..600).await;
    source.kill(0).await;
    let mut client = lead(&source, 1).await;
    put_all(&source, 2, "app/late").await;
    fill(&mut client, "RPUSH", "drained", 0..300).await;
    fill(&mut client, "SADD", "dropped", 0..300).await;
    for command in [
        "LPOP drained 150",
        "LPOP drained 149",
        "LPOP drained",
        "RENAME dropped renamed",
        "DEL renamed",
        "SELECT 3",
        "SET other value",
        "SELECT 0",
    ] {
        let reply = client.call(command).await.unwrap();
        assert!(!reply.starts_with('-'), "{command}: {reply}");
    }
    // The flush takes several steps for these keys.
    for hundred in 0..15 {
        let pairs: String = (0..100).map(|key| format!(" bulk{hundred}:{key} 1")).collect();
        client.expect(&[(&format!("MSET{pairs}"), "+OK")]).await;
    }
    let names: String = (0..100).map(|key| format!(" bulk7:{key}")).collect();
    client.expect(&[(&format!("DEL{names}"), ":100")]).await;
    let collections = contents(&mut client).await;
    let expected = keys(&source, 1, "app/").await;
    assert_eq!(expected.as_array().unwrap().len(), 60);
    let before_ms = archive.sync(&source, 2).await;

    client.expect(&[("FLUSHDB", "+OK"), ("FLUSHALL", "+OK")]).await;
    archive.sync(&source, 1).await;
    let operations = archive.operations();
    let kinds: Vec<_> = operations.iter().map(|found| (&*found.kind, &*found.target)).collect();
    assert_eq!(
        kinds,
        [
            ("delete-collection", "renamed"),
            ("delete-keys", "bulk7:"),
            ("flushdb", "0"),
            ("flushall", "")
        ]
    );
    let flush = operations[2];
    assert!(flush.time_ms > before_ms);

    let until_ms = (flush.time_ms - 1).to_string();
    let by_position = ["--until-position", &flush.position_before];
    for (nodes, target) in [(3, ["--until-ms", &until_ms]), (1, by_position)] {
        let mut restored = prepare_group(nodes).await;
        archive.restore(&restored.dir(0), &target).unwrap();
        restored.launch().await;
        let mut client = lead(&restored, 0).await;
        assert_eq!(contents(&mut client).await, collections);
        assert_eq!(keys(&restored, nodes - 1, "app/").await, expected);
        client
            .expect(&[("GET bulk1:0", "$1 1"), ("SELECT 3", "+OK"), ("GET other", "$5 value")])
            .await;
        assert!(archive.needs_base(&restored, nodes - 1).await);
        let next = Archive::base(&restored, nodes - 1).await;
        assert_eq!(next.start().ancestors, [archive.start().history.clone()]);
        fill_all(&mut client, 600..900).await;
        client.expect(&[("FLUSHALL", "+OK")]).await;
        await_used_bytes_below(&mut client, 1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sharded_store_is_restored_with_every_key_once_while_slots_move() {
    let [a, b] = start(2, Failover::Static).await;
    put_all(&a, 0, "app/early").await;
    move_slots(&a, json!({"slots": "0-99", "to": "b"})).await;
    let mut archive = Archive::base(&b, 1).await;
    settled([&a, &b], [924, 100]).await;
    put_all(&a, 1, "app/late").await;
    let expected = keys(&a, 0, "app/").await;
    assert_eq!(expected.as_array().unwrap().len(), 40);
    let start_ms = archive.sync(&a, 1).await;

    // The clock of `b` is ahead, so at some times `a` has cleaned up slots that `b` has yet to import.
    b.clocks[0].shift(600_000);
    move_slots(&a, json!({"slots": "100-699", "to": "b"})).await;
    settled([&a, &b], [324, 700]).await;
    eventually("the source has deleted the moved keys", async || {
        let table = send_until_ok(http().get(a.url(0, "/v1/slots"))).await.json();
        table["groups"][0]["clearing"] == 0
    })
    .await;
    let moved_ms = archive.sync(&b, 0).await;
    let backlog = archive.clone();
    delete_prefix(&b, 1, "app/").await;
    archive.sync(&a, 0).await;
    let operations = archive.operations();
    let kinds: Vec<_> = operations.iter().map(|found| (&*found.kind, &*found.target)).collect();
    assert_eq!(kinds, [("delete-prefix", "app/"); 2], "one per group");

    let start_ms = start_ms.to_string();
    let moved_ms = moved_ms.to_string();
    for (archive, target, counts) in [
        (&archive, &["--until-ms", &start_ms][..], [924, 100]),
        (&archive, &["--until-ms", &moved_ms], [924, 100]),
        (&backlog, &[], [324, 700]),
    ] {
        let mut groups = prepared(1, Failover::Static).await;
        for (group, name) in groups.iter_mut().zip(["a", "b"]) {
            archive.restore(&group.dir(0), &[target, &["--group", name]].concat()).unwrap();
            group.run(0).await;
        }
        settled(groups.each_ref(), counts).await;
        assert_eq!(keys(&groups[1], 0, "app/").await, expected);
        move_slots(&groups[0], json!({"slots": "0-1023", "to": "b"})).await;
        settled(groups.each_ref(), [0, 1024]).await;
        assert_eq!(keys(&groups[0], 0, "app/").await, expected);
    }

    let dir = tempfile::tempdir().unwrap();
    let error = archive.restore(dir.path(), &["--until-position", "1:5"]).unwrap_err();
    assert!(error.contains("no position"), "{error}");
    archive.restore(dir.path(), &[]).unwrap();
    assert!(dir.path().join("a/state").exists() && dir.path().join("b/state").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_rejects_gap_foreign_changes_and_unreachable_target() {
    let source = Cluster::start(1, |_| ()).await;
    source.put(0, "first", "v").await;
    let mut archive = Archive::base(&source, 0).await;
    for key in ["second", "third"] {
        source.put(0, key, "v").await;
        archive.sync(&source, 0).await;
    }
    archive.sync(&source, 0).await;
    let other = Cluster::start(1, |_| ()).await;
    let mut foreign = Archive::base(&other, 0).await;
    foreign.sync(&other, 0).await;

    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    let assert_rejected = |archive: &Archive, options: &[&str], text: &str| {
        let error = archive.restore(&data_dir, options).unwrap_err();
        assert!(error.contains(text) && !data_dir.exists(), "{error}");
    };
    for (missing, response) in archive.0[..archive.0.len() - 1].iter().enumerate() {
        for (at, _) in
            response.iter().enumerate().filter(|(_, frame)| matches!(frame, Frame::Data(_)))
        {
            let mut gapped = archive.clone();
            gapped.0[missing].remove(at);
            assert_rejected(&gapped, &[], "has a gap");
        }
    }
    let mixed = Archive(vec![archive.0[0].clone(), foreign.0[1].clone()]);
    assert_rejected(&mixed, &[], "mixes clusters");
    assert_rejected(&archive, &["--until-position", "1:1"], "base backup is newer");
    assert_rejected(&archive, &["--until-position", "1:999"], "ends before it");
    assert_rejected(&archive, &["--until-position", "7:4"], "not in the archived history");
    assert_rejected(&archive, &["--until-position", "4"], "EPOCH:INDEX");
    let late_ms = (archive.checkpoint().time_ms + 1).to_string();
    assert_rejected(&archive, &["--until-ms", &late_ms], "ends before it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_recovery_needs_base_and_keeps_old_history_as_ancestor() {
    let mut source = Cluster::start(3, |_| ()).await;
    source.put(0, "key", "v").await;
    source.converged().await;
    let archive = Archive::base(&source, 0).await;
    for node in 0..3 {
        source.kill(node).await;
    }
    source.run_forced(1).await.unwrap();
    assert!(archive.needs_base(&source, 1).await);
    let next = Archive::base(&source, 1).await;
    assert_eq!(next.start().ancestors, [archive.start().history.clone()]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archive_needs_base_after_its_pin_yields_to_byte_limit() {
    let mut source = Cluster::start(1, |config| {
        config.store.log_retention_bytes = 1 << 20;
        config.store.log_pinned_bytes = 2 << 20;
    })
    .await;
    let archive = Archive::base(&source, 0).await;
    let value = "v".repeat(512 << 10);
    for _ in 0..12 {
        source.put(0, "key", &value).await;
    }
    // The start syncs the engine, after which the log may be compacted.
    source.converged().await;
    source.kill(0).await;
    source.run(0).await;
    eventually("the log is compacted", async || archive.needs_base(&source, 0).await).await;
    Archive::base(&source, 0).await.sync(&source, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_that_spans_entries_is_restored_entirely_or_not_at_all() {
    let mut source = prepare_group(1).await;
    source.launch().await;
    let mut client = lead(&source, 0).await;
    let mut archive = Archive::base(&source, 0).await;
    let before_ms = archive.sync(&source, 0).await.to_string();
    client.expect(&[(WRITE, ":1")]).await;
    let after_ms = archive.sync(&source, 0).await.to_string();
    let (epoch, last) = archive.checkpoint().position.split_once(':').unwrap();
    let inside = format!("{epoch}:{}", last.parse::<u64>().unwrap() - 8);
    for (target, expected) in [
        (["--until-ms", &before_ms], ABSENT),
        (["--until-position", &inside], ABSENT),
        (["--until-ms", &after_ms], PRESENT),
    ] {
        let mut restored = prepare_group(1).await;
        archive.restore(&restored.dir(0), &target).unwrap();
        restored.launch().await;
        lead(&restored, 0).await.expect(&[expected, ("SET later 1", "+OK")]).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edits_of_pages_in_base_are_restored_up_to_target() {
    let mut source = prepare_group(1).await;
    source.launch().await;
    let mut client = lead(&source, 0).await;
    fill(&mut client, "ZADD", "zset", 0..150).await;
    let mut archive = Archive::base(&source, 0).await;
    assert!(!has_logged_edits(&source, 0));
    let mut states = Vec::new();
    for numbers in [150..450, 450..600] {
        fill_all(&mut client, numbers).await;
        assert!(has_logged_edits(&source, 0));
        let until_ms = archive.sync(&source, 0).await.to_string();
        states.push((until_ms, contents(&mut client).await));
    }
    for (until_ms, expected) in states {
        let mut restored = prepare_group(1).await;
        archive.restore(&restored.dir(0), &["--until-ms", &until_ms]).unwrap();
        restored.launch().await;
        let mut client = lead(&restored, 0).await;
        assert_eq!(contents(&mut client).await, expected);
        fill_all(&mut client, 600..750).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_that_spans_frames_of_base_is_restored() {
    let mut source = prepare_group(1).await;
    source.launch().await;
    lead(&source, 0).await.expect(&[("MSET a 1 z 2", "+OK"), STORE]).await;
    let mut archive = Archive::base(&source, 0).await;
    let until_ms = archive.sync(&source, 0).await.to_string();
    let mut restored = prepare_group(1).await;
    archive.restore(&restored.dir(0), &["--until-ms", &until_ms]).unwrap();
    restored.launch().await;
    lead(&restored, 0).await.expect(&[STORED, ("MGET a z", "*2 $1 1 $1 2")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_that_is_down_lags_and_other_group_is_restored_to_newest_point() {
    let [mut a, b] = start(1, Failover::Static).await;
    move_slots(&a, json!({"slots": "0-1023", "to": "b"})).await;
    settled([&a, &b], [0, 1024]).await;
    let mut archive = Archive::base(&b, 0).await;
    archive.sync(&b, 0).await;
    a.kill(0).await;
    put_all(&b, 0, "app").await;
    let written_ms = Clock::system().unix_ms() + 50;
    while archive.checkpoint().newest_ms() < written_ms {
        let history = archive.start().history.clone();
        let mut request = ChangesRequest::new(history, archive.checkpoint().cursor.clone(), 0);
        request.accepts_lag = true;
        archive.0.push(frames(&b, 0, archive::CHANGES_ROUTE, archive::encode(&request)).await);
    }
    assert_eq!(archive.checkpoint().lag.as_ref().unwrap().groups[0].name, "group `a`");

    let restore = |archive: &Archive, target: &[&str]| {
        let report = archive.restore(tempfile::tempdir().unwrap().path(), target).unwrap();
        assert!(report.contains("restored 20 keys of group `b`"), "{report}");
        report
    };
    let until = format!("--until-ms={written_ms}");
    for report in [restore(&archive, &[]), restore(&archive, &[until.as_str()])] {
        assert!(report.contains("warning: group `a` is archived only until"), "{report}");
    }
    a.run(0).await;
    archive.sync(&b, 0).await;
    assert!(!restore(&archive, &[]).contains("is archived only until"));
}

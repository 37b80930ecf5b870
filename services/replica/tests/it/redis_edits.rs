//! Edits of tree pages in the log. The tests of feeds, restores and salvage read them too.

use std::path::Path;

use bytes::BytesMut;
use fjall::{Database, KeyspaceCreateOptions, PersistMode};
use futures_util::{StreamExt as _, stream};
use redis::elements::CollectionId;
use replication::handshake::Hello;
use replication::wire::{self, FromPrimary, FromReplica};
use replication::{Epoch, Head, Index};
use serde_json::json;
use storage::data_dir::Manifest;
use testkit::eventually;

use crate::cluster_fixture::Cluster;
use crate::redis_large::{contents, fill, fill_all, lead, start_group, verify};
use crate::support::{http, replace_dir, send};

pub(crate) fn has_logged_edits(cluster: &Cluster, node: usize) -> bool {
    Manifest::load(&cluster.dir(node)).unwrap().unwrap().requires_release_0_4()
}

/// Removes the pages of the first collection from the state of a stopped node.
fn remove_pages(dir: &Path) -> Result<(), fjall::Error> {
    let database = Database::builder(dir.join("state/state-1")).open()?;
    let state = database.keyspace("state", KeyspaceCreateOptions::default)?;
    for page in 1..100 {
        let key = CollectionId::FIRST.record_key(&[b'p', 0, 0, 0, 0, 0, 0, 0, 0, page]);
        state.remove(&key[..])?;
    }
    database.persist(PersistMode::SyncAll)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edits_reach_lagging_member_and_survive_failover() {
    let (mut cluster, mut client) = start_group(3).await;
    fill_all(&mut client, 0..300).await;
    cluster.kill(2).await;
    fill_all(&mut client, 300..450).await;
    let expected = contents(&mut client).await;
    cluster.run(2).await;
    cluster.converged().await;
    let mut client = lead(&cluster, 2).await;
    assert_eq!(contents(&mut client).await, expected);
    fill(&mut client, "ZADD", "zset", 450..750).await;
    verify(&cluster, 2).await;
    for node in 0..3 {
        assert!(has_logged_edits(&cluster, node));
        assert_eq!(cluster.status(node).await["resyncs"]["rebuild"], 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_without_edited_page_is_rebuilt_under_writes() {
    let (mut cluster, mut client) = start_group(3).await;
    fill(&mut client, "ZADD", "zset", 0..300).await;
    cluster.converged().await;
    cluster.kill(2).await;
    remove_pages(&cluster.dir(2)).unwrap();
    cluster.run(2).await;
    let mut count = 300;
    eventually("the replica is rebuilt and serves reads", async || {
        fill(&mut client, "ZADD", "zset", count..count + 1).await;
        count += 1;
        cluster.status(2).await["resyncs"]["rebuild"] == 1
            && cluster.get(2, "absent?consistency=eventual").await.status == 404
    })
    .await;
    verify(&cluster, 0).await;
    let expected = client.call("ZRANGE zset 0 -1").await;
    assert_eq!(lead(&cluster, 2).await.call("ZRANGE zset 0 -1").await, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restart_replays_edits_of_long_log() {
    let (mut cluster, _) = start_group(1).await;
    cluster.kill(0).await;
    let state = cluster.dir(0).join("state");
    let checkpoint = tempfile::tempdir().unwrap();
    replace_dir(&state, checkpoint.path());
    cluster.run(0).await;
    let mut client = lead(&cluster, 0).await;
    fill_all(&mut client, 0..300).await;
    for key in 0..3 {
        client.expect(&[(&format!("SETRANGE large{key} 2999999 x"), ":3000000")]).await;
    }
    fill_all(&mut client, 300..450).await;
    let expected = contents(&mut client).await;
    cluster.converged().await;
    // A start records the commit index, up to which the next replay applies entries.
    cluster.kill(0).await;
    cluster.run(0).await;
    cluster.kill(0).await;
    assert!(has_logged_edits(&cluster, 0));

    replace_dir(checkpoint.path(), &state);
    cluster.run(0).await;
    let mut client = lead(&cluster, 0).await;
    assert_eq!(contents(&mut client).await, expected);
    fill(&mut client, "ZADD", "zset", 450..750).await;
    assert_eq!(cluster.status(0).await["resyncs"]["rebuild"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_are_edited_only_after_last_member_is_upgraded() {
    let (mut cluster, _) = start_group(3).await;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    let mut stored = Manifest::load(&cluster.dir(0)).unwrap().unwrap();
    stored.attributes.insert("member_levels".to_owned(), r#"{"replica-3":2}"#.to_owned());
    stored.store(&cluster.dir(0)).unwrap();
    cluster.run(0).await;
    cluster.run(1).await;
    let mut client = lead(&cluster, 0).await;
    fill(&mut client, "ZADD", "zset", 0..450).await;
    assert!(!has_logged_edits(&cluster, 0));
    assert_eq!(cluster.status(0).await["min_release"], "0.3.0");
    cluster.run(2).await;
    assert_eq!(cluster.put(0, "joined?ack=all", "1").await.status, 200);
    client.expect(&[("ZADD zset 1 last", ":1")]).await;
    assert!(has_logged_edits(&cluster, 0));
    assert_eq!(cluster.status(0).await["min_release"], "0.4.0");
}

/// Follows `node` as an empty node of release 0.3.0. Returns the messages besides entries up to the first
/// heartbeat, or `None` if the stream ends before it.
async fn follow_as_release_0_3(cluster: &Cluster, node: usize) -> Option<Vec<FromPrimary>> {
    let group = cluster.config(node).replication.group;
    let head = Head::genesis(&group);
    let hello = Hello {
        group,
        member: "late".to_owned(),
        epoch: Epoch(0),
        birth: None,
        head,
        base: Index::ZERO,
        commit: Index::ZERO,
    };
    let frame = wire::encode(&FromReplica::Follow(hello));
    let body = stream::iter([Ok::<_, std::io::Error>(frame)]).chain(stream::pending());
    let request = http()
        .post(format!("{}/peer/v1/stream", cluster.peer[node].url))
        .header("x-quartet-process", r#"{"instance":1,"peer_url":"","level":2}"#)
        .body(reqwest::Body::wrap_stream(body));
    let mut response = request.send().await.ok()?;
    let mut buffer = BytesMut::new();
    let mut messages = Vec::new();
    loop {
        match wire::decode::<FromPrimary>(&mut buffer).unwrap() {
            None => buffer.extend_from_slice(&response.chunk().await.ok().flatten()?),
            Some(FromPrimary::Heartbeat { .. }) => return Some(messages),
            Some(FromPrimary::Entries { entries, .. }) => {
                assert!(entries.iter().all(|entry| entry.command[0] == 1), "0.3.0 reads format 1");
            }
            Some(message) => messages.push(message),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_follower_of_release_0_3_gets_snapshot_instead_of_edits() {
    let (cluster, mut client) = start_group(1).await;
    fill(&mut client, "ZADD", "zset", 0..450).await;
    assert!(has_logged_edits(&cluster, 0));
    let messages =
        eventually("the follower catches up", async || follow_as_release_0_3(&cluster, 0).await)
            .await;
    assert!(messages.iter().any(|message| matches!(message, FromPrimary::SnapshotEnd { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn edits_wait_for_release_0_3_at_end_of_follower_chain() {
    let (mut cluster, mut client) = start_group(1).await;
    let first = cluster.follow(0).await;
    let second = cluster.follow(first).await;
    let url = format!("{}/peer/v1/ask", cluster.peer[0].url);
    let group = cluster.config(0).replication.group;
    let survey =
        json!({ "group": group, "from": "test", "question": "standing", "wants_report": true });
    eventually("the primary knows of the follower", async || {
        follow_as_release_0_3(&cluster, second).await;
        let reply = send(http().post(&url).json(&survey)).await.json();
        reply["report"]["profile"]["has_follower_before_0_4"] == true
    })
    .await;
    fill(&mut client, "ZADD", "zset", 0..450).await;
    assert!(!has_logged_edits(&cluster, 0));
}

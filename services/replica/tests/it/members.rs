//! Changes of the members of a running group. No test edits the configuration of an existing node.

use std::cell::Cell;
use std::process::Command;
use std::time::Duration;

use chassis::testing::token_entry;
use replica::{Failover, Role};
use reqwest::{RequestBuilder, StatusCode};
use serde_json::{Value, json};
use testkit::{FakeEtcd, Link, Relay, eventually};

use crate::cluster_fixture::{ADMIN_TOKEN, Cluster, name};
use crate::redis_client::{RedisClient, prepare_cluster};
use crate::redis_pubsub::{next_message, subscribe};
use crate::support::{BufferedResponse, http, send, send_until_ok};
use crate::{lease, slots};

const MEMBERS: &str = "/v1/replication/members";

fn add_request(cluster: &Cluster, via: usize, node: usize) -> RequestBuilder {
    let url = &cluster.public[node].url;
    let member = json!({ "name": name(node), "url": url, "peer_url": cluster.peer[node].url });
    http().post(cluster.url(via, MEMBERS)).json(&member)
}

fn remove_request(cluster: &Cluster, via: usize, node: usize) -> RequestBuilder {
    http().delete(cluster.url(via, &format!("{MEMBERS}/{}", name(node))))
}

/// Retries a request until it gets `status`, because a stalled machine can interrupt the quorum.
async fn until_status(request: RequestBuilder, status: u16) -> BufferedResponse {
    let request = request.bearer_auth(ADMIN_TOKEN);
    eventually("the request gets its status", async || {
        let response = send(request.try_clone().unwrap()).await;
        if response.status == status { Ok(response) } else { Err(response.text().to_owned()) }
    })
    .await
}

async fn remove(cluster: &Cluster, via: usize, node: usize) -> Value {
    let request = remove_request(cluster, via, node).header("idempotency-key", name(node));
    until_status(request, 200).await.json()
}

async fn list(cluster: &Cluster, via: usize) -> Value {
    until_status(http().get(cluster.url(via, MEMBERS)), 200).await.json()
}

fn numbers(list: &Value) -> Vec<usize> {
    let members = list["members"].as_array().unwrap().iter();
    members.map(|member| lease::number(member["name"].as_str().unwrap())).collect()
}

/// Adds and starts a member that knows only `via`, and waits until it votes.
async fn join(cluster: &mut Cluster, via: usize) -> usize {
    let node = cluster.prepare_joiner(&[via]).await;
    until_status(add_request(cluster, via, node), 201).await;
    cluster.run(node).await;
    await_vote(cluster, node).await;
    node
}

async fn await_vote(cluster: &Cluster, node: usize) {
    eventually("the new member votes", async || {
        let list = list(cluster, node).await;
        let mut members = list["members"].as_array().unwrap().iter();
        let votes = members.any(|other| other["name"] == name(node) && other["role"] != "learner");
        if votes && list["primary"].is_string() { Ok(()) } else { Err(list.to_string()) }
    })
    .await;
    cluster.ready(node).await;
}

/// Waits until a write through `via` with `ack=all` reaches exactly `count` members.
async fn expect_voters(cluster: &Cluster, via: usize, count: u64) {
    eventually("all voters acknowledge a write", async || {
        let put = http().put(cluster.url(via, "/v1/kv/all?ack=all")).body("1");
        until_status(put, 200).await.json()["acked_by"] == count
    })
    .await;
}

/// Increments a counter at `url` until `work` is done. Returns its value. No increment may fail.
async fn under_writes(url: String, work: impl Future<Output = ()>) -> u64 {
    let is_done = Cell::new(false);
    let write = async {
        let client = http();
        let mut count: u64 = 0;
        while !is_done.get() {
            let response = send(client.post(&url).bearer_auth("writer")).await;
            count += 1;
            assert_eq!(response.json()["value"], count, "{}", response.text());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        count
    };
    let work = async {
        work.await;
        is_done.set(true);
    };
    tokio::join!(write, work).0
}

#[tokio::test]
async fn single_node_grows_to_three_under_writes_with_tokens_and_fails_over() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let admin = token_entry(ADMIN_TOKEN, "roles = ['admin']");
    let writer = token_entry("writer", "roles = ['read', 'write']");
    std::fs::write(file.path(), admin + &writer).unwrap();
    let tokens_file = file.path().to_str().unwrap().to_owned();
    let mut cluster = Cluster::start(1, move |config| {
        config.replication.failover = Failover::Manual;
        config.auth.tokens_file.clone_from(&tokens_file);
    })
    .await;
    for request in [add_request(&cluster, 0, 0), remove_request(&cluster, 0, 0)] {
        assert_eq!(send(request.bearer_auth("writer")).await.status, StatusCode::FORBIDDEN);
    }
    let url = cluster.url(0, "/v1/increment/count");
    let grow = Box::pin(async {
        join(&mut cluster, 0).await;
        join(&mut cluster, 1).await;
    });
    let count = under_writes(url, grow).await;
    expect_voters(&cluster, 2, 3).await;
    cluster.converged().await;

    cluster.kill(0).await;
    until_status(http().post(cluster.url(2, "/v1/replication/promote")), 200).await;
    let read = http().get(cluster.url(1, "/v1/kv/count?consistency=strong"));
    assert_eq!(until_status(read, 200).await.text(), count.to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grown_group_restarts_with_old_configurations() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    join(&mut cluster, 0).await;
    join(&mut cluster, 0).await;
    cluster.converged().await;
    for node in 0..3 {
        cluster.kill(node).await;
    }
    cluster.run(1).await;
    let own = list(&cluster, 1).await;
    assert_eq!(numbers(&own), [0, 1, 2]);
    assert!(own["primary"].is_null(), "{own}");
    cluster.run(2).await;
    cluster.run(0).await;
    expect_voters(&cluster, 2, 3).await;
    // A static primary has no successor.
    until_status(remove_request(&cluster, 1, 0), 409).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_static_primary_of_grown_group_is_replaced() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    join(&mut cluster, 0).await;
    join(&mut cluster, 0).await;
    expect_voters(&cluster, 0, 3).await;
    cluster.converged().await;
    cluster.kill(0).await;
    cluster.kill(1).await;
    cluster.run_with(1, |config| config.replication.role = Role::Primary).await.unwrap();
    assert_eq!(numbers(&remove(&cluster, 2, 0).await), [1, 2]);
    let new = join(&mut cluster, 1).await;
    assert_eq!(send_until_ok(http().get(cluster.url(new, "/v1/kv/all"))).await.text(), "1");
    expect_voters(&cluster, new, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_with_empty_disk_rejoins_after_its_configured_peers_are_gone() {
    let mut cluster =
        Cluster::start(1, |config| config.replication.failover = Failover::Manual).await;
    let wiped = join(&mut cluster, 0).await;
    let primary = join(&mut cluster, 0).await;
    cluster.promote(primary).await;
    join(&mut cluster, primary).await;
    remove(&cluster, primary, 0).await;
    cluster.kill(0).await;
    cluster.kill(wiped).await;
    std::fs::remove_dir_all(cluster.dir(wiped)).unwrap();
    cluster.run(wiped).await;
    cluster.ready(wiped).await;
    expect_voters(&cluster, wiped, 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_with_lease_grows_and_fails_over_by_itself() {
    let etcd = FakeEtcd::start().await;
    let url = etcd.url.clone();
    let mut cluster = Cluster::start(1, move |config| {
        config.replication.failover = Failover::Lease;
        config.replication.coordinator = vec![url.clone()];
    })
    .await;
    join(&mut cluster, 0).await;
    join(&mut cluster, 0).await;
    expect_voters(&cluster, 0, 3).await;
    cluster.converged().await;
    cluster.kill(0).await;
    send_until_ok(http().put(cluster.url(1, "/v1/kv/after"))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_member_is_replaced_at_new_address_and_group_fails_over() {
    let (mut cluster, _etcd) = lease::start(lease::SHORT_TTL).await;
    cluster.kill(2).await;
    let new = join(&mut cluster, 1).await;
    assert_eq!(numbers(&remove(&cluster, 1, 2).await), [0, 1, new]);
    expect_voters(&cluster, new, 3).await;
    cluster.promote(0).await;
    cluster.converged().await;
    cluster.kill(0).await;
    for node in [1, new] {
        send_until_ok(http().put(cluster.url(node, "/v1/kv/after"))).await;
    }
    assert_eq!(send_until_ok(http().get(cluster.url(new, "/v1/kv/all"))).await.text(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_starts_at_new_address_takes_part_in_next_election() {
    let (mut cluster, _) = Cluster::elected(3).await;
    cluster.promote(0).await;
    cluster.kill(2).await;
    std::fs::remove_dir_all(cluster.dir(2)).unwrap();
    // The old relays keep their ports from other tests.
    let _old_peer = std::mem::replace(&mut cluster.peer[2], Relay::start(None).await);
    let _old_public = std::mem::replace(&mut cluster.public[2], Relay::start(None).await);
    cluster.run(2).await;
    cluster.ready(2).await;
    expect_voters(&cluster, 0, 3).await;
    cluster.converged().await;
    cluster.kill(0).await;
    for (primary, other) in [(1, 2), (2, 1)] {
        cluster.promote(primary).await;
        send_until_ok(http().put(cluster.url(other, "/v1/kv/after"))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_client_url_is_corrected_before_member_votes() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    let node = cluster.prepare_joiner(&[0]).await;
    let wrong = Relay::start(None).await;
    let member =
        json!({ "name": name(node), "url": wrong.url, "peer_url": cluster.peer[node].url });
    until_status(add_request(&cluster, 0, node).json(&member), 201).await;
    cluster.run(node).await;
    await_vote(&cluster, node).await;
    assert_eq!(list(&cluster, 0).await["members"][1]["url"], cluster.public[node].url);
}

#[tokio::test]
async fn primary_is_removed_under_writes() {
    let (cluster, old) = Cluster::elected(3).await;
    let other = (old + 1) % 3;
    let removal = Box::pin(async {
        assert!(!numbers(&remove(&cluster, old, old).await).contains(&old));
    });
    under_writes(cluster.url(other, "/v1/increment/count"), removal).await;
    expect_voters(&cluster, other, 2).await;
    cluster.faulted(old, "not a member").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_and_paused_learners_delay_no_write_and_joiner_gets_snapshot() {
    let mut cluster = Cluster::start(1, |config| config.store.log_retention_bytes = 1 << 20).await;
    for key in 0..16 {
        cluster.put(0, &format!("old/{key}"), &"x".repeat(256 << 10)).await;
    }
    eventually("the log is compacted", async || {
        cluster.status(0).await["first_index"].as_u64() > Some(2)
    })
    .await;
    let dead = cluster.prepare_joiner(&[0]).await;
    let paused = cluster.prepare_joiner(&[0]).await;
    cluster.peer[0].set(Link::Paused);
    cluster.run(paused).await;
    for node in [dead, paused] {
        let added = until_status(add_request(&cluster, 0, node), 201).await;
        assert_eq!(added.json()["role"], "learner");
    }
    assert_eq!(cluster.put(0, "a?ack=all", "1").await.json()["acked_by"], 1);
    assert_eq!(cluster.status(0).await["learners"].as_array().unwrap().len(), 2);

    cluster.peer[0].set(Link::Open);
    await_vote(&cluster, paused).await;
    assert_ne!(cluster.status(paused).await["resyncs"]["snapshot"], 0);
    assert_eq!(numbers(&remove(&cluster, paused, dead).await), [0, paused]);
    expect_voters(&cluster, paused, 2).await;
    cluster.converged().await;
}

#[tokio::test]
async fn repeated_requests_change_members_once() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    let node = cluster.prepare_joiner(&[0]).await;
    let keyed = |request: RequestBuilder| request.header("idempotency-key", "add");
    let added = until_status(keyed(add_request(&cluster, 0, node)), 201).await;
    let before = list(&cluster, 0).await;
    assert_eq!(send(add_request(&cluster, 0, node)).await.status, StatusCode::CREATED);
    let taken = add_request(&cluster, 0, node).json(&json!({
        "name": "other", "url": cluster.public[node].url, "peer_url": cluster.peer[node].url
    }));
    assert_eq!(send(taken).await.code(), "conflict");
    let invalid = add_request(&cluster, 0, node).json(&json!({ "name": "other", "peer_url": "" }));
    assert_eq!(send(invalid).await.code(), "invalid-request");
    assert_eq!(send(keyed(remove_request(&cluster, 0, node))).await.code(), "idempotency-mismatch");
    assert_eq!(list(&cluster, 0).await["version"], before["version"]);

    let removed = remove(&cluster, 0, node).await;
    assert_eq!(send(remove_request(&cluster, 0, node)).await.code(), "member-not-found");
    assert_eq!(send(keyed(add_request(&cluster, 0, node))).await.body, added.body);
    assert_eq!(numbers(&list(&cluster, 0).await), [0]);
    until_status(add_request(&cluster, 0, node), 201).await;
    assert_eq!(remove(&cluster, 0, node).await, removed);
    assert_eq!(numbers(&list(&cluster, 0).await), [0, node]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_and_salvaged_nodes_drop_logged_members() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    join(&mut cluster, 0).await;
    expect_voters(&cluster, 0, 2).await;
    cluster.kill(1).await;
    cluster.kill(0).await;

    let mut salvaged = Cluster::prepare(1, |_| ()).await;
    let mut salvage = Command::new(env!("CARGO_BIN_EXE_quartet-replica"));
    salvage.args(["salvage", "--data-dir"]).arg(cluster.dir(0)).arg("--to").arg(salvaged.dir(0));
    let output = salvage.arg("--allow-incomplete").output().unwrap();
    salvaged.launch().await;
    assert_eq!(salvaged.get(0, "all").await.text(), "1", "{output:?}");
    expect_voters(&salvaged, 0, 1).await;

    cluster.run_forced(0).await.unwrap();
    expect_voters(&cluster, 0, 1).await;
    let new = join(&mut cluster, 0).await;
    assert_eq!(numbers(&list(&cluster, 0).await), [0, new]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sentinel_and_pubsub_follow_added_and_removed_members() {
    let mut cluster = prepare_cluster(1, "quorum").await;
    cluster.newer_settings["redis"]["advertise"] = json!("first:6379");
    cluster.launch().await;
    cluster.newer_settings["redis"]["advertise"] = json!("second:6379");
    join(&mut cluster, 0).await;
    cluster.promote(1).await;
    let await_reply = async |node: usize, command: &str, text: &str| {
        eventually(command, async || {
            let reply = RedisClient::of_node(&cluster, node).await.call(command).await;
            reply.is_some_and(|reply| reply.contains(text))
        })
        .await;
    };
    await_reply(0, "SENTINEL get-master-addr-by-name main", "second").await;
    await_reply(1, "SENTINEL replicas main", "first").await;
    // The publisher's node opens the link, to a primary that its configuration does not list.
    eventually("the primary has its bus", async || {
        cluster.status(1).await["pubsub"]["connected"] == true
    })
    .await;
    let mut subscriber = RedisClient::of_node(&cluster, 1).await;
    subscribe(&mut subscriber, "SUBSCRIBE news").await;
    await_reply(0, "PUBLISH news hello", ":0").await;
    assert_eq!(next_message(&mut subscriber).await.as_deref(), Some("news hello"));
    remove(&cluster, 1, 0).await;
    await_reply(1, "SENTINEL replicas main", "*0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_group_follows_complete_replacement_also_after_restart() {
    let [mut a, mut b] = slots::start(1, Failover::Manual).await;
    let new = join(&mut a, 0).await;
    let file = b.dir(0).join("group-members.json");
    eventually("the other group has stored the new member", async || {
        std::fs::read_to_string(&file).is_ok_and(|text| text.contains(&name(new)))
    })
    .await;
    let removal = http().delete(b.url(0, &format!("{MEMBERS}/{}?group=a", name(0))));
    let remaining = until_status(removal.header("idempotency-key", "k"), 200).await;
    assert_eq!(numbers(&remaining.json()), [new]);
    a.kill(0).await;
    send_until_ok(http().put(b.url(0, "/v1/kv/key")).body("1")).await;
    b.kill(0).await;
    b.run(0).await;
    assert_eq!(send_until_ok(http().get(b.url(0, "/v1/kv/key"))).await.text(), "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_node_that_lost_its_disk_does_not_continue_alone() {
    let mut cluster = Cluster::start(1, |_| ()).await;
    join(&mut cluster, 0).await;
    cluster.kill(0).await;
    std::fs::remove_dir_all(cluster.dir(0)).unwrap();
    cluster.run(0).await;
    let manifest = cluster.dir(0).join("manifest.json");
    eventually("the node has learned of its group", async || {
        std::fs::read_to_string(&manifest).unwrap().contains("listed_by")
    })
    .await;
    cluster.kill(0).await;
    let error = cluster.run_with(0, |_| ()).await.unwrap_err().to_string();
    assert!(error.contains("`replica-2` lists it as a member"), "{error}");
}

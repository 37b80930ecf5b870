//! Membership changes, leadership transfer and restore of a coordinator cluster, without loss of
//! acknowledged writes.

use std::fs;
use std::path::Path;
use std::process::ExitStatus;

use reqwest::Response;
use serde_json::{Value, json};
use testkit::{binary, eventually};
use tokio::process::Command;

use crate::load::Load;
use crate::node::{Node, joiner, leader_name, ok, trio, trio_with};

#[tokio::test(flavor = "multi_thread")]
async fn single_node_grows_to_three_and_shrinks_to_one_under_load() {
    let mut first = Node::start("coordinator").await;
    let load = write(&first);
    load.progress(20).await;

    let mut second = joiner("second", &[&first]);
    let added = add(&first, &second, "second").await;
    assert_eq!((&added["role"], &added["started"]), (&json!("learner"), &json!(false)));
    assert!(added["start"]["command"].as_str().unwrap().contains(&second.peer_url()));
    second.restart().await;
    promote(&second, "second").await;
    // etcd's API adds a voter directly. Here the member is promoted automatically once it has
    // caught up.
    let mut third = joiner("third", &[&first, &second]);
    third.spawn();
    let request = json!({ "peerURLs": [third.peer_url()] });
    let response = ok(second.post("/v3/cluster/member/add").json(&request)).await;
    let response: Value = response.json().await.unwrap();
    assert_eq!(response["members"].as_array().unwrap().len(), 3, "{response}");
    third.ready().await;
    eventually("the third member is a voter", || async {
        role(&third, "third").await != "learner"
    })
    .await;
    load.progress(20).await;
    let acknowledged = load.finish().await;
    await_agreement(&[&first, &second, &third]).await;

    let load = write(&second);
    for removed in [&mut third, &mut first] {
        load.progress(20).await;
        let path = format!("/v1/cluster/members/{}", removed.name());
        let remaining: Value =
            ok(second.client().delete(second.url(&path))).await.json().await.unwrap();
        let names: Vec<&str> = remaining["members"].as_array().unwrap().iter().map(name).collect();
        assert!(!names.contains(&removed.name()), "{remaining}");
        assert_exits(removed, "was removed from the cluster").await;
    }
    load.progress(20).await;
    let later = load.finish().await;
    for number in acknowledged.iter().chain(&later) {
        assert_eq!(read(&second, *number).await, number.to_string());
    }
    let last = second.client().delete(second.url("/v1/cluster/members/second"));
    assert_rejected(last.send().await.unwrap(), 409, "the last voter").await;
    second.kill().await;
    second.restart().await;
    assert_eq!(role(&second, "second").await, "leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_node_is_replaced_under_load() {
    let [one, two, mut dead] = trio().await;
    let load = write(&one);
    load.progress(20).await;
    dead.kill().await;
    eventually("the leader reports the member as unreachable", || async {
        let cluster = cluster(&one).await;
        let Some(leader) = [&one, &two].into_iter().find(|node| cluster["leader"] == node.name())
        else {
            return false;
        };
        member(&cluster_of(leader).await, dead.name())["reachable"] == json!(false)
    })
    .await;
    // Removing either live member would lose the quorum.
    let path = format!("/v1/cluster/members/{}", two.name());
    let unsafe_removal = one.client().delete(one.url(&path)).send().await.unwrap();
    assert_rejected(unsafe_removal, 412, "bring the unreachable members back").await;

    let path = format!("/v1/cluster/members/{}", dead.name());
    ok(one.client().delete(one.url(&path))).await;
    let mut new = joiner("coordinator-4", &[&one, &two]);
    add(&two, &new, "coordinator-4").await;
    new.restart().await;
    promote(&new, "coordinator-4").await;
    load.progress(20).await;
    let acknowledged = load.finish().await;
    await_agreement(&[&one, &two, &new]).await;
    for number in acknowledged {
        assert_eq!(read(&new, number).await, number.to_string());
    }
    // The removed node restarts with its old data and learns of its removal.
    dead.spawn();
    assert_exits(&mut dead, "was removed from the cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_leader_transfers_leadership() {
    let nodes = trio().await;
    ok(nodes[0].put("/v1/kv/before").body("kept")).await;
    let name = leader_name(&nodes[0]).await;
    let (removed, remaining): (Vec<Node>, Vec<Node>) =
        nodes.into_iter().partition(|node| node.name() == name);
    let path = format!("/v1/cluster/members/{name}");
    ok(remaining[0].client().delete(remaining[0].url(&path))).await;
    eventually("a new leader accepts writes", || async {
        let put = remaining[0].put("/v1/kv/after").body("kept").send().await;
        put.is_ok_and(|response| response.status().is_success())
    })
    .await;
    eventually("the follower lists two members", async || {
        cluster(&remaining[1]).await["members"].as_array().unwrap().len() == 2
    })
    .await;
    for mut removed in removed {
        assert_exits(&mut removed, "was removed from the cluster").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_is_transferred_to_requested_member() {
    let nodes = trio().await;
    for to in ["coordinator-1", "coordinator-2", "coordinator-3"] {
        let request = json!({ "to": to });
        let response = ok(nodes[0].post("/v1/cluster/transfer").json(&request)).await;
        let response: Value = response.json().await.unwrap();
        assert_eq!(response["leader"], json!(to));
        ok(nodes[1].put("/v1/kv/key").body(to)).await;
    }
    let one = member(&cluster(&nodes[0]).await, "coordinator-1")["id"].clone();
    let body = json!({ "targetID": one });
    ok(nodes[1].post("/v3/maintenance/transfer-leadership").json(&body)).await;
    eventually("the target is the leader", || async {
        cluster(&nodes[1]).await["leader"] == json!("coordinator-1")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn joining_node_reports_what_it_waits_for() {
    let first = Node::start("coordinator").await;
    let mut newcomer = joiner("second", &[&first]);
    let settings = newcomer.settings().replace("[cluster]\n", "[cluster]\ntoken = \"other\"\n");
    let right = newcomer.settings().to_owned();
    newcomer.set_settings(settings);
    newcomer.spawn();
    await_unready(&newcomer, "compare cluster.token on both nodes").await;
    newcomer.kill().await;

    newcomer.set_settings(right);
    newcomer.spawn();
    await_unready(&newcomer, "has not been added to the cluster yet; send this request").await;
    eventually("the reason is logged", || async {
        newcomer.log().contains("has not been added to the cluster yet")
    })
    .await;
    // A member that never starts does not block writes and can be removed.
    let never = joiner("never", &[&first]);
    add(&first, &never, "never").await;
    ok(first.put("/v1/kv/key").body("value")).await;
    ok(first.client().delete(first.url("/v1/cluster/members/never"))).await;
    add(&first, &newcomer, "second").await;
    newcomer.ready().await;
    assert_eq!(ok(newcomer.get("/v1/kv/key")).await.text().await.unwrap(), "value");

    // Without its data, the node is no longer the same member.
    promote(&first, "second").await;
    newcomer.kill().await;
    fs::remove_dir_all(newcomer.data_dir()).unwrap();
    // A two-member cluster has no quorum without it, so no leader can readmit it.
    newcomer.spawn();
    await_unready(&newcomer, "the cluster has no leader").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_member_must_be_removed_and_added_again() {
    let [one, two, three] = trio().await;
    let mut fourth = joiner("fourth", &[&one, &two]);
    add(&one, &fourth, "fourth").await;
    fourth.restart().await;
    promote(&one, "fourth").await;
    fourth.kill().await;
    fs::remove_dir_all(fourth.data_dir()).unwrap();
    fourth.spawn();
    assert_exits(&mut fourth, "a different data directory").await;
    // Follow the error's advice: remove the member and add it as a new one.
    ok(one.client().delete(one.url("/v1/cluster/members/fourth"))).await;
    add(&two, &fourth, "fourth").await;
    fourth.restart().await;
    promote(&three, "fourth").await;
    await_agreement(&[&one, &two, &three, &fourth]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_behind_compacted_log_gets_snapshot() {
    let [one, two, mut late] = trio_with("snapshot_entries = 50\n").await;
    ok(one.put("/v1/kv/early").body("kept")).await;
    late.kill().await;
    let load = write(&one);
    load.progress(500).await;
    late.restart().await;
    // The member catches up while writes continue, and compacts its own log meanwhile.
    load.progress(300).await;
    let acknowledged = load.finish().await;
    await_agreement(&[&one, &two, &late]).await;
    let metrics = ok(late.get("/metrics")).await.text().await.unwrap();
    assert!(metric_sum(&metrics, "snapshot_received_bytes") > 0, "{metrics}");
    for number in acknowledged {
        assert_eq!(read(&late, number).await, number.to_string());
    }
    // The installed snapshot and later entries survive a crash.
    late.kill().await;
    late.restart().await;
    await_agreement(&[&one, &two, &late]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_restores_to_new_three_member_cluster() {
    let old = Node::start("coordinator").await;
    ok(old.put("/v1/kv/key").body("kept")).await;
    let backup = ok(old.get("/v1/snapshot")).await.bytes().await.unwrap();
    let old_id = cluster(&old).await["cluster_id"].clone();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup");
    fs::write(&file, backup).unwrap();

    let mut nodes = ["one", "two", "three"].map(Node::coordinator);
    let list: Vec<String> =
        nodes.iter().map(|node| format!("{}={}", node.name(), node.peer_url())).collect();
    for node in &mut nodes {
        let status = restore(&file, node, &list.join(",")).await;
        assert!(status.success());
        node.spawn();
    }
    for node in &mut nodes {
        node.ready().await;
    }
    await_agreement(&[&nodes[0], &nodes[1], &nodes[2]]).await;
    for node in &nodes {
        assert_eq!(ok(node.get("/v1/kv/key")).await.text().await.unwrap(), "kept");
        let new = cluster(node).await;
        assert_ne!(new["cluster_id"], old_id);
        assert_eq!(new["members"].as_array().unwrap().len(), 3, "{new}");
    }
    // A restored cluster tolerates a member crash like any other.
    nodes[0].kill().await;
    eventually("the other members accept writes", || {
        let put = nodes[1].put("/v1/kv/key").body("new");
        async { put.send().await.is_ok_and(|response| response.status().is_success()) }
    })
    .await;
    nodes[0].restart().await;
    assert_eq!(ok(nodes[0].get("/v1/kv/key")).await.text().await.unwrap(), "new");
    await_agreement(&[&nodes[0], &nodes[1], &nodes[2]]).await;
    // A member that lost its data cannot rejoin by restoring the backup again.
    nodes[2].kill().await;
    fs::remove_dir_all(nodes[2].data_dir()).unwrap();
    assert!(restore(&file, &nodes[2], &list.join(",")).await.success());
    nodes[2].spawn();
    assert_exits(&mut nodes[2], "does not hold the data of member").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_restored_from_different_backups_do_not_bootstrap() {
    let old = Node::start("coordinator").await;
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = ["one", "two"].map(Node::coordinator);
    let list: Vec<String> =
        nodes.iter().map(|node| format!("{}={}", node.name(), node.peer_url())).collect();
    for (number, node) in nodes.iter().enumerate() {
        ok(old.put("/v1/kv/key").body(number.to_string())).await;
        let backup = ok(old.get("/v1/snapshot")).await.bytes().await.unwrap();
        let file = directory.path().join(number.to_string());
        fs::write(&file, backup).unwrap();
        assert!(restore(&file, node, &list.join(",")).await.success());
    }
    nodes.iter_mut().for_each(Node::spawn);
    // The first node to detect the mismatch exits.
    let [one, two] = &mut nodes;
    let (status, first) = tokio::select! {
        status = one.exit() => (status, 0),
        status = two.exit() => (status, 1),
    };
    assert!(!status.success());
    let log = nodes[first].log();
    assert!(log.contains("have different initial data"), "{log}");
}

/// Restores `backup` into the data directory of one member of a new cluster.
async fn restore(backup: &Path, node: &Node, members: &str) -> ExitStatus {
    let restore = Command::new(binary("quartet-coordinator"))
        .arg("restore")
        .arg("--from")
        .arg(backup)
        .arg("--data-dir")
        .arg(node.data_dir())
        .args(["--name", node.name(), "--initial-cluster", members])
        .kill_on_drop(true)
        .status();
    restore.await.expect("the command runs")
}

/// Sums all series whose line contains `name`.
fn metric_sum(metrics: &str, name: &str) -> u64 {
    let lines = metrics.lines().filter(|line| line.contains(name) && !line.starts_with('#'));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>() as u64
}

fn write(node: &Node) -> Load {
    let client = node.client().clone();
    let url = node.url("/v1/kv/load/");
    Load::start(move |number| client.put(format!("{url}{number}")).body(number.to_string()))
}

async fn read(node: &Node, number: u64) -> String {
    ok(node.get(&format!("/v1/kv/load/{number}"))).await.text().await.unwrap()
}

async fn add(via: &Node, new: &Node, name: &str) -> Value {
    let request = json!({ "name": name, "peer_url": new.peer_url() });
    ok(via.post("/v1/cluster/members").json(&request)).await.json().await.unwrap()
}

/// Promotes a learner. The leader rejects that until the learner has caught up.
async fn promote(via: &Node, name: &str) {
    eventually("the learner is promoted", async || {
        let response =
            via.post(&format!("/v1/cluster/members/{name}/promote")).send().await.unwrap();
        match response.status().as_u16() {
            200 => Ok(()),
            412 | 503 => Err(response.text().await.unwrap()),
            status => panic!("{status}: {}", response.text().await.unwrap()),
        }
    })
    .await;
}

async fn cluster(node: &Node) -> Value {
    cluster_of(node).await
}

async fn cluster_of(node: &Node) -> Value {
    ok(node.get("/v1/cluster")).await.json().await.unwrap()
}

fn name(member: &Value) -> &str {
    member["name"].as_str().unwrap()
}

fn member<'a>(cluster: &'a Value, member_name: &str) -> &'a Value {
    let members = cluster["members"].as_array().unwrap();
    members.iter().find(|member| name(member) == member_name).unwrap_or(&Value::Null)
}

async fn role(node: &Node, member_name: &str) -> String {
    let cluster = cluster(node).await;
    member(&cluster, member_name)["role"].as_str().unwrap_or_default().to_owned()
}

/// Waits until all nodes have the same revision and hash.
async fn await_agreement(nodes: &[&Node]) {
    eventually("all members have the same hash", || async {
        let mut hashes = Vec::new();
        for node in nodes {
            let hash = node.post("/v3/maintenance/hash").body("{}").send().await.unwrap();
            if !hash.status().is_success() {
                return false;
            }
            let hash: Value = hash.json().await.unwrap();
            hashes.push((hash["header"]["revision"].clone(), hash["hash"].clone()));
        }
        let revisions_agree = hashes.iter().all(|(revision, _)| *revision == hashes[0].0);
        let all_agree = hashes.iter().all(|hash| *hash == hashes[0]);
        all_agree && revisions_agree
    })
    .await;
}

async fn assert_rejected(response: Response, status: u16, reason: &str) {
    assert_eq!(response.status().as_u16(), status);
    let problem: Value = response.json().await.unwrap();
    assert!(problem["detail"].as_str().unwrap().contains(reason), "{problem}");
}

/// Asserts that the node exits with an error and logs `reason`.
async fn assert_exits(node: &mut Node, reason: &str) {
    let status = node.exit().await;
    assert!(!status.success(), "{status}");
    assert!(node.log().contains(reason), "{}", node.log());
}

/// Waits until the node is alive but not ready, and `/readyz` reports `reason`.
async fn await_unready(node: &Node, reason: &str) {
    eventually(reason, || async {
        let Ok(response) = node.get("/readyz?verbose").send().await else { return false };
        response.status() == 503 && response.text().await.is_ok_and(|text| text.contains(reason))
    })
    .await;
}

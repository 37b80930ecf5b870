//! Clusters in which each broker restores its own share.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use simulator::World;

use super::{SNAPSHOT, payloads, restore_with};
use crate::cluster_fixture::{Cluster, all_up};
use crate::cluster_node::Node;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::simulated_disk::copy_data_dir;

/// Restores and starts `count` brokers. Also returns the output of each restore.
pub(super) async fn start_shares(
    world: &World,
    backup: &[u8],
    count: usize,
    options: &[&str],
) -> (Cluster, Vec<String>) {
    let nodes: Vec<_> = (1..=count).map(|number| Node::simulated(world, number)).collect();
    let members: Vec<_> =
        nodes.iter().map(|node| format!("{}={}", node.name, node.peer_url())).collect();
    let members = members.join(",");
    let mut reports = Vec::new();
    for node in &nodes {
        let dir = tempfile::tempdir().unwrap();
        let mut arguments =
            vec!["--name", node.name.as_str(), "--initial-cluster", members.as_str()];
        arguments.extend_from_slice(options);
        reports.push(restore_with(backup, dir.path(), &arguments).unwrap());
        copy_data_dir(dir.path(), &node.machine().disk(), node.data_dir());
    }
    (Cluster::start_nodes(world, nodes).await, reports)
}

async fn into_backup(cluster: Cluster) -> Vec<u8> {
    let response = cluster.request(0, Method::GET, SNAPSHOT).send_when_available().await;
    let backup = response.bytes().await.unwrap().to_vec();
    cluster.stop().await;
    backup
}

#[test]
fn four_brokers_restore_their_shares_and_survive_loss_of_one() {
    const QUEUES: [&str; 4] = ["a", "b", "c", "d"];
    simulator::test(async |world| {
        let old = Cluster::start_sized(&world, 1).await;
        for queue in QUEUES {
            old.put(0, &format!("/v1/queues/{queue}"), json!({})).await;
            old.send_retrying(0, &format!("/v1/queues/{queue}/messages"), queue).await;
        }
        let (mut new, reports) = start_shares(&world, &into_backup(old).await, 4, &[]).await;
        for report in reports {
            assert!(report.contains("this broker has 3 of 4 groups"), "{report}");
        }
        new.nodes[0].kill().await;
        for queue in QUEUES {
            new.send_retrying(1, &format!("/v1/queues/{queue}/messages"), "new").await;
        }
        new.nodes[0].start().await;
        for queue in QUEUES {
            let peek = format!("/v1/queues/{queue}/peek");
            new.until(0, &peek, |page| payloads(page) == [queue, "new"]).await;
        }
        new.stop().await;
    });
}

#[test]
fn restored_broker_is_drained_before_first_snapshot_of_its_groups() {
    const QUEUES: [&str; 4] = ["a", "b", "c", "d"];
    simulator::test(async |world| {
        let old = Cluster::start_sized(&world, 1).await;
        for queue in QUEUES {
            old.put(0, &format!("/v1/queues/{queue}"), json!({})).await;
            old.send_retrying(0, &format!("/v1/queues/{queue}/messages"), queue).await;
        }
        let (mut new, _) = start_shares(&world, &into_backup(old).await, 4, &[]).await;
        new.until(0, "/v1/cluster", |view| all_up(view, 4)).await;
        new.post(0, "/v1/cluster/members/b4/drain", json!({})).await;
        let is_drained = |view: &Value| {
            let mut brokers = view["brokers"].as_array().unwrap().iter();
            view["moving"] == 0
                && brokers.any(|broker| broker["name"] == "b4" && broker["replicas"] == 0)
        };
        new.until(0, "/v1/cluster", is_drained).await;
        for node in 0..3 {
            new.nodes[node].kill().await;
            let survivor = (node + 1) % 3;
            for queue in QUEUES {
                let peek = format!("/v1/queues/{queue}/peek");
                new.until(survivor, &peek, |page| payloads(page) == [queue]).await;
            }
            new.nodes[node].start().await;
        }
        new.stop().await;
    });
}

#[test]
fn suspended_shares_keep_expired_message_through_failover_until_resumed() {
    const READ: &str = "/v1/topics/t/messages?from=earliest";
    simulator::test(async |world| {
        let old = Cluster::start_sized(&world, 1).await;
        old.put(0, "/v1/topics/t", json!({ "retention": { "seconds": 30 } })).await;
        old.send_retrying(0, "/v1/topics/t/messages", "old").await;
        let backup = into_backup(old).await;
        tokio::time::sleep(Duration::from_secs(31)).await;

        let (mut new, _) = start_shares(&world, &backup, 3, &["--suspend=retention"]).await;
        let leader = new.leader_of_topic(0, "t").await;
        let survivor = (leader + 1) % 3;
        new.nodes[leader].kill().await;
        new.send_retrying(survivor, "/v1/topics/t/messages", "new").await;
        new.until(survivor, READ, |page| payloads(page) == ["old", "new"]).await;
        send_idempotent(new.request(survivor, Method::POST, "/v1/cluster/resume/all")).await;
        new.until(survivor, READ, |page| payloads(page) == ["new"]).await;
        new.send_retrying(survivor, "/v1/topics/t/messages", "resumed").await;
        new.until(survivor, READ, |page| payloads(page) == ["new", "resumed"]).await;
        new.stop().await;
    });
}

//! The `redelivered` flag, and the messages in flight, when a queue's leader changes as planned.

use std::cell::Cell;
use std::time::Duration;

use amqp::method::*;
use broker_testkit::cluster_fixture::Cluster;
use broker_testkit::cluster_node::Node;
use futures_util::future::join_all;
use serde_json::json;
use simulator::{Link, World};
use tokio::time::{sleep, timeout};

use crate::client::*;
use crate::cluster::{connect, start_brokers};

/// Starts brokers with three messages in the queue `jobs`. Returns its leader too.
async fn start_with_jobs(world: &World, count: usize) -> (Cluster, usize) {
    let cluster = start_brokers(world, count).await;
    let mut publisher = connect(&cluster.nodes[0]).await;
    publisher.declare(durable("jobs")).await;
    let leader = cluster.leader_of(0, "jobs").await;
    for _ in 0..3 {
        publisher.send_to("jobs", "job").await;
    }
    publisher.close().await;
    (cluster, leader)
}

async fn flags(broker: &Node) -> Vec<bool> {
    let mut worker = connect(broker).await;
    worker.call(consumer("jobs")).await;
    let mut flags = Vec::new();
    for _ in 0..3 {
        flags.push(worker.delivery().await.redelivered);
    }
    flags
}

#[test]
fn restart_of_leader_flags_only_sent_message() {
    for count in [1, 3] {
        simulator::test(async |world| {
            let (mut cluster, leader) = start_with_jobs(&world, count).await;
            let mut worker = connect(&cluster.nodes[leader]).await;
            worker.call(prefetch(1)).await;
            worker.call(consumer("jobs")).await;
            worker.delivery().await;
            for node in (0..count).cycle().skip(leader).take(3) {
                cluster.nodes[node].stop().await;
                cluster.nodes[node].start().await;
                cluster.until(node, "/v1/queues/jobs", |_| true).await;
                sleep(Duration::from_secs(1)).await;
            }
            assert_eq!(flags(&cluster.nodes[leader]).await, [true, false, false]);
        });
    }
}

#[test]
fn restart_of_whole_cluster_flags_nothing() {
    simulator::test(async |world| {
        let (mut cluster, _) = start_with_jobs(&world, 3).await;
        join_all(cluster.nodes.iter_mut().map(Node::stop)).await;
        join_all(cluster.nodes.iter_mut().map(Node::start)).await;
        cluster.until(0, "/v1/queues/jobs", |_| true).await;
        assert_eq!(flags(&cluster.nodes[0]).await, [false; 3]);
    });
}

#[test]
fn return_to_preferred_leader_and_its_drain_flag_nothing() {
    simulator::test(async |world| {
        let (mut cluster, leader) = start_with_jobs(&world, 4).await;
        let other = (leader + 1) % 4;
        cluster.nodes[leader].stop().await;
        cluster.nodes[leader].start().await;
        sleep(Duration::from_secs(30)).await;
        assert_eq!(cluster.leader_of(other, "jobs").await, leader);
        let name = cluster.nodes[leader].name.as_str();
        cluster.post(other, &format!("/v1/cluster/members/{name}/drain"), json!({})).await;
        cluster
            .until(other, "/v1/queues/jobs", |queue| !queue["placement"].to_string().contains(name))
            .await;
        assert_eq!(flags(&cluster.nodes[other]).await, [false; 3]);
    });
}

#[test]
fn crash_after_handover_flags_unlogged_delivery() {
    simulator::test(async |world| {
        let (mut cluster, leader) = start_with_jobs(&world, 3).await;
        let successor = (leader + 1) % 3;
        let transfer = json!({ "queue": "jobs", "to": cluster.nodes[successor].name });
        cluster.post(0, "/v1/cluster/transfer", transfer).await;
        let mut worker = connect(&cluster.nodes[successor]).await;
        worker.call(consumer("jobs")).await;
        assert!(!worker.delivery().await.redelivered);
        cluster.nodes[successor].kill().await;
        assert_eq!(flags(&cluster.nodes[leader]).await, [true; 3]);
    });
}

#[test]
fn consumer_at_other_broker_receives_each_message_once_and_in_order() {
    const WINDOW: u64 = 8;
    const MAX_PAUSE: Duration = Duration::from_millis(500);
    simulator::test(async |world| {
        let mut cluster = start_brokers(&world, 3).await;
        let link = Link { delay: Duration::from_millis(2), ..Link::LAN };
        cluster.set_links(link, link);
        let mut publisher = connect(&cluster.nodes[0]).await;
        publisher.declare(durable("jobs")).await;
        publisher.call(ConfirmSelect::default()).await;
        let mut worker = connect(&cluster.nodes[0]).await;
        worker.call(prefetch(3)).await;
        worker.call(consumer("jobs")).await;
        let is_running = Cell::new(true);
        let load = async {
            let mut sent = 0;
            while is_running.get() {
                let numbers = sent + 1..=sent + WINDOW;
                sent += WINDOW;
                for number in numbers.clone() {
                    publisher.send_to("jobs", number.to_string()).await;
                }
                for number in numbers.clone() {
                    let message = timeout(MAX_PAUSE, worker.delivery()).await.unwrap();
                    assert_eq!(message.body, number.to_string());
                    assert!(!message.redelivered, "{message:?}");
                    worker.ack(message.tag).await;
                }
                assert!(publisher.confirms(numbers).await.into_iter().all(|is_ack| is_ack));
            }
        };
        let restarts = async {
            for node in [1, 2, 1, 2] {
                let transfer = json!({ "queue": "jobs", "to": cluster.nodes[node].name });
                cluster.post(0, "/v1/cluster/transfer", transfer).await;
                sleep(Duration::from_millis(200)).await;
                cluster.nodes[node].stop().await;
                cluster.nodes[node].start().await;
                cluster.until(3 - node, "/v1/node/safe-to-stop", |_| true).await;
            }
            is_running.set(false);
        };
        tokio::join!(load, restarts);
        worker.close().await;
        assert_eq!(cluster.get(0, "/v1/queues/jobs").await["stats"]["messages"], 0);
    });
}

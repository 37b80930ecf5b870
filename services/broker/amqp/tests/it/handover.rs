//! The `redelivered` flag, and the messages in flight, when a queue's leader changes as planned.

use std::cell::Cell;
use std::time::Duration;

use amqp::FieldTable;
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
fn leader_that_stops_after_its_followers_flags_only_sent_message() {
    simulator::test(async |world| {
        let (mut cluster, leader) = start_with_jobs(&world, 3).await;
        let mut worker = connect(&cluster.nodes[leader]).await;
        worker.get("jobs").await.unwrap();
        worker.close().await;
        for step in 1..=3 {
            cluster.nodes[(leader + step) % 3].stop().await;
            sleep(Duration::from_secs(5)).await;
        }
        join_all(cluster.nodes.iter_mut().map(Node::start)).await;
        cluster.until(0, "/v1/queues/jobs", |_| true).await;
        assert_eq!(flags(&cluster.nodes[0]).await, [true, false, false]);
    });
}

#[test]
fn deliveries_resume_when_follower_restores_majority() {
    simulator::test(async |world| {
        let (mut cluster, leader) = start_with_jobs(&world, 3).await;
        cluster.nodes[(leader + 1) % 3].stop().await;
        sleep(Duration::from_secs(5)).await;
        cluster.nodes[(leader + 2) % 3].stop().await;
        cluster.nodes[(leader + 2) % 3].start().await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(flags(&cluster.nodes[leader]).await, [false; 3]);
    });
}

/// The delays start the shutdown before and after the steps of the deletion.
#[test]
fn queue_recreated_during_handover_delivers_only_new_message() {
    for delay_ms in [0, 10, 30] {
        simulator::test(async |world| {
            let (mut cluster, leader) = start_with_jobs(&world, 3).await;
            let link = Link { delay: Duration::from_millis(2), ..Link::LAN };
            cluster.set_links(link, link);
            let mut client = connect(&cluster.nodes[(leader + 1) % 3]).await;
            let recreate = async {
                client.call(QueueDelete { queue: "jobs".into(), ..QueueDelete::default() }).await;
                client.declare(durable("jobs")).await;
            };
            let stop = async {
                sleep(Duration::from_millis(delay_ms)).await;
                cluster.nodes[leader].stop().await;
            };
            tokio::join!(recreate, stop);
            client.call(consumer("jobs")).await;
            client.send_to("jobs", "new").await;
            let message = client.delivery().await;
            assert!(message.body == "new" && !message.redelivered, "{message:?}");
        });
    }
}

#[test]
fn expiring_queue_survives_handover_and_expires_after_its_consumer_leaves() {
    simulator::test(async |world| {
        let mut cluster = start_brokers(&world, 3).await;
        let mut worker = connect(&cluster.nodes[0]).await;
        let arguments = FieldTable::new().with("x-expires", 2_000);
        worker.declare(QueueDeclare { arguments, ..durable("jobs") }).await;
        worker.call(consumer("jobs")).await;
        let transfer = json!({ "queue": "jobs", "to": cluster.nodes[1].name });
        cluster.post(0, "/v1/cluster/transfer", transfer).await;
        cluster.nodes[1].stop().await;
        sleep(Duration::from_secs(15)).await;
        worker.send_to("jobs", "job").await;
        assert!(!worker.delivery().await.redelivered);
        worker.close().await;
        cluster.nodes[1].start().await;
        cluster.until(0, "/v1/cluster/groups", |list| !list.to_string().contains("jobs")).await;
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

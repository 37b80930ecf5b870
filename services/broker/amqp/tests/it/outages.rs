//! The queues and replies of clients whose broker is paused, partitioned or dead.

use std::time::Duration;

use amqp::method::*;
use amqp::{FieldTable, Properties};
use broker_testkit::cluster_fixture::Cluster;
use tokio::time::{sleep, timeout};

use crate::client::*;
use crate::cluster::{connect, start_cluster};

const TEMPORARY_QUEUES: usize = 7;

/// Consumes from queues of each lifetime. Each broker leads an auto-delete and an expiring one.
async fn subscribe(client: &mut Client) {
    for number in 0..TEMPORARY_QUEUES {
        let name = format!("events-{number}");
        let declaration = match number {
            0..3 => QueueDeclare { auto_delete: true, ..durable(&name) },
            3..6 => QueueDeclare {
                arguments: FieldTable::new().with("x-expires", 2_000),
                ..durable(&name)
            },
            _ => exclusive(&name),
        };
        client.declare(declaration).await;
        client.call(binding("amq.fanout", "", &name)).await;
        client
            .call(BasicConsume {
                no_ack: true,
                consumer_tag: name.as_str().into(),
                ..consumer(&name)
            })
            .await;
    }
}

async fn assert_subscribed(publisher: &mut Client, subscriber: &mut Client) {
    publisher.publish(route("amq.fanout", ""), &Properties::default(), b"event").await;
    for _ in 0..TEMPORARY_QUEUES {
        assert_eq!(subscriber.delivery().await.body, "event");
    }
}

async fn count_queues(cluster: &Cluster) -> usize {
    let view = cluster.get(1, "/v1/cluster/groups").await;
    view["groups"].as_array().unwrap().iter().filter(|group| group["queue"].is_string()).count()
}

async fn wait(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

#[test]
fn temporary_queues_survive_pause_of_any_broker() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world).await;
        let mut subscriber = connect(&cluster.nodes[0]).await;
        let mut publisher = connect(&cluster.nodes[1]).await;
        subscribe(&mut subscriber).await;
        wait(12).await;
        for (paused, seconds) in [(0, 8), (0, 40), (1, 20), (2, 20)] {
            cluster.nodes[paused].machine().pause();
            wait(seconds).await;
            cluster.nodes[paused].machine().resume();
            wait(10).await;
            assert_eq!(count_queues(&cluster).await, TEMPORARY_QUEUES);
            assert_subscribed(&mut publisher, &mut subscriber).await;
        }
    });
}

#[test]
fn long_pause_deletes_temporary_queues_and_closes_connections() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world).await;
        let mut subscriber = connect(&cluster.nodes[0]).await;
        let mut without_exclusive_queue = connect(&cluster.nodes[0]).await;
        subscribe(&mut subscriber).await;
        cluster.nodes[0].machine().pause();
        wait(80).await;
        assert_eq!(count_queues(&cluster).await, 0);
        cluster.nodes[0].machine().resume();
        assert_eq!(without_exclusive_queue.closed().await.code, 320);
    });
}

#[test]
fn temporary_queues_of_killed_broker_are_deleted_without_long_wait() {
    simulator::test(async |world| {
        let mut cluster = start_cluster(&world).await;
        let mut subscriber = connect(&cluster.nodes[0]).await;
        subscribe(&mut subscriber).await;
        cluster.nodes[0].kill().await;
        wait(22).await;
        assert_eq!(count_queues(&cluster).await, 0);
    });
}

#[test]
fn client_of_any_partitioned_broker_works_elsewhere_within_15_seconds() {
    for isolated in 0..3 {
        simulator::test(async |world| {
            let cluster = start_cluster(&world).await;
            let other = &cluster.nodes[(isolated + 1) % 3];
            let mut subscriber = connect(&cluster.nodes[isolated]).await;
            subscribe(&mut subscriber).await;
            let start = world.now();
            cluster.isolate(isolated);
            assert_eq!(subscriber.closed().await.code, 320);
            let closed_after = world.now() - start;
            let mut subscriber = connect(other).await;
            subscribe(&mut subscriber).await;
            assert_subscribed(&mut connect(other).await, &mut subscriber).await;
            let outage = world.now() - start;
            assert!(outage < Duration::from_secs(15), "{outage:?}, closed after {closed_after:?}");
        });
    }
}

#[test]
fn declaration_during_short_partition_does_not_take_exclusive_queue() {
    simulator::test(async |world| {
        let cluster = start_cluster(&world).await;
        let mut owner = connect(&cluster.nodes[0]).await;
        let mut rival = connect(&cluster.nodes[1]).await;
        owner.declare(exclusive("private")).await;
        cluster.isolate(0);
        wait(3).await;
        rival.send(exclusive("private")).await;
        wait(3).await;
        world.heal();
        assert_eq!(rival.closed().await.code, 405);
        assert_eq!(owner.ready("private").await, 0);
    });
}

#[test]
fn direct_replies_wait_for_paused_broker_without_delaying_responder() {
    simulator::test(async |world| {
        const REPLY_TO: &str = "amq.rabbitmq.reply-to";
        const REPLIES: u64 = 300;
        let cluster = start_cluster(&world).await;
        let mut server = connect(&cluster.nodes[0]).await;
        server.call(ConfirmSelect::default()).await;
        server.declare(durable("rpc")).await;
        server.call(consumer("rpc")).await;
        let mut client = connect(&cluster.nodes[1]).await;
        client.call(BasicConsume { no_ack: true, ..consumer(REPLY_TO) }).await;
        let mut request = Properties::default();
        request.reply_to = Some(REPLY_TO.into());
        client.publish(route("", "rpc"), &request, b"ping").await;
        let address = server.delivery().await.properties.reply_to.unwrap().to_string();

        cluster.nodes[1].machine().pause();
        wait(4).await;
        for number in 0..REPLIES {
            server.send_to(&address, number.to_string()).await;
        }
        let confirms = timeout(Duration::from_secs(1), server.confirms(1..=REPLIES)).await.unwrap();
        assert!(confirms.into_iter().all(|is_ack| is_ack));
        wait(8).await;
        cluster.nodes[1].machine().resume();
        for number in 0..REPLIES {
            assert_eq!(client.delivery().await.body, number.to_string());
        }
    });
}

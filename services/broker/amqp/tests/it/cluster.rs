//! Clients on different brokers of a cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use amqp::Properties;
use amqp::method::*;
use broker_testkit::cluster_fixture::Cluster;
use broker_testkit::cluster_node::Node;
use chassis::testing::token_entry;
use serde_json::json;
use simulator::World;

use crate::brokers::ADMIN;
use crate::client::*;

fn listener_address(broker: &Node) -> SocketAddr {
    broker.machine().address(5672)
}

pub(crate) async fn start_cluster(world: &World) -> Cluster {
    start_brokers(world, 3).await
}

pub(crate) async fn start_brokers(world: &World, count: usize) -> Cluster {
    Cluster::start_prepared(world, count, |broker| {
        broker.settings = Some(json!({ "amqp": { "listen": [listener_address(broker)] } }));
    })
    .await
}

/// Starts three brokers with [`ADMIN`] and these entries of a tokens file.
pub(crate) async fn start_with_tokens(world: &World, entries: &str) -> Cluster {
    Cluster::start_prepared(world, 3, |broker| {
        broker.settings = Some(json!({ "amqp": { "listen": [listener_address(broker)] } }));
        broker.set_tokens(&(token_entry(ADMIN, "roles = ['admin']") + entries));
    })
    .await
}

pub(crate) async fn connect(broker: &Node) -> Client {
    connect_as(broker, ADMIN).await
}

pub(crate) async fn connect_as(broker: &Node, token: &str) -> Client {
    let handshake = Handshake { token, ..Handshake::default() };
    Client::connect(listener_address(broker), handshake).await.unwrap()
}

#[test]
fn confirmed_binding_applies_on_every_broker_and_exclusive_name_moves() {
    simulator::test(async |world| {
        let brokers = start_cluster(&world).await.nodes;
        let mut publisher = connect(&brokers[0]).await;
        publisher.call(ConfirmSelect::default()).await;
        publisher.declare(durable("audit")).await;
        publisher.call(binding("amq.fanout", "", "audit")).await;
        for round in 1..=6_u8 {
            let mut subscriber = connect(&brokers[1 + usize::from(round % 2)]).await;
            subscriber.declare(exclusive("events")).await;
            subscriber.call(binding("amq.fanout", "", "events")).await;
            publisher.publish(route("amq.fanout", ""), &Properties::default(), &[round]).await;
            assert_eq!(publisher.confirms([round.into()]).await, [true]);
            assert_eq!(subscriber.get("events").await.unwrap().body, [round][..]);
            subscriber.close().await;
        }
    });
}

#[test]
fn leader_failure_keeps_order_confirms_and_consumers() {
    simulator::test(async |world| {
        const BEFORE: u64 = 100;
        const TOTAL: u64 = 300;
        let cluster = start_cluster(&world).await;
        connect(&cluster.nodes[0]).await.declare(durable("jobs")).await;
        let leader_index = cluster.leader_of(0, "jobs").await;
        let mut brokers = cluster.nodes;
        let mut leader = brokers.remove(leader_index);
        let mut publisher = connect(&brokers[0]).await;
        let mut worker = connect(&brokers[1]).await;
        publisher.call(ConfirmSelect::default()).await;
        worker.call(prefetch(10)).await;
        worker.call(consumer("jobs")).await;
        for number in 1..=BEFORE {
            publisher.send_to("jobs", number.to_string()).await;
        }
        let mut next = Some(worker.delivery().await);

        leader.kill().await;
        for number in BEFORE + 1..=TOTAL {
            publisher.send_to("jobs", number.to_string()).await;
        }
        assert!(publisher.confirms(1..=TOTAL).await.into_iter().all(|is_ack| is_ack));
        let mut received = BTreeSet::new();
        while (received.len() as u64) < TOTAL {
            let message = match next.take() {
                Some(message) => message,
                None => worker.delivery().await,
            };
            let number: u64 = str::from_utf8(&message.body).unwrap().parse().unwrap();
            assert!(message.redelivered || received.last() < Some(&number), "{message:?}");
            received.insert(number);
            worker.ack(message.tag).await;
        }
        worker.close().await;

        // The last broker has no quorum, so it stops reading from a publisher.
        let handshake = Handshake { accepts_blocked: true, ..Handshake::default() };
        let mut publisher =
            Client::connect(listener_address(&brokers[0]), handshake).await.unwrap();
        brokers.remove(1).kill().await;
        for _ in 0..8 {
            publisher.send_to("jobs", vec![0; 1 << 20]).await;
        }
        assert!(matches!(publisher.method().await, Method::ConnectionBlocked(_)));
    });
}

#[test]
fn direct_reply_crosses_brokers_and_reports_its_outcome() {
    simulator::test(async |world| {
        const REPLY_TO: &str = "amq.rabbitmq.reply-to";
        let mut brokers = start_cluster(&world).await.nodes;
        let mut server = connect(&brokers[0]).await;
        server.declare(durable("rpc")).await;
        server.call(consumer("rpc")).await;
        let mut request = Properties::default();
        request.reply_to = Some(REPLY_TO.into());
        let mut clients = Vec::new();
        let mut addresses = Vec::new();
        for broker in &brokers[1..] {
            let mut client = connect(broker).await;
            client.call(BasicConsume { no_ack: true, ..consumer(REPLY_TO) }).await;
            client.publish(route("", "rpc"), &request, b"ping").await;
            addresses.push(server.delivery().await.properties.reply_to.unwrap().to_string());
            clients.push(client);
        }

        server.call(ConfirmSelect::default()).await;
        server.declare(passive(&addresses[0])).await;
        let bodies = [vec![1; 1 << 20], Vec::new(), vec![3]];
        for body in &bodies {
            server.send_to(&addresses[0], body).await;
        }
        assert_eq!(server.confirms(1..=3).await, [true; 3]);
        for body in bodies {
            assert_eq!(clients[0].delivery().await.body, body);
        }

        // Neither a closed mailbox nor a stopped broker has a recipient.
        clients.remove(0).close().await;
        brokers.remove(2).kill().await;
        for address in &addresses {
            assert_eq!(connect(&brokers[0]).await.error(passive(address)).await, 404);
        }
    });
}

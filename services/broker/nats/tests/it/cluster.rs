//! Clients on different brokers of a cluster.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use broker_testkit::cluster_fixture::Cluster;
use broker_testkit::cluster_node::Node;
use broker_testkit::poll::eventually;
use runtime::net::TcpStream;
use serde_json::json;
use simulator::{Link, World};
use tokio::io::AsyncReadExt as _;
use tokio::time::{sleep, timeout};

use crate::brokers::ADMIN;
use crate::client::*;

fn listener_address(broker: &Node) -> SocketAddr {
    broker.machine().address(4222)
}

/// Starts three brokers, and waits until each has a link to the others.
async fn start_cluster(world: &World) -> Vec<Node> {
    let cluster = Cluster::start_prepared(world, 3, |broker| {
        broker.settings = Some(json!({ "nats": { "listen": [listener_address(broker)] } }));
    })
    .await;
    for broker in &cluster.nodes {
        eventually("the broker is linked to the others", async || {
            let info = Client::open(listener_address(broker)).await.info;
            if connect_urls(&info).len() == 3 { Ok(()) } else { Err(info) }
        })
        .await;
    }
    cluster.nodes
}

async fn connect(broker: &Node) -> Client {
    Client::connect(listener_address(broker), json!({ "auth_token": ADMIN })).await
}

#[test]
fn flushed_subscription_answers_unflushed_request_on_another_broker() {
    simulator::test(async |world| {
        let brokers = start_cluster(&world).await;
        let mut requester = connect(&brokers[0]).await;
        for round in 0..30 {
            let mut responder = connect(&brokers[1 + round % 2]).await;
            responder.execute(format!("SUB service.{round} 1\r\n")).await;
            let request = format!("PUB service.{round} inbox.{round} 0\r\n\r\n");
            requester.send(format!("SUB inbox.{round} 1\r\nUNSUB 1 1\r\n{request}")).await;
            let expected = format!("MSG service.{round} 1 inbox.{round} 0\r\n\r\n");
            assert_eq!(responder.next().await.unwrap(), expected);
            responder.send(publish(&format!("inbox.{round}"), "ok")).await;
            assert_eq!(requester.next().await.unwrap(), format!("MSG inbox.{round} 1 2\r\nok\r\n"));
        }
    });
}

#[test]
fn draining_member_of_queue_group_loses_no_message() {
    simulator::test(async |world| {
        const ROUNDS: usize = 20;
        const JOBS_PER_ROUND: usize = 200;
        let brokers = start_cluster(&world).await;
        let mut publisher = connect(&brokers[0]).await;
        let mut steady = connect(&brokers[1]).await;
        steady.execute("SUB job workers 1\r\n").await;
        let mut draining = connect(&brokers[2]).await;
        let mut drained_jobs = 0;
        for _ in 0..ROUNDS {
            drained_jobs += draining.exchange("SUB job workers 1\r\n").await.matches("MSG").count();
            publisher.send(publish("job", "").repeat(JOBS_PER_ROUND)).await;
            // A client discards every message that follows this `PONG`.
            drained_jobs += draining.exchange("UNSUB 1\r\n").await.matches("MSG").count();
            publisher.execute("").await;
            assert_eq!(draining.received().await, "");
        }
        for _ in drained_jobs..ROUNDS * JOBS_PER_ROUND {
            assert_eq!(steady.next().await.unwrap(), "MSG job 1 0\r\n\r\n");
        }
        assert_eq!(steady.received().await, "");
    });
}

#[test]
fn info_follows_brokers_that_accept_clients() {
    simulator::test(async |world| {
        let mut brokers = start_cluster(&world).await;
        let mut staying = connect(&brokers[0]).await;
        let all: BTreeSet<_> = brokers.iter().map(listener_address).collect();
        assert_eq!(connect_urls(&staying.info), all);

        let mut stopped = brokers.remove(2);
        let mut leaving = connect(&stopped).await;
        let remaining: BTreeSet<_> = brokers.iter().map(listener_address).collect();
        let last_info = async move {
            assert_eq!(leaving.closed().await, "");
            leaving.info
        };
        let (_, last_info) = tokio::join!(stopped.stop(), last_info);
        assert_eq!(last_info["ldm"], true);
        assert_eq!(connect_urls(&last_info), remaining);
        while connect_urls(&staying.info) != remaining {
            staying.next_info().await;
        }
    });
}

#[test]
fn outdated_greeting_is_corrected_before_next_response() {
    simulator::test(async |world| {
        let mut brokers = start_cluster(&world).await;
        let mut observer = connect(&brokers[0]).await;
        let mut client = Client::open(listener_address(&brokers[0])).await;
        brokers[2].stop().await;
        while connect_urls(&observer.info).len() == 3 {
            observer.next_info().await;
        }
        let options = json!({ "verbose": false, "protocol": 1, "auth_token": ADMIN });
        client.send(format!("CONNECT {options}\r\nPING\r\nPING\r\n")).await;
        for expected_brokers in [3, 2] {
            assert_eq!(client.next().await.unwrap(), "PONG\r\n");
            assert_eq!(connect_urls(&client.info).len(), expected_brokers);
        }
    });
}

async fn assert_delivers(client: &mut Client) {
    let operations = format!("SUB local 1\r\n{}", publish("local", "x"));
    assert_eq!(client.exchange(operations).await, "MSG local 1 1\r\nx\r\n");
}

#[test]
fn partitioned_broker_sends_client_away_and_serves_it_if_it_returns() {
    simulator::test(async |world| {
        let brokers = start_cluster(&world).await;
        let mut in_minority = connect(&brokers[0]).await;
        let mut in_majority = connect(&brokers[1]).await;
        let others = [1, 2].map(|index| brokers[index].machine().clone());
        world.set_links(brokers[0].machine(), &others, Link::CUT);

        assert_eq!(timeout(Duration::from_secs(11), in_minority.closed()).await.unwrap(), "");
        assert_eq!(connect_urls(&in_minority.info).len(), 3);
        let mut refused = TcpStream::connect(listener_address(&brokers[0])).await.unwrap();
        assert_eq!(refused.read(&mut [0]).await.unwrap(), 0);

        sleep(Duration::from_secs(4)).await;
        let mut returned = connect(&brokers[0]).await;
        sleep(Duration::from_secs(20)).await;
        let mut newcomer = connect(&brokers[0]).await;
        assert_eq!(connect_urls(&newcomer.info).len(), 3);
        assert_eq!(newcomer.closed().await, "");
        assert_delivers(&mut returned).await;
        assert_delivers(&mut in_majority).await;
        assert_eq!(
            connect_urls(&in_majority.info),
            brokers[1..].iter().map(listener_address).collect()
        );
    });
}

#[test]
fn broker_keeps_clients_after_own_pause_and_as_last_survivor() {
    simulator::test(async |world| {
        let mut brokers = start_cluster(&world).await;
        let mut client = connect(&brokers[0]).await;
        brokers[0].machine().pause();
        sleep(Duration::from_secs(20)).await;
        brokers[0].machine().resume();
        sleep(Duration::from_secs(10)).await;
        for broker in &mut brokers[1..] {
            broker.kill().await;
        }
        sleep(Duration::from_secs(30)).await;
        assert_delivers(&mut client).await;
    });
}

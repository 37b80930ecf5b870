//! Clients on different brokers of a cluster.

use std::collections::BTreeSet;

use amqp::Properties;
use amqp::method::*;
use testkit::eventually;

use crate::client::*;
use crate::cluster_fixture::{Member, start_cluster};

/// Waits until the preferred leader of a queue leads it, and removes that broker from `brokers`.
async fn take_leader(brokers: &mut Vec<Member>, queue: &str) -> Member {
    let group_at = async |broker: &Member| {
        let view = broker.get("/v1/cluster/groups").await;
        view["groups"].as_array()?.iter().find(|group| group["queue"] == queue).cloned()
    };
    let leader = eventually("the queue has its preferred leader", async || {
        let preferred = group_at(&brokers[0]).await?["preferred"].take();
        let is_preferred = |broker: &Member| preferred == broker.name();
        let leader = brokers.iter().position(is_preferred)?;
        (group_at(&brokers[leader]).await?["leader"] == preferred).then_some(leader)
    })
    .await;
    brokers.remove(leader)
}

#[test]
fn confirmed_binding_applies_on_every_broker_and_exclusive_name_moves() {
    simulator::test(async |world| {
        let brokers = start_cluster(&world).await;
        let mut publisher = brokers[0].connect().await;
        publisher.call(ConfirmSelect::default()).await;
        publisher.declare(durable("audit")).await;
        publisher.call(binding("amq.fanout", "", "audit")).await;
        for round in 1..=6_u8 {
            let mut subscriber = brokers[1 + usize::from(round % 2)].connect().await;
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
        let mut brokers = start_cluster(&world).await;
        brokers[0].connect().await.declare(durable("jobs")).await;
        let leader = take_leader(&mut brokers, "jobs").await;
        let mut publisher = brokers[0].connect().await;
        let mut worker = brokers[1].connect().await;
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
        let mut publisher = Client::connect(brokers[0].address(), handshake).await.unwrap();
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
        let mut brokers = start_cluster(&world).await;
        let mut server = brokers[0].connect().await;
        server.declare(durable("rpc")).await;
        server.call(consumer("rpc")).await;
        let mut request = Properties::default();
        request.reply_to = Some(REPLY_TO.into());
        let mut clients = Vec::new();
        let mut addresses = Vec::new();
        for broker in &brokers[1..] {
            let mut client = broker.connect().await;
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
            assert_eq!(brokers[0].connect().await.error(passive(address)).await, 404);
        }
    });
}

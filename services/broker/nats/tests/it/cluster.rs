//! Clients on different brokers of a cluster.

use std::collections::BTreeSet;

use crate::client::*;
use crate::cluster_fixture::{Member, start_cluster};

#[test]
fn flushed_subscription_answers_unflushed_request_on_another_broker() {
    simulator::test(async |world| {
        let brokers = start_cluster(&world).await;
        let mut requester = brokers[0].connect().await;
        for round in 0..30 {
            let mut responder = brokers[1 + round % 2].connect().await;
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
        let mut publisher = brokers[0].connect().await;
        let mut steady = brokers[1].connect().await;
        steady.execute("SUB job workers 1\r\n").await;
        let mut draining = brokers[2].connect().await;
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
        let mut staying = brokers[0].connect().await;
        let all: BTreeSet<_> = brokers.iter().map(Member::address).collect();
        assert_eq!(connect_urls(&staying.info), all);

        let stopped = brokers.remove(2);
        let mut leaving = stopped.connect().await;
        let remaining: BTreeSet<_> = brokers.iter().map(Member::address).collect();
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

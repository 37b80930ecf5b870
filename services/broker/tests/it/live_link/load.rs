//! Saturated links, and large numbers of subscriptions.

use std::sync::atomic::{AtomicBool, Ordering};

use reqwest::Method;
use serde_json::json;
use simulator::{Link, World};

use super::{
    Client, assert_round_trip, series, set_all_dials_rejected, start, total, until_all_linked,
    until_total,
};
use crate::poll::eventually;
use crate::warnings::expect_warning_among_others;

#[test]
fn saturated_link_counts_drops_keeps_interest_and_causes_no_election() {
    simulator::test(async |world| {
        let cluster = start(&world, 3).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.leader_of(0, "q").await;
        let mut subscriber = Client::subscriber(&cluster, 1, "bulk").await;
        let mut publisher = Client::connect(&cluster, 0).await;
        assert_round_trip(&mut publisher, &mut subscriber, "bulk").await;
        cluster.send_retrying(0, "/v1/queues/q/messages", "first").await;
        let terms = series(&cluster, 0, "raft_term").await;
        assert_eq!(terms.len(), 1);
        let sent_before = total(&cluster, 0, "sent_messages_total").await;

        // The connections take turns, so Raft is delayed only if it shares that of the live link.
        cluster.set_links(Link::megabits(32), Link::megabits(32));
        let is_done = AtomicBool::new(false);
        let durable = async {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(cluster.send(0, "/v1/queues/q/messages", "x").await.status(), 201);
            }
        };
        let saturating = async {
            let mut payload = vec![0; 512 << 10];
            let mut published = 0_usize;
            while total(&cluster, 0, "dropped_messages_total").await == 0 {
                for _ in 0..32 {
                    payload[..size_of::<usize>()].copy_from_slice(&published.to_be_bytes());
                    publisher.publish("bulk", &payload).await;
                    published += 1;
                }
                publisher.flush().await;
            }
            let late = Client::subscriber(&cluster, 0, "late").await;
            is_done.store(true, Ordering::Relaxed);
            world.heal();
            let sent = published - total(&cluster, 0, "dropped_messages_total").await;
            until_total(&cluster, 0, "sent_messages_total", sent_before + sent).await;
            publisher.publish("bulk", b"").await;
            publisher.flush().await;
            (sent, late)
        };
        let receiving = async {
            let mut numbers = Vec::new();
            while let Some(number) = subscriber.next().await.payload.first_chunk() {
                numbers.push(usize::from_be_bytes(*number));
            }
            numbers
        };
        let ((), (sent, mut late), numbers) = tokio::join!(durable, saturating, receiving);
        assert_eq!(numbers.len(), sent);
        assert!(numbers.is_sorted_by(|earlier, later| earlier < later));
        assert_round_trip(&mut subscriber, &mut late, "late").await;
        assert_eq!(series(&cluster, 0, "raft_term").await, terms);
        let problem = format!("for broker `{}`: the link to it is full", cluster.nodes[1].name);
        let origin = cluster.request(0, Method::GET, "/");
        expect_warning_among_others(origin, &problem, "the network to it").await;
        cluster.stop().await;
    });
}

/// Replaces every second subscription while the links break and reopen, and then publishes to all
/// subjects that ever had one.
async fn assert_interest_is_exact_after_churn(world: &World, count: usize) {
    let cluster = start(world, 3).await;
    let mut subscriber = Client::connect(&cluster, 0).await;
    for number in 0..count {
        subscriber.send(&format!("SUB item.{number}.* {number}")).await;
    }
    subscriber.flush().await;
    for number in (0..count).step_by(2) {
        if number == count / 4 {
            set_all_dials_rejected(&cluster, true);
            until_total(&cluster, 0, "connected", 0).await;
            set_all_dials_rejected(&cluster, false);
        }
        let successor = count + number;
        subscriber.send(&format!("UNSUB {number}")).await;
        subscriber.send(&format!("SUB item.{successor}.* {successor}")).await;
    }
    subscriber.send("SUB last last").await;
    subscriber.flush().await;
    until_all_linked(&cluster).await;
    let mut publisher = Client::connect(&cluster, 1).await;
    eventually("the last change arrives", async || publisher.try_request("last").await).await;
    subscriber.answer("last").await;

    for number in 0..2 * count {
        publisher.publish(&format!("item.{number}.x"), b"").await;
    }
    publisher.flush().await;
    for number in (1..count).step_by(2).chain((count..2 * count).step_by(2)) {
        assert_eq!(subscriber.next().await.subject, format!("item.{number}.x"));
    }
    // Stale interest would have sent more.
    until_total(&cluster, 1, "sent_messages_total", count + 1).await;
    cluster.stop().await;
}

#[test]
fn interest_is_exact_after_churn_of_4_000_subscriptions() {
    simulator::test(async |world| {
        assert_interest_is_exact_after_churn(&world, 4_000).await;
    });
}

#[test]
fn interest_is_exact_after_churn_of_100_000_subscriptions() {
    simulator::test(async |world| {
        assert_interest_is_exact_after_churn(&world, 100_000).await;
    });
}

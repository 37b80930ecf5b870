//! A blocked destination delays only its own messages, and limits stay limits.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use super::{bind, consume, create_full, numbered, path, post_lines, send_all, until_stat};
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{Broker, data};

/// Starts a broker in which `amq.fanout` routes to the queues `full` and `free`.
async fn start_with_fanout() -> Broker {
    let broker = Broker::start_with_manual_clock().await;
    create_full(&broker, "full").await;
    broker.put(&path("free"), json!({})).await;
    for queue in ["full", "free"] {
        bind(&broker, "amq.fanout", "", queue).await;
    }
    broker
}

#[test]
fn dead_letters_pass_full_destination_and_late_restart_adds_no_copy() {
    simulator::test(async |_| {
        const COUNT: usize = 1_500;
        let broker = start_with_fanout().await;
        let options = json!({ "dead_letter_exchange": { "exchange": "amq.fanout" } });
        broker.put(&path("q"), json!({ "options": options })).await;
        let bodies = numbered("m", COUNT);
        send_all(&broker, "q", &bodies).await;
        consume(&broker, "q", "reject", COUNT).await;
        assert_eq!(consume(&broker, "free", "ack", COUNT).await, bodies);
        // The mover logs the stored copies before it removes a message.
        assert_eq!(consume(&broker, "full", "ack", 1).await, ["filler"]);
        until_stat(&broker, "q", "dead_lettered", 1).await;

        broker.advance(Duration::from_secs(7_200));
        let broker = broker.restart().await;
        assert_eq!(broker.get(&path("q")).await["stats"]["given_up"], COUNT - 1);
        broker.put(&path("full"), json!({})).await;
        assert_eq!(consume(&broker, "full", "ack", COUNT).await, bodies);
        until_stat(&broker, "q", "messages", 0).await;
        assert_eq!(broker.get(&path("free")).await["stats"]["sent"], COUNT);
        broker.stop().await;
    });
}

#[test]
fn forwards_pass_full_destination_beyond_limit_of_unsettled_messages() {
    simulator::test(async |_| {
        const COUNT: usize = 10_500;
        const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
        let broker = start_with_fanout().await;
        broker.put("/v1/topics/t", json!({})).await;
        broker
            .put(
                SUBSCRIPTION,
                json!({ "ordered_by_key": true, "forward": { "exchange": "amq.fanout" } }),
            )
            .await;
        let lines =
            numbered("m", COUNT).into_iter().map(|body| json!({ "data": body, "key": "k" }));
        post_lines(&broker, "/v1/topics/t/messages", lines).await;
        until_stat(&broker, "free", "sent", COUNT).await;
        assert_eq!(broker.get(SUBSCRIPTION).await["stats"]["lag"], COUNT);

        broker.call(Method::PATCH, SUBSCRIPTION, json!({ "forward": null })).await;
        let pulled = broker.receive(&format!("{SUBSCRIPTION}/pull"), 2, 20.0).await;
        assert_eq!(data(&pulled), ["m0", "m1"]);
        broker.stop().await;
    });
}

#[test]
fn redrives_pass_full_source() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put(&path("dead"), json!({})).await;
        for (queue, count) in [("full", 250), ("free", 20)] {
            broker.put(&path(queue), json!({ "dead_letter": "dead" })).await;
            send_all(&broker, queue, &numbered(queue, count)).await;
            consume(&broker, queue, "reject", count).await;
            until_stat(&broker, queue, "messages", 0).await;
        }
        create_full(&broker, "full").await;
        let summary = broker.post("/v1/queues/dead/redrive", json!({ "max": 10 })).await;
        assert_eq!([&summary["moved"], &summary["left"]], [10, 10]);
        broker.post("/v1/queues/dead/redrives", json!({})).await;
        assert_eq!(consume(&broker, "free", "ack", 20).await, numbered("free", 20));

        broker.put(&path("full"), json!({})).await;
        let task = broker.until("/v1/queues/dead/redrives/1", |task| task["state"] == "done").await;
        assert_eq!([&task["moved"], &task["left"]], [260, 0]);
        assert_eq!(consume(&broker, "full", "ack", 251).await[1..], numbered("full", 250));
        broker.stop().await;
    });
}

#[test]
fn oversized_message_delays_no_other_dead_letter_or_redrive() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        let small = json!({ "capacity": { "bytes": 2_000 } });
        let large = "x".repeat(3_000);
        broker.put(&path("dead"), small.clone()).await;
        broker.put(&path("q"), json!({ "dead_letter": "dead" })).await;
        broker.send("q", &[&large, "a"]).await;
        consume(&broker, "q", "reject", 2).await;
        assert_eq!(consume(&broker, "dead", "ack", 1).await, ["a"]);
        broker.put(&path("dead"), json!({})).await;
        until_stat(&broker, "q", "dead_lettered", 2).await;

        broker.send("dead", &["b"]).await;
        broker.put(&path("small"), small).await;
        let summary = broker.post("/v1/queues/dead/redrive", json!({ "to": "small" })).await;
        assert_eq!([&summary["moved"], &summary["left"]], [1, 1]);
        assert_eq!(consume(&broker, "dead", "ack", 1).await, [large]);
        broker.stop().await;
    });
}

#[test]
fn blocked_dead_letter_does_not_block_fifo_queue() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        create_full(&broker, "full").await;
        broker.put(&path("q"), json!({ "fifo": true, "dead_letter": "full" })).await;
        broker.send("q", &["a", "b"]).await;
        assert_eq!(consume(&broker, "q", "reject", 1).await, ["a"]);
        assert_eq!(consume(&broker, "q", "ack", 1).await, ["b"]);
        broker.stop().await;
    });
}

#[test]
fn whole_excess_of_message_group_is_dead_lettered() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put(&path("dead"), json!({})).await;
        let options = json!({ "length_limit": { "messages": 1 } });
        broker
            .put(&path("q"), json!({ "dead_letter": "dead", "fifo": true, "options": options }))
            .await;
        send_all(&broker, "q", &numbered("m", 6)).await;
        assert_eq!(consume(&broker, "dead", "ack", 5).await, numbered("m", 5));
        broker.stop().await;
    });
}

#[test]
fn length_limit_bounds_blocked_dead_letters() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        create_full(&broker, "full").await;
        let options = json!({ "length_limit": { "messages": 2 } });
        broker.put(&path("q"), json!({ "dead_letter": "full", "options": options })).await;
        eventually("the queue rejects sends", async || {
            broker.post_raw("/v1/queues/q/messages", &[], "m").await.status() == 429
        })
        .await;
        broker.put(&path("full"), json!({})).await;
        until_stat(&broker, "q", "messages", 2).await;
        assert_eq!(broker.get(&path("q")).await["stats"]["dropped"], 0);
        broker.send("q", &["m"]).await;
        broker.stop().await;
    });
}

#[test]
fn full_queues_exceed_capacity_only_in_cycle() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        create_full(&broker, "full").await;
        for (queue, next, capacity) in [("b", "full", 2), ("a", "b", 5)] {
            broker
                .put(
                    &path(queue),
                    json!({ "dead_letter": next, "capacity": { "messages": capacity } }),
                )
                .await;
            send_all(&broker, queue, &numbered(queue, capacity)).await;
            consume(&broker, queue, "reject", capacity).await;
        }
        let chained =
            broker.until(&path("b"), |view| view["stats"]["refused"].as_u64() > Some(6)).await;
        assert_eq!(chained["stats"]["messages"], 2);

        broker.call(Method::PATCH, &path("b"), json!({ "dead_letter": "a" })).await;
        assert_eq!(consume(&broker, "b", "ack", 5).await, numbered("a", 5));
        assert_eq!(consume(&broker, "a", "ack", 2).await, numbered("b", 2));
        broker.stop().await;
    });
}

#[test]
fn at_least_once_dead_letter_waits_for_route() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        let declare = json!({
            "arguments": { "x-dead-letter-exchange": "later" },
            "overrides": { "x-dead-letter-strategy": "at-least-once" },
        });
        broker.put(&path("q"), json!({ "declare": declare })).await;
        broker.send("q", &["a"]).await;
        consume(&broker, "q", "reject", 1).await;
        let failures = r#"background_job_failures_total{name="dead_lettering"}"#;
        eventually("the move fails", async || {
            let metrics = broker.request(Method::GET, "/metrics").send_once().await.unwrap();
            let text = metrics.text().await.unwrap();
            text.lines().filter_map(|line| line.strip_prefix(failures)).any(|count| count != " 0")
        })
        .await;
        broker.put(&path("dead"), json!({})).await;
        broker.put("/v1/exchanges/later", json!({ "type": "fanout" })).await;
        bind(&broker, "later", "", "dead").await;
        assert_eq!(consume(&broker, "dead", "ack", 1).await, ["a"]);
        broker.stop().await;
    });
}

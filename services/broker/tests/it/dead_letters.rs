//! Dead-lettering and redrive never lose, duplicate, delay or modify a message.

use serde_json::json;

use crate::queues::start_with_dead_letters;
use crate::requests::SendRequest as _;
use crate::server::{Broker, data};

const SEND: &str = "/v1/queues/q/messages";
const RECEIVE: &str = "/v1/queues/q/receive";
const NACK: &str = "/v1/queues/q/nack";
const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";

#[test]
fn full_dead_letter_queue_leaves_remaining_messages_pending() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put("/v1/queues/dead", json!({ "capacity": { "messages": 1 } })).await;
        broker.put("/v1/queues/q", json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
        broker.send("q", &["a", "b", "c"]).await;
        let received = broker.receive(RECEIVE, 9, 0.0).await;
        broker.settle(NACK, &received, json!({})).await;
        broker.until("/v1/queues/q", |queue| queue["stats"]["dead_lettered"] == 1).await;
        let stats = broker.get("/v1/queues/q").await["stats"].clone();
        assert_eq!((&stats["messages"], &stats["given_up"]), (&json!(2), &json!(2)), "{stats}");
        let dead = broker.receive("/v1/queues/dead/receive", 9, 0.0).await;
        assert_eq!(data(&dead), ["a"]);
        // The pending dead letters move as soon as there is capacity.
        broker.put("/v1/queues/dead", json!({})).await;
        broker.until("/v1/queues/q", |queue| queue["stats"]["messages"] == 0).await;
        assert_eq!(data(&broker.receive("/v1/queues/dead/receive", 9, 0.0).await), ["b", "c"]);
        broker.stop().await;
    });
}

#[test]
fn full_dead_letter_queue_shows_in_metrics_and_does_not_block_redrive() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put("/v1/queues/dead", json!({ "capacity": { "messages": 1 } })).await;
        broker.send("dead", &["filler"]).await;
        broker.put("/v1/queues/q", json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
        broker.put("/v1/queues/origin", json!({ "max_deliveries": 1, "dead_letter": "q" })).await;
        for queue in ["q", "origin"] {
            broker.send(queue, &[queue]).await;
            let received = broker.receive(&format!("/v1/queues/{queue}/receive"), 1, 0.0).await;
            broker.settle(&format!("/v1/queues/{queue}/nack"), &received, json!({})).await;
        }
        broker.until("/v1/queues/q", |queue| queue["stats"]["messages"] == 2).await;
        testkit::eventually("the failure is counted", async || {
            let metrics =
                broker.request(reqwest::Method::GET, "/metrics").send_once().await.unwrap();
            let series = "background_job_failures_total{name=\"dead_lettering\"} ";
            let text = metrics.text().await.unwrap();
            text.lines().filter_map(|line| line.strip_prefix(series)).any(|count| count != "0")
        })
        .await;
        broker.post("/v1/queues/origin/redrives", json!({})).await;
        broker.until("/v1/queues/origin/redrives/1", |task| task["moved"] == 1).await;
        broker.stop().await;
    });
}

#[test]
fn redrive_fills_target_up_to_capacity() {
    simulator::test(async |_| {
        let broker = start_with_dead_letters(10).await;
        broker.put("/v1/queues/small", json!({ "capacity": { "messages": 5 } })).await;
        let redriven = broker.post("/v1/queues/q/redrive", json!({ "to": "small" })).await;
        assert_eq!((&redriven["moved"], &redriven["left"]), (&json!(5), &json!(5)), "{redriven}");
        assert!(redriven["reason"].as_str().unwrap().contains("small"), "{redriven}");
        broker.put("/v1/queues/small", json!({ "capacity": { "messages": 7 } })).await;
        broker.post("/v1/queues/q/redrives", json!({ "to": "small" })).await;
        broker.until("/v1/queues/q/redrives/1", |task| task["moved"] == 2).await;
        let mut all = data(&broker.receive("/v1/queues/small/receive", 9, 0.0).await).join("");
        broker.put("/v1/queues/small", json!({})).await;
        broker.until("/v1/queues/q/redrives/1", |task| task["state"] == "done").await;
        all += &data(&broker.receive("/v1/queues/small/receive", 9, 0.0).await).join("");
        assert_eq!(all, "0123456789");
        broker.stop().await;
    });
}

#[test]
fn priority_survives_dead_letter_queue_with_lower_maximum() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put("/v1/queues/dead", json!({})).await;
        let settings = json!({ "max_priority": 31, "max_deliveries": 1, "dead_letter": "dead" });
        broker.put("/v1/queues/q", settings).await;
        broker.post_raw(SEND, &[("x-priority", "31")], "x").await;
        for _ in 0..2 {
            let received = broker.receive(RECEIVE, 1, 20.0).await;
            assert_eq!(received[0]["priority"], 31);
            broker.settle(NACK, &received, json!({})).await;
            broker.until("/v1/queues/q", |queue| queue["stats"]["messages"] == 0).await;
            let peeked = broker.get("/v1/queues/dead/peek").await;
            assert_eq!(peeked["messages"][0]["priority"], 9, "{peeked}");
            assert_eq!(broker.post("/v1/queues/q/redrive", json!({})).await["moved"], 1);
        }
        assert_eq!(broker.receive(RECEIVE, 1, 0.0).await[0]["priority"], 31);
        broker.stop().await;
    });
}

#[test]
fn dead_letter_expires_by_ttl_of_its_queue() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put("/v1/queues/end", json!({})).await;
        let retry = json!({ "message_ttl_seconds": 1, "dead_letter": "end" });
        broker.put("/v1/queues/retry", retry).await;
        broker.put("/v1/queues/q", json!({ "max_deliveries": 1, "dead_letter": "retry" })).await;
        broker.send("q", &["x"]).await;
        let received = broker.receive(RECEIVE, 1, 0.0).await;
        broker.settle(NACK, &received, json!({})).await;
        assert_eq!(data(&broker.receive("/v1/queues/end/receive", 1, 20.0).await), ["x"]);
        broker.stop().await;
    });
}

#[test]
fn message_that_fails_after_seek_is_dead_lettered_again() {
    simulator::test(async |_| {
        let broker = Broker::start().await;
        broker.put("/v1/queues/dead", json!({})).await;
        broker.put("/v1/topics/t", json!({})).await;
        broker.put(SUBSCRIPTION, json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
        for body in ["0", "1", "2"] {
            assert_eq!(broker.post_raw("/v1/topics/t/messages", &[], body).await.status(), 201);
        }
        for round in 1..=3 {
            let received = broker.receive(&format!("{SUBSCRIPTION}/pull"), 9, 0.0).await;
            broker.settle(&format!("{SUBSCRIPTION}/nack"), &received, json!({})).await;
            broker.until(SUBSCRIPTION, |view| view["stats"]["dead_lettered"] == 3 * round).await;
            let peeked = broker.get("/v1/queues/dead/peek").await;
            assert_eq!(data(peeked["messages"].as_array().unwrap()), ["0", "1", "2"], "{round}");
            broker.post("/v1/queues/dead/purge", json!({})).await;
            broker.post(&format!("{SUBSCRIPTION}/seek"), json!({ "to": "earliest" })).await;
        }
        broker.stop().await;
    });
}

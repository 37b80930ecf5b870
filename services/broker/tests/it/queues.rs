//! Queues: ordering, capacity, settlement, deduplication, dead letters and redrive.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, data, problem, read};

const SEND: &str = "/v1/queues/q/messages";
const RECEIVE: &str = "/v1/queues/q/receive";
const ACK: &str = "/v1/queues/q/ack";
const NACK: &str = "/v1/queues/q/nack";

async fn start_with_queue(settings: Value) -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", settings).await;
    broker
}

async fn start_with_queue_and_manual_clock(settings: Value) -> Broker {
    let broker = Broker::start_with_manual_clock().await;
    broker.put("/v1/queues/q", settings).await;
    broker
}

#[tokio::test]
async fn higher_priority_is_delivered_first() {
    let broker = start_with_queue(json!({})).await;
    for (priority, body) in [("0", "low"), ("9", "high"), ("5", "middle"), ("9", "high too")] {
        broker.post_raw(SEND, &[("x-priority", priority)], body).await;
    }
    let peeked = broker.get("/v1/queues/q/peek").await;
    let order = ["high", "high too", "middle", "low"];
    assert_eq!(data(peeked["messages"].as_array().unwrap()), order);
    assert_eq!(data(&broker.receive(RECEIVE, 10, 0.0).await), order);
    let stats = broker.get("/v1/queues/q").await["stats"].clone();
    let top = json!({ "priority": 9, "ready": 0, "in_flight": 2, "delayed": 0 });
    assert_eq!(stats["by_priority"][0], top, "{stats}");
    broker.stop().await;
}

#[tokio::test]
async fn peek_includes_messages_blocked_by_their_group() {
    let broker = start_with_queue(json!({ "fifo": true })).await;
    for (group, body) in [("a", "a1"), ("b", "b1"), ("a", "a2"), ("a", "a3"), ("b", "b2")] {
        let headers = [("x-group", group), ("x-dedup-id", body)];
        assert_eq!(broker.post_raw(SEND, &headers, body).await.status(), 201);
    }
    let peeked = async |max: u32| {
        let mut page = broker.get(&format!("/v1/queues/q/peek?limit={max}")).await;
        serde_json::from_value::<Vec<Value>>(page["messages"].take()).unwrap()
    };
    let order = ["a1", "a2", "a3", "b1", "b2"];
    assert_eq!(data(&peeked(9).await), order);
    assert_eq!(data(&peeked(2).await), order[..2]);
    assert_eq!(data(&broker.receive(RECEIVE, 9, 0.0).await), order);
    assert!(peeked(9).await.is_empty());
    broker.stop().await;
}

#[tokio::test]
async fn full_queue_returns_429_and_drops_nothing() {
    let broker = start_with_queue(json!({ "capacity": { "messages": 2 } })).await;
    broker.send("q", &["a"]).await;
    let batch = "{\"data\":1}\n{\"data\":2}";
    let response = broker.post_raw(SEND, &[("content-type", "application/x-ndjson")], batch).await;
    assert!(response.headers().contains_key("retry-after"));
    let full = problem(response, 429).await;
    assert_eq!(full["code"], "queue-full");
    assert_eq!((&full["limit"], &full["max"]), (&json!("capacity.messages"), &json!(2)));
    assert_eq!((&full["queue"], &full["value"]), (&json!("q"), &json!(1)));
    broker.send("q", &["b"]).await;
    assert_eq!(problem(broker.post_raw(SEND, &[], "c").await, 429).await["code"], "queue-full");
    let received = broker.receive(RECEIVE, 10, 0.0).await;
    assert_eq!(data(&received), ["a", "b"]);
    assert_eq!(broker.settle(ACK, &received[..1], json!({})).await, ["ok"]);
    broker.send("q", &["c"]).await;
    broker.stop().await;
}

#[tokio::test]
async fn send_larger_than_capacity_returns_413_without_retry_after() {
    let broker = start_with_queue(json!({ "capacity": { "messages": 2, "bytes": 500 } })).await;
    broker.send("q", &["a"]).await;
    let ndjson = [("content-type", "application/x-ndjson")];
    for (headers, body, limit, value) in [
        (&[][..], "x".repeat(600), "capacity.bytes", 600),
        (&ndjson, "{\"data\":1}\n".repeat(3), "capacity.messages", 3),
    ] {
        let response = broker.post_raw(SEND, headers, &body).await;
        assert!(!response.headers().contains_key("retry-after"));
        let rejected = problem(response, 413).await;
        assert_eq!((&rejected["code"], &rejected["limit"]), (&json!("too-large"), &json!(limit)));
        assert!(value <= rejected["value"].as_u64().unwrap(), "{rejected}");
    }
    // Duplicates do not count against the capacity.
    let again = "{\"data\":1,\"dedup_id\":\"d\"}\n".repeat(3);
    assert_eq!(broker.post_raw(SEND, &ndjson, &again).await.status(), 201);
    assert_eq!(problem(broker.post_raw(SEND, &[], "c").await, 429).await["code"], "queue-full");
    broker.stop().await;
}

#[tokio::test]
async fn dry_run_reports_placement_and_sends_nothing() {
    let broker = start_with_queue(json!({})).await;
    let path = format!("{SEND}?dry_run=true");
    let plan = read(broker.post_raw(&path, &[], "a").await).await;
    assert_eq!((&plan["queue"], &plan["count"]), (&json!("q"), &json!(1)), "{plan}");
    assert_eq!(plan["replicas"], json!([plan["leader"]]), "{plan}");
    problem(broker.post_raw(&path, &[("x-priority", "10")], "a").await, 400).await;
    problem(broker.post_raw("/v1/queues/none/messages?dry_run=true", &[], "a").await, 404).await;
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["sent"], 0);
    broker.stop().await;
}

/// A lone surrogate and deeply nested arrays are valid JSON, but most clients would fail to parse
/// the whole response because of them.
#[tokio::test]
async fn payload_that_breaks_json_parsers_is_returned_as_text() {
    let broker = start_with_queue(json!({})).await;
    let deep = format!("{}{}", "[".repeat(5_000), "]".repeat(5_000));
    let bodies = [r#""\ud800""#, &deep, r#"{"a":"\ud83d\ude00"}"#];
    for body in bodies {
        let json = [("content-type", "application/json")];
        assert_eq!(broker.post_raw(SEND, &json, body).await.status(), 201);
    }
    let received = broker.receive(RECEIVE, 10, 0.0).await;
    let payloads: Vec<_> = received.iter().map(|message| message["data"].clone()).collect();
    assert_eq!(payloads, [json!(bodies[0]), json!(deep), json!({ "a": "😀" })]);
    broker.stop().await;
}

#[tokio::test]
async fn waiting_consumers_share_messages() {
    let broker = start_with_queue(json!({})).await;
    let one = broker.receive(RECEIVE, 1, 30.0);
    let two = broker.receive(RECEIVE, 1, 30.0);
    let (one, two, ()) = tokio::join!(one, two, broker.send("q", &["a", "b"]));
    let mut received = [data(&one), data(&two)].concat();
    received.sort_unstable();
    assert_eq!(received, ["a", "b"]);
    assert!(broker.receive(RECEIVE, 1, 0.05).await.is_empty());
    broker.stop().await;
}

#[tokio::test]
async fn receive_acks_previous_messages() {
    let broker = start_with_queue(json!({ "max_in_flight": 2 })).await;
    broker.send("q", &["a", "b", "c"]).await;
    let received = broker.receive(RECEIVE, 2, 0.0).await;
    let ids = [received[0]["ack_id"].clone(), json!("none"), received[1]["ack_id"].clone()];
    let next = json!({ "max": 2, "ack_ids": ids });
    // The acks are applied first; otherwise `max_in_flight` would block the receive.
    let response = broker.post(RECEIVE, next.clone()).await;
    assert_eq!(data(response["messages"].as_array().unwrap()), ["c"]);
    let outcome = |result: &str, id: &Value| json!({ "ack_id": id, "result": result });
    let results = [outcome("ok", &ids[0]), outcome("unknown", &ids[1]), outcome("ok", &ids[2])];
    assert_eq!(response["settled"], json!({ "ok": 2, "results": results }));
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["messages"], 1);

    let again = broker.post(RECEIVE, next).await;
    assert_eq!((&again["messages"], &again["settled"]["ok"]), (&json!([]), &json!(0)));
    assert_eq!(broker.post(RECEIVE, json!({})).await.get("settled"), None);
    let many = json!({ "ack_ids": vec!["x"; 10_001] });
    let rejected = broker.request(Method::POST, RECEIVE).json(&many).send().await.unwrap();
    assert_eq!(problem(rejected, 400).await["code"], "invalid-request");
    broker.stop().await;
}

#[tokio::test]
async fn disconnected_consumer_leases_no_message() {
    let broker = start_with_queue(json!({})).await;
    for _ in 0..20 {
        let request = broker.request(Method::POST, RECEIVE).json(&json!({ "wait_seconds": 30 }));
        // Cancel the request at an arbitrary stage of its processing.
        tokio::select! {
            biased;
            _ = request.send() => unreachable!("nothing was sent yet"),
            _ = broker.get("/v1/queues/q") => (),
        }
    }
    broker.send("q", &["x"]).await;
    let received = broker.receive(RECEIVE, 1, 20.0).await;
    assert_eq!(data(&received), ["x"]);
    broker.stop().await;
}

#[tokio::test]
async fn extend_prevents_redelivery_and_expired_ack_is_late() {
    let broker = start_with_queue_and_manual_clock(json!({ "ack_deadline_seconds": 0.2 })).await;
    broker.send("q", &["short", "long"]).await;
    let received = broker.receive(RECEIVE, 2, 0.0).await;
    let longer = json!({ "ack_deadline_seconds": 60 });
    assert_eq!(broker.settle("/v1/queues/q/extend", &received[1..], longer).await, ["ok"]);
    broker.advance(Duration::from_secs(1));
    let again = broker.receive(RECEIVE, 2, 20.0).await;
    assert_eq!(data(&again), ["short"]);
    assert_eq!(broker.settle(ACK, &received, json!({})).await, ["late", "ok"]);
    let bogus = [json!({ "ack_id": "nonsense" }), json!({ "ack_id": "1.0.0.1.1.1" })];
    assert_eq!(broker.settle(ACK, &bogus, json!({})).await, ["unknown", "unknown"]);
    broker.stop().await;
}

#[tokio::test]
async fn failed_message_is_dead_lettered_and_redriven() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/queues/q", json!({ "max_deliveries": 2, "dead_letter": "dead" })).await;
    broker.post_raw(SEND, &[("x-priority", "4"), ("x-attr-a", "b")], "bad").await;
    for delivery in 1..=2 {
        let received = broker.receive(RECEIVE, 1, 20.0).await;
        assert_eq!(received[0]["delivery"], delivery);
        let reason = json!({ "reason": format!("try {delivery} failed") });
        assert_eq!(broker.settle(NACK, &received, reason).await, ["ok"]);
    }
    let dead = broker.receive("/v1/queues/dead/receive", 1, 20.0).await;
    assert_eq!(data(&dead), ["bad"]);
    let origin = &dead[0]["dead_letter"];
    assert_eq!(origin["failure"], "try 2 failed");
    assert_eq!((&origin["source"], &origin["deliveries"]), (&json!("queue/q"), &json!(2)));
    assert_eq!((&dead[0]["priority"], &dead[0]["attributes"]["a"]), (&json!(4), &json!("b")));
    // The source removes the message only after the dead-letter queue has stored it.
    broker.until("/v1/queues/q", |queue| queue["stats"]["messages"] == 0).await;
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["dead_lettered"], 1);

    broker.settle("/v1/queues/dead/nack", &dead, json!({ "delay_ms": 0 })).await;
    let redriven = broker.post("/v1/queues/q/redrive", json!({})).await;
    assert_eq!((&redriven["moved"], &redriven["left"]), (&json!(1), &json!(0)), "{redriven}");
    assert_eq!(broker.get("/v1/queues/dead").await["stats"]["messages"], 0);
    let redelivered = broker.receive(RECEIVE, 1, 0.0).await;
    assert_eq!((data(&redelivered), &redelivered[0]["delivery"]), (vec!["bad"], &json!(1)));
    broker.stop().await;
}

#[tokio::test]
async fn redrive_of_dead_letter_queue_returns_messages_to_source_or_gives_reason() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/queues/q", json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    broker.send("q", &["a"]).await;
    broker.send("dead", &["sent here"]).await;
    let received = broker.receive(RECEIVE, 1, 0.0).await;
    broker.settle(NACK, &received, json!({})).await;
    broker.until("/v1/queues/dead", |queue| queue["stats"]["messages"] == 2).await;
    let redriven = broker.post("/v1/queues/dead/redrive", json!({})).await;
    assert_eq!((&redriven["moved"], &redriven["left"]), (&json!(1), &json!(1)), "{redriven}");
    assert!(redriven["reason"].is_string());
    assert_eq!(data(&broker.receive(RECEIVE, 9, 0.0).await), ["a"]);
    let redriven = broker.post("/v1/queues/dead/redrive", json!({ "to": "q" })).await;
    assert_eq!(redriven["moved"], 1, "{redriven}");
    broker.stop().await;
}

#[tokio::test]
async fn expired_message_is_not_delivered() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/queues/q", json!({ "dead_letter": "dead" })).await;
    broker.post_raw(SEND, &[("x-ttl-ms", "1")], "short").await;
    let dead = broker.receive("/v1/queues/dead/receive", 1, 20.0).await;
    assert_eq!(data(&dead), ["short"]);
    assert_eq!(dead[0]["dead_letter"]["reason"], "expired");
    assert!(broker.receive(RECEIVE, 1, 0.0).await.is_empty());
    broker.stop().await;
}

#[tokio::test]
async fn delayed_message_is_delivered_after_delay() {
    let broker = start_with_queue_and_manual_clock(json!({})).await;
    broker.post_raw(SEND, &[("x-delay-ms", "300")], "later").await;
    broker.advance(Duration::from_millis(299));
    assert!(broker.receive(RECEIVE, 1, 0.0).await.is_empty());
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["delayed"], 1);
    // The long poll starts first, so that the end of the delay has to wake it.
    let elapse = async {
        broker.get("/v1/queues/q").await;
        broker.advance(Duration::from_millis(1));
    };
    let (received, ()) = tokio::join!(broker.receive(RECEIVE, 1, 30.0), elapse);
    assert_eq!(data(&received), ["later"]);
    broker.stop().await;
}

#[tokio::test]
async fn dedup_id_outlives_its_message() {
    let broker = start_with_queue(json!({})).await;
    let headers = [("x-dedup-id", "d")];
    let first = read(broker.post_raw(SEND, &headers, "x").await).await;
    let received = broker.receive(RECEIVE, 9, 0.0).await;
    broker.settle(ACK, &received, json!({})).await;
    let again = read(broker.post_raw(SEND, &headers, "x").await).await;
    assert_eq!((&first["ids"], &again["deduplicated"]), (&again["ids"], &json!(1)));
    let key = [("idempotency-key", "k")];
    let first = read(broker.post_raw(SEND, &key, "y").await).await;
    assert_eq!(read(broker.post_raw(SEND, &key, "y").await).await, first);
    assert_eq!(broker.receive(RECEIVE, 9, 0.0).await.len(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn reused_idempotency_key_with_other_body_is_rejected() {
    let broker = start_with_queue(json!({})).await;
    broker.put("/v1/topics/t", json!({ "partitions": 3 })).await;
    broker.put("/v1/topics/compacted", json!({ "compact_by_key": true })).await;
    for path in [SEND, "/v1/topics/t/messages", "/v1/topics/compacted/messages"] {
        let headers = [("idempotency-key", "k"), ("x-key", "a")];
        let first = read(broker.post_raw(path, &headers, r#"{"x":1}"#).await).await;
        let other = problem(broker.post_raw(path, &headers, r#"{"x":2}"#).await, 422).await;
        assert_eq!(other["code"], "idempotency-mismatch");
        assert_eq!(read(broker.post_raw(path, &headers, r#"{"x":1}"#).await).await, first);
    }
    assert_eq!(broker.receive(RECEIVE, 9, 0.0).await.len(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn groups_and_fifo_queues_preserve_order() {
    let broker = start_with_queue(json!({})).await;
    for (group, body) in [("a", "a1"), ("a", "a2"), ("b", "b1")] {
        broker.post_raw(SEND, &[("x-group", group)], body).await;
    }
    assert_eq!(data(&broker.receive(RECEIVE, 1, 0.0).await), ["a1"]);
    assert_eq!(data(&broker.receive(RECEIVE, 9, 0.0).await), ["b1"], "a2 waits for a1");
    broker.put("/v1/queues/fifo", json!({ "fifo": true })).await;
    broker.send("fifo", &["1", "2", "3", "4"]).await;
    let first = broker.receive("/v1/queues/fifo/receive", 3, 0.0).await;
    assert_eq!(data(&first), ["1", "2", "3"]);
    broker.settle("/v1/queues/fifo/ack", &first[1..2], json!({})).await;
    assert_eq!(data(&broker.receive("/v1/queues/fifo/receive", 9, 0.0).await), [""; 0]);
    for one in [&first[..1], &first[2..]] {
        broker.settle("/v1/queues/fifo/nack", one, json!({})).await;
    }
    assert_eq!(data(&broker.receive("/v1/queues/fifo/receive", 9, 0.0).await), ["1", "3", "4"]);
    broker.stop().await;
}

#[tokio::test]
async fn purge_empties_queue() {
    let broker = start_with_queue(json!({})).await;
    broker.send("q", &["a", "b", "c"]).await;
    let received = broker.receive(RECEIVE, 1, 0.0).await;
    let purged = broker.post("/v1/queues/q/purge", json!({})).await;
    assert_eq!(purged["removed"], 3);
    assert_eq!(broker.settle(ACK, &received, json!({})).await, ["unknown"]);
    assert!(broker.receive(RECEIVE, 1, 0.0).await.is_empty());
    broker.stop().await;
}

#[tokio::test]
async fn queue_deletion_ends_long_poll() {
    let broker = start_with_queue(json!({})).await;
    let receive = broker.request(Method::POST, RECEIVE).json(&json!({ "wait_seconds": 60 }));
    let delete = async {
        // The receive is in flight. It fails with 404 whether it arrives before or after the
        // deletion.
        broker.get("/v1/queues/q").await;
        broker.call(Method::DELETE, "/v1/queues/q", json!({})).await
    };
    let (received, _) = tokio::join!(receive.send(), delete);
    assert_eq!(problem(received.unwrap(), 404).await["code"], "queue-not-found");
    broker.stop().await;
}

#[tokio::test]
async fn drop_oldest_overflow_drops_oldest_message() {
    let settings = json!({ "capacity": { "messages": 2 }, "overflow": "drop-oldest" });
    let broker = start_with_queue(settings).await;
    assert_eq!(broker.get("/v1/queues/q").await["config"]["overflow"], "drop-oldest");
    broker.post_raw(SEND, &[("x-priority", "3")], "urgent").await;
    broker.send("q", &["a", "b", "c"]).await;
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["dropped"], 2);
    broker.post_raw(SEND, &[("x-priority", "3")], "urgent too").await;
    assert_eq!(problem(broker.post_raw(SEND, &[], "d").await, 429).await["code"], "queue-full");
    assert_eq!(data(&broker.receive(RECEIVE, 9, 0.0).await), ["urgent", "urgent too"]);
    broker.stop().await;
}

#[tokio::test]
async fn max_in_flight_limits_deliveries() {
    let broker = start_with_queue(json!({ "max_in_flight": 2 })).await;
    broker.send("q", &["a", "b", "c"]).await;
    let received = broker.receive(RECEIVE, 9, 0.0).await;
    assert_eq!(data(&received), ["a", "b"]);
    assert!(broker.receive(RECEIVE, 9, 0.0).await.is_empty());
    let (next, settled) = tokio::join!(
        broker.receive(RECEIVE, 9, 30.0),
        broker.settle(ACK, &received[..1], json!({}))
    );
    assert_eq!((data(&next), settled), (vec!["c"], vec!["ok".to_owned()]));
    broker.stop().await;
}

#[tokio::test]
async fn queue_delay_applies_unless_message_overrides_it() {
    let broker = start_with_queue(json!({ "delay_ms": 3_600_000 })).await;
    broker.send("q", &["later"]).await;
    broker.post_raw(SEND, &[("x-delay-ms", "0")], "now").await;
    let stats = broker.get("/v1/queues/q").await["stats"].clone();
    assert_eq!((&stats["delayed"], &stats["ready"]), (&json!(1), &json!(1)));
    assert_eq!(data(&broker.receive(RECEIVE, 9, 0.0).await), ["now"]);
    broker.stop().await;
}

/// Starts a broker whose queue `q` dead-letters after one failure, with `count` messages in the
/// dead-letter queue `dead`.
pub(crate) async fn start_with_dead_letters(count: usize) -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/queues/q", json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    let bodies: Vec<String> = (0..count).map(|at| at.to_string()).collect();
    broker.send("q", &bodies.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let received = broker.receive(RECEIVE, 1_000, 0.0).await;
    broker.settle(NACK, &received, json!({})).await;
    broker.until("/v1/queues/q", |queue| queue["stats"]["dead_lettered"] == count).await;
    broker
}

#[tokio::test]
async fn redrive_task_runs_in_background_and_reports_progress() {
    let broker = start_with_dead_letters(5).await;
    broker.send("dead", &["sent here"]).await;
    let request = json!({ "max": 2 });
    let started = broker.request(Method::POST, "/v1/queues/q/redrives").json(&request).send().await;
    let started = started.unwrap();
    assert_eq!(
        (started.status(), &started.headers()["location"]),
        (202.try_into().unwrap(), &"/v1/queues/q/redrives/1".parse().unwrap())
    );
    let started = read(started).await;
    assert_eq!(
        (&started["from"], &started["to"], &started["max"]),
        (&json!("dead"), &json!("q"), &json!(2))
    );
    broker.until("/v1/queues/q/redrives/1", |task| task["state"] == "done").await;
    assert_eq!(data(&broker.receive(RECEIVE, 9, 0.0).await), ["0", "1"]);

    broker.post("/v1/queues/dead/redrives", json!({})).await;
    broker.until("/v1/queues/dead/redrives/2", |task| task["state"] == "done").await;
    let task = broker.get("/v1/queues/dead/redrives/2").await;
    assert_eq!(
        (&task["moved"], &task["left"], &task["remaining"]),
        (&json!(3), &json!(1), &json!(0))
    );
    assert!(task["reason"].is_string() && task["ended_at"].is_string(), "{task}");
    assert_eq!(broker.receive(RECEIVE, 9, 0.0).await.len(), 3);
    assert_eq!(
        broker.get("/v1/queues/dead/redrives").await["redrives"].as_array().unwrap().len(),
        2
    );
    assert_eq!(broker.get("/v1/queues/q/redrives").await["redrives"].as_array().unwrap().len(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn throttled_redrive_task_is_exclusive_survives_restart_and_can_be_cancelled() {
    let broker = start_with_dead_letters(300).await;
    let slow = json!({ "rate_per_second": 10 });
    broker.post("/v1/queues/q/redrives", slow).await;
    let second = broker.request(Method::POST, "/v1/queues/dead/redrives").send().await.unwrap();
    let rejected = problem(second, 409).await;
    assert_eq!((&rejected["code"], &rejected["task"]), (&json!("conflict"), &json!(1)));
    let moved = |task: &Value| task["moved"].as_u64().unwrap();
    broker.until("/v1/queues/q/redrives/1", |task| moved(task) > 0).await;

    let broker = broker.restart().await;
    let before = moved(&broker.get("/v1/queues/q/redrives/1").await);
    broker.until("/v1/queues/q/redrives/1", |task| before < moved(task)).await;
    let path = "/v1/queues/q/redrives/1";
    let task = broker.call(Method::DELETE, path, json!({})).await;
    assert_eq!(task["state"], "cancelled");
    assert!(moved(&task) < 300, "{task}");
    let none = broker.request(Method::DELETE, "/v1/queues/q/redrives/7").send().await.unwrap();
    assert_eq!(problem(none, 404).await["code"], "not-found");
    broker.stop().await;
}

#[tokio::test]
async fn redrive_task_waits_for_target_capacity() {
    let broker = start_with_dead_letters(3).await;
    broker.put("/v1/queues/small", json!({ "capacity": { "messages": 1 } })).await;
    broker.send("small", &["in the way"]).await;
    broker.post("/v1/queues/q/redrives", json!({ "to": "small" })).await;
    let path = "/v1/queues/q/redrives/1";
    broker
        .until(path, |task| task["reason"].as_str().is_some_and(|reason| reason.contains("small")))
        .await;
    let task = broker.get(path).await;
    assert_eq!(
        (&task["state"], &task["moved"], &task["left"]),
        (&json!("running"), &json!(0), &json!(0))
    );
    broker.put("/v1/queues/small", json!({ "capacity": { "messages": 10 } })).await;
    broker.until(path, |task| task["state"] == "done").await;
    assert_eq!(broker.get(path).await["moved"], 3);
    broker.stop().await;
}

#[tokio::test]
async fn large_dead_letters_are_moved_in_several_commands() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/queues/q", json!({ "max_deliveries": 1, "dead_letter": "dead" })).await;
    let large = "x".repeat(100_000);
    broker.send("q", &[large.as_str(); 30]).await;
    for _ in 0..3 {
        let received = broker.receive(RECEIVE, 10, 0.0).await;
        broker.settle(NACK, &received, json!({})).await;
    }
    broker.until("/v1/queues/q", |queue| queue["stats"]["dead_lettered"] == 30).await;
    broker.post("/v1/queues/q/redrives", json!({})).await;
    broker.until("/v1/queues/q/redrives/1", |task| task["moved"] == 30).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_during_queue_creation_succeeds_once_queue_is_visible() {
    let broker = Broker::start().await;
    for number in 0..20 {
        let queue = format!("/v1/queues/q{number}");
        let path = format!("{queue}/messages");
        let send = async || loop {
            let response = broker.post_raw(&path, &[], "x").await;
            if response.status() != 404 {
                break read(response).await;
            }
        };
        let sends = futures_util::future::join_all((0..8).map(|_| send()));
        tokio::join!(broker.put(&queue, json!({})), sends);
        assert_eq!(broker.get(&queue).await["stats"]["messages"], 8);
    }
    broker.stop().await;
}

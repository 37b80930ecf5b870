//! Registered consumers, through the streaming receive: credit, rotation and exclusivity, and their
//! leases across the failures of leaders and of the consumers' own brokers.

use std::collections::BTreeSet;

use reqwest::Method;
use serde_json::{Value, json};
use testkit::TIMEOUT;

use crate::cluster_fixture::Cluster;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::{Broker, data, problem};
use crate::sse::SseStream;

const QUEUE: &str = "/v1/queues/jobs";
const MESSAGES: &str = "/v1/queues/jobs/messages";
const CONSUMERS: &str = "/v1/queues/jobs/consumers";
const ACK: &str = "/v1/queues/jobs/ack";
/// Exceeds the duration of every test, so only the end of a consumer returns its messages.
const ACK_DEADLINE_SECONDS: u64 = 3_600;

fn stream_path(query: &str) -> String {
    format!("{QUEUE}/stream?{query}")
}

async fn start_broker() -> Broker {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({ "ack_deadline_seconds": ACK_DEADLINE_SECONDS })).await;
    broker
}

async fn open(broker: &Broker, query: &str) -> SseStream {
    SseStream::open(broker.request(Method::GET, &stream_path(query))).await
}

async fn open_on(cluster: &Cluster, node: usize, query: &str) -> SseStream {
    SseStream::open(cluster.request(node, Method::GET, &stream_path(query))).await
}

async fn take(stream: &mut SseStream, count: usize) -> Vec<Value> {
    let mut messages = Vec::new();
    for _ in 0..count {
        let next = tokio::time::timeout(TIMEOUT, stream.next()).await;
        messages.push(next.expect("a message arrives").expect("the stream stays open"));
    }
    messages
}

/// Creates the queue, and returns the index of its leader.
async fn create_queue(cluster: &Cluster, replicas: u8) -> usize {
    let spec = json!({ "ack_deadline_seconds": ACK_DEADLINE_SECONDS, "replicas": replicas });
    cluster.put(0, QUEUE, spec).await;
    for node in 0..cluster.nodes.len() {
        cluster.until(node, QUEUE, |_| true).await;
    }
    cluster.leader_of(0, "jobs").await
}

/// Acknowledges every delivery until the stream has delivered all of `bodies` and the queue is empty.
async fn drain(cluster: &Cluster, node: usize, stream: &mut SseStream, bodies: &[&str]) {
    let mut missing: BTreeSet<_> = bodies.iter().copied().collect();
    let acknowledge = async {
        loop {
            let message = stream.next().await.expect("the stream stays open");
            missing.remove(message["data"].as_str().unwrap());
            let ack = json!({ "ack_ids": [message["ack_id"]] });
            send_idempotent(cluster.request(node, Method::POST, ACK).json(&ack)).await;
        }
    };
    tokio::select! {
        () = acknowledge => (),
        () = cluster.until(node, QUEUE, |queue| queue["stats"]["messages"] == 0) => (),
    }
    assert_eq!(missing, BTreeSet::new());
}

#[tokio::test]
async fn stream_delivers_up_to_prefetch_and_settlements_free_credit() {
    let broker = start_broker().await;
    broker.send("jobs", &["a", "b", "c", "d"]).await;
    let mut stream = open(&broker, "prefetch=2&name=worker").await;
    let first = take(&mut stream, 2).await;
    assert_eq!(data(&first), ["a", "b"]);
    let queue = broker.get(QUEUE).await;
    assert_eq!([&queue["stats"]["ready"], &queue["consumers"]], [2, 1]);
    let consumer = broker.get(CONSUMERS).await["consumers"][0].take();
    assert_eq!([&consumer["name"], &consumer["protocol"]], ["worker", "http"]);
    assert_eq!([&consumer["prefetch"], &consumer["in_flight"]], [2, 2]);

    assert_eq!(broker.settle(ACK, &first[..1], json!({})).await, ["ok"]);
    assert_eq!(data(&take(&mut stream, 1).await), ["c"]);
    assert_eq!(broker.settle("/v1/queues/jobs/nack", &first[1..], json!({})).await, ["ok"]);
    let again = take(&mut stream, 1).await;
    assert_eq!((data(&again), &again[0]["delivery"]), (vec!["b"], &json!(2)));
    drop(stream);
    broker.stop().await;
}

#[tokio::test]
async fn closed_stream_returns_its_messages_in_order() {
    let broker = start_broker().await;
    broker.send("jobs", &["a", "b", "c"]).await;
    let mut stream = open(&broker, "prefetch=2").await;
    take(&mut stream, 2).await;
    drop(stream);
    let queue = broker.until(QUEUE, |queue| queue["stats"]["ready"] == 3).await;
    assert_eq!(queue.get("consumers"), None);
    assert_eq!(data(&broker.receive("/v1/queues/jobs/receive", 3, 0.0).await), ["a", "b", "c"]);
    broker.stop().await;
}

#[tokio::test]
async fn ack_deadline_of_stream_redelivers_message() {
    let broker = start_broker().await;
    broker.send("jobs", &["a"]).await;
    let mut stream = open(&broker, "prefetch=1&ack_deadline_seconds=0.2").await;
    let deliveries = take(&mut stream, 2).await;
    assert_eq!(data(&deliveries), ["a", "a"]);
    assert!(deliveries[1]["delivery"].as_u64() > deliveries[0]["delivery"].as_u64());
    broker.stop().await;
}

#[tokio::test]
async fn long_poll_receives_beside_consumer_with_free_credit() {
    let broker = start_broker().await;
    let _stream = open(&broker, "prefetch=10000").await;
    let send = async {
        loop {
            broker.send("jobs", &["x"]).await;
        }
    };
    tokio::select! {
        () = send => (),
        received = broker.receive("/v1/queues/jobs/receive", 1, 20.0) => {
            assert_eq!(data(&received), ["x"]);
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn deleted_queue_ends_stream_with_reason() {
    let broker = start_broker().await;
    let mut stream = open(&broker, "").await;
    broker.call(Method::DELETE, QUEUE, Value::Null).await;
    assert_eq!(take(&mut stream, 1).await, [json!({ "reason": "queue-deleted" })]);
    assert_eq!(stream.next().await, None);
    for path in [stream_path(""), CONSUMERS.to_owned()] {
        problem(broker.request(Method::GET, &path).send_once().await.unwrap(), 404).await;
    }
    broker.stop().await;
}

#[tokio::test]
async fn invalid_stream_options_are_rejected() {
    let broker = start_broker().await;
    let long_name = format!("name={}", "n".repeat(256));
    for query in
        ["prefetch=0", "prefetch=10001", "ack_deadline_seconds=0", "exclusive=maybe", &long_name]
    {
        problem(broker.request(Method::GET, &stream_path(query)).send_once().await.unwrap(), 400)
            .await;
    }
    assert_eq!(broker.get(CONSUMERS).await["consumers"], json!([]));
    broker.stop().await;
}

#[test]
fn consumers_take_turns_on_brokers_without_replica() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        create_queue(&cluster, 1).await;
        let mut streams = Vec::new();
        for node in 0..3 {
            streams.push(open_on(&cluster, node, "prefetch=2").await);
        }
        let consumers = cluster.get(1, CONSUMERS).await["consumers"].take();
        let brokers =
            consumers.as_array().unwrap().iter().map(|consumer| consumer["broker"].as_str());
        assert_eq!(brokers.flatten().collect::<BTreeSet<_>>(), BTreeSet::from(["b1", "b2", "b3"]));
        for body in ["a", "b", "c", "d", "e", "f"] {
            cluster.send_retrying(0, MESSAGES, body).await;
        }
        let mut received = Vec::new();
        for stream in &mut streams {
            received.extend(take(stream, 2).await);
        }
        let mut bodies = data(&received);
        bodies.sort_unstable();
        assert_eq!(bodies, ["a", "b", "c", "d", "e", "f"]);
        drop(streams);
        cluster.stop().await;
    });
}

#[test]
fn exclusive_consumer_continues_after_leader_is_killed() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let leader = create_queue(&cluster, 3).await;
        let [node, other] = [(leader + 1) % 3, (leader + 2) % 3];
        let mut stream = open_on(&cluster, node, "prefetch=2&exclusive=true").await;
        cluster.send_retrying(node, MESSAGES, "held").await;
        take(&mut stream, 1).await;
        cluster.nodes[leader].kill().await;
        cluster.send_retrying(node, MESSAGES, "next").await;
        cluster.until(other, CONSUMERS, |list| list["consumers"][0]["in_flight"] == 2).await;
        let second =
            cluster.request(other, Method::GET, &stream_path("")).send_when_available().await;
        problem(second, 409).await;
        // The first message is redelivered only if its broker was too slow to reclaim it.
        while data(&take(&mut stream, 1).await) != ["next"] {}
        drop(stream);
        let mut successor = open_on_when_free(&cluster, other).await;
        drain(&cluster, other, &mut successor, &["held", "next"]).await;
        cluster.stop().await;
    });
}

async fn open_on_when_free(cluster: &Cluster, node: usize) -> SseStream {
    cluster.until(node, CONSUMERS, |list| list["consumers"] == json!([])).await;
    open_on(cluster, node, "").await
}

#[test]
fn messages_return_when_broker_of_consumer_is_killed() {
    simulator::test(async |world| {
        // The consumer's broker is a follower first, and then the leader itself.
        for offset in [1, 0] {
            let mut cluster = Cluster::start(&world).await;
            let leader = create_queue(&cluster, 3).await;
            let [victim, survivor] = [(leader + offset) % 3, (leader + 2) % 3];
            let mut lost = open_on(&cluster, victim, "").await;
            for body in ["a", "b"] {
                cluster.send_retrying(survivor, MESSAGES, body).await;
            }
            take(&mut lost, 2).await;
            cluster.nodes[victim].kill().await;
            let mut stream = open_on(&cluster, survivor, "").await;
            drain(&cluster, survivor, &mut stream, &["a", "b"]).await;
            cluster.until(survivor, QUEUE, |queue| queue["consumers"] == 1).await;
            cluster.stop().await;
        }
    });
}

#[test]
fn consumers_move_away_from_stalled_leader() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start_sized(&world, 4).await;
        let leader = create_queue(&cluster, 3).await;
        let others: Vec<_> = (0..4).filter(|node| *node != leader).collect();
        // Two of these brokers have a replica, and one has none.
        let mut streams = Vec::new();
        for node in &others {
            streams.push(open_on(&cluster, *node, "prefetch=1").await);
        }
        cluster.nodes[leader].machine().pause();
        for body in ["a", "b", "c"] {
            cluster.send_retrying(others[0], MESSAGES, body).await;
        }
        for stream in &mut streams {
            take(stream, 1).await;
        }
        cluster.nodes[leader].kill().await;
        cluster.stop().await;
    });
}

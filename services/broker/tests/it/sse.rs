//! SSE streams: every subscriber receives every message in order, despite slow subscribers and
//! broker failures.

use client::http::EventParser;
use futures_util::future::join_all;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use simulator::World;
use testkit::TIMEOUT;

use crate::cluster_fixture::Cluster;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::Broker;

/// An open SSE stream, read one message at a time.
pub(crate) struct SseStream {
    response: Response,
    parser: EventParser,
    pub(crate) last_id: Option<String>,
}

impl SseStream {
    pub(crate) async fn open(request: RequestBuilder) -> Self {
        let response = request.header("accept", "text/event-stream").send_when_available().await;
        assert_eq!(response.status(), 200);
        Self { response, parser: EventParser::default(), last_id: None }
    }

    /// Returns the next message, or `None` at the end of the stream.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(event) = self.parser.take().unwrap() {
                self.last_id = Some(event.id).filter(|id| !id.is_empty());
                return Some(serde_json::from_str(&event.data).unwrap());
            }
            match self.response.chunk().await {
                Ok(Some(chunk)) => self.parser.push(&chunk),
                Ok(None) | Err(_) => return None,
            }
        }
    }

    /// Returns the offsets of the next `count` messages of a single-partition topic.
    pub(crate) async fn offsets(&mut self, count: u64) -> Vec<u64> {
        let mut offsets = Vec::new();
        for _ in 0..count {
            let message = self.next().await.expect("the stream stays open");
            offsets.push(message["offset"].as_u64().unwrap());
        }
        offsets
    }
}

pub(crate) fn subscribe(broker: &Broker, query: &str) -> impl Future<Output = SseStream> + use<> {
    SseStream::open(broker.request(Method::GET, &format!("/v1/topics/t/messages{query}")))
}

async fn publish(broker: &Broker, key: &str, body: &str) {
    let headers = [("idempotency-key", key)];
    assert_eq!(broker.post_raw("/v1/topics/t/messages", &headers, body).await.status(), 201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousand_subscribers_receive_every_message_in_order() {
    const MESSAGES: u64 = 60;
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    publish(&broker, "before", "x").await;
    // Half of the subscribers start at the earliest offset, which precedes the fan-out ring buffer.
    let query = |number| if number % 2 == 0 { "?from=earliest" } else { "?from=latest" };
    let streams = join_all((0..1_000).map(|number| subscribe(&broker, query(number)))).await;
    let subscribers = streams.into_iter().enumerate().map(async |(number, mut stream)| {
        let first = (number % 2) as u64;
        let offsets = stream.offsets(MESSAGES + 1 - first).await;
        assert_eq!(offsets, (first..=MESSAGES).collect::<Vec<_>>());
    });
    let publishing = async {
        for number in 0..MESSAGES {
            publish(&broker, &number.to_string(), "x").await;
            if number % 7 == 0 {
                // A duplicate is appended to the log but never delivered.
                publish(&broker, &number.to_string(), "x").await;
            }
        }
    };
    tokio::join!(join_all(subscribers), publishing);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_sse_client_does_not_block_others_or_lose_messages() {
    // More than the socket buffers and the ring buffer hold.
    const MESSAGES: u64 = 400;
    let body = "x".repeat(64 << 10);
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let mut stalled = subscribe(&broker, "").await;
    let streams = join_all((0..3).map(|_| subscribe(&broker, ""))).await;
    let subscribers = streams.into_iter().map(async |mut stream| {
        assert_eq!(stream.offsets(MESSAGES).await, (0..MESSAGES).collect::<Vec<_>>());
    });
    let publishing = async {
        for number in 0..MESSAGES {
            publish(&broker, &number.to_string(), &body).await;
        }
    };
    tokio::join!(join_all(subscribers), publishing);
    assert_eq!(stalled.offsets(MESSAGES).await, (0..MESSAGES).collect::<Vec<_>>());
    assert_eq!(stalled.last_id.as_deref(), Some("399"));
    drop(stalled);
    // All subscribers have left. A new one is still served.
    let mut late = subscribe(&broker, "?from=398").await;
    assert_eq!(late.offsets(2).await, [398, 399]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_deletion_ends_stream() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let mut stream = subscribe(&broker, "").await;
    publish(&broker, "1", "x").await;
    assert_eq!(stream.offsets(1).await, [0]);
    let deleted = broker.request(Method::DELETE, "/v1/topics/t").send_once().await.unwrap();
    assert!(deleted.status().is_success());
    assert!(stream.next().await.is_none());
    broker.put("/v1/topics/t", json!({})).await;
    let mut stream = subscribe(&broker, "?from=earliest").await;
    publish(&broker, "1", "y").await;
    assert_eq!(stream.next().await.unwrap()["data"], "y");
    broker.stop().await;
}

#[test]
fn stream_includes_partitions_of_other_brokers() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({ "partitions": 3, "replicas": 1 })).await;
        let path = "/v1/topics/t/messages";
        let mut streams = Vec::new();
        for node in 0..3 {
            streams.push(SseStream::open(cluster.request(node, Method::GET, path)).await);
        }
        for number in 0..30 {
            let sent = cluster.send(number % 3, path, &number.to_string()).await;
            assert_eq!(sent.status(), 201);
        }
        for stream in &mut streams {
            let mut next = [0_u64; 3];
            for _ in 0..30 {
                let message = stream.next().await.expect("the stream stays open");
                let partition = usize::try_from(message["partition"].as_u64().unwrap()).unwrap();
                assert_eq!(message["offset"], next[partition]);
                next[partition] += 1;
            }
            let id = format!("0:{},1:{},2:{}", next[0], next[1], next[2]);
            assert_eq!(stream.last_id, Some(id));
        }
        cluster.stop().await;
    });
}

/// Starts four brokers with a single-partition topic on three of them. Also returns the indexes of
/// the leader and of the broker without a replica.
async fn start_with_non_replica(world: &World) -> (Cluster, usize, usize) {
    let cluster = Cluster::start_sized(world, 4).await;
    cluster.put(0, "/v1/topics/t", json!({})).await;
    assert_eq!(cluster.send(0, "/v1/topics/t/messages", "0").await.status(), 201);
    let leader = cluster.leader_of_topic(0, "t").await;
    let replicas = cluster.get(0, "/v1/topics/t").await["placement"][0]["replicas"].clone();
    let names: Vec<String> = serde_json::from_value(replicas).unwrap();
    let non_replica = cluster.nodes.iter().position(|node| !names.contains(&node.name));
    (cluster, leader, non_replica.expect("only three brokers have a replica"))
}

/// Long-polls until `count` messages have arrived in order.
async fn poll(cluster: &Cluster, node: usize, count: u64) {
    let mut next = 0;
    while next < count {
        let path = format!("/v1/topics/t/messages?from={next}&wait_seconds=30");
        let page = cluster.get(node, &path).await;
        for message in page["messages"].as_array().unwrap() {
            assert_eq!(message["offset"], next);
            next += 1;
        }
    }
}

/// Fails the leader with `fail`, and checks that readers at the broker without a replica miss
/// nothing.
async fn assert_readers_survive_failover(world: &World, fail: impl AsyncFn(&mut Cluster, usize)) {
    let (mut cluster, leader, non_replica) = start_with_non_replica(world).await;
    let path = "/v1/topics/t/messages";
    let first = format!("{path}?from=earliest");
    let mut stream = SseStream::open(cluster.request(non_replica, Method::GET, &first)).await;
    let subjects = "/v1/subjects?match=*&from=earliest";
    let mut subjects = SseStream::open(cluster.request(non_replica, Method::GET, subjects)).await;
    for stream in [&mut stream, &mut subjects] {
        assert_eq!(stream.offsets(1).await, [0]);
    }
    fail(&mut cluster, leader).await;
    let other = (0..4).find(|node| ![leader, non_replica].contains(node)).unwrap();
    let publishing = async {
        for number in 1..20 {
            publish_once(&cluster, other, path, &number.to_string()).await;
        }
    };
    let rest: Vec<u64> = (1..20).collect();
    let receiving = async {
        let (from_stream, from_subjects, _) =
            tokio::join!(stream.offsets(19), subjects.offsets(19), poll(&cluster, non_replica, 20));
        assert_eq!(from_stream, rest);
        assert_eq!(from_subjects, rest);
    };
    let both = async { tokio::join!(publishing, receiving) };
    tokio::time::timeout(TIMEOUT, both).await.expect("every message arrives in time");
    cluster.nodes[leader].machine().resume();
    cluster.stop().await;
}

#[test]
fn stream_at_non_replica_continues_when_leader_is_killed() {
    simulator::test(async |world| {
        assert_readers_survive_failover(&world, async |cluster, leader| {
            cluster.nodes[leader].kill().await
        })
        .await;
    });
}

#[test]
fn stream_at_non_replica_continues_when_leader_hangs() {
    simulator::test(async |world| {
        assert_readers_survive_failover(&world, async |cluster, leader| {
            cluster.nodes[leader].machine().pause();
        })
        .await;
    });
}

#[test]
fn durable_stream_readers_continue_when_broker_is_killed() {
    simulator::test(async |world| {
        const STREAMS: usize = 8;
        let mut cluster = Cluster::start_sized(&world, 4).await;
        let text = |method, path: String| {
            cluster.request(0, method, &path).header("content-type", "text/plain").body("0;")
        };
        for number in 0..STREAMS {
            let created =
                text(Method::PUT, format!("/streams/s{number}")).send_when_available().await;
            assert_eq!(created.status(), 201);
        }
        let mut readers = Vec::new();
        for node in 0..3 {
            for number in 0..STREAMS {
                let path = format!("/streams/s{number}?offset=-1&live=sse");
                let response =
                    cluster.request(node, Method::GET, &path).send_when_available().await;
                assert_eq!(response.status(), 200);
                readers.push(response);
            }
        }
        cluster.nodes[3].kill().await;
        for number in 0..STREAMS {
            // The producer headers deduplicate the retry of an append whose response was lost with the
            // leader.
            let append = cluster.request(0, Method::POST, &format!("/streams/s{number}"));
            let append = append.header("content-type", "text/plain").body("1;");
            let append = append.header("producer-id", "p").header("producer-epoch", "0");
            send_idempotent(append.header("producer-seq", "0")).await;
        }
        let reading = readers.into_iter().map(|mut reader| async move {
            let mut text = String::new();
            while !text.contains("data:1;") {
                let chunk = reader.chunk().await.unwrap().expect("the stream stays open");
                text.push_str(std::str::from_utf8(&chunk).unwrap());
            }
            assert_eq!(text.matches("data:0;").count(), 1, "{text}");
            assert_eq!(text.matches("data:1;").count(), 1, "{text}");
        });
        tokio::time::timeout(TIMEOUT, join_all(reading))
            .await
            .expect("every append arrives in time");
        cluster.stop().await;
    });
}

/// Publishes with an idempotency key, and retries while the leader is missing or the outcome is
/// unknown.
async fn publish_once(cluster: &Cluster, node: usize, path: &str, body: &str) {
    let request = cluster.request(node, Method::POST, path).header("idempotency-key", body);
    assert_eq!(send_idempotent(request.body(body.to_owned())).await.status(), 201);
}

#[test]
fn stream_continues_when_leader_is_killed() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let path = "/v1/topics/t/messages";
        assert_eq!(cluster.send(0, path, "0").await.status(), 201);
        let leader = cluster.leader_of_topic(0, "t").await;
        let survivors: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
        let mut streams = Vec::new();
        for node in &survivors {
            let request = cluster.request(*node, Method::GET, &format!("{path}?from=earliest"));
            streams.push(SseStream::open(request).await);
        }
        for number in 1..40 {
            if number == 20 {
                cluster.nodes[leader].kill().await;
            }
            publish_once(&cluster, survivors[number % 2], path, &number.to_string()).await;
        }
        for stream in &mut streams {
            for number in 0..40 {
                let message = stream.next().await.expect("the stream stays open");
                assert_eq!(message["offset"], number);
                assert_eq!(message["data"], number.to_string());
            }
        }
        cluster.stop().await;
    });
}

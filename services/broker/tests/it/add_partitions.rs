//! Adding partitions to a topic that has active producers and readers.

use reqwest::Method;
use serde_json::{Value, json};
use testkit::TIMEOUT;

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, read};
use crate::sse::SseStream;

const MESSAGES: &str = "/v1/topics/t/messages";

/// Publishes messages without a key, which the broker distributes round robin.
async fn publish(broker: &Broker, count: usize) {
    for _ in 0..count {
        assert_eq!(broker.post_raw(MESSAGES, &[], "x").await.status(), 201);
    }
}

async fn set_partitions(broker: &Broker, partitions: u32) {
    broker.put("/v1/topics/t", json!({ "partitions": partitions })).await;
}

/// Returns the partition and offset of a message.
fn position(message: &Value) -> (u64, u64) {
    let number = |name: &str| message[name].as_u64().unwrap();
    (number("partition"), number("offset"))
}

/// Returns the sorted positions of the next `count` messages.
async fn positions(stream: &mut SseStream, count: usize) -> Vec<(u64, u64)> {
    let mut positions = Vec::new();
    for _ in 0..count {
        let next = tokio::time::timeout(TIMEOUT, stream.next()).await;
        let next = next.unwrap_or_else(|_| panic!("received only {positions:?}"));
        positions.push(position(&next.expect("the stream stays open")));
    }
    positions.sort_unstable();
    positions
}

/// Reads one page. Returns its sorted positions and the cursor of the next page.
async fn page(broker: &Broker, from: &str) -> (Vec<(u64, u64)>, String) {
    let page = broker.get(&format!("{MESSAGES}?from={from}")).await;
    let mut positions: Vec<_> = page["messages"].as_array().unwrap().iter().map(position).collect();
    positions.sort_unstable();
    (positions, page["next"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn sse_subscriber_receives_from_added_partitions() {
    let broker = Broker::start().await;
    set_partitions(&broker, 1).await;
    publish(&broker, 5).await;
    let open = |path: &str| SseStream::open(broker.request(Method::GET, path));
    let mut topic = open(MESSAGES).await;
    let mut subjects = open("/v1/subjects?match=*").await;
    let mut partition_zero = open(&format!("{MESSAGES}?partition=0")).await;
    publish(&broker, 1).await;
    assert_eq!(positions(&mut topic, 1).await, [(0, 5)]);
    set_partitions(&broker, 3).await;
    publish(&broker, 6).await;
    let added = [(0, 6), (0, 7), (1, 0), (1, 1), (2, 0), (2, 1)];
    assert_eq!(positions(&mut topic, 6).await, added);
    assert_eq!(positions(&mut subjects, 7).await[1..], added);
    assert_eq!(positions(&mut partition_zero, 3).await, [(0, 5), (0, 6), (0, 7)]);

    // A subscriber that resumes from its last event id receives from all partitions.
    for (stream, path) in [(&topic, MESSAGES), (&subjects, "/v1/subjects?match=*")] {
        let last = stream.last_id.clone().unwrap();
        let mut again =
            SseStream::open(broker.request(Method::GET, path).header("last-event-id", last)).await;
        publish(&broker, 3).await;
        let received = positions(&mut again, 3).await;
        assert_eq!(received.iter().map(|position| position.0).collect::<Vec<_>>(), [0, 1, 2]);
    }
    broker.stop().await;
}

#[tokio::test]
async fn old_cursor_covers_added_partitions() {
    let broker = Broker::start().await;
    set_partitions(&broker, 1).await;
    publish(&broker, 5).await;
    let (_, next) = page(&broker, "earliest").await;
    assert_eq!(next, "0:5");
    set_partitions(&broker, 3).await;
    publish(&broker, 6).await;
    let added = [(0, 5), (0, 6), (1, 0), (1, 1), (2, 0), (2, 1)];
    // A bare offset is a cursor from when the topic had a single partition.
    for from in [&*next, "5"] {
        assert_eq!(page(&broker, from).await.0, added, "{from}");
    }
    let stream = broker.request(Method::GET, MESSAGES).header("last-event-id", "4");
    assert_eq!(positions(&mut SseStream::open(stream).await, 6).await, added);

    let (_, next) = page(&broker, &next).await;
    assert_eq!(page(&broker, &next).await.0, []);
    set_partitions(&broker, 4).await;
    publish(&broker, 4).await;
    let more = [(0, 7), (1, 2), (2, 2), (3, 0)];
    assert_eq!(page(&broker, &next).await.0, more, "{next}");
    broker.stop().await;
}

#[tokio::test]
async fn busy_partition_does_not_starve_others() {
    let broker = Broker::start().await;
    set_partitions(&broker, 2).await;
    let publish = async |partition: u64, count: usize| {
        // Find a key that maps to the partition.
        for key in 0.. {
            let line = json!({ "key": key.to_string(), "data": "x" }).to_string() + "\n";
            let ndjson = [("content-type", "application/x-ndjson")];
            let dry = broker.post_raw(&format!("{MESSAGES}?dry_run=true"), &ndjson, &line).await;
            if read(dry).await[0]["partition"] == partition {
                let sent = broker.post_raw(MESSAGES, &ndjson, &line.repeat(count)).await;
                return assert_eq!(sent.status(), 201);
            }
        }
    };
    publish(1, 5).await;
    let mut from = "earliest".to_owned();
    let mut quiet = 0;
    for _ in 0..2 {
        publish(0, 120).await;
        let (messages, next) = page(&broker, &from).await;
        assert_eq!(messages.len(), 100);
        quiet += messages.iter().filter(|position| position.0 == 1).count();
        from = next;
    }
    assert_eq!(quiet, 5, "{from}");
    broker.stop().await;
}

#[tokio::test]
async fn remapped_idempotent_producer_continues_with_new_epoch() {
    let broker = Broker::start().await;
    set_partitions(&broker, 1).await;
    let publish = async |id: u32, epoch: &str, seq: &str| {
        let id = id.to_string();
        let producer =
            [("x-producer-id", &*id), ("x-producer-epoch", epoch), ("x-producer-seq", seq)];
        let response = broker.post_raw(MESSAGES, &producer, "x").await;
        (response.status().as_u16(), response.json::<Value>().await.unwrap())
    };
    for id in 0..8 {
        assert_eq!(publish(id, "0", "0").await.0, 201);
    }
    set_partitions(&broker, 4).await;
    let mut moved = 0;
    for id in 0..8 {
        let (status, response) = publish(id, "0", "1").await;
        if status != 201 {
            moved += 1;
            assert_eq!((status, &response["code"]), (409, &json!("producer-gap")), "{response}");
            assert_eq!(response["expected"], 0);
            assert!(
                response["detail"].as_str().unwrap().contains("start a new epoch"),
                "{response}"
            );
        }
        assert_eq!(publish(id, "1", "0").await.0, 201);
    }
    assert!((1..8).contains(&moved), "{moved} of 8");
    broker.stop().await;
}

#[test]
fn added_partitions_are_streamed_by_every_broker() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let spec = |partitions: u32| json!({ "partitions": partitions, "replicas": 1 });
        cluster.put(0, "/v1/topics/t", spec(1)).await;
        let mut streams = Vec::new();
        for node in 0..3 {
            streams.push(SseStream::open(cluster.request(node, Method::GET, MESSAGES)).await);
        }
        cluster.put(0, "/v1/topics/t", spec(4)).await;
        for _ in 0..8 {
            assert_eq!(cluster.send(0, MESSAGES, "x").await.status(), 201);
        }
        let page = cluster.get(0, &format!("{MESSAGES}?from=earliest")).await;
        let mut stored: Vec<_> =
            page["messages"].as_array().unwrap().iter().map(position).collect();
        stored.sort_unstable();
        assert!(stored.iter().any(|position| position.0 > 0), "{stored:?}");
        for stream in &mut streams {
            assert_eq!(positions(stream, 8).await, stored);
        }
        cluster.stop().await;
    });
}

#[test]
fn retry_after_added_partitions_is_stored_once() {
    const REQUESTS: u64 = 12;
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        // Even requests have no message key, and odd ones have three.
        let publish = async |node: usize, number: u64| {
            let line = |key: u64| match number % 2 {
                0 => json!({ "data": "x" }).to_string(),
                _ => json!({ "data": "x", "key": format!("{number}.{key}") }).to_string(),
            };
            let request = cluster.request(node, Method::POST, MESSAGES);
            let request = request.header("content-type", "application/x-ndjson");
            let request = request.header("idempotency-key", number.to_string());
            read(request.body([0, 1, 2].map(line).join("\n")).send_when_available().await).await
        };
        let mut responses = Vec::new();
        for (round, partitions) in (1..).zip([2, 3, 7]) {
            cluster.put(0, "/v1/topics/t", json!({ "partitions": partitions })).await;
            for number in responses.len() as u64..round * REQUESTS {
                responses.push(publish(0, number).await);
            }
            for (number, first) in (0..).zip(&responses) {
                assert_eq!(publish(1, number).await, *first, "request {number}");
            }
        }
        let all = cluster.get(0, &format!("{MESSAGES}?from=earliest&limit=1000")).await;
        assert_eq!(all["messages"].as_array().unwrap().len(), 3 * responses.len());
        cluster.stop().await;
    });
}

//! Topics that get more partitions while they are read and written.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::Trio;
use crate::server::{Broker, read};
use crate::sse::Stream;

const MESSAGES: &str = "/v1/topics/t/messages";

/// Publishes without a key: to one partition after the other.
async fn publish(broker: &Broker, count: usize) {
    for _ in 0..count {
        assert_eq!(broker.raw(MESSAGES, &[], "x").await.status(), 201);
    }
}

async fn grow(broker: &Broker, partitions: u32) {
    broker.put("/v1/topics/t", json!({ "partitions": partitions })).await;
}

fn place(message: &Value) -> (u64, u64) {
    let number = |name: &str| message[name].as_u64().unwrap();
    (number("partition"), number("offset"))
}

/// Partition and offset of the next messages, in order.
async fn places(stream: &mut Stream, count: usize) -> Vec<(u64, u64)> {
    let mut places = Vec::new();
    for _ in 0..count {
        let next = tokio::time::timeout(Duration::from_secs(20), stream.next()).await;
        let next = next.unwrap_or_else(|_| panic!("only {places:?} are heard"));
        places.push(place(&next.expect("the stream goes on")));
    }
    places.sort_unstable();
    places
}

/// The same of a page, and where the next one begins.
async fn page(broker: &Broker, from: &str) -> (Vec<(u64, u64)>, String) {
    let page = broker.get(&format!("{MESSAGES}?from={from}")).await;
    let mut places: Vec<_> = page["messages"].as_array().unwrap().iter().map(place).collect();
    places.sort_unstable();
    (places, page["next"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn whoever_listens_hears_partitions_that_are_added() {
    let broker = Broker::start().await;
    grow(&broker, 1).await;
    publish(&broker, 5).await;
    let open = |path: &str| Stream::open(broker.request(Method::GET, path));
    let mut topic = open(MESSAGES).await;
    let mut subjects = open("/v1/subjects?match=*").await;
    let mut only = open(&format!("{MESSAGES}?partition=0")).await;
    publish(&broker, 1).await;
    assert_eq!(places(&mut topic, 1).await, [(0, 5)]);
    grow(&broker, 3).await;
    publish(&broker, 6).await;
    let added = [(0, 6), (0, 7), (1, 0), (1, 1), (2, 0), (2, 1)];
    assert_eq!(places(&mut topic, 6).await, added);
    assert_eq!(places(&mut subjects, 7).await[1..], added);
    assert_eq!(places(&mut only, 3).await, [(0, 5), (0, 6), (0, 7)]);

    // Whoever left then goes on with all of them.
    for (stream, path) in [(&topic, MESSAGES), (&subjects, "/v1/subjects?match=*")] {
        let last = stream.last.clone().unwrap();
        let mut again =
            Stream::open(broker.request(Method::GET, path).header("last-event-id", last)).await;
        publish(&broker, 3).await;
        let heard = places(&mut again, 3).await;
        assert_eq!(heard.iter().map(|place| place.0).collect::<Vec<_>>(), [0, 1, 2]);
    }
    broker.stop().await;
}

#[tokio::test]
async fn a_place_from_before_leads_to_partitions_that_were_added() {
    let broker = Broker::start().await;
    grow(&broker, 1).await;
    publish(&broker, 5).await;
    let (_, next) = page(&broker, "earliest").await;
    assert_eq!(next, "0:5");
    grow(&broker, 3).await;
    publish(&broker, 6).await;
    let added = [(0, 5), (0, 6), (1, 0), (1, 1), (2, 0), (2, 1)];
    // A bare number is from when one partition was all there was.
    for from in [&*next, "5"] {
        assert_eq!(page(&broker, from).await.0, added, "{from}");
    }
    let stream = broker.request(Method::GET, MESSAGES).header("last-event-id", "4");
    assert_eq!(places(&mut Stream::open(stream).await, 6).await, added);

    let (_, next) = page(&broker, &next).await;
    assert_eq!(page(&broker, &next).await.0, []);
    grow(&broker, 4).await;
    publish(&broker, 4).await;
    let more = [(0, 7), (1, 2), (2, 2), (3, 0)];
    assert_eq!(page(&broker, &next).await.0, more, "{next}");
    broker.stop().await;
}

#[tokio::test]
async fn a_busy_partition_starves_none() {
    let broker = Broker::start().await;
    grow(&broker, 2).await;
    let publish = async |partition: u64, count: usize| {
        // A key of that partition.
        for key in 0.. {
            let line = json!({ "key": key.to_string(), "data": "x" }).to_string() + "\n";
            let ndjson = [("content-type", "application/x-ndjson")];
            let dry = broker.raw(&format!("{MESSAGES}?dry_run=true"), &ndjson, &line).await;
            if read(dry).await[0]["partition"] == partition {
                let sent = broker.raw(MESSAGES, &ndjson, &line.repeat(count)).await;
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
        quiet += messages.iter().filter(|place| place.0 == 1).count();
        from = next;
    }
    assert_eq!(quiet, 5, "{from}");
    broker.stop().await;
}

#[tokio::test]
async fn a_numbered_producer_that_belongs_elsewhere_goes_on_with_a_new_epoch() {
    let broker = Broker::start().await;
    grow(&broker, 1).await;
    let publish = async |id: u32, epoch: &str, seq: &str| {
        let id = id.to_string();
        let producer =
            [("x-producer-id", &*id), ("x-producer-epoch", epoch), ("x-producer-seq", seq)];
        let answer = broker.raw(MESSAGES, &producer, "x").await;
        (answer.status().as_u16(), answer.json::<Value>().await.unwrap())
    };
    for id in 0..8 {
        assert_eq!(publish(id, "0", "0").await.0, 201);
    }
    grow(&broker, 4).await;
    let mut moved = 0;
    for id in 0..8 {
        let (status, answer) = publish(id, "0", "1").await;
        if status != 201 {
            moved += 1;
            assert_eq!((status, &answer["code"]), (409, &json!("producer-gap")), "{answer}");
            assert_eq!(answer["expected"], 0);
            assert!(answer["detail"].as_str().unwrap().contains("start a new epoch"), "{answer}");
        }
        assert_eq!(publish(id, "1", "0").await.0, 201);
    }
    assert!((1..8).contains(&moved), "{moved} of 8");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn partitions_that_are_added_are_heard_from_every_broker() {
    let trio = Trio::start().await;
    let spec = |partitions: u32| json!({ "partitions": partitions, "replicas": 1 });
    trio.put(0, "/v1/topics/t", spec(1)).await;
    let mut streams = Vec::new();
    for node in 0..3 {
        streams.push(Stream::open(trio.request(node, Method::GET, MESSAGES)).await);
    }
    trio.put(0, "/v1/topics/t", spec(4)).await;
    for _ in 0..8 {
        assert_eq!(trio.send(0, MESSAGES, "x").await.status(), 201);
    }
    let page = trio.get(0, &format!("{MESSAGES}?from=earliest")).await;
    let mut stored: Vec<_> = page["messages"].as_array().unwrap().iter().map(place).collect();
    stored.sort_unstable();
    assert!(stored.iter().any(|place| place.0 > 0), "{stored:?}");
    for stream in &mut streams {
        assert_eq!(places(stream, 8).await, stored);
    }
    trio.stop().await;
}

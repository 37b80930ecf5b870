//! Topics: publishing, paged reads, SSE, retention and idempotent producers.

use futures_util::StreamExt as _;
use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, data, problem, read};

const NDJSON: (&str, &str) = ("content-type", "application/x-ndjson");
const EVENTS: &str = "text/event-stream";

async fn publish(broker: &Broker, bodies: &[&str]) {
    for body in bodies {
        let response = broker.post_raw("/v1/topics/t/messages", &[], body).await;
        assert_eq!(response.status(), 201);
    }
}

async fn page(broker: &Broker, query: &str) -> (Vec<Value>, String) {
    let mut page = broker.get(&format!("/v1/topics/t/messages{query}")).await;
    let messages = serde_json::from_value(page["messages"].take()).unwrap();
    (messages, page["next"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn payload_round_trips_unchanged() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let json = r#"{"a": 1.0,  "b": [ ]}"#;
    let headers = [
        ("content-type", "application/json"),
        ("x-key", "k"),
        ("x-attr-Colour", "red"),
        ("ce-type", "made"),
    ];
    let published = read(broker.post_raw("/v1/topics/t/messages", &headers, json).await).await;
    let appended = json!([{ "partition": 0, "count": 1, "first": 0, "last": 0 }]);
    assert_eq!(published, appended);
    publish(&broker, &["plain"]).await;
    let binary = broker.request(Method::POST, "/v1/topics/t/messages").body(vec![0xff_u8, 0]);
    assert_eq!(binary.send().await.unwrap().status(), 201);

    let text = broker.request(Method::GET, "/v1/topics/t/messages").send().await.unwrap();
    let text = text.text().await.unwrap();
    assert!(text.contains(json), "not the exact bytes: {text}");
    let (messages, next) = page(&broker, "?from=earliest").await;
    assert_eq!(next, "0:3");
    assert_eq!(messages[0]["key"], "k");
    assert_eq!(messages[0]["attributes"]["colour"], "red");
    assert_eq!(messages[0]["attributes"]["ce-type"], "made");
    assert!(messages[0]["attributes"]["traceparent"].is_string());
    assert_eq!(messages[1]["data"], "plain");
    assert_eq!(messages[2]["data_base64"], "/wA=");
    assert_eq!(messages[2]["content_type"], "application/octet-stream");
    broker.stop().await;
}

#[tokio::test]
async fn batch_is_partitioned_by_key_in_order() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 4 })).await;
    let lines: Vec<String> = (0..40)
        .map(|number| {
            json!({ "data": number, "key": format!("k{}", number % 5), "attributes": {} })
                .to_string()
        })
        .collect();
    let published = broker.post_raw("/v1/topics/t/messages", &[NDJSON], &lines.join("\n")).await;
    let published = read(published).await;
    let count: u64 = published
        .as_array()
        .unwrap()
        .iter()
        .map(|appended| appended["count"].as_u64().unwrap())
        .sum();
    assert_eq!(count, 40);

    let (messages, next) = page(&broker, "?limit=1000").await;
    assert_eq!(messages.len(), 40);
    for key in 0..5 {
        let of_key: Vec<_> =
            messages.iter().filter(|message| message["key"] == format!("k{key}")).collect();
        let numbers: Vec<_> =
            of_key.iter().map(|message| message["data"].as_u64().unwrap()).collect();
        assert_eq!(numbers, (0..8).map(|number| number * 5 + key).collect::<Vec<_>>());
        assert!(of_key.windows(2).all(|pair| pair[0]["partition"] == pair[1]["partition"]));
    }
    assert_eq!(page(&broker, &format!("?from={next}")).await.0.len(), 0);
    broker.stop().await;
}

#[tokio::test]
async fn read_starts_at_any_offset_or_time() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let bodies: Vec<String> = (0..150).map(|number| number.to_string()).collect();
    publish(&broker, &bodies.iter().map(String::as_str).collect::<Vec<_>>()).await;
    for from in [0, 1, 63, 64, 65, 149] {
        let (messages, next) = page(&broker, &format!("?from={from}&limit=3")).await;
        let expected: Vec<_> = (from..150).take(3).map(|number| number.to_string()).collect();
        assert_eq!(data(&messages), expected);
        assert_eq!(next, format!("0:{}", from + expected.len()));
    }
    assert!(page(&broker, "?from=150").await.0.is_empty());
    assert!(page(&broker, "?from=latest").await.0.is_empty());
    let (all, _) = page(&broker, "?limit=1000").await;
    let time = all[70]["published_at"].as_str().unwrap();
    let first = all.iter().position(|message| message["published_at"] == time).unwrap();
    let (messages, _) = page(&broker, &format!("?from={time}&limit=1")).await;
    assert_eq!(messages[0]["offset"], first);
    broker.stop().await;
}

#[tokio::test]
async fn long_poll_returns_on_message_or_timeout() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let (empty, _) = page(&broker, "?from=0&wait_seconds=0.05").await;
    assert!(empty.is_empty());
    let wait = page(&broker, "?from=0&wait_seconds=30");
    let (waited, ()) = tokio::join!(wait, publish(&broker, &["now"]));
    assert_eq!(data(&waited.0), ["now"]);
    broker.stop().await;
}

#[tokio::test]
async fn sse_resumes_after_last_event_id() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    publish(&broker, &["a", "b", "c"]).await;
    let events = |last: Option<&'static str>| {
        let request = broker
            .request(Method::GET, "/v1/topics/t/messages?from=earliest&limit=2")
            .header("accept", "text/event-stream");
        let request = match last {
            Some(last) => request.header("last-event-id", last),
            None => request,
        };
        async { request.send().await.unwrap().text().await.unwrap() }
    };
    let first = events(None).await;
    assert!(first.contains("id: 0\n") && first.contains("id: 1\n"), "{first}");
    publish(&broker, &["d"]).await;
    let rest = events(Some("1")).await;
    assert!(!rest.contains("id: 1\n"), "{rest}");
    assert!(rest.contains("id: 2\n") && rest.contains("id: 3\n"), "{rest}");
    broker.stop().await;
}

/// A stream opens with an id without data. Clients dispatch no event for it, but resume from it.
#[tokio::test]
async fn sse_interrupted_before_first_event_resumes_at_its_start() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
    publish(&broker, &["a", "b", "c"]).await;
    let stream = |path: &str| broker.request(Method::GET, path).header("accept", EVENTS);
    for path in ["/v1/topics/t/messages?limit=1", "/v1/subjects?match=t&limit=1"] {
        let mut first = stream(path).send().await.unwrap();
        let mut text = String::new();
        while !text.ends_with("\n\n") || !text.contains("\nid: ") {
            text.push_str(std::str::from_utf8(&first.chunk().await.unwrap().unwrap()).unwrap());
        }
        drop(first);
        let id = text.lines().find_map(|line| line.strip_prefix("id: ")).unwrap();
        publish(&broker, &[path]).await;
        let rest = stream(path).header("last-event-id", id).send().await.unwrap();
        let rest = rest.text().await.unwrap();
        assert!(rest.contains(&format!("\"data\":\"{path}\"")), "{id}: {rest}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn offset_beyond_partition_end_returns_416() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
    publish(&broker, &["a"]).await;
    let read = |query: &str| broker.request(Method::GET, &format!("/v1/topics/t/messages{query}"));
    let stream = |last: &str| read("").header("accept", EVENTS).header("last-event-id", last);
    for (request, partition) in [
        (read("?from=0:99"), 0),
        (read("?from=0:0,1:7"), 1),
        (read("?partition=1&from=7"), 1),
        (read("?from=7"), 0),
        (stream("0:0,1:7"), 1),
        (stream("0:5,1:0"), 0),
    ] {
        let rejected = problem(request.send().await.unwrap(), 416).await;
        assert_eq!(rejected["partition"], partition, "{rejected}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn sse_delivers_new_messages_and_ends_on_shutdown() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
    let stream =
        broker.request(Method::GET, "/v1/topics/t/messages").header("accept", "text/event-stream");
    let mut stream = stream.send().await.unwrap().bytes_stream();
    let opened = stream.next().await.unwrap().unwrap();
    assert!(opened.starts_with(b": open"));
    publish(&broker, &["x", "y"]).await;
    let mut text = String::new();
    while !(text.contains("\"x\"") && text.contains("\"y\"")) {
        text.push_str(std::str::from_utf8(&stream.next().await.unwrap().unwrap()).unwrap());
    }
    let end = async { while stream.next().await.is_some_and(|chunk| chunk.is_ok()) {} };
    tokio::join!(end, broker.stop());
}

#[tokio::test]
async fn retry_with_idempotency_key_is_published_once() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 3 })).await;
    let headers = [("idempotency-key", "once")];
    let first = read(broker.post_raw("/v1/topics/t/messages", &headers, "x").await).await;
    let again = read(broker.post_raw("/v1/topics/t/messages", &headers, "x").await).await;
    assert_eq!(first, again);
    publish(&broker, &["y"]).await;
    assert_eq!(broker.get("/v1/topics/t").await["messages"], 2);
    broker.stop().await;
}

#[tokio::test]
async fn topic_reports_age_of_oldest_message() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 2 })).await;
    let age = async || broker.get("/v1/topics/t").await["oldest_age_seconds"].as_f64();
    assert_eq!(age().await, None);
    publish(&broker, &["old"]).await;
    let before = age().await;
    publish(&broker, &["new"]).await;
    assert!(before.is_some() && before <= age().await, "a newer message lowered the age");
    let all = broker.get("/v1/topics").await;
    assert!(all["topics"][0].get("oldest_age_seconds").is_none(), "{all}");
    broker.stop().await;
}

#[tokio::test]
async fn size_retention_removes_oldest_messages() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "retention": { "bytes": 2_000 } })).await;
    let body = "x".repeat(100);
    publish(&broker, &[&*body; 60]).await;
    let topic = broker.get("/v1/topics/t").await;
    assert!(topic["bytes"].as_u64().unwrap() <= 2_000, "{topic}");
    let earliest = topic["partition_stats"][0]["earliest"].as_u64().unwrap();
    assert!((1..60).contains(&earliest), "{topic}");
    let (messages, _) = page(&broker, "?from=0&limit=1").await;
    assert_eq!(messages[0]["offset"], earliest, "the read skips to the earliest offset");
    broker.stop().await;
}

#[tokio::test]
async fn recreated_topic_is_empty() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    publish(&broker, &["old"]).await;
    broker.call(Method::DELETE, "/v1/topics/t", json!({})).await;
    let gone = broker.request(Method::GET, "/v1/topics/t/messages").send().await.unwrap();
    problem(gone, 404).await;
    broker.put("/v1/topics/t", json!({})).await;
    assert!(page(&broker, "").await.0.is_empty());
    assert_eq!(broker.get("/v1/topics").await["topics"].as_array().unwrap().len(), 1);
    broker.stop().await;
}

/// Publishes as an idempotent producer. Returns the status, the producer's latest sequence number
/// if the request was a duplicate, and the body.
async fn publish_as(
    broker: &Broker,
    id: &str,
    epoch: u64,
    seq: u64,
    body: &str,
) -> (u16, Option<String>, Value) {
    let epoch = epoch.to_string();
    let seq = seq.to_string();
    let headers = [("x-producer-id", id), ("x-producer-epoch", &*epoch), ("x-producer-seq", &*seq)];
    let response = broker.post_raw("/v1/topics/t/messages", &headers, body).await;
    let newest = response.headers().get("x-producer-seq");
    let newest = newest.map(|newest| newest.to_str().unwrap().to_owned());
    (response.status().as_u16(), newest, response.json().await.unwrap())
}

#[tokio::test]
async fn idempotent_producer_is_deduplicated_across_restart() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 4 })).await;
    let (status, newest, first) = publish_as(&broker, "p", 3, 0, "a").await;
    assert_eq!((status, newest), (201, None));
    for seq in 1..7 {
        assert_eq!(publish_as(&broker, "p", 3, seq, "b").await.0, 201);
    }
    let broker = broker.restart().await;
    let partition = first[0]["partition"].clone();
    let (status, newest, again) = publish_as(&broker, "p", 3, 6, "other").await;
    assert_eq!((status, newest.as_deref()), (200, Some("6")));
    assert_eq!(again, json!([{ "partition": partition, "count": 1, "first": 6, "last": 6 }]));
    let (status, newest, again) = publish_as(&broker, "p", 3, 0, "a").await;
    assert_eq!((status, newest.as_deref(), again), (200, Some("6"), json!([])), "old duplicate");
    let (status, _, gap) = publish_as(&broker, "p", 3, 8, "c").await;
    assert_eq!((status, &gap["code"], &gap["expected"]), (409, &json!("producer-gap"), &json!(7)));
    assert_eq!(publish_as(&broker, "p", 4, 0, "c").await.0, 201);
    let (status, _, old) = publish_as(&broker, "p", 3, 7, "c").await;
    assert_eq!((status, &old["code"], &old["epoch"]), (409, &json!("producer-fenced"), &json!(4)));
    let (messages, _) = page(&broker, &format!("?partition={partition}&from=earliest")).await;
    let bodies: Vec<&str> =
        messages.iter().map(|message| message["data"].as_str().unwrap()).collect();
    assert_eq!(bodies, ["a", "b", "b", "b", "b", "b", "b", "c"]);
    broker.stop().await;
}

#[tokio::test]
async fn invalid_producer_request_is_rejected() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 4 })).await;
    let producer = [("x-producer-id", "p"), ("x-producer-epoch", "0"), ("x-producer-seq", "0")];
    let lines = (0..9).map(|key| format!(r#"{{"key":"{key}","data":"x"}}"#));
    let lines: Vec<String> = lines.collect();
    let headers = [&producer[..], &[NDJSON]].concat();
    let several = broker.post_raw("/v1/topics/t/messages", &headers, &lines.join("\n")).await;
    problem(several, 400).await;
    for headers in [
        &producer[..2],
        &producer[1..],
        &[&producer[..], &[("idempotency-key", "k")]].concat(),
        &[&producer[..2], &[("x-producer-seq", "9007199254740992")]].concat(),
        &[&producer[..2], &[("x-producer-seq", "-1")]].concat(),
    ] {
        let response = broker.post_raw("/v1/topics/t/messages", headers, "x").await;
        problem(response, 400).await;
    }
    let (messages, _) = page(&broker, "?from=earliest").await;
    assert!(messages.is_empty(), "{messages:?}");
    broker.stop().await;
}

#[tokio::test]
async fn dry_run_reports_routing_and_stores_nothing() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({ "partitions": 4 })).await;
    broker.put("/v1/queues/lost", json!({})).await;
    let red = json!({ "filter": { "colour": "red" }, "dead_letter": "queue/lost" });
    broker.put("/v1/topics/t/subscriptions/all", json!({})).await;
    broker.put("/v1/topics/t/subscriptions/red", red).await;
    let lines = (0..12).map(|number| {
        let colour = if number % 2 == 0 { "red" } else { "blue" };
        json!({ "data": number, "key": format!("k{number}"), "attributes": { "colour": colour } })
    });
    let lines: Vec<_> = lines.map(|line| line.to_string()).collect();
    let dry = "/v1/topics/t/messages?dry_run=true";
    let plan = read(broker.post_raw(dry, &[NDJSON], &lines.join("\n")).await).await;
    let plan = plan.as_array().unwrap();
    assert_eq!(plan.len(), 12);
    let expected = json!([{ "name": "all", "wanted": true },
        { "name": "red", "wanted": false, "dead_letter": "queue/lost" }]);
    assert_eq!(plan[1]["subscriptions"], expected);
    assert_eq!(plan[0]["subscriptions"][1]["wanted"], true);
    assert_eq!(plan[0]["by_key"], true);
    assert_eq!(plan[0]["replicas"], json!([plan[0]["leader"]]));
    assert_eq!(page(&broker, "").await.0.len(), 0);
    // Real publishes go to the partitions that the dry run reported.
    let keyless = read(broker.post_raw(dry, &[], "x").await).await;
    let published = read(broker.post_raw("/v1/topics/t/messages", &[], "x").await).await;
    assert_eq!(keyless[0]["partition"], published[0]["partition"]);
    for (line, plan) in lines.iter().zip(plan) {
        let published = read(broker.post_raw("/v1/topics/t/messages", &[NDJSON], line).await).await;
        assert_eq!(plan["partition"], published[0]["partition"]);
    }
    problem(broker.post_raw("/v1/topics/none/messages?dry_run=true", &[], "x").await, 404).await;
    problem(broker.post_raw("/v1/topics/t/messages?dry_run=true", &[NDJSON], "{").await, 400).await;
    broker.stop().await;
}

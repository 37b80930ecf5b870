//! Watches in the native and etcd-compatible APIs.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::server::Server;
use crate::stream::StreamReader;

#[tokio::test]
async fn watch_reports_changes_in_order_and_resumes() {
    let server = Server::start().await;
    server.put("/v1/kv/a/1", "old").await;
    let mut watch =
        StreamReader::open(server.request("GET", "/v1/watch?prefix=a/&prev=true")).await;
    let bookmark = watch.event().await;
    assert_eq!((bookmark.name.as_str(), bookmark.id), ("bookmark", Some(2)));

    server.put("/v1/kv/a/1", "new").await;
    server.put("/v1/kv/b", "unseen").await;
    server.call("DELETE", "/v1/kv/a/1", "").await;
    let put = watch.change().await;
    assert_eq!((put.name.as_str(), put.id, &put.data["value"]), ("put", Some(3), &json!("new")));
    assert_eq!(put.data["prev"]["value"], "old");
    let delete = watch.change().await;
    assert_eq!((delete.name.as_str(), delete.id), ("delete", Some(5)));
    assert_eq!(delete.data.get("value"), None);

    let resumed = server.request("GET", "/v1/watch?prefix=a/").header("last-event-id", "3");
    assert_eq!(StreamReader::open(resumed).await.change().await.id, Some(5));
}

#[tokio::test]
async fn only_last_event_of_revision_has_id() {
    let server = Server::start().await;
    let both = json!({ "then": [{ "put": { "key": "b", "value": "" } },
                                { "put": { "key": "a", "value": "" } }] });
    server.post("/v1/txn", both).await;
    let mut watch =
        StreamReader::open(server.request("GET", "/v1/watch?prefix=&from_revision=1")).await;
    let first = watch.change().await;
    let second = watch.change().await;
    assert_eq!((first.id, &first.data["key"]), (None, &json!("b")));
    assert_eq!((second.id, &second.data["key"]), (Some(2), &json!("a")));
}

#[tokio::test]
async fn watch_from_compacted_revision_returns_410_with_oldest_revision() {
    let server = Server::start().await;
    for value in ["1", "2", "3"] {
        server.put("/v1/kv/k", value).await;
    }
    server.post("/v1/compact", json!({ "revision": 3 })).await;
    let rejected = server.get("/v1/watch?key=k&from_revision=2").await;
    rejected.assert_problem(410, "compacted");
    assert_eq!(rejected.json()["oldest_revision"], 3);
    let mut watch =
        StreamReader::open(server.request("GET", "/v1/watch?key=k&from_revision=3")).await;
    assert_eq!(watch.change().await.id, Some(3));
}

fn create(key: &str, options: Value) -> String {
    let mut request = options;
    request["key"] = json!(key);
    json!({ "create_request": request }).to_string()
}

const ALL: &str = "AA==";

#[tokio::test]
async fn etcd_stream_multiplexes_watches() {
    let server = Server::start().await;
    let body = create("YQ==", json!({})) + &create(ALL, json!({ "range_end": ALL, "watch_id": 9 }));
    let mut stream = StreamReader::open(server.request("POST", "/v3/watch").body(body)).await;
    assert_eq!(stream.message().await, json!({ "created": true }));
    assert_eq!(stream.message().await, json!({ "watch_id": "9", "created": true }));
    server.put("/v1/kv/a", "1").await;
    server.put("/v1/kv/b", "2").await;
    let mut first_watch_keys = Vec::new();
    let mut second_watch_keys = Vec::new();
    while first_watch_keys.is_empty() || second_watch_keys.len() < 2 {
        let message = stream.message().await;
        let events = message["events"].as_array().unwrap();
        let keys = events.iter().map(|event| event["kv"]["key"].as_str().unwrap().to_owned());
        if message.get("watch_id").is_none() {
            first_watch_keys.extend(keys)
        } else {
            second_watch_keys.extend(keys)
        }
    }
    assert_eq!(first_watch_keys, ["YQ=="]);
    assert_eq!(second_watch_keys, ["YQ==", "Yg=="]);
}

#[tokio::test]
async fn invalid_watch_is_canceled_with_reason_and_stream_continues() {
    let server = Server::start().await;
    let body = create("Yg==", json!({ "range_end": "YQ==" }))
        + &create("YQ==", json!({ "watch_id": 5 }))
        + &create("YQ==", json!({ "watch_id": "5" }))
        + r#"{"cancel_request":{"watch_id":5}}"#
        + &create("YQ==", json!({}));
    let mut stream = StreamReader::open(server.request("POST", "/v3/watch").body(body)).await;
    let rejected = |reason: &str| json!({ "watch_id": "-1", "created": true, "canceled": true, "cancel_reason": reason });
    assert_eq!(stream.message().await, rejected("mvcc: watcher range is empty"));
    assert_eq!(stream.message().await, json!({ "watch_id": "5", "created": true }));
    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    assert_eq!(stream.message().await, rejected(duplicate));
    assert_eq!(stream.message().await, json!({ "watch_id": "5", "canceled": true }));
    assert_eq!(stream.message().await["created"], true);
}

/// In etcd, a progress notification could overtake events (etcd bug 15220).
#[tokio::test]
async fn progress_notification_follows_earlier_events() {
    let server = Server::start().await;
    for at in 0..50 {
        server.put(&format!("/v1/kv/{at}"), "v").await;
    }
    let body = create(ALL, json!({ "range_end": ALL, "start_revision": 2 }))
        + r#"{"progress_request":{}}"#;
    let mut stream = StreamReader::open(server.request("POST", "/v3/watch").body(body)).await;
    let mut events = 0;
    loop {
        let message = stream.message().await;
        if message["watch_id"] == "-1" {
            break;
        }
        events += message["events"].as_array().map_or(0, Vec::len);
    }
    assert_eq!(events, 50);
}

/// A revision is one message unless the client enables fragments, which are marked.
#[tokio::test]
async fn large_revision_is_split_only_if_fragments_are_enabled() {
    let server = Server::start().await;
    let value = "x".repeat(400 << 10);
    let put = |key: &str| json!({ "put": { "key": key, "value": value } });
    let txn = json!({ "then": [put("a"), put("b"), put("c")] });
    assert_eq!(server.post("/v1/txn", txn).await.status, 200);
    for (fragment, messages) in [(false, 1), (true, 2)] {
        let request = json!({ "range_end": ALL, "start_revision": 2, "fragment": fragment });
        let request = server.request("POST", "/v3/watch").body(create(ALL, request));
        let mut stream = StreamReader::open(request).await;
        stream.message().await;
        let mut events = 0;
        for at in 1..=messages {
            let message = stream.message().await;
            events += message["events"].as_array().unwrap().len();
            assert_eq!(message.get("fragment").is_some(), at < messages);
        }
        assert_eq!(events, 3);
    }
}

/// Many watches share one stream whose reader starts late, as in etcd bug 17529.
#[tokio::test]
async fn many_watches_on_one_stream_lose_no_events() {
    const WATCHES: usize = 200;
    const CHANGES: u64 = 20;
    let server = Server::start().await;
    let body: String =
        (0..WATCHES).map(|_| create("aw==", json!({ "start_revision": 1 }))).collect();
    let mut stream = StreamReader::open(server.request("POST", "/v3/watch").body(body)).await;
    for _ in 0..CHANGES {
        server.put("/v1/kv/k", "v").await;
    }
    let mut received_events = vec![Vec::new(); WATCHES];
    while received_events.iter().any(|revisions| revisions.len() < CHANGES as usize) {
        let message = stream.message().await;
        let id = message.get("watch_id").map_or(0, |id| id.as_str().unwrap().parse().unwrap());
        for event in message["events"].as_array().into_iter().flatten() {
            let revision = event["kv"]["mod_revision"].as_str().unwrap().parse::<u64>().unwrap();
            received_events[id].push(revision);
        }
    }
    let all: Vec<u64> = (2..2 + CHANGES).collect();
    assert!(received_events.iter().all(|revisions| *revisions == all));
}

/// Writes two revisions per round: a single put, then a transaction with several keys.
async fn write(server: &Server, rounds: u64) {
    for round in 0..rounds {
        server.put(&format!("/v1/kv/crowd/{}", round % 7), &format!("value {round}")).await;
        let both = json!({ "then": [{ "put": { "key": "crowd/x", "value": "1" } },
                                    { "put": { "key": "aside", "value": "2" } },
                                    { "put": { "key": "crowd/y", "value": "3" } }] });
        server.post("/v1/txn", both).await;
    }
}

/// Watchers of the same prefix share encoded events. From any start revision, each must receive the
/// same events as a watcher that shares nothing.
#[tokio::test]
async fn watchers_sharing_events_match_lone_watcher() {
    const ROUNDS: u64 = 40;
    let server = Server::start().await;
    let end = 1 + 2 * ROUNDS;
    let write = write(&server, ROUNDS);
    let watchers = (0..24).map(async |number: u64| {
        // Some watchers start at a future revision, and some resume in the middle of a shared
        // batch.
        let last_id = if number.is_multiple_of(3) { 0 } else { number };
        let path = format!("/v1/watch?prefix=crowd/&from_revision={}", last_id + 1);
        let request = server.request("GET", &path);
        let mut watch = StreamReader::open(request).await;
        let mut received = Vec::new();
        while received.last().and_then(|(id, ..): &EventFields| *id) != Some(end) {
            let event = watch.change().await;
            received.push((event.id, event.name, event.data));
        }
        (last_id, received)
    });
    let (received, ()) = tokio::join!(futures_util::future::join_all(watchers), write);
    let mut alone = StreamReader::open(
        server.request("GET", "/v1/watch?prefix=crowd/&from_revision=1&prev=true"),
    )
    .await;
    let mut all: Vec<EventFields> = Vec::new();
    while all.last().and_then(|(id, ..)| *id) != Some(end) {
        let mut event = alone.change().await;
        event.data.as_object_mut().unwrap().remove("prev");
        all.push((event.id, event.name, event.data));
    }
    for (last_id, received) in received {
        let revision = |(_, _, data): &&EventFields| data["revision"].as_u64().unwrap();
        let expected: Vec<_> = all.iter().filter(|event| last_id < revision(event)).collect();
        assert_eq!(received.iter().collect::<Vec<_>>(), expected, "after revision {last_id}");
    }
}

/// The id, name and data of an SSE event.
type EventFields = (Option<u64>, String, Value);

/// Like the previous test, for etcd streams with several watches each.
#[tokio::test]
async fn etcd_streams_with_equal_watches_each_receive_all_events() {
    const ROUNDS: u64 = 30;
    let server = Server::start().await;
    let encoded = |key: &str| STANDARD.encode(key);
    let range = |start: u64| json!({ "range_end": encoded("crowd0"), "start_revision": start, "prev_kv": start == 9 });
    let write = write(&server, ROUNDS);
    let streams = (0..12).map(async |_| {
        let starts = [1, 5, 5, 9];
        let body: String =
            starts.iter().map(|start| create(&encoded("crowd/"), range(*start))).collect();
        let mut stream = StreamReader::open(server.request("POST", "/v3/watch").body(body)).await;
        let mut received_events = vec![Vec::new(); starts.len()];
        let end = Some(1 + 2 * ROUNDS);
        while received_events
            .iter()
            .any(|received_events: &Vec<u64>| received_events.last().copied() != end)
        {
            let message = stream.message().await;
            let id = message.get("watch_id").map_or(0, |id| id.as_str().unwrap().parse().unwrap());
            for event in message["events"].as_array().into_iter().flatten() {
                let revision = event["kv"]["mod_revision"].as_str().unwrap();
                received_events[id].push(revision.parse::<u64>().unwrap());
            }
        }
        received_events
    });
    let (received_events, ()) = tokio::join!(futures_util::future::join_all(streams), write);
    // One change at even revisions, two at odd ones.
    let expected = |start: u64| -> Vec<u64> {
        let revisions = start.max(2)..=1 + 2 * ROUNDS;
        revisions
            .flat_map(|revision| vec![revision; if revision % 2 == 0 { 1 } else { 2 }])
            .collect()
    };
    for received_events in received_events {
        assert_eq!(received_events, [expected(1), expected(5), expected(5), expected(9)]);
    }
}

//! Responses that are much larger than their requests.

use serde_json::{Value, json};

use crate::server::Server;
use crate::stream::StreamReader;

const KEYS: usize = 12;
const VALUE_BYTES: usize = 400_000;

/// A server with the keys `k/00` and up, at the revisions 2 and up.
async fn filled() -> Server {
    let server = Server::start().await;
    let value = "x".repeat(VALUE_BYTES);
    for key in 0..KEYS {
        assert_eq!(server.put(&format!("/v1/kv/k/{key:02}"), &value).await.status, 201);
    }
    server
}

#[tokio::test]
async fn large_txn_result_is_streamed_and_its_write_is_applied_once() {
    let server = filled().await;
    let read = json!({ "txn": { "then": vec![json!({ "get": { "prefix": "k/" } }); 64] } });
    let mut ops = vec![read; 60];
    ops.push(json!({ "put": { "key": "done", "value": "yes" } }));
    let body = json!({ "then": ops }).to_string();
    let request =
        || server.request("POST", "/v1/txn").header("idempotency-key", "a").body(body.clone());

    // The whole response would be 18 GB.
    let mut response = request().send().await.unwrap();
    assert_eq!((response.status().as_u16(), response.content_length()), (200, None));
    assert!(response.chunk().await.unwrap().is_some());
    assert_eq!(server.get("/v1/kv/done").await.text(), "yes");
    server.send(request()).await.assert_problem(409, "conflict");
}

#[tokio::test]
async fn large_revision_reaches_watchers_whole_and_in_order() {
    let server = filled().await;
    let range = json!({ "key": "ay8=", "range_end": "azA=", "prev_kv": true });
    let deleted = server.post("/v3/kv/deleterange", range.clone()).await;
    assert_eq!(deleted.header("content-length"), "");
    assert_eq!(deleted.json()["prev_kvs"].as_array().unwrap().len(), KEYS);
    let revision = KEYS as u64 + 2;

    let events = |message: &Value| message["events"].as_array().unwrap().len();
    for fragment in [false, true] {
        let mut create = range.clone();
        create["start_revision"] = json!(revision);
        create["fragment"] = json!(fragment);
        let body = json!({ "create_request": create }).to_string();
        let mut watch = StreamReader::open(server.request("POST", "/v3/watch").body(body)).await;
        assert_eq!(watch.message().await["created"], true);
        let mut received = 0;
        while received < KEYS {
            let message = watch.message().await;
            received += events(&message);
            assert_eq!(message["fragment"] == true, received < KEYS);
            assert!(fragment || received == KEYS);
        }
    }

    let path = format!("/v1/watch?prefix=k/&prev=true&from_revision={revision}");
    let mut watch = StreamReader::open(server.request("GET", &path)).await;
    for key in 0..KEYS {
        let event = watch.change().await;
        assert_eq!(event.data["key"], format!("k/{key:02}"));
        assert_eq!(event.id, (key == KEYS - 1).then_some(revision));
    }
}

#[tokio::test]
async fn watch_stream_rejects_watches_beyond_its_key_budget() {
    let server = Server::start().await;
    // Each key is 900 kB.
    let create = json!({ "create_request": { "key": "AQEB".repeat(300_000) } }).to_string();
    let mut watch =
        StreamReader::open(server.request("POST", "/v3/watch").body(create.repeat(5))).await;
    for is_rejected in [false, false, false, false, true] {
        assert_eq!(watch.message().await["canceled"] == true, is_rejected);
    }
}

#[tokio::test]
async fn txn_with_too_many_objects_is_rejected_before_it_is_parsed() {
    let server = Server::start().await;
    let body = format!(r#"{{"if":[{}{{}}]}}"#, "{},".repeat(100_000));
    let rejected = server.call("POST", "/v1/txn", body.clone()).await;
    rejected.assert_problem(400, "invalid-request");
    assert!(rejected.text().contains("100000 JSON objects"), "{}", rejected.text());
    let rejected = server.call("POST", "/v3/kv/txn", body).await;
    assert!(rejected.text().contains("too many operations"), "{}", rejected.text());
}

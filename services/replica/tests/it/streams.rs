//! The change stream, digests, snapshots and the OpenAPI document.

use client::http::EventParser;
use reqwest::StatusCode;
use serde_json::{Value, json};

use crate::support::{http, send, send_expiring, start_standalone};

/// Reads events until there are `count`.
pub(crate) async fn events(url: &str, last: Option<&str>, count: usize) -> Vec<(String, Value)> {
    let mut request = http().get(url);
    if let Some(last) = last {
        request = request.header("last-event-id", last);
    }
    let mut response = request.send().await.expect("a response");
    assert_eq!(response.status(), StatusCode::OK);
    let mut parser = EventParser::default();
    let mut events = Vec::new();
    let read = async {
        while events.len() < count {
            parser.push(&response.chunk().await.unwrap().expect("the stream stays open"));
            while let Some(event) = parser.take().unwrap() {
                events.push((event.id, serde_json::from_str(&event.data).unwrap()));
            }
        }
        events
    };
    tokio::time::timeout(testkit::TIMEOUT, read).await.expect("the events arrive")
}

#[tokio::test]
async fn changes_arrive_in_order_and_resume_after_any_event() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let kv = |key: &str| format!("{}/v1/kv/{key}", node.url);
    send(http().put(kv("a")).header("content-type", "text/plain").body("1")).await;
    send(http().put(kv("a")).header("idempotency-key", "k").body("2")).await;
    let batch = json!({"operations": [
        {"op": "put", "key": "b", "value_base64": "/w=="}, {"op": "delete", "key": "a"},
    ]});
    let batch = send(http().post(format!("{}/v1/batch", node.url)).json(&batch)).await;
    let url = format!("{}/v1/changes", node.url);
    let all = events(&format!("{url}?from=0:0"), None, 3).await;
    assert_eq!(
        all[0].1["changes"],
        json!([
            {"op": "put", "key": "a", "value": "1", "content_type": "text/plain"}
        ])
    );
    assert_eq!(all[1].1["changes"], json!([{"op": "put", "key": "a", "value": "2"}]));
    assert_eq!(
        all[2].1["changes"],
        json!([
            {"op": "put", "key": "b", "value_base64": "/w=="}, {"op": "delete", "key": "a"}
        ])
    );
    assert_eq!(all[2].0, batch.header("x-session"));
    let rest = events(&url, Some(&all[0].0), 2).await;
    assert_eq!(rest, all[1..]);

    let live = events(&url, Some(&all[2].0), 1);
    let write = async {
        tokio::task::yield_now().await;
        send(http().delete(kv("b"))).await
    };
    let (live, deleted) = tokio::join!(live, write);
    assert_eq!(
        (&live[0].0, &live[0].1["changes"][0]["op"]),
        (&deleted.header("x-session").to_owned(), &json!("delete"))
    );
    let lost = send(http().get(format!("{url}?from=0:1"))).await;
    assert_eq!(lost.code(), "history-lost", "no history has an epoch 0");
    assert!(lost.text().contains("Load the snapshot"), "{}", lost.text());
    let strong = http().get(format!("{}?consistency=strong", kv("b"))).header("x-session", "0:1");
    assert_eq!(
        send(strong).await.code(),
        "history-lost",
        "the token is checked at every consistency level"
    );
    node.stop().await;
}

#[tokio::test]
async fn digest_is_specific_to_its_position() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let put = async |value: &str| {
        let put = send(http().put(format!("{}/v1/kv/a", node.url)).body(value.to_owned())).await;
        put.header("x-session").to_owned()
    };
    let digest = async |at: &str| send(http().get(format!("{}/v1/digest?at={at}", node.url))).await;
    let first = put("1").await;
    let at_first = digest(&first).await;
    assert_eq!(at_first.status, StatusCode::OK, "{at_first:?}");
    let second = put("1").await;
    let at_second = digest(&second).await.json();
    assert_ne!(at_first.json()["digest"], at_second["digest"], "the digest covers versions");
    assert_eq!(digest(&first).await.json(), at_first.json());
    let future = http().get(format!("{}/v1/digest?at=9:2", node.url));
    assert_eq!(send_expiring(future).await.code(), "too-stale");
    node.stop().await;

    let node = start_standalone(dir.path()).await;
    let digest = async |at: &str| send(http().get(format!("{}/v1/digest?at={at}", node.url))).await;
    assert_eq!(
        digest(&first).await.code(),
        "compacted",
        "only the newest digest survives a restart"
    );
    node.stop().await;
}

#[tokio::test]
async fn snapshot_is_complete_and_ends_with_trailer() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    for i in 0..30 {
        let url = format!("{}/v1/kv/k/{i:02}", node.url);
        assert_eq!(send(http().put(url).body(vec![i; 20_000])).await.status, StatusCode::OK);
    }
    let snapshot = send(http().get(format!("{}/v1/snapshot", node.url))).await;
    assert_eq!(snapshot.header("content-type"), "application/x-ndjson");
    let lines: Vec<Value> =
        snapshot.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let at = lines[0]["position"].as_str().unwrap();
    let digest = send(http().get(format!("{}/v1/digest?at={at}", node.url))).await.json();
    assert_eq!((&lines[0]["position"], &lines[0]["digest"]), (&digest["at"], &digest["digest"]));
    // The state contains only user keys, so the digest of the records equals that of the state.
    let last = json!({"end": true, "count": 30, "records": lines[0]["digest"]});
    assert_eq!(lines.last().unwrap(), &last);
    assert_eq!(lines.len(), 32);
    assert_eq!(lines[1]["key"], "k/00");
    node.stop().await;
}

#[tokio::test]
async fn openapi_document_and_metrics_are_complete() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let document = send(http().get(format!("{}/openapi.json", node.url))).await.json();
    for path in
        ["/v1/kv/{key}", "/v1/kv", "/v1/batch", "/v1/changes", "/v1/replication", "/v1/digest"]
    {
        assert!(document["paths"][path].is_object(), "{path}");
    }
    let operations = document["paths"].as_object().unwrap().iter().flat_map(|(path, item)| {
        item.as_object().unwrap().iter().map(move |(method, operation)| (path, method, operation))
    });
    for (path, method, operation) in operations {
        let parameter = |name: &str, location: &str| {
            let parameters = operation["parameters"].as_array();
            parameters.is_some_and(|all| {
                all.iter().any(|parameter| parameter["name"] == name && parameter["in"] == location)
            })
        };
        for name in path.split('{').skip(1) {
            let name = name.split('}').next().unwrap();
            assert!(parameter(name, "path"), "{method} {path} does not describe {name}");
        }
        let writes = path.starts_with("/v1/kv/") && ["put", "delete"].contains(&method.as_str());
        for name in ["if-match", "if-none-match", "idempotency-key"] {
            assert!(!writes || parameter(name, "header"), "{method} {path}: {name}");
        }
        let changes = writes || path == "/v1/batch";
        for status in ["400", "409", "412", "413", "422", "503", "504", "507"] {
            let problem = &operation["responses"][status]["content"]["application/problem+json"];
            assert!(!changes || problem.is_object(), "{method} {path}: {status}");
        }
        let headers = &operation["responses"]["200"]["headers"];
        assert!(!writes || headers["x-acked-by"].is_object(), "{method} {path}: {headers}");
    }
    let text = document.to_string();
    for reference in text.split("\"$ref\":\"#").skip(1) {
        let pointer = reference.split('"').next().unwrap();
        assert!(document.pointer(pointer).is_some(), "unresolved reference {pointer}");
    }
    let metrics = send(http().get(format!("{}/metrics", node.url))).await;
    for name in ["replica_index", "replica_epoch", "replica_log_fsyncs_total"] {
        assert!(metrics.text().contains(name), "{name}: {}", metrics.text());
    }
    node.stop().await;
}

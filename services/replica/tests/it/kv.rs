//! The key-value API of a standalone node.

use reqwest::StatusCode;
use serde_json::json;

use crate::support::{http, send, start_standalone};

#[tokio::test]
async fn get_returns_value_with_content_type_and_version() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let url = format!("{}/v1/kv/colors/sky", node.url);
    let put = send(http().put(&url).header("content-type", "text/plain").body("blue")).await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    assert_eq!(put.header("x-acked-by"), "1");
    let version = put.header("x-session").to_owned();
    assert_eq!(put.header("etag"), format!("\"{version}\""));
    assert_eq!(put.json()["version"], version);

    for consistency in ["eventual", "strong", "linearizable", "bounded&max_lag_ms=0"] {
        let get = send(http().get(format!("{url}?consistency={consistency}"))).await;
        assert_eq!((get.status, get.text()), (StatusCode::OK, "blue"), "{get:?}");
        assert_eq!(get.header("content-type"), "text/plain");
        assert_eq!(get.header("etag"), format!("\"{version}\""));
        assert_eq!(get.header("x-role"), "primary");
        assert_eq!(get.header("x-served-by"), "replica-1");
        assert_eq!(get.header("x-lag-ms"), "0");
    }
    let get = send(http().get(&url).header("if-none-match", format!("\"{version}\""))).await;
    assert_eq!(get.status, StatusCode::NOT_MODIFIED);

    let delete = send(http().delete(&url)).await;
    assert_eq!(delete.status, StatusCode::OK, "{delete:?}");
    let get = send(http().get(&url)).await;
    assert_eq!(get.code(), "key-not-found");
    node.stop().await;
}

#[tokio::test]
async fn preconditions_compare_versions() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let url = format!("{}/v1/kv/a", node.url);
    let put =
        |name: &'static str, value: String| send(http().put(&url).header(name, value).body("x"));
    assert_eq!(put("if-match", "*".into()).await.code(), "precondition-failed");
    let first = put("if-none-match", "*".into()).await;
    assert_eq!(first.status, StatusCode::OK, "{first:?}");
    let again = put("if-none-match", "*".into()).await;
    assert_eq!(again.code(), "precondition-failed");
    assert_eq!(again.json()["version"], first.header("x-session"));
    let second = put("if-match", first.header("etag").into()).await;
    assert_eq!(second.status, StatusCode::OK, "{second:?}");
    let stale = put("if-match", first.header("etag").into()).await;
    assert_eq!(stale.status, StatusCode::PRECONDITION_FAILED);
    for (written, status) in [(first, 412), (second, 200)] {
        let get = send(http().get(&url).header("if-match", written.header("etag"))).await;
        assert_eq!(get.status, status, "{get:?}");
    }
    node.stop().await;
}

#[tokio::test]
async fn acknowledged_write_survives_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut session = String::new();
    for round in 0..3 {
        let node = start_standalone(dir.path()).await;
        for earlier in 0..round {
            let url = format!("{}/v1/kv/round-{earlier}", node.url);
            let get = send(http().get(url).header("x-session", &session)).await;
            assert_eq!(get.text(), format!("value-{earlier}"), "{get:?}");
        }
        let url = format!("{}/v1/kv/round-{round}", node.url);
        let put = send(http().put(url).body(format!("value-{round}"))).await;
        session = put.header("x-session").to_owned();
        assert!(
            session.starts_with(&format!("{}:", round + 1)),
            "each start begins a new epoch: {session}"
        );
        node.abort().await;
    }
}

#[tokio::test]
async fn batch_is_atomic() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let batch =
        |body: serde_json::Value| send(http().post(format!("{}/v1/batch", node.url)).json(&body));
    let both = json!([
        {"op": "put", "key": "a", "value": "1"},
        {"op": "put", "key": "b%FF", "value_base64": "AP8=", "content_type": "x/y"},
    ]);
    let written = batch(json!({"if": [{"key": "a", "exists": false}], "operations": both})).await;
    assert_eq!(written.status, StatusCode::OK, "{written:?}");
    let get = send(http().get(format!("{}/v1/kv/b%FF", node.url))).await;
    assert_eq!((get.body.as_slice(), get.header("content-type")), (&[0, 255][..], "x/y"));

    let version = written.header("x-session");
    let operations = json!([{"op": "delete", "key": "a"}, {"op": "put", "key": "c", "value": ""}]);
    let compares = json!([{"key": "a", "version": version}, {"key": "c", "exists": true}]);
    let rejected = batch(json!({"if": compares, "operations": operations})).await;
    assert_eq!(rejected.code(), "precondition-failed");
    assert_eq!(rejected.json()["key"], "c");
    let get = send(http().get(format!("{}/v1/kv/a", node.url))).await;
    assert_eq!(get.text(), "1");
    node.stop().await;
}

#[tokio::test]
async fn batch_accepts_ndjson() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let batch = |lines: &str| {
        let batch = http().post(format!("{}/v1/batch", node.url)).body(lines.to_owned());
        let batch = batch.header("content-type", "application/x-ndjson; charset=utf-8");
        send(batch.header("idempotency-key", "lines"))
    };
    let lines = concat!(
        r#"{"op":"put","key":"a","value":"1"}"#,
        "\r\n\n",
        r#"{"op":"put","key":"b%2Fc","value":"2","content_type":"text/plain"}"#,
    );
    let written = batch(lines).await;
    assert_eq!(written.status, StatusCode::OK, "{written:?}");
    let get = send(http().get(format!("{}/v1/kv/b/c", node.url))).await;
    assert_eq!((get.text(), get.header("content-type")), ("2", "text/plain"));
    let operations: Vec<serde_json::Value> =
        lines.split_whitespace().map(|line| serde_json::from_str(line).unwrap()).collect();
    let same = http().post(format!("{}/v1/batch", node.url)).header("idempotency-key", "lines");
    let same = send(same.json(&json!({"operations": operations}))).await;
    assert_eq!(same.json()["replayed"], true, "JSON and NDJSON are the same request: {same:?}");

    let wrong = batch("{\"op\":\"delete\",\"key\":\"a\"}\n{\"op\":\"explode\"}\n").await;
    assert_eq!(wrong.code(), "invalid-json");
    assert!(wrong.text().contains("line 2"), "{wrong:?}");
    node.stop().await;
}

#[tokio::test]
async fn ndjson_batch_accepts_bom_and_names_line_and_field_in_errors() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    let batch = |line: &str| {
        let batch = http().post(format!("{}/v1/batch", node.url));
        let body =
            format!("\u{feff}{{\"op\":\"put\",\"key\":\"a\",\"value\":\"1\"}}\r\n\r\n{line}\r\n");
        send(batch.header("content-type", "application/x-ndjson").body(body))
    };
    assert_eq!(batch("").await.status, StatusCode::OK);
    assert_eq!(send(http().get(format!("{}/v1/kv/a", node.url))).await.text(), "1");
    for (line, field) in [
        (r#"{"op":"put","key":"b","value":"2","ttl_seconds":"60"}"#, "`ttl_seconds`"),
        (r#"{"op":"put","key":"b","value":2}"#, "`value`"),
        (r#"{"op":"delete","key":"b","value":"2"}"#, "`value`"),
        (r#"{"op":"get","key":"b"}"#, "`op`"),
    ] {
        let problem = batch(line).await.json();
        let detail = problem["detail"].as_str().unwrap();
        assert!(detail.starts_with("line 3: ") && detail.contains(field), "{detail}");
    }
    node.stop().await;
}

#[tokio::test]
async fn pagination_lists_every_binary_key_once() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    check_pages(&node.url, &node.url).await;
    node.stop().await;
}

/// Writes keys with unusual bytes through `writer` and lists them through `reader`, both with and
/// without percent-encoding the page cursor.
pub(crate) async fn check_pages(writer: &str, reader: &str) {
    // Each set is sorted. The first contains keys that differ only in how often they are
    // percent-encoded.
    let odd = ["a%20b", "a%21", "a%2520b", "a%25b", "a~", "a~b", "~a", "%C3%A4+%26", "%FF"];
    let odd = odd.map(|key| format!("odd/{key}"));
    let bytes = (0..25).map(|i| format!("p/%{:02X}/{i:02}", i * 10));
    let words = (0..40).map(|i| format!("%D0%BA%D0%BB%D1%8E%D1%87{i:04}"));
    let colons = (0..40).map(|i| format!("user:{i:04}"));
    let sets: [(&str, usize, Vec<String>); 4] = [
        ("odd/", 1, odd.into()),
        ("p/", 4, bytes.collect()),
        ("%D0%BA%D0%BB%D1%8E%D1%87", 7, words.collect()),
        ("user:", 7, colons.collect()),
    ];
    for key in sets.iter().flat_map(|(.., keys)| keys) {
        let put = send(http().put(format!("{writer}/v1/kv/{key}")).body(key.clone())).await;
        assert_eq!(put.status, StatusCode::OK, "{put:?}");
    }
    for (prefix, limit, keys) in sets {
        let list = format!("{reader}/v1/kv?prefix={prefix}&limit={limit}");
        for (field, encoded) in [("next", true), ("next", false), ("cursor", true)] {
            let values = listed(&list, field, encoded, keys.len()).await;
            assert_eq!(values, keys, "{prefix}, {field}, encoded: {encoded}");
        }
    }
}

/// Returns the values on all pages. Fails if there are more than `max_keys`.
async fn listed(list: &str, field: &str, encoded: bool, max_keys: usize) -> Vec<String> {
    let parameter = if field == "next" { "start" } else { field };
    let mut values = Vec::new();
    let mut next = None::<String>;
    loop {
        let start = match &next {
            Some(next) if encoded => next.bytes().map(|byte| format!("%{byte:02X}")).collect(),
            other => other.clone().unwrap_or_default(),
        };
        let page = send(http().get(format!("{list}&{parameter}={start}"))).await;
        assert_eq!(page.status, StatusCode::OK, "{page:?}");
        let page = page.json();
        let items = page["items"].as_array().unwrap().iter();
        values.extend(items.map(|item| item["value"].as_str().unwrap().to_owned()));
        assert!(values.len() <= max_keys, "pagination must end: {values:?}");
        let Some(start) = page[field].as_str() else { return values };
        assert_ne!(next.as_deref(), Some(start), "the cursor must advance: {values:?}");
        next = Some(start.to_owned());
    }
}

#[tokio::test]
async fn listing_of_stored_keys_ends_exactly_with_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let node = start_standalone(dir.path()).await;
    for key in ["a", "a%FF", "a%FF%FF", "a%FF%FFz", "b", "%FF", "%FF%FF"] {
        send(http().put(format!("{}/v1/kv/{key}", node.url)).body("x")).await;
    }
    // After a restart, the engine has all keys, and the tail has none.
    node.stop().await;
    let node = start_standalone(dir.path()).await;
    for (query, count) in [
        ("prefix=", 7),
        ("prefix=a", 4),
        ("prefix=a%FF", 3),
        ("prefix=a%FF%FF", 2),
        ("prefix=%FF", 2),
        ("prefix=a&start=a", 3),
        ("prefix=a&start=b", 0),
    ] {
        let page = send(http().get(format!("{}/v1/kv?{query}", node.url))).await.json();
        assert_eq!(page["items"].as_array().unwrap().len(), count, "{query}: {page}");
    }
    node.stop().await;
}

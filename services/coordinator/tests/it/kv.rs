//! The native key-value API: `/v1/kv` and `/v1/txn`.

use serde_json::{Value, json};

use crate::server::Server;

#[tokio::test]
async fn value_round_trips_unchanged() {
    let server = Server::start().await;
    let created = server.put("/v1/kv/a/b%20c", "blue").await;
    assert_eq!((created.status, created.header("etag")), (201, "\"2\""));
    let changed = server.put("/v1/kv/a/b%20c", "red").await;
    assert_eq!((changed.status, changed.header("etag")), (200, "\"3\""));
    let read = server.get("/v1/kv/a/b%20c").await;
    assert_eq!((read.text(), read.header("etag")), ("red", "\"3\""));
    assert_eq!(read.header("content-type"), "text/plain; charset=utf-8");
    assert_eq!(server.get("/v1/kv/a/b%20c?revision=2").await.text(), "blue");
    let meta = server.get("/v1/kv/a/b%20c?meta=true").await.json();
    let expected = json!({ "key": "a/b c", "value": "red", "create_revision": 2,
                           "mod_revision": 3, "version": 2 });
    assert_eq!(meta, expected);
    server.get("/v1/kv/a").await.assert_problem(404, "key-not-found");
}

#[tokio::test]
async fn keys_and_values_may_be_binary() {
    let server = Server::start().await;
    let body: Vec<u8> = (0..=255).collect();
    let put = server.send(server.request("PUT", "/v1/kv/%00%FF/").body(body.clone())).await;
    assert_eq!(put.status, 201);
    let read = server.get("/v1/kv/%00%ff/").await;
    assert_eq!(
        (read.body, read.headers["content-type"].to_str().unwrap()),
        (body, "application/octet-stream")
    );
    let page = server.get("/v1/kv?prefix=%00&keys_only=true").await.json();
    assert_eq!(page["kvs"][0]["key"], json!({ "base64": "AP8v" }));
}

#[tokio::test]
async fn preconditions_compare_with_latest_revision() {
    let server = Server::start().await;
    let put = |name: &'static str, value: &'static str| {
        server.send(server.request("PUT", "/v1/kv/k").header(name, value).body("v"))
    };
    put("if-match", "*").await.assert_problem(412, "precondition-failed");
    put("if-match", "\"7\"").await.assert_problem(412, "precondition-failed");
    assert_eq!(put("if-none-match", "*").await.status, 201);
    let again = put("if-none-match", "*").await;
    again.assert_problem(412, "precondition-failed");
    assert_eq!(again.json()["current_revision"], 2);
    assert_eq!(put("if-match", "\"2\"").await.status, 200);
    put("if-match", "\"2\"").await.assert_problem(412, "precondition-failed");
    put("if-match", "x").await.assert_problem(400, "invalid-request");

    let delete = |revision: &'static str| {
        server.send(server.request("DELETE", "/v1/kv/k").header("if-match", revision))
    };
    delete("2").await.assert_problem(412, "precondition-failed");
    assert_eq!(delete("3").await.json(), json!({ "revision": 4, "deleted": 1 }));
    let gone = server.call("DELETE", "/v1/kv/k", "").await;
    assert_eq!(gone.json(), json!({ "revision": 4, "deleted": 0 }));
}

#[tokio::test]
async fn matching_if_none_match_returns_304() {
    let server = Server::start().await;
    server.put("/v1/kv/k", "v").await;
    let read = |etag: &'static str| {
        server.send(server.request("GET", "/v1/kv/k").header("if-none-match", etag))
    };
    for etag in ["\"2\"", "*", "\"1\", W/\"2\""] {
        assert_eq!(read(etag).await.status, 304, "{etag}");
    }
    assert_eq!(read("\"1\"").await.status, 200);
}

#[tokio::test]
async fn read_honours_if_match_and_strong_consistency() {
    let server = Server::start().await;
    server.put("/v1/kv/k", "v").await;
    let read = |etag: &'static str| {
        server.send(server.request("GET", "/v1/kv/k?consistency=strong").header("if-match", etag))
    };
    assert_eq!(read("\"2\"").await.text(), "v");
    read("\"1\"").await.assert_problem(412, "precondition-failed");
    assert_eq!(server.get("/v1/snapshot?consistency=strong").await.status, 200);
    server
        .get("/v1/snapshot?consistency=strong&stale")
        .await
        .assert_problem(400, "invalid-request");
}

#[tokio::test]
async fn pages_at_one_revision_are_consistent() {
    let server = Server::start().await;
    for key in ["a", "p/1", "p/2", "p/3", "q"] {
        server.put(&format!("/v1/kv/{key}"), "v").await;
    }
    let first = server.get("/v1/kv?prefix=p/&limit=2").await.json();
    assert_eq!((&first["revision"], first["kvs"].as_array().unwrap().len()), (&json!(6), 2));
    server.call("DELETE", "/v1/kv/p/?prefix=true", "").await;
    let next = first["next"].as_str().unwrap();
    let second =
        server.get(&format!("/v1/kv?prefix=p/&limit=2&start={next}&revision=6")).await.json();
    assert_eq!(second["kvs"][0]["key"], "p/3");
    assert!(second.get("next").is_none());
    let now = server.get("/v1/kv?prefix=p/").await.json();
    assert_eq!(now, json!({ "revision": 7, "kvs": [] }));
    server.get("/v1/kv?limit=0").await.assert_problem(400, "invalid-request");
    server.get("/v1/kv?revision=99").await.assert_problem(416, "range-not-satisfiable");
}

#[tokio::test]
async fn transaction_applies_one_branch_in_one_revision() {
    let server = Server::start().await;
    let request = json!({
        "if": [{ "key": "leader", "exists": false }],
        "then": [{ "put": { "key": "leader", "value": "a" } },
                 { "put": { "key": { "base64": "/w==" }, "value": "b" } },
                 { "get": { "key": "leader" } },
                 { "txn": { "if": [{ "key": "leader", "version": 1 }],
                            "then": [{ "delete": { "prefix": "no" } }] } }],
        "else": [{ "get": { "key": "leader" } }],
    });
    let first = server.post("/v1/txn", request.clone()).await.json();
    assert_eq!((&first["succeeded"], &first["revision"]), (&json!(true), &json!(2)));
    assert_eq!(first["results"][2]["get"]["kvs"][0]["value"], "a", "reads see earlier writes");
    assert_eq!(first["results"][3]["txn"]["succeeded"], false, "comparisons see the state before");
    let second = server.post("/v1/txn", request).await.json();
    assert_eq!((&second["succeeded"], &second["revision"]), (&json!(false), &json!(2)));
    assert_eq!(second["results"][0]["get"]["kvs"][0]["mod_revision"], 2);

    let twice = json!({ "then": [{ "put": { "key": "a", "value": "" } }, { "put": { "key": "a", "value": "" } }] });
    server.post("/v1/txn", twice).await.assert_problem(400, "invalid-request");
    let no_lease = json!({ "then": [{ "put": { "key": "a", "value": "", "lease": "9" } }] });
    server.post("/v1/txn", no_lease).await.assert_problem(404, "lease-not-found");
}

#[tokio::test]
async fn read_of_compacted_revision_reports_oldest_revision() {
    let server = Server::start().await;
    for value in ["1", "2", "3"] {
        server.put("/v1/kv/k", value).await;
    }
    let compacted = server.post("/v1/compact", json!({ "revision": 3 })).await.json();
    assert_eq!(compacted, json!({ "revision": 4, "compact_revision": 3 }));
    let read = server.get("/v1/kv/k?revision=2").await;
    read.assert_problem(410, "compacted");
    assert_eq!(read.json()["oldest_revision"], 3);
    assert_eq!(server.get("/v1/kv/k?revision=3").await.text(), "2");
    server.post("/v1/compact", json!({ "revision": 3 })).await.assert_problem(410, "compacted");
    server
        .post("/v1/compact", json!({ "revision": 9 }))
        .await
        .assert_problem(416, "range-not-satisfiable");
}

/// Compaction is split into several commands, so that other commands can run in between.
#[tokio::test]
async fn large_compaction_runs_in_batches_and_is_validated_first() {
    let server = Server::start().await;
    let index = async || {
        let status = server.post("/v3/maintenance/status", json!({})).await.json();
        status["raftIndex"].as_str().and_then(|index| index.parse::<u64>().ok()).expect("a number")
    };
    let ops: Vec<Value> =
        ["1", "2"].map(|value| json!({ "put": { "key": "k", "value": value } })).into();
    for round in 0..2600 {
        let then = json!({ "then": [ops[round % 2]] });
        server.post("/v1/txn", then).await;
    }
    let before = index().await;
    let future = server.post("/v1/compact", json!({ "revision": 9999 })).await;
    future.assert_problem(416, "range-not-satisfiable");
    assert_eq!(server.get("/v1/kv/k?revision=2").await.text(), "1", "nothing was compacted");
    assert_eq!(index().await, before + 1);
    let compacted = server.post("/v1/compact", json!({ "revision": 2500 })).await.json();
    assert_eq!(compacted, json!({ "revision": 2601, "compact_revision": 2500 }));
    assert_eq!(index().await, before + 4, "the compaction takes three commands");
    server.get("/v1/kv/k?revision=2499").await.assert_problem(410, "compacted");
    assert_eq!(server.get("/v1/kv/k?revision=2500").await.status, 200);
}

#[tokio::test]
async fn full_store_rejects_puts_and_suggests_compaction() {
    let config = coordinator::Config { quota_bytes: 1 << 20, ..Default::default() };
    let server = Server::start_with(config).await;
    let value = "x".repeat(600 << 10);
    assert_eq!(server.put("/v1/kv/a", &value).await.status, 201);
    let rejected = server.put("/v1/kv/b", &value).await;
    rejected.assert_problem(429, "limit-reached");
    assert!(rejected.text().contains("/v1/compact"));
    assert_eq!(server.get("/v1/kv/a").await.status, 200);
    assert_eq!(server.call("DELETE", "/v1/kv/a", "").await.json()["deleted"], 1);
    server.post("/v1/compact", json!({ "revision": 3 })).await;
    server.put("/v1/kv/c", "").await;
    server.post("/v1/compact", json!({ "revision": 4 })).await;
    assert_eq!(server.put("/v1/kv/b", &value).await.status, 201);
}

#[tokio::test]
async fn single_node_cluster_status_is_consistent() {
    let server = Server::start().await;
    server.put("/v1/kv/k", "v").await;
    let cluster = server.get("/v1/cluster").await.json();
    assert_eq!((&cluster["revision"], &cluster["keys"]), (&json!(2), &json!(1)));
    assert_eq!(cluster["leader"], cluster["members"][0]["name"]);
    assert_eq!(cluster["members"][0]["client_url"], server.url("").as_str());
    let header =
        server.post("/v3/kv/range", json!({ "key": "aw==" })).await.json()["header"].take();
    assert_eq!(cluster["cluster_id"], header["cluster_id"]);
    assert_eq!(cluster["members"][0]["id"], header["member_id"]);
}

#[tokio::test]
async fn trailing_slash_lists_keys_and_stays_part_of_key() {
    let server = Server::start().await;
    server.put("/v1/kv/dir/", "v").await;
    assert_eq!(server.get("/v1/kv/").await.json()["kvs"][0]["key"], "dir/");
}

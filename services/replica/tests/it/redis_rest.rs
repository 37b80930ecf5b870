//! Large Redis collections and streams in the REST API and in the change feed.

use std::collections::BTreeMap;

use api::replica::ChangeEvent;
use chassis::testing::token_entry;
use redis::{Protocol, Reply};
use serde_json::{Value, json};
use testkit::eventually;

use crate::redis_client::{RedisClient, RedisNode, prepare_cluster};
use crate::streams::events;
use crate::support::{BufferedResponse, http, send};

const MIB: usize = 1 << 20;
const LIST: &str = "application/vnd.quartet.redis-list";
const OMITTED_LIST: &str = "application/vnd.quartet.redis-elements; type=list";
const OMITTED_STREAM: &str = "application/vnd.quartet.redis-elements; type=stream";

/// Returns a RESP array of bulk strings, which is a command or the value of a collection.
fn array(items: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let items = items.iter().map(|item| Reply::Bulk(item.as_ref().to_vec().into())).collect();
    let mut encoded = Vec::new();
    Reply::Array(items).encode(Protocol::Resp2, &mut encoded);
    encoded
}

/// Sends a command with binary arguments, which must succeed.
async fn write(client: &mut RedisClient, start: &str, arguments: &[impl AsRef<[u8]>]) {
    let words = start.split(' ').map(str::as_bytes);
    let command: Vec<&[u8]> = words.chain(arguments.iter().map(AsRef::as_ref)).collect();
    client.send_bytes(&array(&command)).await;
    let reply = client.receive().await.expect("the connection stays open");
    assert!(!reply.starts_with('-'), "{start}: {reply}");
}

/// Returns enough distinct items, in the order of their bytes, for a large collection.
fn items() -> Vec<String> {
    (0..400).map(|number| format!("item-{number:03}")).collect()
}

/// Pushes elements of a little less than 1 MiB each.
async fn push_large(client: &mut RedisClient, key: &str, count: usize) {
    for _ in 0..count {
        write(client, &format!("RPUSH {key}"), &["x".repeat(MIB - 100)]).await;
    }
}

async fn get(node: &RedisNode, path: &str) -> BufferedResponse {
    send(http().get(format!("{}/v1/{path}", node.running.url))).await
}

async fn post(node: &RedisNode, path: &str, body: &Value) -> BufferedResponse {
    send(http().post(format!("{}/v1/{path}", node.running.url)).json(body)).await
}

/// Follows the cursors from `url` on, and returns the array `field` of each page.
async fn pages(url: &str, field: &str) -> Vec<Vec<Value>> {
    let mut pages = Vec::new();
    let mut cursor = String::new();
    loop {
        let page = send(http().get(format!("{url}&cursor={cursor}"))).await.json();
        pages.push(page[field].as_array().unwrap_or_else(|| panic!("{page}")).clone());
        let Some(next) = page["cursor"].as_str() else { return pages };
        next.clone_into(&mut cursor);
    }
}

#[tokio::test]
async fn large_collection_reads_as_array_that_can_be_put_back() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let items = items();
    let members: Vec<&str> = items.iter().flat_map(|member| [member, "1.5"]).collect();
    let scored: Vec<&str> = items.iter().flat_map(|member| ["1.5", member]).collect();
    write(&mut client, "HSET hash", &items).await;
    write(&mut client, "RPUSH list", &items).await;
    write(&mut client, "SADD set", &items).await;
    write(&mut client, "ZADD zset", &scored).await;
    for key in ["hash", "list", "set", "zset"] {
        let expected = if key == "zset" { array(&members) } else { array(&items) };
        let content_type = format!("application/vnd.quartet.redis-{key}");
        assert_eq!(
            post(&node, &format!("ttl/{key}"), &json!({ "ttl_seconds": 600 })).await.status,
            200
        );
        assert_eq!(post(&node, &format!("increment/{key}"), &json!({})).await.code(), "conflict");

        let read = get(&node, &format!("kv/{key}")).await;
        assert_eq!((read.header("content-type"), &read.body), (&*content_type, &expected));
        assert!(read.headers.contains_key("x-ttl-seconds"));
        let url = format!("{}/v1/kv/{key}", node.running.url);
        let head = send(http().head(&url)).await;
        assert_eq!(head.header("content-length"), expected.len().to_string());
        let etag = read.header("etag");
        assert_eq!(send(http().get(&url).header("if-none-match", etag)).await.status, 304);

        let listed = get(&node, &format!("kv?prefix={key}")).await.json();
        let item = &listed["items"][0];
        assert_eq!(item["value"], read.text());
        assert_eq!(item["content_type"], content_type);
        assert_eq!(
            post(&node, "batch/get", &json!({ "keys": [key] })).await.json()["items"][0],
            *item
        );

        let put = http().put(&url).header("content-type", &content_type).header("if-match", etag);
        assert_eq!(send(put.body(expected)).await.status, 200);
    }
    client.expect(&[("RPUSH list last", ":401"), ("LINDEX list 7", "$8 item-007")]).await;
    client.expect(&[("HLEN hash", ":200"), ("SCARD set", ":400"), ("ZCARD zset", ":400")]).await;
    node.stop().await;
}

#[tokio::test]
async fn oversized_collection_and_stream_name_paged_endpoint_and_fail_no_listing() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    push_large(&mut client, "huge", 5).await;
    push_large(&mut client, "medium", 2).await;
    client.expect(&[("XADD events 1-1 a b", "$3 1-1"), ("SET plain 1", "+OK")]).await;

    for key in ["events", "huge"] {
        let read = get(&node, &format!("kv/{key}")).await;
        assert_eq!((read.code().as_str(), &read.json()["reason"]), ("conflict", &json!("paged")));
        assert_eq!(read.json()["elements"], format!("/v1/elements/{key}"));
        let version = get(&node, &format!("elements/{key}")).await.json()["version"].clone();
        assert_eq!(read.header("etag"), version.to_string());
    }
    assert!(get(&node, "kv/medium").await.body.len() > MIB);

    let summary = |response: BufferedResponse| -> Vec<Value> {
        let page = response.json();
        let row = |item: &Value| json!([item["content_type"], item["value"], item["value_base64"]]);
        page["items"].as_array().unwrap().iter().map(row).collect()
    };
    let omitted = |content_type| json!([content_type, null, null]);
    let mut expected = vec![omitted(OMITTED_STREAM), omitted(OMITTED_LIST), omitted(OMITTED_LIST)];
    expected.push(json!([null, "1", null]));
    assert_eq!(summary(get(&node, "kv").await), expected);
    let keys = json!({ "keys": ["events", "huge", "medium", "plain"] });
    assert_eq!(summary(post(&node, "batch/get", &keys).await), expected);
    assert_eq!(summary(get(&node, "kv?prefix=huge&keys_only").await), [omitted(LIST)]);

    let url = format!("{}/v1/elements/huge?limit=1000", node.running.url);
    assert_eq!(Vec::from_iter(pages(&url, "elements").await.iter().map(Vec::len)), [2, 2, 1]);
    node.stop().await;
}

#[tokio::test]
async fn assembled_values_count_against_size_of_listing() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    let keys = ["a", "b", "c", "d", "e"];
    for key in keys {
        push_large(&mut client, key, 1).await;
    }
    let pages = pages(&format!("{}/v1/kv?limit=100", node.running.url), "items").await;
    assert_eq!(Vec::from_iter(pages.iter().map(Vec::len)), [4, 1]);
    assert_eq!(Vec::from_iter(pages.iter().flatten().map(|item| &item["key"])), keys);
    assert_eq!(post(&node, "batch/get", &json!({ "keys": keys })).await.code(), "too-large");
    node.stop().await;
}

#[tokio::test]
async fn no_write_stores_content_type_of_header_or_of_omitted_value() {
    let node = RedisNode::start().await;
    let url = |path: &str| format!("{}/v1/{path}", node.running.url);
    for content_type in ["\0list", "\0", OMITTED_LIST] {
        let put = json!({ "op": "put", "key": "a", "value": "", "content_type": content_type });
        let batch = post(&node, "batch", &json!({ "operations": [put] })).await;
        assert_eq!(batch.code(), "invalid-request");
        let ndjson = http().post(url("batch")).header("content-type", "application/x-ndjson");
        assert_eq!(send(ndjson.body(put.to_string())).await.code(), "invalid-request");
    }
    let put = http().put(url("kv/a")).header("content-type", OMITTED_LIST);
    assert_eq!(send(put).await.code(), "invalid-request");
    assert_eq!(get(&node, "kv/a").await.code(), "key-not-found");
    node.stop().await;
}

#[tokio::test]
async fn elements_of_every_type_are_binary_safe() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    write(&mut client, "HSET hash", &[&b"\xff"[..], b"a", b"b", b"\xfe"]).await;
    write(&mut client, "RPUSH list", &[&b""[..], b"\xff"]).await;
    write(&mut client, "SADD set", &[&b"a"[..], b"\xff"]).await;
    write(&mut client, "ZADD zset", &[&b"inf"[..], b"a", b"0.5", b"\xff"]).await;
    write(&mut client, "XADD stream 7-1", &[&b"a"[..], b"\xff", b"a", b"2"]).await;
    let fields = json!([{ "field": "a", "value_base64": "/w==" }, { "field": "a", "value": "2" }]);
    for (key, elements) in [
        (
            "hash",
            json!([{ "field_base64": "/w==", "value": "a" }, { "field": "b", "value_base64": "/g==" }]),
        ),
        ("list", json!([{ "index": 0, "value": "" }, { "index": 1, "value_base64": "/w==" }])),
        ("set", json!([{ "member": "a" }, { "member_base64": "/w==" }])),
        (
            "zset",
            json!([{ "member_base64": "/w==", "score": "0.5" }, { "member": "a", "score": "inf" }]),
        ),
        ("stream", json!([{ "id": "7-1", "fields": fields }])),
    ] {
        let page = get(&node, &format!("elements/{key}")).await.json();
        assert_eq!((&page["type"], &page["elements"]), (&json!(key), &elements));
        assert_eq!(
            (&page["length"], page.get("cursor")),
            (&json!(elements.as_array().unwrap().len()), None)
        );
    }
    client.expect(&[("XGROUP CREATE stream workers 0", "+OK")]).await;
    let group = json!({ "name": "workers", "last_delivered_id": "0-0", "consumers": 0, "pending": 0, "lag": 1 });
    let stream = json!({ "last_id": "7-1", "group_count": 1, "groups": [group] });
    assert_eq!(get(&node, "elements/stream").await.json()["stream"], stream);
    node.stop().await;
}

#[tokio::test]
async fn elements_reject_bad_input_and_keys_outside_prefixes() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let tokens = [
        token_entry("team", "roles = ['read', 'write']\nprefixes = ['a/']"),
        token_entry("writer", "roles = ['write']"),
    ];
    std::fs::write(file.path(), tokens.concat()).unwrap();
    let tokens_file = file.path().to_str().unwrap().to_owned();
    let node = RedisNode::start_with(|config| config.auth.tokens_file = tokens_file).await;
    let url = |path: &str| format!("{}/v1/{path}", node.running.url);
    let list = array(&["x", "y"]);
    for (key, content_type, value) in [
        ("a/list", LIST, &list[..]),
        ("b/list", LIST, &list),
        ("a/malformed", LIST, b"x"),
        ("a/string", "text/plain", b"x"),
    ] {
        let put = http().put(url(&format!("kv/{key}"))).header("content-type", content_type);
        assert_eq!(send(put.bearer_auth("writer").body(value.to_vec())).await.status, 200);
    }
    let read = async |token, path: &str| {
        send(http().get(url(&format!("elements/{path}"))).bearer_auth(token)).await
    };
    assert_eq!(read("team", "a/list").await.json()["length"], 2);
    assert_eq!(read("writer", "a/list").await.code(), "forbidden");
    for (path, code, reason) in [
        ("b/list", "forbidden", None),
        ("a/missing", "key-not-found", None),
        ("a/string", "conflict", Some("not-collection")),
        ("a/malformed", "conflict", Some("malformed")),
        ("a/list?limit=0", "invalid-request", None),
        ("a/list?limit=1001", "invalid-request", None),
        ("a/list?cursor=7", "invalid-request", None),
        ("a/list?cursor=YzF4", "invalid-request", None),
        ("a/list?consistency=bounded", "invalid-request", None),
    ] {
        let response = read("team", path).await;
        assert_eq!(
            (response.code().as_str(), response.json()["reason"].as_str()),
            (code, reason),
            "{path}"
        );
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cursor_continues_on_other_nodes_and_strong_reads_are_forwarded() {
    let mut cluster = prepare_cluster(3, "all").await;
    cluster.launch().await;
    cluster.promote(0).await;
    let mut client = RedisClient::of_node(&cluster, 0).await;
    eventually("the group accepts a stream", async || {
        client.call("XADD events * a b").await.filter(|reply| reply.starts_with('$'))
    })
    .await;
    write(&mut client, "SADD a/../set", &items()).await;
    cluster.converged().await;

    let mut members = Vec::new();
    let mut cursor = String::new();
    for (node, consistency) in [(1, "eventual"), (2, "strong"), (0, "strong"), (2, "eventual")] {
        let path = format!("/v1/elements/a%2F..%2Fset?consistency={consistency}&cursor={cursor}");
        let response = send(http().get(cluster.url(node, &path))).await;
        let role = if node == 0 { "primary" } else { "replica" };
        assert_eq!(response.header("x-role"), role);
        let page = response.json();
        let elements = page["elements"].as_array().unwrap();
        members
            .extend(elements.iter().map(|element| element["member"].as_str().unwrap().to_owned()));
        page["cursor"].as_str().unwrap_or_default().clone_into(&mut cursor);
    }
    members.sort();
    assert_eq!((members, cursor), (items(), String::new()));
    assert_eq!(cluster.get(1, "a%2F..%2Fset?consistency=strong").await.body, array(&items()));
    let stream = cluster.get(1, "events?consistency=strong").await;
    assert_eq!(stream.json()["elements"], "/v1/elements/events");
}

#[tokio::test]
async fn change_feed_mirrors_large_hash_and_shows_only_its_prefix() {
    let node = RedisNode::start().await;
    let mut client = node.connect().await;
    write(&mut client, "HSET a/hash", &items()).await;
    write(&mut client, "HSET b/hash", &items()).await;
    let transaction =
        ["MULTI", "HSET a/hash new 1", "HSET b/hash secret 2", "HDEL a/hash item-000", "EXEC"];
    assert_eq!(client.pipeline(&transaction).await[4], "*3 :1 :1 :1");
    client.expect(&[("DEL b/hash", ":1"), ("XADD a/events 1-1 n 1", "$3 1-1")]).await;

    let url = format!("{}/v1/changes?from=0:0&prefix=a/&values=false", node.running.url);
    let events: Vec<Value> =
        events(&url, None, 3).await.into_iter().map(|(_, event)| event).collect();
    let collection = json!({
        "type": "hash", "length": 200, "complete": true,
        "written": [{ "field": "new", "value": "1" }], "removed": [{ "field": "item-000" }],
    });
    let content_type = "application/vnd.quartet.redis-elements; type=hash";
    let put = json!({ "op": "put", "key": "a/hash", "content_type": content_type, "collection": collection });
    assert_eq!(events[1]["changes"], json!([put]));
    let entry = json!({ "id": "1-1", "fields": [{ "field": "n", "value": "1" }] });
    assert_eq!(events[2]["changes"][0]["collection"]["written"], json!([entry]));

    let mut mirror = BTreeMap::new();
    for event in &events[..2] {
        let released: ChangeEvent = serde_json::from_value(event.clone()).unwrap();
        assert_eq!((&released.changes[0].value, &released.changes[0].value_base64), (&None, &None));
        let change = &event["changes"][0]["collection"];
        assert_eq!(change["complete"], true);
        for element in change["written"].as_array().into_iter().flatten() {
            mirror.insert(element["field"].to_string(), element.clone());
        }
        for element in change["removed"].as_array().into_iter().flatten() {
            mirror.remove(&element["field"].to_string());
        }
    }
    let url = format!("{}/v1/elements/a/hash?limit=70", node.running.url);
    let mut elements = pages(&url, "elements").await.concat();
    elements.sort_by_key(|element| element["field"].to_string());
    assert_eq!(Vec::from_iter(mirror.into_values()), elements);
    node.stop().await;
}

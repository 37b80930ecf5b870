//! The dashboard's lists: order, pagination and redaction.

use gateway::Endpoints;
use serde_json::json;
use testkit::{FakeEtcd, eventually};

use crate::support::{Backend, Reply, gateway, gateway_with, http};
use crate::ui_health::text;

/// A topic with 30 messages in each of two partitions, published alternately.
/// The offsets of each partition skip `gap` after the 20th message, as they do after a restore.
async fn interleaved_topic(gap: u64) -> Backend {
    Backend::start(move |received| {
        let target = received.request_line().split(' ').nth(1).unwrap();
        let Some((_, query)) = target.split_once("messages?") else {
            let stats = [0, 1].map(|partition| json!({ "partition": partition, "earliest": 0, "next": 30 + gap, "messages": 30, "bytes": 0 }));
            let topic = json!({ "name": "t", "partitions": 2, "replicas": 1, "retention": {}, "created_at": "",
                "subscriptions": [], "messages": 60, "bytes": 0, "partition_stats": stats });
            return Reply::ok(&topic.to_string());
        };
        let numbers: Vec<u64> = query.split([':', '&', '=']).filter_map(|part| part.parse().ok()).collect();
        let [partition, from, limit] = numbers[..] else { panic!("{query}") };
        // At most 7 per response, as if the messages were large.
        let offsets = (0..20).chain(20 + gap..30 + gap).zip(0..).filter(|(offset, _)| *offset >= from);
        let messages = offsets.take(limit.min(7) as usize).map(|(offset, count)| {
            let second = count * 2 + partition;
            json!({ "partition": partition, "offset": offset, "data": format!("#{second}"), "content_type": "text/plain",
                "attributes": {}, "published_at": format!("2026-01-01T00:00:{second:02}Z") })
        });
        Reply::ok(&json!({ "messages": messages.collect::<Vec<_>>(), "next": "" }).to_string())
    })
    .await
}

#[tokio::test]
async fn topic_pages_list_every_message_once_newest_first() {
    for gap in [0, 1 << 50] {
        let backend = interleaved_topic(gap).await;
        assert_eq!(shown_messages(&backend).await, (0..60).rev().collect::<Vec<_>>(), "gap {gap}");
    }
}

#[tokio::test]
async fn topic_pages_mark_totals_that_omit_partitions() {
    let backend = Backend::start(|received| {
        let stats = json!([{ "partition": 0, "earliest": 0, "next": 0, "messages": 0, "bytes": 0 }]);
        let topic = json!({ "name": "t", "partitions": 3, "replicas": 1, "retention": {}, "created_at": "",
            "subscriptions": [], "messages": 0, "bytes": 0, "partition_stats": stats });
        let is_list = received.request_line().contains("/v1/topics ");
        Reply::ok(&if is_list { json!({ "topics": [topic] }) } else { topic }.to_string())
    })
    .await;
    let gateway = gateway(&[&backend]).await;
    for path in ["/ui/topics", "/ui/topics/t"] {
        assert!(text(&gateway, path).await.contains("2 of 3 partitions down"), "{path}");
    }
}

/// Follows the links to older messages and returns the numbers on all pages.
async fn shown_messages(backend: &Backend) -> Vec<u32> {
    let gateway = gateway(&[backend]).await;
    let mut shown = Vec::<u32>::new();
    let mut query = Some(String::new());
    while let Some(before) = query {
        let url = format!("{}/ui/topics/t?before={before}", gateway.url);
        let html = http().get(url).send().await.unwrap().text().await.unwrap();
        let cells = html.split(">#").skip(1).map(|cell| cell.split_once('<').unwrap().0);
        shown.extend(cells.map(|number| number.parse::<u32>().unwrap()));
        query =
            html.split_once("?before=").map(|(_, rest)| rest.split_once('"').unwrap().0.to_owned());
    }
    shown
}

#[tokio::test]
async fn coordinator_pages_escape_keys_hide_secrets_and_find_locks() {
    let backend = Backend::start(|received| {
        let entry = |key: serde_json::Value, value: &str| {
            json!({ "key": key, "value": value, "create_revision": 1, "mod_revision": 1, "version": 1, "lease": "255" })
        };
        let waiter = |owner| json!({ "owner": owner, "lease": "255", "fencing_token": 7, "remaining_seconds": 9 });
        let body = match received.request_line().split(' ').nth(1).unwrap() {
            "/v1/locks/jobs%2Fnightly" => {
                json!({ "name": "", "revision": 1, "holder": waiter("alice"), "waiters": [waiter("bob")] })
            }
            _ => json!({ "revision": 1, "next": "z%FF", "kvs": [
                entry(json!({ "base64": "PGI+/w==" }), "<i>"),
                entry(json!("db/password"), "hunter2"),
                entry(json!("jobs/nightly/ff"), "alice"),
                entry(json!("quartet/routes/shop"), "hunter2"),
            ] }),
        };
        Reply::ok(&body.to_string())
    })
    .await;
    let gateway = gateway_with(&[], |config| {
        let endpoints = Endpoints { endpoints: vec![backend.url.clone()], ..Endpoints::default() };
        config.upstreams = [("coordinator".to_owned(), endpoints)].into();
    })
    .await;
    let keys = text(&gateway, "/ui/keys?prefix=a+b&start=a%FF").await;
    assert_eq!(
        backend.only_request().request_line(),
        "GET /v1/kv?limit=50&prefix=a%20b&start=a%FF HTTP/1.1"
    );
    assert!(keys.contains(r"&lt;b&gt;\xff &lt;i&gt;") && !keys.contains("hunter2"), "{keys}");
    let locks = text(&gateway, "/ui/locks").await;
    assert!(locks.contains("Waiters jobs/nightly alice 7 9 s 255 bob Next page"), "{locks}");
}

#[tokio::test]
async fn routes_are_in_matching_order_with_endpoint_state_and_without_header_values() {
    let etcd = FakeEtcd::start().await;
    let backend = Backend::always("").await;
    etcd.register("shop", "shop-1", &backend.url);
    let wide =
        json!({ "match": { "path_prefix": "/a" }, "service": "shop", "auth": { "tokens": {} } });
    let narrow = json!({ "match": { "path_prefix": "/a/b", "headers": { "x-key": "hunter2" } }, "service": "gone" });
    etcd.put("quartet/routes/a-wide", &wide.to_string());
    etcd.put("quartet/routes/z-narrow", &narrow.to_string());
    let gateway = crate::discovery::gateway(&etcd).await;
    let page =
        async || Some(text(&gateway, "/ui/routes").await).filter(|html| html.contains("1 of 1 up"));
    let routes = eventually("the routes are loaded", page).await;
    let narrow = routes.find("z-narrow /a/b header x-key service gone 0 of 0 up").unwrap();
    assert!(narrow < routes.find("a-wide /a service shop 1 of 1 up").unwrap(), "{routes}");
    assert!(text(&gateway, "/ui/routes/a-wide").await.contains("auth.tokens {}"));
    assert!(text(&gateway, "/ui/services").await.contains("shop shop-1 reachable"));
    assert!(
        backend.received().is_empty(),
        "a user's service receives no request from the dashboard"
    );
}

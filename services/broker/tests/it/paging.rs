//! `limit` and `cursor` on every list.

use reqwest::Method;
use serde_json::{Value, json};

use crate::server::{Broker, data, problem, read};

/// Follows the cursors of `path` with `limit=1`, and returns the items.
async fn page_through(broker: &Broker, path: &str, field: &str) -> Vec<Value> {
    let mut items = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(text) = cursor {
        let page = broker.get(&format!("{path}?limit=1&cursor={text}")).await;
        assert_eq!(page[field].as_array().unwrap().len(), 1, "{path}: {page}");
        items.push(page[field][0].clone());
        cursor = page["cursor"].as_str().map(str::to_owned);
    }
    items
}

#[tokio::test]
async fn pages_of_every_list_add_up_to_whole_list() {
    let broker = Broker::start().await;
    for name in ["b", "a", "c"] {
        broker.put(&format!("/v1/topics/{name}"), json!({ "partitions": 2 })).await;
        broker.put(&format!("/v1/topics/b/subscriptions/{name}"), json!({})).await;
        broker.put(&format!("/v1/queues/{name}"), json!({})).await;
        let task = broker.post("/v1/queues/b/redrives", json!({})).await;
        let task = format!("/v1/queues/b/redrives/{}", task["id"]);
        broker.until(&task, |task| task["state"] == "done").await;
        read(broker.post_raw("/v1/topics/b/messages", &[], name).await).await;
    }
    broker.send("a", &["1", "2", "3"]).await;
    for (path, field, key) in [
        ("/v1/topics", "topics", "name"),
        ("/v1/topics/b/subscriptions", "subscriptions", "name"),
        ("/v1/subscriptions", "subscriptions", "name"),
        ("/v1/topics/b/messages", "messages", "data"),
        ("/v1/queues", "queues", "name"),
        ("/v1/queues/a/peek", "messages", "id"),
        ("/v1/queues/b/redrives", "redrives", "id"),
        ("/v1/cluster/groups", "groups", "group"),
    ] {
        let keys = |items: &[Value]| {
            let mut keys: Vec<_> = items.iter().map(|item| item[key].to_string()).collect();
            keys.sort_unstable();
            keys
        };
        let whole = broker.get(path).await;
        let all = keys(whole[field].as_array().unwrap());
        assert!(all.len() >= 3 && whole.get("cursor").is_none(), "{path}: {whole}");
        assert_eq!(keys(&page_through(&broker, path, field).await), all, "{path}");
        for query in ["limit=0", "cursor=nonsense"] {
            let request = broker.request(Method::GET, &format!("{path}?{query}"));
            problem(request.send().await.unwrap(), 400).await;
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn peek_continues_in_delivery_order_even_if_last_message_was_received() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let messages = [("low", "0", "x"), ("g1", "5", "g"), ("other", "5", "y"), ("g2", "5", "g")];
    for (body, priority, group) in messages {
        let headers = [("x-priority", priority), ("x-group", group)];
        read(broker.post_raw("/v1/queues/q/messages", &headers, body).await).await;
    }
    let peeked = page_through(&broker, "/v1/queues/q/peek", "messages").await;
    assert_eq!(data(&peeked), ["g1", "g2", "other", "low"]);

    let first = broker.get("/v1/queues/q/peek?limit=3").await;
    assert_eq!(broker.receive("/v1/queues/q/receive", 3, 0.0).await.len(), 3);
    let cursor = first["cursor"].as_str().unwrap();
    let rest = broker.get(&format!("/v1/queues/q/peek?cursor={cursor}")).await;
    assert_eq!(data(rest["messages"].as_array().unwrap()), ["low"]);
    broker.stop().await;
}

#[tokio::test]
async fn prefix_selects_names_in_every_list() {
    let broker = Broker::start().await;
    for name in ["eu.orders", "us.orders"] {
        broker.put(&format!("/v1/topics/{name}"), json!({})).await;
        broker.put(&format!("/v1/topics/{name}/subscriptions/billing"), json!({})).await;
        broker.put(&format!("/v1/queues/{name}"), json!({})).await;
        let reset = json!({ "topic": name, "to": "earliest" });
        broker.post(&format!("/v1/consumer-groups/{name}/reset"), reset).await;
    }
    for (path, field, key) in [
        ("/v1/topics", "topics", "name"),
        ("/v1/queues", "queues", "name"),
        ("/v1/subscriptions", "subscriptions", "topic"),
        ("/v1/consumer-groups", "groups", "name"),
    ] {
        let page = broker.get(&format!("{path}?prefix=us.")).await;
        let names: Vec<_> = page[field].as_array().unwrap().iter().map(|item| &item[key]).collect();
        assert_eq!(names, ["us.orders"], "{path}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn read_with_key_omits_other_messages_and_advances_past_them() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    for (key, body) in [("a", "first"), ("b c", "second"), ("a", "third")] {
        read(broker.post_raw("/v1/topics/t/messages", &[("x-key", key)], body).await).await;
    }
    let skipped = broker.get("/v1/topics/t/messages?key=b+c&limit=1").await;
    assert_eq!(skipped["messages"], json!([]));
    let cursor = skipped["cursor"].as_str().unwrap();
    let rest = broker.get(&format!("/v1/topics/t/messages?key=b+c&cursor={cursor}")).await;
    assert_eq!(data(rest["messages"].as_array().unwrap()), ["second"]);
    assert_eq!(rest["next"], "0:3");
    broker.stop().await;
}

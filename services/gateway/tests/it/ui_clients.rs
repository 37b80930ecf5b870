//! The dashboard's lists of connections and consumer groups, also with a broker of 0.2.0.

use serde_json::{Value, json};

use crate::support::{Backend, Reply, gateway, http};
use crate::ui_health::text;

/// A broker of 0.2.0. Its topic `t` has one subscription, and two messages with the keys `a` and `b`.
async fn released_broker() -> Backend {
    Backend::start(|received| {
        let stats = json!([{ "partition": 0, "earliest": 0, "next": 2, "messages": 2, "bytes": 2 }]);
        let topic = json!({ "name": "t", "partitions": 1, "replicas": 1, "retention": {}, "created_at": "",
            "subscriptions": ["billing"], "messages": 2, "bytes": 2, "partition_stats": stats });
        let subscription = json!({ "topic": "t", "name": "billing", "config": {}, "created_at": "",
            "stats": { "lag": 7, "in_flight": 0, "retrying": 0, "redelivered": 0, "acked": 0,
                "dead_lettered": 0, "discarded": 0 } });
        let message = |offset: u64, key: &str| {
            json!({ "partition": 0, "offset": offset, "key": key, "data": format!("data-{key}"),
                "content_type": "text/plain", "attributes": {}, "published_at": "2026-01-01T00:00:00Z" })
        };
        let body = match received.request_line().split(' ').nth(1).unwrap() {
            "/v1/topics" => json!({ "topics": [topic] }),
            "/v1/topics/t" => topic,
            "/v1/topics/t/subscriptions" => json!({ "subscriptions": [subscription] }),
            "/v1/consumer-groups" => json!({ "groups": [] }),
            "/v1/topics/t/messages?partition=0&from=0&limit=2" => {
                json!({ "messages": [message(0, "a"), message(1, "b")], "next": "0:2" })
            }
            target if target.contains("&key=") => return Reply::status("400 Bad Request", "{}"),
            _ => return Reply::status("404 Not Found", "{}"),
        };
        Reply::ok(&body.to_string())
    })
    .await
}

#[tokio::test]
async fn released_broker_has_lag_and_key_search_and_is_named_as_omitted() {
    let backend = released_broker().await;
    let gateway = gateway(&[&backend]).await;
    let groups = text(&gateway, "/ui/consumer-groups").await;
    assert!(groups.contains("billing 7 waiting subscription t"), "{groups}");
    let found = text(&gateway, "/ui/topics/t/messages?key=b").await;
    assert!(found.contains("data-b") && !found.contains("data-a"), "{found}");
    let connections = text(&gateway, "/ui/connections").await;
    let warning = format!("The list omits {}: a node of 0.2.0", backend.address);
    assert!(connections.contains(&warning), "{connections}");
}

#[tokio::test]
async fn gateway_lists_its_own_connections_with_names_as_text() {
    let gateway = gateway(&[]).await;
    let client = http();
    let get =
        |path: &str| client.get(format!("{}{path}", gateway.url)).header("user-agent", "<b>app");
    let list: Value = get("/v1/node/connections").send().await.unwrap().json().await.unwrap();
    assert_eq!(list["protocols"], json!({ "http": 1 }));
    assert_eq!(list["connections"][0]["name"], "<b>app");
    let page = get("/ui/connections?search=APP").send().await.unwrap().text().await.unwrap();
    assert!(page.contains("&lt;b&gt;app") && !page.contains("<b>app"), "{page}");
    for query in ["limit=0", "limit=1001", "cursor=7"] {
        let response = get(&format!("/v1/node/connections?{query}")).send().await.unwrap();
        assert_eq!(response.status(), 400, "{query}");
    }
}

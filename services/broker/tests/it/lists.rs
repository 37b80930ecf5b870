//! Lists whose items are deleted concurrently.

use std::sync::atomic::{AtomicBool, Ordering};

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::server::{Broker, read};

const ROUNDS: usize = 20;

/// Lists `path` repeatedly while an item of it is created and deleted.
async fn list_during_deletions(broker: &Broker, path: &str, field: &str, definition: Value) {
    broker.put(&format!("{path}/kept"), json!({})).await;
    let is_done = AtomicBool::new(false);
    let create_and_delete = async {
        let item = format!("{path}/temporary");
        for _ in 0..ROUNDS {
            broker.put(&item, definition.clone()).await;
            let deleted = broker.request(Method::DELETE, &item).send().await.unwrap();
            assert_eq!(deleted.status(), StatusCode::NO_CONTENT);
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let list = async || {
        while !is_done.load(Ordering::Relaxed) {
            let response = broker.request(Method::GET, path).send().await.unwrap();
            // The replicas of the new item may not have started yet.
            if response.status() != StatusCode::SERVICE_UNAVAILABLE {
                assert_eq!(read(response).await[field][0]["name"], "kept");
            }
        }
    };
    tokio::join!(create_and_delete, list(), list());
}

#[tokio::test(flavor = "multi_thread")]
async fn list_omits_item_that_is_deleted_while_it_is_read() {
    let broker = Broker::start().await;
    list_during_deletions(&broker, "/v1/topics", "topics", json!({ "partitions": 8 })).await;
    list_during_deletions(&broker, "/v1/queues", "queues", json!({})).await;
    let subscriptions = "/v1/topics/kept/subscriptions";
    list_during_deletions(&broker, subscriptions, "subscriptions", json!({})).await;
}

//! Exchanges, bindings and forwarding in a backup.

use reqwest::Method;
use serde_json::json;

use super::{SNAPSHOT, payloads, start_restored};
use crate::cluster_fixture::Cluster;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::read;

#[test]
fn restored_broker_routes_and_forwards_as_cluster_did() {
    simulator::test(async |world| {
        let old = Cluster::start(&world).await;
        old.put(0, "/v1/topics/t", json!({})).await;
        old.put(0, "/v1/queues/q", json!({})).await;
        let exchange = old.put(1, "/v1/exchanges/x", json!({ "type": "topic" })).await;
        let binding = json!({ "destination": "q", "routing_key": "a.#" });
        let binding = old.post(2, "/v1/exchanges/x/bindings", binding).await;
        let subscription = "/v1/topics/t/subscriptions/s";
        old.put(0, subscription, json!({ "forward": { "exchange": "x", "routing_key": "a" } }))
            .await;
        let publish = old.request(0, Method::POST, "/v1/topics/t/messages");
        send_idempotent(publish.header("idempotency-key", "k").body("before")).await;
        old.until(0, subscription, |view| view["stats"]["acked"] == 1).await;
        let response = old.request(1, Method::GET, SNAPSHOT).send_when_available().await;
        let backup = response.bytes().await.unwrap();
        old.stop().await;

        let new = start_restored(&backup).await;
        assert_eq!(new.get("/v1/exchanges/x").await["type"], exchange["type"]);
        assert_eq!(new.get("/v1/bindings").await["bindings"], json!([binding]));
        read(new.post_raw("/v1/exchanges/x/messages?routing_key=a.b", &[], "routed").await).await;
        read(new.post_raw("/v1/topics/t/messages", &[], "forwarded").await).await;
        new.until("/v1/queues/q/peek", |page| payloads(page) == ["before", "routed", "forwarded"])
            .await;
        new.stop().await;
    });
}

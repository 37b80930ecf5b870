//! Routing on three brokers.

use reqwest::Method;
use serde_json::json;

use super::{payloads, to};
use crate::cluster_fixture::Cluster;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::read;

const BINDINGS: &str = "/v1/exchanges/amq.fanout/bindings";

/// The message always has a destination, so no broker needs a read barrier for it.
#[test]
fn confirmed_bind_and_unbind_apply_on_every_broker() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        for queue in ["always", "sometimes"] {
            cluster.put(0, &format!("/v1/queues/{queue}"), json!({})).await;
        }
        cluster.post(0, BINDINGS, to("queue", "always")).await;
        let queues = async |cluster: &Cluster, node| {
            let response =
                cluster.send(node, "/v1/exchanges/amq.fanout/messages?dry_run=true", "m").await;
            read(response).await["queues"].take()
        };
        for round in 0..9 {
            let binding = cluster.post(round % 3, BINDINGS, to("queue", "sometimes")).await;
            assert_eq!(queues(&cluster, (round + 1) % 3).await, json!(["always", "sometimes"]));
            let path = format!("{BINDINGS}/{}", binding["id"].as_str().unwrap());
            read(cluster.request(round % 3, Method::DELETE, &path).send_when_available().await)
                .await;
            assert_eq!(queues(&cluster, (round + 2) % 3).await, json!(["always"]));
        }

        cluster.nodes[2].kill().await;
        send_idempotent(cluster.request(0, Method::POST, BINDINGS).json(&to("queue", "sometimes")))
            .await;
        assert_eq!(queues(&cluster, 1).await, json!(["always", "sometimes"]));
        cluster.stop().await;
    });
}

#[test]
fn forwarding_stores_each_message_once_across_leader_change() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        cluster.post(0, BINDINGS, to("queue", "q")).await;
        let subscription = "/v1/topics/t/subscriptions/s";
        let forward = json!({ "exchange": "amq.fanout" });
        cluster.put(0, subscription, json!({ "forward": forward })).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        let survivor = (leader + 1) % 3;

        let mut sent = Vec::new();
        for number in 0..20 {
            if number == 10 {
                cluster.nodes[leader].kill().await;
            }
            let body = format!("m{number:02}");
            let request = cluster.request(survivor, Method::POST, "/v1/topics/t/messages");
            send_idempotent(request.header("idempotency-key", &body).body(body.clone())).await;
            sent.push(body);
        }
        cluster.until(survivor, subscription, |view| view["stats"]["acked"] == 20).await;
        let page = cluster.get(survivor, "/v1/queues/q/peek?limit=100").await;
        assert_eq!(payloads(&page), sent);
        cluster.stop().await;
    });
}

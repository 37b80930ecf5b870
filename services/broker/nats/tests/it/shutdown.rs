//! Captured messages that are pending when their broker stops.

use broker_testkit::cluster_fixture::Cluster;
use serde_json::json;
use simulator::Link;

use crate::brokers::ADMIN;
use crate::client::{Client, publish};

const PORT: u16 = 4222;
const MESSAGES: usize = 40;

#[test]
fn stopping_leader_or_follower_stores_captured_messages_over_slow_links() {
    for distance_from_leader in [0, 1] {
        simulator::test(async |world| {
            let mut cluster = Cluster::start_prepared(&world, 3, |broker| {
                let address = broker.machine().address(PORT);
                broker.settings = Some(json!({ "nats": { "listen": [address] } }));
            })
            .await;
            cluster.put(0, "/v1/queues/q", json!({})).await;
            let node = (cluster.leader_of(0, "q").await + distance_from_leader) % 3;
            cluster.put(node, "/v1/queues/q/capture", json!({ "subjects": ["a"] })).await;
            let address = cluster.nodes[node].machine().address(PORT);
            let mut client = Client::connect(address, json!({ "auth_token": ADMIN })).await;
            cluster.set_links(Link::megabits(16), Link::megabits(16));
            client.execute(publish("a", &"x".repeat(100_000)).repeat(MESSAGES)).await;
            drop(client);
            cluster.nodes[node].stop().await;
            let other = (node + 1) % 3;
            cluster
                .until(other, "/v1/queues/q", |view| view["stats"]["messages"] == MESSAGES)
                .await;
        });
    }
}

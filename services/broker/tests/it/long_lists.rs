//! Lists that are long enough for a bulk read.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use simulator::World;

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;

/// The smallest number of reads that a broker runs in bulk.
const COUNT: usize = 64;

async fn create_all(cluster: &Cluster, collection: &str, count: usize, definition: Value) {
    let paths: Vec<_> = (0..count).map(|number| format!("{collection}/n{number:02}")).collect();
    join_all(paths.iter().map(|path| cluster.put(0, path, definition.clone()))).await;
}

fn peer_bytes(world: &World, cluster: &Cluster) -> u64 {
    let mut bytes = 0;
    for from in &cluster.nodes {
        for to in &cluster.nodes {
            bytes += world.bytes_sent(from.machine(), to.machine());
        }
    }
    bytes
}

/// Returns the items of a page. An age is replaced, because it differs between two requests.
fn items(page: &Value, field: &str) -> Vec<Value> {
    let mut items = page[field].as_array().unwrap().clone();
    for item in &mut items {
        for pointer in ["/stats/oldest_age_seconds", "/stats/oldest_unacked_seconds"] {
            if let Some(age) = item.pointer_mut(pointer) {
                *age = json!(age.is_number());
            }
        }
    }
    items
}

/// Reads a list of `count` items in two pages, which are too short for a bulk read.
async fn list_in_halves(cluster: &Cluster, field: &str, count: usize) -> Vec<Value> {
    let path = format!("/v1/{field}?limit={}", count / 2);
    let first = cluster.get(0, &path).await;
    let cursor = first["cursor"].as_str().unwrap();
    let second = cluster.get(0, &format!("{path}&cursor={cursor}")).await;
    [items(&first, field), items(&second, field)].concat()
}

#[test]
fn queue_list_equals_its_pages_and_needs_less_peer_traffic() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        create_all(&cluster, "/v1/queues", COUNT, json!({})).await;
        for number in [3, 4, 5] {
            cluster.send_retrying(0, &format!("/v1/queues/n{number:02}/messages"), "job").await;
            let list = cluster.get(0, "/v1/queues").await;
            assert_eq!(list["queues"][number]["stats"]["ready"], 1);
        }
        // The creation of the queues may still cause traffic.
        let listed = eventually("the bulk read saves a quarter of the traffic", async || {
            let start = peer_bytes(&world, &cluster);
            let whole = items(&cluster.get(0, "/v1/queues").await, "queues");
            let middle = peer_bytes(&world, &cluster);
            assert_eq!(whole, list_in_halves(&cluster, "queues", COUNT).await);
            let end = peer_bytes(&world, &cluster);
            (4 * (middle - start) < 3 * (end - middle)).then_some(whole)
        })
        .await;

        cluster.nodes[2].kill().await;
        assert_eq!(items(&cluster.get(0, "/v1/queues").await, "queues"), listed);
    });
}

#[test]
fn topic_and_subscription_lists_equal_their_pages() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let definition = json!({ "partitions": COUNT / 2, "replicas": 1 });
        create_all(&cluster, "/v1/topics", 2, definition).await;
        cluster.put(0, "/v1/topics/n00/subscriptions/s", json!({})).await;
        cluster.put(0, "/v1/topics/n01/subscriptions/s", json!({})).await;
        cluster.send_retrying(0, "/v1/topics/n01/messages", "event").await;

        let topics = items(&cluster.get(0, "/v1/topics").await, "topics");
        assert_eq!(topics[1]["messages"], 1);
        assert_eq!(topics, list_in_halves(&cluster, "topics", 2).await);
        let subscriptions = items(&cluster.get(0, "/v1/subscriptions").await, "subscriptions");
        assert_eq!(subscriptions[1]["stats"]["lag"], 1);
        assert_eq!(subscriptions, list_in_halves(&cluster, "subscriptions", 2).await);
    });
}

#[test]
fn partitioned_leader_serves_no_bulk_read() {
    simulator::test(async |world| {
        let path = "/v1/topics/t/subscriptions";
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        create_all(&cluster, path, COUNT, json!({})).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        cluster.until(leader, path, |page| items(page, "subscriptions").len() == COUNT).await;

        cluster.isolate(leader);
        let response = cluster.request(leader, Method::GET, path).send_once().await.unwrap();
        assert!(response.status().is_server_error(), "{}", response.status());
    });
}

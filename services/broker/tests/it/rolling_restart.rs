//! Clients of one broker, while the other brokers restart in turn.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Client, RequestBuilder};
use serde_json::{Value, json};
use simulator::{Link, World};
use tokio::time::{Instant, sleep};

use crate::cluster_fixture::Cluster;
use crate::requests::{SendRequest as _, read};
use crate::webhook_receiver::{Action, Endpoint, OK};
use crate::webhooks::SUBSCRIPTION;

/// The longest request, in simulated time.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Clients of the first broker, which never retry.
struct Load {
    client: Client,
    url: String,
    is_running: Cell<bool>,
}

impl Load {
    fn post(&self, path: &str) -> RequestBuilder {
        self.client.post(format!("{}{path}", self.url))
    }

    /// Sends, receives and acks one message after the other. Each must arrive once.
    async fn cycle(&self, destination: &str, source: &str, receive: &str) {
        let mut number = 0;
        while self.is_running.get() {
            number += 1;
            let body = format!("message {number}");
            let send = self.post(&format!("{destination}/messages")).body(body.clone());
            let options = json!({ "max": 10, "wait_seconds": 5 });
            let poll = self.post(&format!("{source}/{receive}")).json(&options);
            let (received, _) = tokio::join!(timed(poll), timed(send));
            let [message] = &received["messages"].as_array().unwrap()[..] else {
                panic!("{source}: {received}")
            };
            assert_eq!(message["data"], body);
            assert_eq!(message["delivery"], 1, "{message}");
            sleep(Duration::from_millis(20)).await;
            let ids = json!({ "ack_ids": [message["ack_id"]] });
            let acked = timed(self.post(&format!("{source}/ack")).json(&ids)).await;
            assert_eq!(acked["results"][0]["result"], "ok", "{source}: {acked}");
        }
    }

    /// Sends without a pause, so that a write is in flight at every transfer.
    async fn send(&self, path: &str) {
        while self.is_running.get() {
            timed(self.post(path).header("content-type", "text/plain").body("x")).await;
        }
    }
}

async fn timed(request: RequestBuilder) -> Value {
    let start = Instant::now();
    let response = request.send_once().await.unwrap();
    assert!(start.elapsed() <= MAX_PAUSE, "{} took {:?}", response.url(), start.elapsed());
    read(response).await
}

async fn restart_others_under_load(mut cluster: Cluster) {
    let count = cluster.nodes.len();
    for number in 0..count {
        cluster.put(0, &format!("/v1/queues/q{number}"), json!({})).await;
    }
    for topic in ["/v1/topics/t", "/v1/topics/busy"] {
        cluster.put(0, topic, json!({ "partitions": count })).await;
    }
    cluster.put(0, "/v1/topics/t/subscriptions/s", json!({})).await;
    cluster.until(0, "/v1/node/safe-to-stop", |_| true).await;
    let link = Link { delay: Duration::from_millis(3), ..Link::LAN };
    cluster.set_links(link, link);
    let url = format!("http://{}", cluster.nodes[0].listen);
    let load = Load { client: Client::new(), url, is_running: Cell::new(true) };
    let queues: Vec<_> = (0..count).map(|number| format!("/v1/queues/q{number}")).collect();
    let restarts = async {
        for node in (1..count).cycle().take(4) {
            cluster.until(node, "/v1/node/safe-to-stop", |_| true).await;
            cluster.nodes[node].stop().await;
            sleep(Duration::from_secs(1)).await;
            cluster.nodes[node].start().await;
            cluster.until(node, "/v1/node/safe-to-stop", |_| true).await;
            let transfer = json!({ "from": "b1", "to": cluster.nodes[node].name });
            cluster.post(0, "/v1/cluster/transfer", transfer).await;
        }
        load.is_running.set(false);
    };
    tokio::join!(
        restarts,
        join_all(queues.iter().map(|queue| load.cycle(queue, queue, "receive"))),
        load.cycle("/v1/topics/t", "/v1/topics/t/subscriptions/s", "pull"),
        join_all((0..3).map(|_| load.send("/v1/topics/busy/messages"))),
    );
}

#[test]
fn clients_of_follower_get_no_error_and_no_duplicate() {
    simulator::test(async |world| {
        Box::pin(restart_others_under_load(Cluster::start(&world).await)).await;
    });
}

#[test]
fn clients_of_broker_without_replica_get_no_error_and_no_duplicate() {
    simulator::test(async |world| {
        Box::pin(restart_others_under_load(Cluster::start_sized(&world, 5).await)).await;
    });
}

#[test]
fn stopping_broker_hands_over_hundreds_of_groups_before_its_drain() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({ "partitions": 300 })).await;
        cluster.until(0, "/v1/node/safe-to-stop", |_| true).await;
        cluster.post(0, "/v1/cluster/transfer", json!({ "from": "b2", "to": "b3" })).await;
        let mut stopping = cluster.nodes.pop().unwrap();
        let draining = stopping.context().draining.clone();
        let check = async {
            draining.cancelled().await;
            let listing = cluster.get(0, "/v1/cluster/groups?limit=1000").await;
            let groups = listing["groups"].as_array().unwrap();
            assert!(groups.len() >= 300);
            for group in groups {
                assert!(group["leader"] == "b1" || group["leader"] == "b2", "{group}");
            }
        };
        tokio::join!(stopping.stop(), check);
    });
}

/// Starts brokers whose webhook request waits for a slow endpoint. Returns the leader too.
async fn start_slow_push(world: &World, count: usize) -> (Cluster, Endpoint, usize) {
    let endpoint = Endpoint::start(&[Action::AcceptAfter(Duration::from_secs(4))], OK).await;
    let cluster = Cluster::start_sized(world, count).await;
    cluster.put(0, "/v1/topics/t", json!({})).await;
    let push = json!({ "url": endpoint.url, "timeout_seconds": 10 });
    cluster.put(0, SUBSCRIPTION, json!({ "push": push })).await;
    let leader = cluster.leader_of_topic(0, "t").await;
    cluster.send(0, "/v1/topics/t/messages", "first").await;
    endpoint.calls(1).await;
    (cluster, endpoint, leader)
}

async fn assert_pushed_once(cluster: &Cluster, endpoint: &Endpoint) {
    cluster.send_retrying(0, "/v1/topics/t/messages", "second").await;
    cluster.until(0, SUBSCRIPTION, |view| view["stats"]["acked"] == 2).await;
    assert_eq!(endpoint.count(), 2);
}

#[test]
fn restart_of_leader_does_not_repeat_slow_webhook_request() {
    for count in [1, 3] {
        simulator::test(async |world| {
            let (mut cluster, endpoint, leader) = start_slow_push(&world, count).await;
            cluster.nodes[leader].stop().await;
            cluster.nodes[leader].start().await;
            assert_pushed_once(&cluster, &endpoint).await;
        });
    }
}

#[test]
fn leadership_transfer_does_not_repeat_slow_webhook_request() {
    simulator::test(async |world| {
        let (cluster, endpoint, leader) = start_slow_push(&world, 3).await;
        let successor = &cluster.nodes[(leader + 1) % 3].name;
        let transfer = json!({ "topic": "t", "partition": 0, "to": successor });
        cluster.post(0, "/v1/cluster/transfer", transfer).await;
        assert_pushed_once(&cluster, &endpoint).await;
    });
}

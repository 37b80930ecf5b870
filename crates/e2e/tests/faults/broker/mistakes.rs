//! Operator mistakes in a cluster of brokers.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use sim::seeds;
use testkit::eventually;
use tokio::time::sleep;

use super::{PARTITIONS, Run, get, read};
use crate::cluster::Cluster;
use crate::load::Intensity;
use crate::mistakes::{Form, Service, make_mistakes, raft};
use crate::network::MEMBERS;

const BROKERS: &str = "/v1/cluster/members";
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Longer than a leader waits for its successor.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6);

impl Service for Run {
    fn name(&self) -> &str {
        &self.name
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    async fn leader(&self) -> usize {
        Self::leader(self).await
    }

    async fn change_leader(&mut self, to: usize) {
        self.transfer(json!({ "queue": "work" }), to).await;
    }

    async fn progress(&self) {
        self.load.progress(3).await;
    }

    /// The broker votes on the catalog and can become the leader of every group, which requires a
    /// complete replica. A broker has no local reads that could show this directly.
    async fn is_caught_up(&self, node: usize) -> bool {
        let cluster = get(&self.cluster.endpoints()[(node + 1) % MEMBERS], "/v1/cluster").await;
        let name = self.cluster.members[node].name();
        let mut brokers = cluster["brokers"].as_array().into_iter().flatten();
        let votes = brokers.any(|broker| broker["name"] == name && broker["votes"] == true);
        votes && cluster["moving"] == 0 && self.transfer_all(node).await
    }

    fn settings_with_members(&self, node: usize, members: &[usize]) -> String {
        raft::settings_with_members(&self.cluster, node, members)
    }

    fn settings_of_other_cluster(&self, node: usize) -> String {
        raft::settings_with_other_token(&self.cluster, node)
    }

    /// A broker that hosts replicas cannot be removed, so it is drained first. No other broker can take them.
    async fn replace(&mut self, node: usize) {
        let endpoint = &self.cluster.endpoints()[(node + 1) % MEMBERS];
        let member = &self.cluster.members[node];
        let path = format!("{BROKERS}/{}", member.name());
        let drain =
            || endpoint.request(Method::POST, &format!("{path}/drain?reduce_replicas=true"));
        retry("the broker is drained", drain, None).await;
        let remove = || endpoint.request(Method::DELETE, &path);
        retry("the broker is removed", remove, Some("member-not-found")).await;
        let body = json!({ "name": member.name(), "peer_url": member.peer_url() });
        let add = || endpoint.request(Method::POST, BROKERS).json(&body);
        retry("the broker is added", add, Some("already-exists")).await;
        self.cluster.members[node].join_existing();
        self.cluster.spawn(node);
    }
}

/// Retries a request until it succeeds, or fails with the problem code `done`, which shows that an
/// earlier attempt has succeeded.
async fn retry(what: &str, request: impl Fn() -> RequestBuilder, done: Option<&str>) {
    eventually(what, || async {
        let Ok(response) = request().send().await else { return false };
        if response.status().is_success() {
            return true;
        }
        let problem: Value = response.json().await.unwrap_or_default();
        sleep(RETRY_DELAY).await;
        done.is_some_and(|code| problem["code"] == code)
    })
    .await;
}

impl Run {
    /// Returns true if `to` has become the leader of `group`.
    async fn transfer(&self, mut group: Value, to: usize) -> bool {
        group["to"] = json!(self.cluster.members[to].name());
        let endpoint = &self.cluster.endpoints()[(to + 1) % MEMBERS];
        let request = endpoint.request(Method::POST, "/v1/cluster/transfer").json(&group);
        let response = request.timeout(TRANSFER_TIMEOUT).send().await;
        response.is_ok_and(|response| response.status().is_success())
    }

    async fn transfer_all(&self, to: usize) -> bool {
        for partition in 0..PARTITIONS {
            if !self.transfer(json!({ "topic": "log", "partition": partition }), to).await {
                return false;
            }
        }
        self.transfer(json!({ "queue": "work" }), to).await
    }

    /// Reads each partition once with every broker as its leader, and requires the same messages.
    async fn assert_converged(&self) {
        let endpoints = self.cluster.endpoints();
        for partition in 0..PARTITIONS {
            let group = json!({ "topic": "log", "partition": partition });
            let mut replicas = Vec::new();
            for endpoint in &endpoints {
                eventually("the broker leads", || self.transfer(group.clone(), endpoint.number))
                    .await;
                replicas.push(read(endpoint, partition).await);
            }
            let lengths: Vec<usize> = replicas.iter().map(|replica| replica.len()).collect();
            let are_equal = replicas.windows(2).all(|pair| pair[0] == pair[1]);
            assert!(
                are_equal,
                "the replicas of partition {partition} differ: {lengths:?} messages"
            );
        }
    }
}

async fn run(form: Form) {
    for seed in seeds(1) {
        let mut run = Run::start("mistakes", seed, Intensity::Light).await;
        make_mistakes(&mut run, seed, form).await;
        run.load.end_sending().await;
        run.assert_converged().await;
        run.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_mistake_loses_no_acknowledged_write() {
    run(Form::EveryKind).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the long form: scripts/chaos mistakes broker"]
async fn random_mistakes_lose_no_acknowledged_write() {
    run(Form::Sample).await;
}

//! Operator mistakes in a cluster of coordinators.

use reqwest::Method;
use serde_json::Value;
use sim::{Rng, seeds};

use super::{Form, Service, make_mistakes, raft};
use crate::cluster::{Cluster, Endpoint};
use crate::load::Intensity;
use crate::member::Member;
use crate::network::{Kind, MEMBERS};
use crate::run::Run;

impl Service for Run {
    fn name(&self) -> &str {
        Self::name(self)
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    async fn leader(&self) -> usize {
        self.cluster.leader().await
    }

    async fn change_leader(&mut self, to: usize) {
        self.cluster.transfer(to, to).await;
    }

    async fn progress(&self) {
        Self::progress(self, 3).await;
    }

    /// The node is a voter, and its local state reaches the revision that another node has read.
    async fn is_caught_up(&self, node: usize) -> bool {
        let endpoints = self.cluster.endpoints();
        let Some(cluster) = get(&endpoints[(node + 1) % MEMBERS], "/v1/cluster").await else {
            return false;
        };
        let name = self.cluster.members[node].name();
        let mut members = cluster["members"].as_array().into_iter().flatten();
        let is_voter = members.any(|member| member["name"] == name && member["role"] != "learner");
        let local = get(&endpoints[node], "/v1/kv?limit=1&consistency=serializable").await;
        let revisions = local.and_then(|local| local["revision"].as_u64());
        let revisions = revisions.zip(cluster["revision"].as_u64());
        is_voter && revisions.is_some_and(|(local, current)| local >= current)
    }

    fn settings_with_members(&self, node: usize, members: &[usize]) -> String {
        raft::settings_with_members(&self.cluster, node, members)
    }

    fn settings_of_other_cluster(&self, node: usize) -> String {
        raft::settings_with_other_token(&self.cluster, node)
    }

    /// Restores either a single-node cluster, or one member of a cluster with the same member list.
    fn restore_options(&self, node: usize, rng: &mut Rng) -> Vec<String> {
        if rng.chance(1, 2) {
            return Vec::new();
        }
        let peer = |member: &Member| format!("{}={}", member.name(), member.peer_url());
        let peers: Vec<String> = self.cluster.members.iter().map(peer).collect();
        let name = self.cluster.members[node].name();
        vec![format!("--name={name}"), format!("--initial-cluster={}", peers.join(","))]
    }

    async fn replace(&mut self, node: usize) {
        self.cluster.replace(node).await;
        self.cluster.settle().await;
    }
}

async fn get(endpoint: &Endpoint, path: &str) -> Option<Value> {
    let response = endpoint.request(Method::GET, path).send().await.ok()?;
    response.error_for_status().ok()?.json().await.ok()
}

async fn run(form: Form) {
    for seed in seeds(1) {
        let cluster = Cluster::prepared(Kind::Cuttable).await;
        let mut run = Run::with_load("coordinator-mistakes", seed, cluster, Intensity::Light).await;
        make_mistakes(&mut run, seed, form).await;
        run.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_mistake_loses_no_acknowledged_write() {
    run(Form::EveryKind).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the long form: scripts/chaos mistakes coordinator"]
async fn random_mistakes_lose_no_acknowledged_write() {
    run(Form::Sample).await;
}

//! Operator mistakes in a replica group, with lease failover and with a static primary.

use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use sim::seeds;
use testkit::eventually;

use super::call::{position, send};
use super::load::status;
use super::record::Position;
use super::{Run, discarded, lease, name, settings_with};
use crate::cluster::{Cluster, Endpoint};
use crate::load::Intensity;
use crate::member::{Location, Member};
use crate::mistakes::{Form, Service, make_mistakes};
use crate::network::{Kind, MEMBERS};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const PRIMARY: &str = "role = \"primary\"";
const REPLICA: &str = "role = \"replica\"";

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

    fn elects_leader(&self) -> bool {
        self.has_coordinator()
    }

    async fn leader(&self) -> usize {
        self.primary(0).await
    }

    async fn change_leader(&mut self, to: usize) {
        if self.elects_leader() {
            self.promote(to).await;
        } else {
            let primary = self.primary(0).await;
            self.cluster.members[primary].terminate().await;
            self.move_static_primary(primary).await;
            // The old primary may have a longer log, so the new one must start its epoch first.
            self.primary(0).await;
            self.cluster.spawn(primary);
        }
    }

    /// Includes a `quorum` write, because the load also counts `async` writes as progress.
    async fn progress(&self) {
        self.load.progress(3).await;
        let endpoints = &self.cluster.endpoints()[..MEMBERS];
        let endpoint = || &endpoints[self.evidence.0.now() as usize % MEMBERS];
        eventually("a quorum write is acknowledged", || async {
            self.write_marker(endpoint()).await.is_some()
        })
        .await;
    }

    /// The node reaches a new quorum write, and has the same digest there as another node.
    async fn is_caught_up(&self, node: usize) -> bool {
        let endpoints = self.cluster.endpoints();
        let Some(marker) = self.write_marker(&endpoints[node]).await else { return false };
        let Some(own) = digest(&endpoints[node], marker).await else { return false };
        // A primary with an incomplete member list replicates to only one of the other nodes.
        for other in endpoints[..MEMBERS].iter().filter(|endpoint| endpoint.number != node) {
            if let Some(expected) = digest(other, marker).await {
                return own == expected;
            }
        }
        false
    }

    async fn halt_reason(&self, node: usize) -> Option<String> {
        let status = status(&self.cluster.endpoints()[node]).await?;
        status["fault"].as_str().map(str::to_owned)
    }

    fn settings_with_members(&self, node: usize, members: &[usize]) -> String {
        let entry = |number: &usize| {
            let member = &self.cluster.members[*number];
            let Location { address, port, peer_url, .. } = member.location();
            let name = member.name();
            format!(
                "{{ name = {name:?}, url = \"http://{address}:{port}\", peer_url = {peer_url:?} }}"
            )
        };
        let entries: Vec<String> = members.iter().map(entry).collect();
        let settings = self.cluster.members[node].settings();
        let (rest, _) = settings.split_once("members = ").expect("the settings list the members");
        // Lease failover with fewer than three members would already fail validation.
        let rest = rest.replace("failover = \"lease\"", "failover = \"manual\"");
        format!("{rest}members = [{}]\n", entries.join(", "))
    }

    fn settings_of_other_cluster(&self, node: usize) -> String {
        self.cluster.members[node].settings().replace(&name(0), "other")
    }

    /// Saves the node's list of discarded writes, and the commit position if it is the primary.
    async fn before_directory_loss(&self, node: usize) {
        let endpoint = &self.cluster.endpoints()[node];
        let discarded = discarded(endpoint).await;
        let status = status(endpoint).await.unwrap_or_default();
        let commit = status["epoch"].as_u64().zip(status["commit_index"].as_u64());
        let mut client_history = self.load.shared.client_history();
        client_history.discarded.extend(discarded);
        if let Some((epoch, index)) = commit
            && status["role"] == "primary"
        {
            client_history.lost_disks.push(Position { epoch, index });
        }
    }

    async fn replace(&mut self, node: usize) {
        if !self.elects_leader() && self.cluster.members[node].settings().contains(PRIMARY) {
            self.move_static_primary(node).await;
        }
        self.cluster.spawn(node);
    }
}

impl Run {
    /// Restarts the replica with the most advanced log as the primary, and configures the stopped
    /// primary `old` as a replica.
    async fn move_static_primary(&mut self, old: usize) {
        let mut positions = Vec::new();
        for endpoint in self.cluster.endpoints().iter().filter(|endpoint| endpoint.number != old) {
            let status = status(endpoint).await.expect("the replica responds");
            positions.push((status["last"].as_str().and_then(position), endpoint.number));
        }
        let (_, new) = positions.into_iter().max().expect("the group has replicas");
        replace_setting(&mut self.cluster.members[old], PRIMARY, REPLICA);
        replace_setting(&mut self.cluster.members[new], REPLICA, PRIMARY);
        self.cluster.members[new].terminate().await;
        self.cluster.spawn(new);
    }

    /// Writes a unique value with `ack=quorum`, and returns its position.
    async fn write_marker(&self, endpoint: &Endpoint) -> Option<Position> {
        let put = probe(endpoint, Method::PUT, "/v1/kv/marker?ack=quorum");
        let response = send(put.body(self.evidence.0.now().to_string())).await.ok()?;
        response.version.filter(|_| response.status == 200)
    }
}

/// A request with a longer deadline than the load's, so that it succeeds on a busy machine.
fn probe(endpoint: &Endpoint, method: Method, path: &str) -> RequestBuilder {
    let request = endpoint.request(method, path).timeout(PROBE_TIMEOUT);
    request.header("x-deadline-ms", PROBE_TIMEOUT.as_millis().to_string())
}

fn replace_setting(member: &mut Member, old: &str, new: &str) {
    member.set_settings(member.settings().replace(old, new));
}

/// The digests of the node's state and history at a position, if the node reaches it.
async fn digest(endpoint: &Endpoint, Position { epoch, index }: Position) -> Option<[Value; 2]> {
    let get = probe(endpoint, Method::GET, &format!("/v1/digest?at={epoch}:{index}"));
    let response = send(get).await.ok().filter(|response| response.status == 200)?;
    let body: Value = serde_json::from_str(&response.text).ok()?;
    Some([body["digest"].clone(), body["history"].clone()])
}

async fn run_with_lease(form: Form) {
    for seed in seeds(1) {
        run("lease-mistakes", seed, lease::cluster(Kind::Cuttable).await, form).await;
    }
}

async fn run_with_static_primary(form: Form) {
    for seed in seeds(1) {
        let settings =
            |locations: &[Location], node| settings_with("failover = \"static\"", locations, node);
        let cluster = Cluster::with_settings(Kind::Cuttable, &["replica"; MEMBERS], settings).await;
        run("static-mistakes", seed, cluster, form).await;
    }
}

async fn run(scenario: &str, seed: u64, cluster: Cluster, form: Form) {
    let mut run = Run::with_load(scenario, seed, cluster, 1, Intensity::Light).await;
    make_mistakes(&mut run, seed, form).await;
    run.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_every_mistake_loses_no_acknowledged_write() {
    run_with_lease(Form::EveryKind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn static_every_mistake_loses_no_acknowledged_write() {
    run_with_static_primary(Form::EveryKind).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the long form: scripts/chaos mistakes lease"]
async fn lease_random_mistakes_lose_no_acknowledged_write() {
    run_with_lease(Form::Sample).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the long form: scripts/chaos mistakes static"]
async fn static_random_mistakes_lose_no_acknowledged_write() {
    run_with_static_primary(Form::Sample).await;
}

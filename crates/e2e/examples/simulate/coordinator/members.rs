//! The three coordinators of a run.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chassis::testing::{Options, start_with};
use client::etcd::GrpcClient;
use coordinator::Config;
use sim::{Check, Rng};
use simulator::{Machine, World};
use tokio_util::sync::CancellationToken;

use super::load::endpoint::{CLIENT_TIMEOUT, Endpoint};
use crate::cluster::{self, Cluster};

const CLIENT_PORT: u16 = 2379;
const PEER_PORT: u16 = 2380;
/// With the low values, a member restarts from a snapshot, and needs the leader's after an outage.
const SNAPSHOT_ENTRIES: [u64; 3] = [10, 50, 100_000];

/// Starts the members, and returns them with their endpoints.
pub(super) fn start(world: &World, rng: &mut Rng) -> (Cluster, Vec<Endpoint>) {
    let machines = cluster::machines(world, "c", 3);
    let snapshot_entries = rng.one_of(&SNAPSHOT_ENTRIES);
    tracing::info!(snapshot_entries, "starting the coordinators");
    let configs: Vec<_> =
        machines.iter().map(|machine| config(machine, &machines, snapshot_entries)).collect();
    let endpoints: Vec<_> = machines.iter().enumerate().map(endpoint).collect();
    let start_counts: Vec<_> =
        endpoints.iter().map(|endpoint| Arc::clone(&endpoint.start_count)).collect();
    let program: cluster::Program = Box::new(move |node, stop| {
        start_counts[node].fetch_add(1, Ordering::SeqCst);
        Box::pin(run(configs[node].clone(), stop))
    });
    (Cluster::start(world, machines, program), endpoints)
}

fn config(machine: &Machine, machines: &[Machine], snapshot_entries: u64) -> Config {
    let mut config = Config::default();
    config.base.node = machine.name().to_owned();
    config.base.data_dir = "/data".into();
    config.base.listen = machine.address(CLIENT_PORT);
    config.base.peer_listen = machine.address(PEER_PORT);
    config.cluster.snapshot_entries = snapshot_entries;
    for peer in machines {
        let url = format!("http://{}", peer.address(PEER_PORT));
        config.cluster.members.initial_peers.insert(peer.name().to_owned(), url);
    }
    config
}

fn endpoint((number, machine): (usize, &Machine)) -> Endpoint {
    let url = format!("http://{}", machine.address(CLIENT_PORT));
    Endpoint {
        number,
        client: reqwest::Client::new(),
        grpc: GrpcClient::new(&url, Arc::default()).unwrap(),
        url,
        timeout: CLIENT_TIMEOUT,
        start_count: Arc::default(),
    }
}

async fn run(config: Config, stop: CancellationToken) -> Check {
    let mut options = Options::of::<Config>();
    options.use_configured_addresses = true;
    let started = Box::pin(start_with(config, options, coordinator::start)).await;
    let running = started.map_err(|error| chassis::problem::chain(&error))?;
    cluster::supervise(running, stop).await
}

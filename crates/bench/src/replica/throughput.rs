//! Throughput, latency and CPU cost of reads and writes.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use http::Method;

use super::api;
use super::args::{Part, ReplicaArgs};
use crate::load::{Endpoint, Load, Requests, get, request};
use crate::payload;
use crate::report::{self, Row, Sample, Samples};
use crate::systems::{Launcher, System, nginx};

/// One primary and two replicas.
pub(super) const NODES: u16 = 3;
pub(super) const VALUE_BYTES: usize = 256;
/// Number of keys that reads and writes choose from.
pub(super) const KEY_COUNT: usize = 10_000;
const BATCH_KEYS: usize = 100;
/// The response of Webdis to a successful write.
const WEBDIS_OK: &str = r#"{"SET":[true,"OK"]}"#;

/// The system, the operation, and the consistency level or command of each case.
const CASES: [(System, Operation, &str); 8] = [
    (System::Quartet, Operation::Get, "eventual"),
    (System::Quartet, Operation::Get, "strong"),
    (System::Quartet, Operation::Put, "async"),
    (System::Quartet, Operation::Put, "quorum"),
    (System::Quartet, Operation::PutBatch, "quorum"),
    (System::Nginx, Operation::Get, "static file"),
    (System::Webdis, Operation::Put, "SET"),
    (System::Webdis, Operation::PutBatch, "MSET"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    /// A read, with all connections going to one node.
    Get,
    Put,
    /// Each key of a batch counts as a request.
    PutBatch,
}

impl Operation {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Get => "get, one node",
            Self::Put => "put",
            Self::PutBatch => "put, 100 keys a request",
        }
    }

    fn part(self) -> Part {
        if self == Self::Get { Part::Reads } else { Part::Writes }
    }
}

pub(super) async fn measure(args: &ReplicaArgs, launcher: &Launcher) -> anyhow::Result<Vec<Row>> {
    let cases: Vec<_> = CASES
        .into_iter()
        .filter(|(_, operation, _)| args.common.includes(operation.part()))
        .map(|(system, operation, level)| {
            (system, operation, level, requests(system, operation, level))
        })
        .collect();
    let window = args.common.window();
    let mut samples = Samples::new();
    for run in args.common.runs() {
        for system in launcher.systems(run) {
            let mut cases =
                cases.iter().filter(|(product, ..)| *product == system.product()).peekable();
            if cases.peek().is_none() {
                continue;
            }
            args.common.announce(run, system.name());
            let cluster = match system.product() {
                System::Webdis => launcher.start_webdis(system).await?,
                System::Nginx => launcher.start_nginx(&value(0)).await?,
                _ => launcher.start_replicas(NODES, Vec::new()).await?,
            };
            let mut entry_node = 0;
            if system == System::Quartet {
                entry_node = api::primary(&cluster).await?;
                api::fill(&cluster.endpoint(entry_node), KEY_COUNT, VALUE_BYTES).await?;
            }
            for (_, operation, level, requests) in cases {
                let endpoints = vec![cluster.endpoint(entry_node)];
                let load =
                    args.generator.load(endpoints, args.connections, requests.clone(), window);
                let keys = if *operation == Operation::PutBatch { BATCH_KEYS as u16 } else { 1 };
                let sample = Sample::of_load(load, &cluster, entry_node, keys).await?;
                samples.add(*operation, args.connections, system, level, sample);
            }
            launcher.discard(cluster).await?;
        }
    }
    Ok(samples.into_rows(Operation::name))
}

/// Returns the `quorum` write load that the other scenarios run in the background.
pub(super) fn quorum_puts(args: &ReplicaArgs, endpoints: Vec<Endpoint>, length: Duration) -> Load {
    static PUTS: LazyLock<Arc<Requests>> =
        LazyLock::new(|| requests(System::Quartet, Operation::Put, "quorum"));
    args.generator.load(endpoints, args.connections, PUTS.clone(), length)
}

fn value(number: usize) -> String {
    payload::url_safe(number, VALUE_BYTES)
}

fn requests(system: System, operation: Operation, level: &str) -> Arc<Requests> {
    let keys = 0..KEY_COUNT;
    let batches = keys.clone().step_by(BATCH_KEYS).map(|first| first..first + BATCH_KEYS);
    Arc::new(match (system, operation) {
        (System::Nginx, _) => Requests::new([get(nginx::PATH)], VALUE_BYTES),
        (System::Webdis, Operation::PutBatch) => {
            let pair = |number| format!("/{}/{}", api::key(number), value(number));
            let commands =
                batches.map(|batch| format!("MSET{}", batch.map(pair).collect::<String>()));
            Requests::new(commands.map(|body| request(Method::POST, "/", body)), WEBDIS_OK.len())
        }
        (System::Webdis, _) => {
            let set = |key| request(Method::PUT, &format!("/SET/{}", api::key(key)), value(key));
            Requests::new(keys.map(set), WEBDIS_OK.len())
        }
        (_, Operation::Get) => Requests::new(keys.map(|key| api::get(key, level)), VALUE_BYTES),
        (_, Operation::Put) => Requests::new(keys.map(|key| api::put(key, level, VALUE_BYTES)), 0),
        (_, Operation::PutBatch) => {
            Requests::new(batches.map(|batch| api::batch(batch, level, VALUE_BYTES)), 0)
        }
    })
}

pub(super) fn print(rows: &[Row]) {
    let title = format!(
        "Reads and writes of {VALUE_BYTES}-byte values (closed loop); each key of a batch counts \
         as a request\nServer CPU lists the server that receives the requests first"
    );
    report::print(&title, rows);
}

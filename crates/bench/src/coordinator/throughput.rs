//! Throughput, latency and CPU cost of puts and gets.

use std::collections::BTreeMap;
use std::sync::Arc;

use cli::output::note;

use super::args::{CoordinatorArgs, Part};
use super::dataset::{self, VALUE_BYTES};
use super::operations::{Api, Operation};
use crate::load::{Requests, get};
use crate::report::{self, Row, Sample, Samples};
use crate::systems::{Cluster, Launcher, System, nginx};

const SERIALIZABLE_CONNECTIONS: u16 = 64;

#[derive(Clone, Copy)]
struct Case {
    operation: Operation,
    connections: u16,
}

/// The case that is compared with nginx instead of etcd.
const ONE_NODE_CASE: Case =
    Case { operation: Operation::OneNodeGet, connections: SERIALIZABLE_CONNECTIONS };

pub(super) async fn measure(
    args: &CoordinatorArgs,
    launcher: &Launcher,
) -> anyhow::Result<Vec<Row>> {
    let cases = cases(args);
    let prepared: BTreeMap<(Operation, Api), Arc<Requests>> = cases
        .iter()
        .flat_map(|case| [Api::V3, Api::V1].map(|api| (case.operation, api)))
        .map(|(operation, api)| ((operation, api), Arc::new(api.requests(operation))))
        .collect();
    let mut samples = Samples::new();
    for run in args.common.runs() {
        for system in launcher.systems(run) {
            let applies =
                |case: &&Case| system == System::Quartet || case.operation != Operation::OneNodeGet;
            // Each API gets a new cluster. Otherwise the second one would start with the history of
            // the first, and pay for its snapshot and its next WAL segment.
            for &api in Api::of(system) {
                args.common.announce(run, &format!("{} {}", system.name(), api.name()));
                let cluster = launcher.start_coordinators(system).await?;
                dataset::load(&cluster.endpoint(0), 0..dataset::KEYS).await?;
                for &case in cases.iter().filter(applies) {
                    let requests = prepared[&(case.operation, api)].clone();
                    let leader = cluster.leader().await?;
                    let sample = sample(args, &cluster, leader, case, requests).await?;
                    samples.add(case.operation, case.connections, system, api.name(), sample);
                }
                cluster.stop().await?;
            }
        }
        if !args.common.includes(Part::Gets) || !args.endpoints.is_empty() {
            continue;
        }
        if !launcher.is_installed(System::Nginx) {
            note!("cannot run nginx; skipping the baseline for reads (set --nginx to include it)");
            continue;
        }
        let cluster = launcher.start_nginx(&dataset::value(0)).await?;
        let requests = Arc::new(Requests::new([get(nginx::PATH)], VALUE_BYTES));
        let sample = sample(args, &cluster, 0, ONE_NODE_CASE, requests).await?;
        let Case { operation, connections } = ONE_NODE_CASE;
        samples.add(operation, connections, System::Nginx, "static file", sample);
        cluster.stop().await?;
    }
    Ok(samples.into_rows(Operation::name))
}

fn cases(args: &CoordinatorArgs) -> Vec<Case> {
    let mut cases = Vec::new();
    let all = |operation| {
        args.connections.iter().map(move |&connections| Case { operation, connections })
    };
    if args.common.includes(Part::Puts) {
        cases.extend(all(Operation::Put));
    }
    if args.common.includes(Part::Gets) {
        cases.extend(all(Operation::Get));
        cases.push(Case { operation: Operation::SerializableGet, ..ONE_NODE_CASE });
        cases.push(ONE_NODE_CASE);
    }
    cases
}

async fn sample(
    args: &CoordinatorArgs,
    cluster: &Cluster,
    leader: usize,
    case: Case,
    requests: Arc<Requests>,
) -> anyhow::Result<Sample> {
    let mut endpoints = cluster.endpoints(leader);
    if case.operation == Operation::OneNodeGet {
        endpoints.truncate(1);
    }
    let load = args.generator.load(endpoints, case.connections, requests, args.common.window());
    Sample::of_load(load, cluster, leader, 1).await
}

pub(super) fn print(rows: &[Row]) {
    let title = format!(
        "Puts and gets of {VALUE_BYTES}-byte values (closed loop); server CPU = leader + followers"
    );
    report::print(&title, rows);
}

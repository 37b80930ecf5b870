//! Publish throughput to one topic, queue or stream, from many connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use cli::output::note;
use serde::Serialize;

use super::args::BrokerArgs;
use super::cases::{PublishCase, RequestSize};
use super::tools::kafka;
use super::{api, table, tools};
use crate::load::Requests;
use crate::payload;
use crate::report::Sample;
use crate::systems::{Cluster, Launcher, System};

pub(super) const TITLE: &str = "Publish throughput to one topic, queue or stream (closed loop)";
const DISTINCT_REQUESTS: usize = 64;
const TOPIC: &str = "bench";

/// The result of one system for one case.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Row {
    pub(super) batch: u16,
    pub(super) message_bytes: usize,
    pub(super) connections: u16,
    #[serde(flatten)]
    pub(super) result: table::Row,
}

pub(super) type Samples = BTreeMap<(PublishCase, System), Vec<Sample>>;

pub(super) async fn measure(args: &BrokerArgs, launcher: &Launcher) -> anyhow::Result<Vec<Row>> {
    let mut samples = Samples::new();
    for run in args.common.runs() {
        for &nodes in &args.nodes {
            for system in launcher.systems(run) {
                if !starts_in_run(args, launcher, system, run) {
                    continue;
                }
                let step = format!("publish, {nodes}-node cluster: {}", system.name());
                args.common.announce(run, &step);
                match measure_system(args, launcher, system, nodes, &mut samples).await {
                    Err(error) if system != System::Quartet => {
                        let failure = format!("run {run}, {step}: {error:#}");
                        note!("{failure}");
                        launcher.failures.borrow_mut().push(failure);
                    }
                    result => result?,
                }
            }
        }
    }
    Ok(rows(samples))
}

/// Kafka's warm-up takes minutes, so one cluster serves both durabilities and all runs. It starts
/// in the middle run, which is closest in time to the measurements of the other systems.
fn starts_in_run(args: &BrokerArgs, launcher: &Launcher, system: System, run: u8) -> bool {
    if system.product() != System::Kafka {
        return true;
    }
    let is_first_variant = kafka_variants(launcher).next() == Some(system);
    let middle_run = args.common.runs().end().div_ceil(2);
    is_first_variant && run == middle_run
}

/// Returns the variant that syncs first, so that the other's unsynced data cannot slow its fsyncs.
fn kafka_variants(launcher: &Launcher) -> impl Iterator<Item = System> {
    [System::Kafka, System::KafkaDefault]
        .into_iter()
        .filter(|system| launcher.baselines.contains(system))
}

/// Starts one cluster and measures every request size on it.
async fn measure_system(
    args: &BrokerArgs,
    launcher: &Launcher,
    system: System,
    nodes: u16,
    samples: &mut Samples,
) -> anyhow::Result<()> {
    let connections = args.connections;
    let case = |&RequestSize { batch, size }| PublishCase { nodes, batch, size, connections };
    let cases = args.sizes.iter().map(case);
    let cluster = launcher.start_brokers(system, nodes).await?;
    let mut add = |key, sample| samples.entry(key).or_default().push(sample);
    let measured = async {
        match args.tool(&cluster) {
            Some(tool) if system.product() == System::Kafka => {
                let mut client = kafka::Client::start(&tool, &launcher.run_dir())?;
                client.warm_up(connections, args.kafka_warm_up()).await?;
                for variant in kafka_variants(launcher) {
                    launcher.record_shared(variant, &cluster);
                    for case in args.common.runs().flat_map(|_| cases.clone()) {
                        add((case, variant), client.measure(case, variant).await?);
                    }
                }
            }
            Some(tool) => {
                for case in cases {
                    add((case, system), tools::publish(&tool, case).await?);
                }
            }
            None => {
                for case in cases {
                    add((case, system), sample(args, &cluster, case).await?);
                }
            }
        }
        anyhow::Ok(())
    };
    let result = measured.await;
    // After a failure of Quartet, the benchmark stops and keeps the logs.
    if result.is_ok() || system != System::Quartet {
        launcher.discard(cluster).await?;
    }
    result
}

pub(super) fn rows(samples: Samples) -> Vec<Row> {
    let mut cases = Vec::new();
    let mut results = Vec::new();
    for ((case, system), runs) in samples {
        cases.push(case);
        results.push(table::Row::new(case.name(), case.nodes, system, runs));
    }
    let row = |(PublishCase { batch, size, connections, .. }, result)| Row {
        batch,
        message_bytes: size,
        connections,
        result,
    };
    cases.into_iter().zip(table::with_ratios(results)).map(row).collect()
}

fn requests(batch: usize, size: usize) -> Requests {
    let path = api::messages_path(TOPIC);
    let message = |seed| payload::text(seed, size);
    let request = |number| match batch {
        1 => api::publish(&path, message(number)),
        _ => api::publish_batch(&path, (number * batch..(number + 1) * batch).map(message)),
    };
    Requests::new((0..DISTINCT_REQUESTS).map(request), 1)
}

async fn sample(args: &BrokerArgs, cluster: &Cluster, case: PublishCase) -> anyhow::Result<Sample> {
    api::create_topic(cluster, TOPIC).await?;
    let leader = api::leader(cluster, TOPIC).await?;
    let requests = Arc::new(requests(case.batch.into(), case.size));
    let window = args.common.window();
    let load = args.generator.load(cluster.endpoints(leader), case.connections, requests, window);
    Sample::of_load(load.retrying(args.retry_pause()), cluster, leader, case.batch).await
}

//! Publish throughput to one topic, queue or stream, from many connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::args::BrokerArgs;
use super::cases::PublishCase;
use super::table::{self, Row};
use super::{api, tools};
use crate::load::Requests;
use crate::payload;
use crate::report::Sample;
use crate::systems::{Cluster, Launcher, System};

pub(super) const TITLE: &str = "Publish throughput to one topic, queue or stream (closed loop)";
/// Messages per request, and message size in bytes.
const SHAPES: [(u16, usize); 4] = [(1, 256), (1, 1_024), (100, 256), (100, 1_024)];
const DISTINCT_REQUESTS: usize = 64;
const TOPIC: &str = "bench";

pub(super) async fn measure(args: &BrokerArgs, launcher: &Launcher) -> anyhow::Result<Vec<Row>> {
    let mut samples = BTreeMap::<(PublishCase, System), Vec<Sample>>::new();
    let prepared = SHAPES.map(|(batch, size)| Arc::new(requests(batch.into(), size)));
    for run in args.common.runs() {
        for &nodes in &args.nodes {
            for system in launcher.systems(run) {
                args.common
                    .announce(run, &format!("publish, {nodes}-node cluster: {}", system.name()));
                let cluster = launcher.start_brokers(system, nodes).await?;
                for ((batch, size), requests) in SHAPES.into_iter().zip(&prepared) {
                    let case = PublishCase { nodes, batch, size, connections: args.connections };
                    let sample = match args.tool(&cluster) {
                        Some(tool) => tools::publish(&tool, case).await?,
                        None => sample(args, &cluster, batch, requests.clone()).await?,
                    };
                    samples.entry((case, system)).or_default().push(sample);
                }
                cluster.stop().await?;
            }
        }
    }
    let rows = samples
        .into_iter()
        .map(|((case, system), runs)| Row::new(case.name(), case.nodes, system, runs));
    Ok(table::with_ratios(rows.collect()))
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

async fn sample(
    args: &BrokerArgs,
    cluster: &Cluster,
    batch: u16,
    requests: Arc<Requests>,
) -> anyhow::Result<Sample> {
    api::create_topic(cluster, TOPIC).await?;
    let leader = api::leader(cluster, TOPIC).await?;
    let window = args.common.window();
    let load = args.generator.load(cluster.endpoints(leader), args.connections, requests, window);
    Sample::of_load(load, cluster, leader, batch).await
}

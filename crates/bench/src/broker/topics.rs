//! Many topics compared with one. The cost of a message should not depend on the number of topics,
//! because all of them share each fsync (group commit).

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::time::Instant;

use super::api;
use super::args::BrokerArgs;
use crate::load::Requests;
use crate::report::{Sample, median_by, optional_median};
use crate::systems::{Cluster, Launcher, System};
use crate::{host, payload, table};

const SIZE: usize = 256;
const CONCURRENT_CREATES: usize = 16;

/// The result for one topic count. Both counts use the same number of connections.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Topics {
    pub(super) topics: usize,
    pub(super) connections: usize,
    pub(super) messages_per_second: f64,
    pub(super) fsyncs_per_second: f64,
    pub(super) p99_ms: f64,
    pub(super) server_us_per_message: Option<f64>,
    pub(super) errors: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

pub(super) async fn measure(args: &BrokerArgs, launcher: &Launcher) -> anyhow::Result<Vec<Topics>> {
    host::raise_open_files();
    let count: u16 = args.common.short_or(100, 1_000);
    let names: Vec<String> = (0..count).map(|number| format!("many-{number}")).collect();
    let mut one_topic = Vec::new();
    let mut many_topics = Vec::new();
    for run in args.common.runs() {
        args.common.announce(run, &format!("publish to 1 topic and to {count} topics"));
        let cluster = launcher.start_brokers(System::Quartet, 1).await?;
        let creates = stream::iter(&names).map(|name| api::create_topic(&cluster, name));
        creates.buffer_unordered(CONCURRENT_CREATES).try_collect::<()>().await?;
        api::leader(&cluster, &names[names.len() - 1]).await?;
        one_topic.push(sample(args, &cluster, &names[..1], count).await?);
        many_topics.push(sample(args, &cluster, &names, count).await?);
        cluster.stop().await?;
    }
    Ok(vec![combine(&one_topic), combine(&many_topics)])
}

async fn sample(
    args: &BrokerArgs,
    cluster: &Cluster,
    names: &[String],
    connections: u16,
) -> anyhow::Result<Topics> {
    let requests = names
        .iter()
        .enumerate()
        .map(|(seed, name)| api::publish(&api::messages_path(name), payload::text(seed, SIZE)));
    let requests = Arc::new(Requests::new(requests, 1));
    let fsyncs_before = api::fsyncs(cluster).await?;
    let start = Instant::now();
    let load =
        args.generator.load(cluster.endpoints(0), connections, requests, args.common.window());
    let sample = Sample::of_load(load, cluster, 0, 1).await?;
    let fsyncs = api::fsyncs(cluster).await? - fsyncs_before;
    Ok(Topics {
        topics: names.len(),
        connections: connections.into(),
        messages_per_second: sample.requests_per_second,
        fsyncs_per_second: fsyncs as f64 / start.elapsed().as_secs_f64(),
        p99_ms: sample.p99_ms,
        server_us_per_message: sample.cpu_us_per_request.total(),
        errors: sample.errors,
        first_error: sample.first_error,
    })
}

fn combine(runs: &[Topics]) -> Topics {
    Topics {
        messages_per_second: median_by(runs, |run| run.messages_per_second),
        fsyncs_per_second: median_by(runs, |run| run.fsyncs_per_second),
        p99_ms: median_by(runs, |run| run.p99_ms),
        server_us_per_message: optional_median(runs, |run| run.server_us_per_message),
        errors: runs.iter().map(|run| run.errors).sum(),
        first_error: runs.iter().find_map(|run| run.first_error.clone()),
        ..runs[0]
    }
}

pub(super) fn print(results: &[Topics]) {
    let cells = |result: &Topics| {
        [
            ("TOPICS", result.topics.to_string()),
            ("CONNECTIONS", result.connections.to_string()),
            ("MESSAGES/S", format!("{:.0}", result.messages_per_second)),
            ("FSYNCS/S", format!("{:.0}", result.fsyncs_per_second)),
            ("P99 MS", format!("{:.1}", result.p99_ms)),
            ("SERVER CPU US/MESSAGE", table::optional(result.server_us_per_message, 1)),
            ("ERRORS", result.errors.to_string()),
        ]
    };
    table::print("Concurrent publishes to many topics, 1 node", &[], results.iter().map(cells));
    for result in results {
        table::print_error(&format!("{} topics: ", result.topics), result.first_error.as_deref());
    }
}

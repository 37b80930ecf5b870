//! The command line of `quartet bench broker`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::cases::Tool;
use crate::args::{CommonArgs, GeneratorArgs};
use crate::systems::{Cluster, System};

/// The scenarios that `--only` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Publish throughput to one partition, with single messages and batches of 100.
    Publish,
    /// Send, receive and acknowledge through a queue, with 16 producers and 16 consumers.
    Cycle,
    /// Publish throughput and fsync rate with 1,000 topics, relative to one topic.
    Topics,
    /// Memory, receive latency and restart time with 1 million queued messages.
    Backlog,
    /// Delivery latency, gaps and order with 1,000 SSE readers of one topic.
    Fanout,
    /// Outage and message loss when the leader is killed under load.
    Failover,
}

#[derive(Debug, Args)]
pub(crate) struct BrokerArgs {
    #[command(flatten)]
    pub(super) common: CommonArgs<Part>,
    /// Cluster sizes for the publish part (comma-separated): 1, 3 or both.
    #[arg(long, value_delimiter = ',', default_value = "1,3", value_name = "N,…")]
    pub(crate) nodes: Vec<u16>,
    /// Number of connections for the publish part.
    #[arg(long, default_value = "64", value_name = "N",
          value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub(crate) connections: u16,
    /// Measure only Quartet, without comparing it with other systems.
    #[arg(long)]
    alone: bool,
    #[command(flatten)]
    baselines: BaselinePrograms,
    #[command(flatten)]
    pub(super) generator: GeneratorArgs,
}

/// The programs of the baseline systems. A system whose programs are not given is skipped.
#[derive(Debug, Args)]
struct BaselinePrograms {
    /// Path to the rabbitmq-server script. Requires --perf-test, and `erl` and `epmd` on PATH.
    #[arg(long, env = "RABBITMQ_SERVER", requires = "perf_test", value_name = "FILE")]
    rabbitmq_server: Option<PathBuf>,
    /// Directory with the jars of RabbitMQ PerfTest (com.rabbitmq:perf-test). Requires `java` on
    /// PATH.
    #[arg(long, env = "PERF_TEST", value_name = "DIR")]
    perf_test: Option<PathBuf>,
    /// Path to nats-server, version 2.10 or later. Requires --nats.
    #[arg(long, env = "NATS_SERVER", requires = "nats", value_name = "FILE")]
    nats_server: Option<PathBuf>,
    /// Path to the `nats` CLI, which generates the load for NATS.
    #[arg(long, env = "NATS", value_name = "FILE")]
    nats: Option<PathBuf>,
    /// Path to redis-server. Requires --redis-benchmark.
    #[arg(long, env = "REDIS_SERVER", requires = "redis_benchmark", value_name = "FILE")]
    redis_server: Option<PathBuf>,
    /// Path to redis-benchmark, which generates the load for Redis.
    #[arg(long, env = "REDIS_BENCHMARK", value_name = "FILE")]
    redis_benchmark: Option<PathBuf>,
}

/// A baseline system, with its server and its load generator.
#[derive(Clone, Debug)]
pub(super) struct Baseline {
    pub(super) system: System,
    pub(super) server: PathBuf,
    pub(super) client: PathBuf,
}

impl BrokerArgs {
    /// Returns the benchmark tool for a baseline's cluster, or `None` for Quartet.
    pub(super) fn tool<'a>(&self, cluster: &'a Cluster) -> Option<Tool<'a>> {
        let baseline = self.baselines().into_iter().find(|it| it.system == cluster.system)?;
        Some(Tool { path: baseline.client, cluster, window: self.common.window() })
    }

    pub(super) fn baselines(&self) -> Vec<Baseline> {
        let programs = &self.baselines;
        let all = [
            (System::RabbitMq, &programs.rabbitmq_server, &programs.perf_test),
            (System::Nats, &programs.nats_server, &programs.nats),
            (System::Redis, &programs.redis_server, &programs.redis_benchmark),
        ];
        all.into_iter()
            .filter(|_| !self.alone)
            .filter_map(|(system, server, client)| {
                Some(Baseline { system, server: server.clone()?, client: client.clone()? })
            })
            .collect()
    }
}

//! The command line of `quartet bench broker`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum};

use super::cases::RequestSize;
use crate::args::{CommonArgs, GeneratorArgs};
use crate::load_tool::Tool;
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

/// The systems that `--against` selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Against {
    /// Kafka with `flush.messages=1`, which syncs before it acknowledges.
    Kafka,
    /// Kafka with its default settings, which do not sync.
    KafkaDefault,
    /// A RabbitMQ quorum queue, which syncs by default.
    Rabbitmq,
    /// NATS JetStream with `sync_interval: always`.
    Nats,
    /// NATS JetStream with its default settings, which sync every 2 minutes.
    NatsDefault,
    /// Redis Streams with `appendfsync always`.
    Redis,
    /// Redis Streams with its default settings, which write only snapshots.
    RedisDefault,
}

impl Against {
    const fn system(self) -> System {
        match self {
            Self::Kafka => System::Kafka,
            Self::KafkaDefault => System::KafkaDefault,
            Self::Rabbitmq => System::RabbitMq,
            Self::Nats => System::Nats,
            Self::NatsDefault => System::NatsDefault,
            Self::Redis => System::Redis,
            Self::RedisDefault => System::RedisDefault,
        }
    }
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
    /// Request sizes for the publish part, as messages per request and bytes per message
    /// (comma-separated).
    #[arg(long, value_delimiter = ',', value_name = "MESSAGESxBYTES,…")]
    #[arg(default_value = "1x256,1x1024,100x256,100x1024")]
    pub(super) sizes: Vec<RequestSize>,
    /// Mean pause before the publish part retries a request that the broker rejected as
    /// overloaded, in milliseconds.
    #[arg(long, default_value = "50", value_name = "N",
          value_parser = clap::value_parser!(u64).range(1..=2_000))]
    retry_ms: u64,
    /// Limit on Kafka's warm-up, in seconds. The warm-up ends earlier once JIT compilation takes
    /// less than 10% of the JVMs' CPU time [default: 180, or 5 with --short].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=600))]
    kafka_warm_up_seconds: Option<u64>,
    /// Compare only with these systems (comma-separated). Default: all whose programs are given.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SYSTEM,…")]
    #[arg(conflicts_with = "alone")]
    against: Vec<Against>,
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
    /// Directory with the jars of Apache Kafka 4 (org.apache.kafka:kafka_2.13), such as `libs` of
    /// its distribution. Requires `java` from a JDK, version 17 or later, on PATH.
    #[arg(long, env = "KAFKA", value_name = "DIR")]
    kafka: Option<PathBuf>,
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
        let baseline = self.baseline(cluster.system)?;
        Some(Tool { path: baseline.client, cluster, window: self.common.window() })
    }

    pub(super) fn retry_pause(&self) -> Duration {
        Duration::from_millis(self.retry_ms)
    }

    pub(super) fn kafka_warm_up(&self) -> Duration {
        Duration::from_secs(self.kafka_warm_up_seconds.unwrap_or(self.common.short_or(5, 180)))
    }

    /// Returns the selected baselines. Fails if `--against` names one whose programs are not given.
    pub(super) fn baselines(&self) -> anyhow::Result<Vec<Baseline>> {
        let mut baselines = Vec::new();
        if self.alone {
            return Ok(baselines);
        }
        for against in Against::value_variants() {
            let system = against.system();
            let is_named = self.against.contains(against);
            let baseline = self.baseline(system);
            ensure!(
                baseline.is_some() || !is_named,
                "cannot compare with {}: its programs are not given; see --help for their options",
                system.name()
            );
            // Without `--against`, every available baseline is selected.
            if let Some(baseline) = baseline
                && (is_named || self.against.is_empty())
            {
                baselines.push(baseline);
            }
        }
        Ok(baselines)
    }

    fn baseline(&self, system: System) -> Option<Baseline> {
        let programs = &self.baselines;
        let (server, client) = match system.product() {
            System::Kafka => (&programs.kafka, &programs.kafka),
            System::RabbitMq => (&programs.rabbitmq_server, &programs.perf_test),
            System::Nats => (&programs.nats_server, &programs.nats),
            System::Redis => (&programs.redis_server, &programs.redis_benchmark),
            _ => return None,
        };
        Some(Baseline { system, server: server.clone()?, client: client.clone()? })
    }
}

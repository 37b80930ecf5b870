//! The command line of `quartet bench broker`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::super::runner::Extent;
use super::super::systems::System;

/// What can be measured alone.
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
    pub(super) extent: Extent<Part>,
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
    peers: Peers,
    /// Number of load generator threads. They share the machine's CPU cores with the servers.
    #[arg(long, default_value = "1", value_name = "N",
          value_parser = clap::value_parser!(u8).range(1..=64))]
    pub(crate) threads: u8,
}

/// The programs of others. Who is not named is not compared with.
#[derive(Debug, Args)]
struct Peers {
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

/// What Quartet is compared with.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) system: System,
    pub(super) server: PathBuf,
    pub(super) client: PathBuf,
}

impl BrokerArgs {
    pub(super) fn peers(&self) -> Vec<Peer> {
        let peers = &self.peers;
        let all = [
            (System::RabbitMq, &peers.rabbitmq_server, &peers.perf_test),
            (System::Nats, &peers.nats_server, &peers.nats),
            (System::Redis, &peers.redis_server, &peers.redis_benchmark),
        ];
        all.into_iter()
            .filter(|_| !self.alone)
            .filter_map(|(system, server, client)| {
                Some(Peer { system, server: server.clone()?, client: client.clone()? })
            })
            .collect()
    }

    /// How many topics are written at once.
    pub(super) fn topics(&self) -> usize {
        if self.extent.short { 100 } else { 1_000 }
    }

    /// How many messages wait in a queue.
    pub(super) fn backlog(&self) -> usize {
        if self.extent.short { 200_000 } else { 1_000_000 }
    }

    /// How many read a topic.
    pub(super) fn subscribers(&self) -> usize {
        if self.extent.short { 200 } else { 1_000 }
    }

    /// How long there is something to read.
    pub(super) fn fanout_seconds(&self) -> u64 {
        if self.extent.short { 3 } else { 10 }
    }

    /// How often the leader is killed.
    pub(super) fn kills(&self) -> u8 {
        if self.extent.short { 3 } else { 20 }
    }
}

//! Drivers for the baselines' own clients, which generate the load and report the results.

pub(super) mod kafka;
mod nats;
pub(super) mod perf_test;

use anyhow::bail;

use super::cases::PublishCase;
use crate::load_tool::{Tool, redis};
use crate::payload;
use crate::report::Sample;
use crate::systems::System;

/// Returns the name of the client that loads `system`.
pub(super) const fn name(system: System) -> &'static str {
    match system.product() {
        System::Kafka => "Java producer",
        System::RabbitMq => "perf-test",
        System::Nats => "nats bench",
        System::Redis => "redis-benchmark",
        _ => "HTTP",
    }
}

/// Measures one case with a client that starts for each case.
pub(super) async fn publish(tool: &Tool<'_>, case: PublishCase) -> anyhow::Result<Sample> {
    match tool.cluster.system.product() {
        System::RabbitMq => perf_test::publish(tool, case).await,
        System::Nats => nats::publish(tool, case).await,
        System::Redis => {
            let command = ["XADD", "bench", "*", "data", &payload::text(0, case.size)];
            redis::measure(tool, case.connections, case.batch, &command).await
        }
        system => bail!("{} has no benchmark client for a single case", system.name()),
    }
}

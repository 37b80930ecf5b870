//! Drivers for the baselines' own benchmark tools, which generate the load and report the results.

mod calibrate;
mod nats;
pub(super) mod perf_test;
mod redis;

use anyhow::bail;

use super::cases::{PublishCase, Tool};
use crate::report::Sample;
use crate::systems::System;

/// Returns the name of the client that loads `system`.
pub(super) const fn name(system: System) -> &'static str {
    match system {
        System::RabbitMq => "perf-test",
        System::Nats => "nats bench",
        System::Redis => "redis-benchmark",
        _ => "HTTP",
    }
}

pub(super) async fn publish(tool: &Tool<'_>, case: PublishCase) -> anyhow::Result<Sample> {
    match tool.cluster.system {
        System::RabbitMq => perf_test::publish(tool, case).await,
        System::Nats => nats::publish(tool, case).await,
        System::Redis => redis::publish(tool, case).await,
        system => bail!("{} has no external benchmark client", system.name()),
    }
}

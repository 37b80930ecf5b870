//! Drivers for the baselines' own benchmark tools, which generate the load and report the results.

mod calibrate;
mod nats;
pub(super) mod perf_test;
mod redis;

use std::path::Path;
use std::time::Duration;

use anyhow::bail;

use super::cases::PublishCase;
use crate::report::Sample;
use crate::systems::{Cluster, System};

/// Returns the name of the client that loads `system`.
pub(super) const fn name(system: System) -> &'static str {
    match system {
        System::RabbitMq => "perf-test",
        System::Nats => "nats bench",
        System::Redis => "redis-benchmark",
        _ => "HTTP",
    }
}

pub(super) async fn publish(
    tool: &Path,
    cluster: &Cluster,
    case: PublishCase,
    window: Duration,
) -> anyhow::Result<Sample> {
    match cluster.system {
        System::RabbitMq => perf_test::publish(tool, cluster, case, window).await,
        System::Nats => nats::publish(tool, cluster, case, window).await,
        System::Redis => redis::publish(tool, cluster, case, window).await,
        system => bail!("{} has no external benchmark client", system.name()),
    }
}

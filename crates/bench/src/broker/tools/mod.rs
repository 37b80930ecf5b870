//! The usual client of each peer, which makes the load on it and says how it went.

mod nats;
mod perf_test;
mod redis;

use std::time::Duration;

use anyhow::{bail, ensure};

use super::super::report::Sample;
use super::super::systems::{Cluster, System};
use super::args::Peer;
use super::cycle::CycleCase;
use super::publish::Case;

/// How many times as long every measurement is than the one that finds out how long it takes.
const TRIAL_SHARE: u32 = 4;
/// A trial that was too short is repeated with so many times as many messages.
const TRIAL_GROWTH: u64 = 4;

/// The client's name, for the table.
pub(super) const fn name(system: System) -> &'static str {
    match system {
        System::RabbitMq => "perf-test",
        System::Nats => "nats bench",
        System::Redis => "redis-benchmark",
        _ => "HTTP",
    }
}

pub(super) async fn publish(
    peer: &Peer,
    cluster: &Cluster,
    case: Case,
    window: Duration,
) -> anyhow::Result<Sample> {
    match peer.system {
        System::RabbitMq => perf_test::publish(peer, cluster, case, window).await,
        System::Nats => nats::publish(peer, cluster, case, window).await,
        System::Redis => redis::publish(peer, cluster, case, window).await,
        _ => bail!("{} has no external benchmark client", peer.system.name()),
    }
}

/// `None`: its client does not measure that.
pub(super) async fn cycle(
    peer: &Peer,
    cluster: &Cluster,
    case: CycleCase,
    window: Duration,
) -> anyhow::Result<Option<Sample>> {
    if peer.system != System::RabbitMq {
        return Ok(None);
    }
    perf_test::cycle(peer, cluster, case, window).await.map(Some)
}

/// How many messages fill the window: clients that count messages are tried with few of them first.
async fn fill(
    window: Duration,
    step: u64,
    mut trial: impl AsyncFnMut(u64) -> anyhow::Result<f64>,
) -> anyhow::Result<u64> {
    let mut messages = step;
    loop {
        let rate = trial(messages).await?;
        ensure!(rate > 0.0, "the trial run published no messages");
        if window / TRIAL_SHARE < Duration::from_secs_f64(messages as f64 / rate) {
            let wanted = rate * window.as_secs_f64();
            return Ok((wanted as u64).div_ceil(step).max(1) * step);
        }
        messages *= TRIAL_GROWTH;
    }
}

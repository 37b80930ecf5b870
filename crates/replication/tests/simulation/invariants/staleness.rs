//! Bounded staleness: a replica never understates its lag, regardless of clock offset and drift.

use crate::cluster::Cluster;
use crate::node::Core;

/// Tolerance for rounding to whole milliseconds.
const SLACK_MS: u64 = 3;

pub(crate) fn check(cluster: &Cluster) -> Result<(), String> {
    let now_ms = cluster.time.now_ms;
    for (node, state) in cluster.nodes.iter().enumerate() {
        let (clock, Some(Core::Replica(replica))) = (&cluster.clocks[node], &state.core) else {
            continue;
        };
        let Some(freshness) = clock.lag.freshness().filter(|_| replica.epoch() == clock.epoch)
        else {
            continue;
        };
        let reported_lag_ms = freshness.lag_ms(clock.read(now_ms));
        let at_ms = now_ms.saturating_sub(reported_lag_ms + clock.min_delay_ms + SLACK_MS);
        let had = cluster.time.length(clock.epoch, at_ms);
        let has = replica.durable();
        if has < had {
            return Err(format!(
                "node {node} reports a lag of {reported_lag_ms} ms and has {has}; the primary had {had} then"
            ));
        }
    }
    Ok(())
}

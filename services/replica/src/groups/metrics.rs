//! Metrics of slot ownership and migration.

use telemetry::metrics::{Counter, Family, Gauge, Histogram, Registry, SECONDS};

/// Registered only in a sharded store.
pub(crate) struct Metrics {
    pub(crate) owned: Gauge,
    pub(crate) moves: Family<Counter>,
    pub(crate) records: Counter,
    pub(crate) pause: Histogram,
}

impl Metrics {
    pub(super) fn new(registry: &Registry) -> Self {
        Self {
            owned: registry.gauge("replica_slots", "Hash slots that this node's group owns"),
            moves: registry.counters(
                "replica_slot_moves",
                "Finished slot moves into this group by outcome",
                &["outcome"],
            ),
            records: registry.counter(
                "replica_slot_records",
                "Records copied from other groups during slot moves",
            ),
            pause: registry
                .histograms(
                    "replica_slot_pause_seconds",
                    "Time for which writes were paused while slots moved into this group",
                    &[],
                    SECONDS,
                )
                .with(&[]),
        }
    }
}

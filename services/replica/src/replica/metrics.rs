//! Metrics of the replica service.

use api::replica::{AckLevel, Consistency};
use telemetry::metrics::{Counter, Family, Gauge, Histogram, Overflow, Registry, SECONDS};
use telemetry::trace::TraceContext;

use super::ReplicaHandle;
use crate::config::Role;
use crate::store::engine::unused::UnusedElements;
use crate::view::{RoleState, View};

/// Outcome label of a success. Its series are cached, because a lookup locks and allocates.
const OK: &str = "ok";

/// Reads by consistency level and outcome.
#[derive(Clone)]
pub(crate) struct Reads {
    all: Family<Counter>,
    ok: [Counter; 4],
}

impl Reads {
    fn new(registry: &Registry) -> Self {
        let labels = &["consistency", "outcome"];
        let all =
            registry.counters("replica_reads", "Reads by consistency level and outcome", labels);
        let levels = [
            Consistency::Eventual,
            Consistency::Bounded,
            Consistency::Session,
            Consistency::Strong,
        ];
        let ok = levels.map(|level| all.with(&[level.as_str(), OK]));
        Self { all, ok }
    }

    /// `error` is the problem code of a failed read.
    pub(crate) fn count(&self, consistency: Consistency, error: Option<&str>) {
        match error {
            None => self.ok[consistency as usize].inc(),
            Some(error) => self.all.with(&[consistency.as_str(), error]).inc(),
        }
    }
}

/// Writes by ack level and outcome, and their latency.
#[derive(Clone)]
pub(crate) struct Writes {
    all: Family<Counter>,
    ok: [Counter; 4],
    seconds: [Histogram; 4],
}

impl Writes {
    fn new(registry: &Registry) -> Self {
        let all = registry.counters(
            "replica_writes",
            "Writes by acknowledgement level and outcome",
            &["ack", "outcome"],
        );
        let seconds = registry.histograms(
            "replica_write_duration_seconds",
            "Write latency on the primary by acknowledgement level",
            &["ack"],
            SECONDS,
        );
        let levels = [AckLevel::Async, AckLevel::Semi, AckLevel::Quorum, AckLevel::All];
        let ok = levels.map(|level| all.with(&[level.as_str(), OK]));
        Self { all, ok, seconds: levels.map(|level| seconds.with(&[level.as_str()])) }
    }

    /// `error` is the problem code of a failed write.
    pub(crate) fn count(&self, ack: AckLevel, error: Option<&str>) {
        match error {
            None => self.ok[ack as usize].inc(),
            Some(error) => self.all.with(&[ack.as_str(), error]).inc(),
        }
    }

    pub(crate) fn observe_latency(
        &self,
        ack: AckLevel,
        seconds: f64,
        context: Option<TraceContext>,
    ) {
        self.seconds[ack as usize].observe_for(seconds, context);
    }
}

/// The size of the users' keys, and their removals.
#[derive(Clone)]
struct KeyMetrics {
    bytes: Gauge,
    expired: Counter,
    evicted: Counter,
    unswept: Gauge,
}

impl KeyMetrics {
    fn new(registry: &Registry) -> Self {
        Self {
            bytes: registry.gauge(
                "replica_data_bytes",
                "Size of the keys and values that counts toward store.evict_above_bytes, or NaN if \
                 the node has not counted them",
            ),
            expired: registry.counter(
                "replica_expired_keys",
                "Expired keys that this node has removed as the primary",
            ),
            evicted: registry.counter(
                "replica_evicted_keys",
                "Keys that this node has evicted as the primary, because of store.evict_above_bytes",
            ),
            unswept: registry.gauge(
                "replica_sweep_pending_ranges",
                "Deleted Redis collections and trimmed ranges whose elements this node still has to \
                 remove as the primary",
            ),
        }
    }

    fn refresh(&self, view: &View) {
        let counts = view.engine.key_counts();
        self.bytes.set(counts.map_or(f64::NAN, |(_, counts)| counts.bytes() as f64));
        self.expired.catch_up(view.key_statistics.expired);
        self.evicted.catch_up(view.key_statistics.evicted);
        let unused = view.engine.unused_elements().filter(|_| view.role == Role::Primary);
        self.unswept.set_count(unused.map_or(0, UnusedElements::pending_count) as u64);
    }
}

#[derive(Clone)]
pub(crate) struct Metrics {
    pub(crate) writes: Writes,
    pub(crate) reads: Reads,
    pub(crate) promotions: Counter,
    pub(crate) throttled_frames: Counter,
    pub(crate) swept_records: Counter,
    lease_seconds: Gauge,
    resyncs: Family<Counter>,
    lag_ms: Family<Gauge>,
    lag_entries: Family<Gauge>,
    index: Family<Gauge>,
    epoch: Gauge,
    has_primary: Gauge,
    out_of_sync: Gauge,
    unapplied_entries: Gauge,
    fsyncs: Counter,
    log_bytes: Gauge,
    discarded: Gauge,
    keys: KeyMetrics,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        Self {
            writes: Writes::new(registry),
            reads: Reads::new(registry),
            keys: KeyMetrics::new(registry),
            promotions: registry.counter("replica_promotions", "Elections that this node has won"),
            throttled_frames: registry.counter(
                "replica_copy_throttled_frames",
                "Snapshot frames after which this node waited for the copy limit",
            ),
            swept_records: registry.counter(
                "replica_swept_records",
                "Records of deleted or trimmed Redis collections that this node has removed as the \
                 primary",
            ),
            lease_seconds: registry.gauge(
                "replica_lease_certain_seconds",
                "Time for which this node's primary lease is guaranteed to remain valid, or 0 \
                 without a lease",
            ),
            resyncs: registry.counters(
                "replica_resyncs",
                "Resynchronizations of this node by method (log, truncate, snapshot or rebuild)",
                &["how"],
            ),
            lag_ms: registry.gauges(
                "replica_lag_milliseconds",
                "Replication lag of a node in milliseconds, or NaN if unknown",
                &["node"],
            ),
            lag_entries: registry.gauges(
                "replica_lag_entries",
                "Log entries that are not yet durable on a replica, or NaN if unknown",
                &["node"],
            ),
            index: registry.gauges(
                "replica_index",
                "Last, durable, commit and applied index of this node's log",
                &["of"],
            ),
            epoch: registry.gauge("replica_epoch", "Current epoch of this node"),
            has_primary: registry.gauge(
                "replica_has_primary",
                "1 if this node is the primary or is connected to it, otherwise 0",
            ),
            out_of_sync: registry.gauge(
                "replica_members_out_of_sync",
                "Members that are disconnected from this primary or lag by more than \
                 replication.ready_max_lag_ms",
            ),
            unapplied_entries: registry.gauge(
                "replica_unapplied_entries",
                "Log entries that are durable but not yet applied to the storage engine",
            ),
            fsyncs: registry.counter("replica_log_fsyncs", "Number of fsync calls on the WAL"),
            log_bytes: registry.gauge("replica_log_disk_bytes", "Size of the WAL on disk"),
            discarded: registry.gauge(
                "replica_discarded_entries",
                "Log entries that this node discarded and saved because a newer primary did not \
                 have them",
            ),
        }
    }

    /// Refreshes the gauges before every scrape.
    pub(crate) fn watch(&self, replica: ReplicaHandle, registry: &Registry) {
        let metrics = self.clone();
        registry.before_encoding(move || metrics.refresh(&replica));
    }

    fn refresh(&self, replica: &ReplicaHandle) {
        let view = replica.view();
        let applied = view.engine.applied().head.index();
        self.epoch.set_count(view.epoch.0);
        self.keys.refresh(&view);
        self.index.with(&["last"]).set_count(view.head.index().0);
        self.index.with(&["durable"]).set_count(view.visible.index.0);
        self.index.with(&["commit"]).set_count(view.commit.0);
        self.index.with(&["applied"]).set_count(applied.0);
        self.unapplied_entries.set_count(view.visible.index.0.saturating_sub(applied.0));
        let resyncs = view.resyncs;
        for (how, count) in [
            ("log", resyncs.log),
            ("truncate", resyncs.truncate),
            ("snapshot", resyncs.snapshot),
            ("rebuild", resyncs.rebuild),
        ] {
            self.resyncs.with(&[how]).catch_up(count);
        }
        let lease = replica.primary_lease_validity(&view);
        self.lease_seconds.set(lease.unwrap_or_default().as_secs_f64());
        let stats = replica.shared.log.wal().stats();
        self.fsyncs.catch_up(stats.fsyncs);
        self.log_bytes.set_count(stats.disk_bytes);
        self.discarded.set_count(replica.shared.discarded.count());
        // An unknown lag is NaN, because 0 would look healthy on a dashboard.
        let or_nan = |value: Option<u64>| value.map_or(f64::NAN, |value| value as f64);
        let now_ms = replica.local_ms();
        let is_replica = matches!(view.role_state, RoleState::Replica { .. });
        let own = is_replica.then(|| ([&*replica.shared.node], or_nan(view.lag_ms(now_ms))));
        let followers = replica.replicas(&view, now_ms);
        let has_primary = matches!(
            view.role_state,
            RoleState::Primary { fenced_by: None, .. } | RoleState::Replica { connected: true, .. }
        );
        self.has_primary.set_count(has_primary.into());
        let max_ms = replica.shared.config.replication.ready_max_lag_ms;
        let out_of_sync = followers
            .iter()
            .filter(|follower| !follower.connected || follower.lag_ms.is_none_or(|ms| ms > max_ms));
        self.out_of_sync.set_count(out_of_sync.count() as u64);
        let lag_ms =
            followers.iter().map(|follower| ([follower.node.as_str()], or_nan(follower.lag_ms)));
        self.lag_ms.set_all(lag_ms.chain(own), Overflow::Max);
        let lag_entries = followers
            .iter()
            .map(|follower| ([follower.node.as_str()], or_nan(follower.lag_entries)));
        self.lag_entries.set_all(lag_entries, Overflow::Max);
    }
}

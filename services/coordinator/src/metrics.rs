//! Prometheus metrics. They use etcd's names where possible, so that etcd dashboards work.

use std::time::Duration;

use raft_node::Group;
use telemetry::metrics::{Alias, Counter, Gauge, Registry};

use crate::state_machine::{SharedStore, StoreMachine};
use crate::store::{Op, Txn};

/// The metrics of the Raft layer under the names that etcd's dashboard and alert rules use. The log
/// is the only file that a write waits for, so it also stands for etcd's backend.
const ETCD_ALIASES: [Alias; 7] = [
    Alias::new("raft_leader_changes", "etcd_server_leader_changes_seen"),
    Alias::new("raft_persist_seconds", "etcd_disk_wal_fsync_duration_seconds"),
    Alias::new("raft_persist_seconds", "etcd_disk_backend_commit_duration_seconds"),
    Alias::new("raft_peer_sent_bytes", "etcd_network_peer_sent_bytes").with_label("peer", "To"),
    Alias::new("raft_peer_received_bytes", "etcd_network_peer_received_bytes")
        .with_label("peer", "From"),
    Alias::new("raft_peer_failures", "etcd_network_peer_sent_failures").with_label("peer", "To"),
    Alias::new("raft_append_seconds", "etcd_network_peer_round_trip_time_seconds")
        .with_label("peer", "To"),
];

/// A scrape waits this long for the Raft driver, and otherwise reports the previous positions.
const STATUS_TIMEOUT: Duration = Duration::from_millis(250);

/// Registers etcd's metrics of the log and of the peers.
fn add_etcd_raft_metrics(registry: &Registry, group: Group<StoreMachine>) {
    ETCD_ALIASES.into_iter().for_each(|alias| registry.alias(alias));
    let gauges = [
        registry
            .gauge("etcd_server_proposals_committed_total", "Index of the last committed entry."),
        registry.gauge("etcd_server_proposals_applied_total", "Index of the last applied entry."),
        registry
            .gauge("etcd_server_proposals_pending", "Entries in the log that are not committed."),
    ];
    registry.before_scrape(move || {
        let group = group.clone();
        let [committed, applied, pending] = gauges.clone();
        async move {
            applied.set_count(group.applied().borrow().0);
            if let Ok(Ok(status)) = tokio::time::timeout(STATUS_TIMEOUT, group.status()).await {
                committed.set_count(status.commit.0);
                pending.set_count(status.last.0.saturating_sub(status.commit.0));
            }
        }
    });
}

/// Counts a waiting client in a gauge until it is dropped.
pub(crate) struct WaitingGauge(Gauge);

impl WaitingGauge {
    pub(crate) fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for WaitingGauge {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// The counters and gauges that request handlers and background tasks update.
#[derive(Clone)]
pub struct Metrics {
    pub(crate) puts: Counter,
    pub(crate) deletes: Counter,
    pub(crate) ranges: Counter,
    pub(crate) txns: Counter,
    pub(crate) leases_granted: Counter,
    pub(crate) leases_revoked: Counter,
    pub(crate) leases_renewed: Counter,
    pub(crate) leases_expired: Counter,
    pub(crate) proposals_failed: Counter,
    pub(crate) health_check_loads: Counter,
    pub(crate) waiters: Gauge,
    pub(crate) watch_streams: Gauge,
    pub(crate) watchers: Gauge,
    pub(crate) is_learner: Gauge,
}

impl Metrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        Self {
            puts: registry.counter("etcd_mvcc_put", "Put operations received by this node."),
            deletes: registry
                .counter("etcd_mvcc_delete", "Delete operations received by this node."),
            ranges: registry.counter("etcd_mvcc_range", "Range reads received by this node."),
            txns: registry
                .counter("etcd_mvcc_txn", "Transactions with comparisons received by this node."),
            leases_granted: registry.counter(
                "etcd_debugging_lease_granted",
                "Lease grant requests received by this node.",
            ),
            leases_revoked: registry.counter(
                "etcd_debugging_lease_revoked",
                "Lease revoke requests received by this node.",
            ),
            leases_renewed: registry.counter(
                "etcd_debugging_lease_renewed",
                "Lease keepalives processed by this node.",
            ),
            leases_expired: registry.counter(
                "etcd_debugging_server_lease_expired",
                "Leases that expired while this node was the leader.",
            ),
            proposals_failed: registry
                .counter("etcd_server_proposals_failed", "Proposals that failed or timed out."),
            health_check_loads: registry.counter(
                "coordinator_health_check_loads",
                "Instances and nodes whose health checks this node has read from the store.",
            ),
            waiters: registry.gauge(
                "coordinator_places_waiting",
                "Clients waiting on this node for a lock or an election.",
            ),
            watch_streams: registry
                .gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams."),
            watchers: registry
                .gauge("etcd_debugging_mvcc_watcher_total", "Active watches in all watch streams."),
            is_learner: registry
                .gauge("etcd_server_is_learner", "1 if this node is a learner, otherwise 0."),
        }
    }

    /// Registers the gauges that are computed on each scrape.
    pub(crate) fn observe(
        registry: &Registry,
        shared_store: SharedStore,
        group: &Group<StoreMachine>,
        quota_bytes: u64,
    ) {
        add_etcd_raft_metrics(registry, group.clone());
        let leadership = group.leadership();
        let gauge = |name, help| registry.gauge(name, help);
        let revision =
            gauge("etcd_debugging_mvcc_current_revision", "Current revision of the store.");
        let compacted =
            gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.");
        let keys = gauge("etcd_debugging_mvcc_keys_total", "Number of keys.");
        let bytes = gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of all keys, values and history in bytes.",
        );
        let in_use = gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Same as etcd_mvcc_db_total_size_in_bytes, because the store does not fragment.",
        );
        let leases = gauge("coordinator_leases", "Number of leases.");
        let sessions = gauge("coordinator_consul_sessions", "Number of Consul sessions.");
        let requests =
            gauge("coordinator_requests_remembered", "Responses cached by Idempotency-Key.");
        let request_bytes = gauge(
            "coordinator_requests_remembered_bytes",
            "Memory used by responses cached by Idempotency-Key, in bytes.",
        );
        gauge("etcd_server_quota_backend_bytes", "Size limit of the store in bytes (quota_bytes).")
            .set_count(quota_bytes);
        let has_leader =
            gauge("etcd_server_has_leader", "1 if this node knows a leader, otherwise 0.");
        let is_leader =
            gauge("etcd_server_is_leader", "1 if this node is the leader, otherwise 0.");
        let term = gauge("coordinator_term", "Current Raft term.");
        registry.before_encoding(move || {
            let now = *leadership.borrow();
            has_leader.set_count(u64::from(now.leader.is_some()));
            is_leader.set_count(u64::from(now.is_here));
            term.set_count(now.term.0);
            let store = shared_store.load();
            revision.set_count(store.revision().0);
            compacted.set_count(store.mvcc.compacted().0);
            keys.set_count(store.mvcc.live_keys());
            bytes.set_count(store.charged_bytes());
            in_use.set_count(store.charged_bytes());
            leases.set_count(store.leases.len() as u64);
            sessions.set_count(store.mvcc.catalog().sessions().len() as u64);
            requests.set_count(store.requests.len() as u64);
            request_bytes.set_count(store.requests.bytes());
        });
    }

    pub(crate) fn count_txn(&self, txn: &Txn) {
        if !txn.compares.is_empty() {
            self.txns.inc();
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Range(_) => self.ranges.inc(),
                Op::Put(_) => self.puts.inc(),
                Op::Delete(_) => self.deletes.inc(),
                Op::Txn(txn) => self.count_txn(txn),
            }
        }
    }
}

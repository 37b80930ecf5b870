//! Keeps a restored copy out of the archive of a cluster that still runs.
//!
//! The archive's cluster runs if one of its nodes is ready, or if its set advances. The first test covers
//! a stopped archiver, and the second a cluster that cannot be reached from here.

use std::sync::Arc;

use anyhow::Result;
use archive::Start;
use mutex::Mutex;
use telemetry::escape;

use super::lineage::{self, Admission, Relation};
use super::source::{ServiceError, Source};
use crate::catalog::{Depth, Set};
use crate::lease;
use crate::repository::{Manifests, Repository};

/// The time for which a set must not advance if its nodes are gone, or if it does not name them. It
/// covers the interval of the head, and a restart by systemd.
const SHORT_WAIT_MS: u64 = 15_000;
/// The same if the nodes could be running, such as in another network. It covers the restart of a pod.
const LONG_WAIT_MS: u64 = 60_000;

/// Admits clusters to an archive. Clones share their observations.
#[derive(Clone)]
pub(super) struct TakeoverGuard {
    repository: Repository,
    source: Arc<dyn Source>,
    observation: Arc<Mutex<Option<Observation>>>,
}

/// The end of the newest set, and the time since which this archiver has seen it there.
#[derive(Clone, Copy)]
struct Observation {
    end: SetEnd,
    since_ms: u64,
    has_advanced: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct SetEnd {
    set: u64,
    batches: u64,
    extended_ms: u64,
}

/// The state of the nodes from which the newest set was archived.
enum Nodes {
    ReadyAt(String),
    /// The new cluster has taken their addresses.
    Replaced,
    /// None responds on the machine from which they were archived.
    Gone,
    Unknown,
    /// An archiver of 0.3.0 has written the set.
    Unrecorded,
}

impl TakeoverGuard {
    pub(super) fn new(repository: Repository, source: Arc<dyn Source>) -> Self {
        Self { repository, source, observation: Arc::default() }
    }

    /// Like [`lineage::admit`], but also fails until the archive's cluster is known to have stopped.
    pub(super) async fn admit(
        &self,
        start: &Start,
        manifests: &Manifests,
        admission: Admission,
        now_ms: u64,
    ) -> Result<Relation> {
        let relation = lineage::admit(start, manifests, admission)?;
        if relation == Relation::Restored
            && admission == Admission::Related
            && let Some(newest) = manifests.readable.last()
        {
            let set = Set::load_changes(&self.repository, newest.clone(), Depth::Summary).await?;
            let nodes = self.probe(start, &set).await;
            self.check_stopped(&set, nodes, now_ms)?;
        }
        Ok(relation)
    }

    async fn probe(&self, start: &Start, set: &Set) -> Nodes {
        let Some(writer) = &set.writer else { return Nodes::Unrecorded };
        let former = &writer.origin;
        let own = self.source.origin(start).await;
        let mut nodes = self.source.probe(&start.service, &former.endpoints).await;
        nodes.retain(|node| Some(&node.cluster_id) == former.cluster_id.as_ref());
        // Brokers derive their ID from their members, so a restored cluster can have the same one.
        if own.cluster_id == former.cluster_id {
            nodes.retain(|node| !own.endpoints.contains(&node.endpoint));
        }
        if let Some(node) = nodes.iter().find(|node| node.is_ready) {
            Nodes::ReadyAt(node.endpoint.clone())
        } else if own.machine != former.machine {
            Nodes::Unknown
        } else if own.endpoints.iter().any(|endpoint| former.endpoints.contains(endpoint)) {
            Nodes::Replaced
        } else if nodes.is_empty() && former.cluster_id.is_some() {
            Nodes::Gone
        } else {
            Nodes::Unknown
        }
    }

    fn check_stopped(&self, set: &Set, nodes: Nodes, now_ms: u64) -> Result<(), ServiceError> {
        let cluster = set.history();
        let still_runs = |evidence: &str| {
            ServiceError::Rejected(format!(
                "the archive belongs to the cluster {cluster:?}, which still runs: {evidence}; give \
                 the restored copy another archive, or stop that cluster first"
            ))
        };
        // The clock of another machine can differ by as much as leases allow.
        let (wait_ms, max_skew_ms) = match nodes {
            Nodes::ReadyAt(endpoint) => {
                return Err(still_runs(&format!("{} is ready", escape::line(&endpoint))));
            }
            Nodes::Replaced => return Ok(()),
            Nodes::Gone => (SHORT_WAIT_MS, 0),
            Nodes::Unknown => (LONG_WAIT_MS, lease::LIFETIME_MS),
            Nodes::Unrecorded => (SHORT_WAIT_MS, lease::LIFETIME_MS),
        };
        let observation = self.observe(set, now_ms);
        let mut unchanged_ms = now_ms.saturating_sub(observation.since_ms);
        if !observation.has_advanced {
            let age_ms = now_ms.saturating_sub(set.extended_ms());
            unchanged_ms = unchanged_ms.max(age_ms.saturating_sub(max_skew_ms));
        }
        match wait_ms.saturating_add(set.interval_ms()).saturating_sub(unchanged_ms) {
            0 => Ok(()),
            _ if observation.has_advanced => Err(still_runs("its archive advances")),
            remaining_ms => Err(ServiceError::Failed(format!(
                "the archive belongs to the cluster {cluster:?}, which may still run; the restored \
                 cluster continues the archive in {} s, unless it advances",
                remaining_ms.div_ceil(1000)
            ))),
        }
    }

    fn observe(&self, set: &Set, now_ms: u64) -> Observation {
        let end = SetEnd {
            set: set.number(),
            batches: set.batch_count(),
            extended_ms: set.extended_ms(),
        };
        let mut last = self.observation.lock();
        let observation = match *last {
            Some(earlier) if earlier.end == end => earlier,
            earlier => Observation { end, since_ms: now_ms, has_advanced: earlier.is_some() },
        };
        *last = Some(observation);
        observation
    }

    /// Drops the observations, which are of no use once this archiver extends the archive itself.
    pub(super) fn reset(&self) {
        *self.observation.lock() = None;
    }
}

//! Samples the state of the groups as this node sees it, without contacting a peer.

use std::collections::BTreeMap;

use consensus::{GroupId, Index};
use erased::InsertEach as _;
use tokio::time::{Duration, Instant};

use crate::groups::Groups;
use crate::inbox::{Input, call};

/// A follower lags if it lacks an entry that has been committed for at least this long. A limit in
/// entries would depend on the load.
const MAX_LAG: Duration = Duration::from_secs(2);

/// The state of a group, as seen by its local replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicaState {
    /// The group has a leader, and no voter is known to be missing.
    Healthy,
    /// A voter is unreachable or lags. Only the leader knows the lag.
    UnderReplicated,
    /// The replica knows no leader.
    Leaderless,
    /// The replica does not run, because its log or snapshot is corrupt.
    Corrupt,
}

/// Reports the [`ReplicaState`] of each local replica.
pub struct ReplicaMonitor {
    groups: Groups,
    /// The commit indexes that every voter should have reached by now.
    due: BTreeMap<GroupId, Index>,
    /// The commit indexes at `recorded_at`, which become due next.
    recorded: BTreeMap<GroupId, Index>,
    recorded_at: Instant,
}

impl ReplicaMonitor {
    /// Creates a monitor. It detects lag only if it is sampled regularly.
    #[must_use]
    pub fn new(groups: Groups) -> Self {
        Self {
            groups,
            due: BTreeMap::new(),
            recorded: BTreeMap::new(),
            recorded_at: Instant::now(),
        }
    }

    /// Returns the current states.
    pub async fn sample(&mut self) -> BTreeMap<GroupId, ReplicaState> {
        let shared = &self.groups.shared;
        let report = call(&shared.driver, Input::Report).await.unwrap_or_default();
        if self.recorded_at.elapsed() >= MAX_LAG {
            let commits = report.replicas.iter().map(|(group, replica)| (*group, replica.commit));
            self.due = std::mem::replace(&mut self.recorded, commits.insert_each());
            self.recorded_at = Instant::now();
        }
        let mut states = BTreeMap::new();
        for (group, replica) in &report.replicas {
            let due = self.due.get(group).copied().unwrap_or_default();
            let lacks_voter = replica.min_matched.is_some_and(|matched| matched < due)
                || replica.voters().any(|voter| report.unreachable.contains(&voter));
            let state = match replica.leader {
                None => ReplicaState::Leaderless,
                Some(_) if lacks_voter => ReplicaState::UnderReplicated,
                Some(_) => ReplicaState::Healthy,
            };
            states.insert(*group, state);
        }
        let summary = shared.summary.load_full().unwrap_or_default();
        let stored = shared.wal.groups().into_iter();
        for group in stored.filter(|group| !report.replicas.contains_key(group)) {
            let Some(log) = shared.wal.group(group) else { continue };
            let is_known_corrupt = log.last != Index::ZERO && summary.corrupt.contains(&group);
            if log.faulty.is_some() || is_known_corrupt {
                states.insert(group, ReplicaState::Corrupt);
            }
        }
        states
    }
}

//! Automatic compaction, by age, by the number of revisions and near the quota.

use std::collections::VecDeque;
use std::time::Duration;

use chassis::jobs::Job;

use super::{MAX_INTERVAL, PeriodicJob};
use crate::config::Settings;
use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure};
use crate::store::{Revision, Store};

/// Revisions retained above 80% and above 95% of the quota.
const RETAINED_NEAR_QUOTA: u64 = 1000;
const RETAINED_AT_QUOTA: u64 = 10;
/// Samples per retention period. Time-based compaction therefore retains up to 10% extra.
const SAMPLES: u64 = 10;

pub(super) struct Compaction {
    /// 0 retains all revisions.
    retained_revisions: u64,
    /// With 0, only `retained_revisions` applies.
    retained_seconds: u64,
    samples: RevisionSamples,
    is_near_quota: bool,
}

impl Compaction {
    pub(super) fn new(config: &Settings) -> Self {
        Self {
            retained_revisions: config.history_revisions,
            retained_seconds: config.history_seconds,
            samples: RevisionSamples::default(),
            is_near_quota: false,
        }
    }

    /// Returns the revision at which this node must compact now.
    async fn due(&mut self, coordinator: &Coordinator) -> Option<Revision> {
        let store = coordinator.recent().await;
        let quota_bytes = coordinator.quota_bytes();
        self.is_near_quota = warn_of_quota(&store, quota_bytes, self.is_near_quota);
        if !coordinator.leads() {
            return None;
        }
        let mut due = compaction_revision(&store, self.retained_revisions, quota_bytes);
        if self.retained_seconds > 0 {
            let now_ms = coordinator.now_ms();
            due = due.max(self.samples.revision(self.retained_seconds, now_ms, store.revision()));
        }
        due.filter(|due| *due > store.mvcc.compacted())
    }
}

impl PeriodicJob for Compaction {
    const NAME: &str = "compaction";

    async fn run_once(
        &mut self,
        coordinator: &Coordinator,
        job: &Job,
    ) -> Result<Duration, Failure> {
        let Some(revision) = self.due(coordinator).await else { return Ok(MAX_INTERVAL) };
        coordinator.compact_in_steps(revision, || job.progress()).await?;
        match coordinator.compact(revision).await {
            // A rejection means that a client has already compacted further.
            Ok(_) | Err(CommandError::Refused(_)) => Ok(MAX_INTERVAL),
            Err(CommandError::Failed(failure)) => Err(failure),
        }
    }
}

/// Samples of the time and revision since this node started, for time-based compaction.
#[derive(Debug, Default)]
struct RevisionSamples(VecDeque<Sample>);

#[derive(Debug)]
struct Sample {
    at_ms: u64,
    revision: Revision,
}

impl RevisionSamples {
    /// Records a sample if one is due, and returns the newest revision that is at least `seconds`
    /// old.
    fn revision(&mut self, seconds: u64, now_ms: u64, current: Revision) -> Option<Revision> {
        let retention_ms = seconds.saturating_mul(1000);
        let interval_ms = retention_ms / SAMPLES;
        if self.0.back().is_none_or(|newest| now_ms >= newest.at_ms + interval_ms) {
            self.0.push_back(Sample { at_ms: now_ms, revision: current });
        }
        let is_old = |sample: &Sample| now_ms >= sample.at_ms.saturating_add(retention_ms);
        let old_samples = self.0.partition_point(is_old);
        if old_samples == 0 {
            return None;
        }
        // The newest old sample stays, so that a failed compaction is retried.
        self.0.drain(..old_samples - 1);
        self.0.front().map(|sample| sample.revision)
    }
}

/// Logs when usage crosses 80% of the quota in either direction. Returns true if it is above.
fn warn_of_quota(store: &Store, quota_bytes: u64, warned: bool) -> bool {
    let used_bytes = store.charged_bytes();
    let is_nearly_full = used_bytes > quota_bytes / 5 * 4;
    match (is_nearly_full, warned) {
        (true, false) => tracing::warn!(
            used_bytes,
            quota_bytes,
            "over 80% of the quota is used, so less history is kept; raise quota_bytes or delete \
             unneeded keys"
        ),
        (false, true) => {
            tracing::info!(used_bytes, quota_bytes, "quota usage is below 80% again")
        }
        _ => {}
    }
    is_nearly_full
}

/// Returns the revision to compact at, if a compaction is due. The history may grow 10% beyond the
/// retention, so that one compaction covers many writes.
fn compaction_revision(store: &Store, retention: u64, quota_bytes: u64) -> Option<Revision> {
    let keep = if store.charged_bytes() > quota_bytes / 20 * 19 {
        RETAINED_AT_QUOTA
    } else if store.charged_bytes() > quota_bytes / 5 * 4 {
        RETAINED_NEAR_QUOTA
    } else if retention == 0 {
        return None;
    } else {
        retention
    };
    let due = store.mvcc.history_len() > keep + keep / 10;
    due.then(|| store.mvcc.revision_before(keep))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::{Command, LeaseId, Op, Put, Stamp, Txn};

    fn store(puts: u64) -> Store {
        let mut store = Store::default();
        let stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };
        for _ in 0..puts {
            let value = Some(vec![0; 1000].into());
            let put = Put { key: "k".into(), value, lease: Some(LeaseId::NONE), previous: false };
            store.apply(stamp, Command::Txn(Txn::always(Op::Put(put))));
        }
        store
    }

    #[test]
    fn compaction_retains_configured_revisions() {
        assert_eq!(compaction_revision(&store(110), 100, u64::MAX), None);
        assert_eq!(compaction_revision(&store(111), 100, u64::MAX), Some(Revision(12)));
        assert_eq!(compaction_revision(&store(111), 0, u64::MAX), None);
    }

    #[test]
    fn compaction_retains_less_near_quota() {
        let store = store(2000);
        assert_eq!(compaction_revision(&store, 0, store.used_bytes() * 2), None);
        let used = store.used_bytes();
        let oldest = store.revision().0 - 1000;
        assert_eq!(compaction_revision(&store, 0, used + used / 10), Some(Revision(oldest)));
        let oldest = store.revision().0 - 10;
        assert_eq!(compaction_revision(&store, 0, used), Some(Revision(oldest)));
    }

    #[test]
    fn time_retention_keeps_at_most_10_percent_extra() {
        let mut samples = RevisionSamples::default();
        let mut compacted = 0;
        for second in 0..1000_u64 {
            let now = Revision(second + 1);
            if let Some(revision) = samples.revision(100, second * 1000, now) {
                compacted = revision.0;
                assert_eq!(samples.revision(100, second * 1000, now), Some(revision), "on a retry");
            }
            let age = now.0 - compacted;
            assert!(age >= 100 || compacted == 0, "{second}: {age}");
            assert!(age <= 111 || second < 111, "{second}: {age}");
            assert!(samples.0.len() <= 11);
        }
    }
}

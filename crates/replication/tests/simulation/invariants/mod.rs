//! The invariants that are checked after every step, one per file.

mod acknowledged;
mod applied;
mod commit;
mod convergence;
mod digest;
mod one_history;
mod one_primary;
mod sessions;
mod staleness;
mod strong_reads;

use crate::cluster::Cluster;

#[derive(Default)]
pub(crate) struct Invariants {
    one_history: one_history::OneHistory,
    one_primary: one_primary::OnePrimary,
    commit: commit::Commit,
    digest: digest::EqualDigests,
}

impl Invariants {
    pub(crate) fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        self.one_history.check(cluster)?;
        self.one_primary.check(cluster)?;
        self.commit.check(cluster)?;
        self.digest.check(cluster)?;
        applied::check(cluster)?;
        sessions::check(cluster)?;
        staleness::check(cluster)?;
        strong_reads::check(cluster)?;
        acknowledged::check(cluster, &self.commit)
    }

    pub(crate) fn check_healed(&self, cluster: &Cluster) -> Result<(), String> {
        convergence::check(cluster)?;
        digest::check_records(cluster)?;
        acknowledged::check_survived(cluster)?;
        acknowledged::check_reported(cluster)
    }
}

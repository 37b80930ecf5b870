//! The archiver's periodic job: it applies retention, and checks that the current set lacks no file.

use std::time::Duration;

use anyhow::Result;

use super::metrics::Metrics;
use crate::catalog::Set;
use crate::repository::{BadFile, Repository, separate_bad_file};
use crate::retention::{self, Mode, Pruned};
use crate::storage::is_protected;

pub(super) struct Maintenance {
    pub(super) repository: Repository,
    pub(super) metrics: Metrics,
    /// The set that the archiver extends.
    pub(super) set: u64,
    pub(super) keep: Duration,
    pub(super) now_ms: u64,
}

/// A file without which further changes of a set are useless.
pub(super) struct SetDefect {
    pub(super) set: u64,
    pub(super) bad_file: BadFile,
}

/// The result of one run.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) defect: Option<SetDefect>,
    /// The steps that have failed, as operators know them.
    pub(super) failed_steps: Vec<&'static str>,
    /// A step has failed for another reason than a lock, which would outlast a retry.
    pub(super) needs_retry: bool,
}

impl Maintenance {
    pub(super) async fn run(self) -> Outcome {
        let mut outcome = Outcome::default();
        let pruned = retention::prune(&self.repository, self.keep, self.now_ms, Mode::Delete).await;
        report_retention(&pruned, &self.metrics);
        if let Err(error) = pruned {
            outcome.failed_steps.push("apply retention");
            outcome.needs_retry = !is_protected(&error);
        }
        match separate_bad_file(self.check_set().await) {
            Ok(Ok(())) => (),
            Ok(Err(bad_file)) => outcome.defect = Some(SetDefect { set: self.set, bad_file }),
            Err(error) => {
                self.metrics.storage_failures.inc();
                tracing::warn!(error = format!("{error:#}"), "cannot check the newest set");
                outcome.failed_steps.push("check the newest set");
                outcome.needs_retry = true;
            }
        }
        outcome
    }

    async fn check_set(&self) -> Result<()> {
        let manifest = self.repository.manifest(self.set).await?;
        match Set::load(&self.repository, manifest).await?.defect() {
            Some(bad_file) => Err(bad_file.clone().into()),
            None => Ok(()),
        }
    }
}

/// Logs and counts the result of retention.
pub(super) fn report_retention(pruned: &Result<Pruned>, metrics: &Metrics) {
    match pruned {
        Ok(Pruned { files: 0, .. }) => (),
        Ok(Pruned { sets, files, bytes }) => {
            tracing::info!(?sets, files, bytes, "retention removed files");
        }
        Err(error) => {
            metrics.retention_failures.inc();
            tracing::warn!(error = format!("{error:#}"), "retention failed");
        }
    }
}

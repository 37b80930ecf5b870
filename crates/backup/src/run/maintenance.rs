//! The archiver's periodic job: it applies retention, and checks that the current set lacks no file.

use std::time::Duration;

use anyhow::Result;

use super::metrics::Metrics;
use crate::catalog::Set;
use crate::repository::{BadFile, Repository, separate_bad_file};
use crate::retention::{self, Mode, Pruned};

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

impl Maintenance {
    pub(super) async fn run(self) -> Option<SetDefect> {
        match retention::prune(&self.repository, self.keep, self.now_ms, Mode::Delete).await {
            Ok(Pruned { files: 0, .. }) => (),
            Ok(Pruned { sets, files, bytes }) => {
                tracing::info!(?sets, files, bytes, "retention removed files");
            }
            Err(error) => {
                self.metrics.retention_failures.inc();
                tracing::warn!(error = format!("{error:#}"), "retention failed");
            }
        }
        match separate_bad_file(self.check_set().await) {
            Ok(checked) => checked.err().map(|bad_file| SetDefect { set: self.set, bad_file }),
            Err(error) => {
                self.metrics.storage_failures.inc();
                tracing::warn!(error = format!("{error:#}"), "cannot check the newest set");
                None
            }
        }
    }

    async fn check_set(&self) -> Result<()> {
        let manifest = self.repository.manifest(self.set).await?;
        match Set::load(&self.repository, manifest).await?.defect() {
            Some(bad_file) => Err(bad_file.clone().into()),
            None => Ok(()),
        }
    }
}

//! The commands that work on an existing archive, one module each with its flags.

pub(crate) mod list;
pub(crate) mod operations;
pub(crate) mod prune;
pub(crate) mod restore;
pub(crate) mod undo;
pub(crate) mod verify;

use std::sync::Arc;

use anyhow::Result;
use cli::companion::SharedArgs;
use cli::output::Output;

use crate::repository::Repository;
use crate::storage::{Location, Retrying};

/// The options of every command that works on an existing archive.
#[derive(Debug, clap::Args)]
pub(crate) struct ArchiveArgs {
    /// Archive to use: a directory, or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "ARCHIVE")]
    from: Location,

    /// Print JSON, like --output json.
    #[arg(long)]
    json: bool,
}

impl ArchiveArgs {
    pub(crate) async fn open(&self, shared: &SharedArgs) -> Result<Repository> {
        Ok(Repository::new(self.from.open(shared.ca_file()).await?))
    }

    /// Like [`Self::open`], and the reads outlast an outage of the storage.
    pub(crate) async fn open_for_restore(&self, shared: &SharedArgs) -> Result<Repository> {
        let storage = self.from.open(shared.ca_file()).await?;
        Ok(Repository::new(Arc::new(Retrying::new(storage))))
    }

    pub(crate) fn output(&self, shared: &SharedArgs) -> Output {
        if self.json { Output::Json } else { shared.output() }
    }
}

/// Formats a number with its noun: `1 set`, `2 sets`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

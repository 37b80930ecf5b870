//! `quartet backup prune`: applies retention once.

use std::time::Duration;

use anyhow::Result;
use cli::companion::SharedArgs;
use cli::output::{Output, say};
use indicatif::HumanBytes;

use super::ArchiveArgs;
use crate::clock;
use crate::retention::{self, Mode};

#[derive(Debug, clap::Args)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    archive: ArchiveArgs,

    /// Period before the newest recoverable point that stays recoverable, such as 7d.
    #[arg(long, value_name = "DURATION", value_parser = clock::parse_duration)]
    keep: Duration,

    /// Only show what would be removed.
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn run(args: PruneArgs, shared: &SharedArgs) -> Result<()> {
    let repository = args.archive.open(shared).await?;
    let mode = if args.dry_run { Mode::DryRun } else { Mode::Delete };
    let pruned = retention::prune(&repository, args.keep, clock::now_ms(), mode).await?;
    if args.archive.output(shared) == Output::Json {
        return Output::Json.json(&pruned);
    }
    let verb = if args.dry_run { "would remove" } else { "removed" };
    let sets = super::count(pruned.sets.len() as u64, "set");
    say!("{verb} {sets} and {} ({})", super::count(pruned.files, "file"), HumanBytes(pruned.bytes));
    Ok(())
}

//! `quartet backup verify`: checks every file, and restores one point to a temporary directory.

use std::collections::HashSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use archive::Target;
use cli::companion::SharedArgs;
use cli::output::{Output, note, say};
use telemetry::escape;
use tokio_util::sync::CancellationToken;

use super::list::{GapRow, LagRow, Listing};
use super::{ArchiveArgs, count};
use crate::catalog::{Catalog, Depth, Set};
use crate::format::{Defect, Segment};
use crate::progress::Progress;
use crate::repository::{BadFile, Repository, separate_bad_file};
use crate::restore::feed::Feed;
use crate::restore::selection::Selection;
use crate::restore::{self, Restore};

#[derive(Debug, clap::Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    archive: ArchiveArgs,

    #[command(flatten)]
    selection: Selection,

    /// Only restore, without reading the files that this restore does not need.
    #[arg(long)]
    restore_only: bool,

    /// Directory in which to restore. It needs room for the service's data. Default: TMPDIR.
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
}

pub(crate) async fn run(mut args: VerifyArgs, shared: &SharedArgs) -> Result<()> {
    let repository = args.archive.open_for_restore(shared).await?;
    let depth = if args.restore_only { Depth::Summary } else { Depth::Complete };
    let catalog = args.selection.resolve(&repository, depth).await?;
    let stop = client::app::shutdown_signal()?;
    let set = args.selection.choose_complete(&catalog)?;
    let summary = restore_and_discard(&args, &repository, set, &stop).await?;
    let mut checked_sets = 0;
    if !args.restore_only {
        let defects = find_defects(&repository, &catalog, &stop).await?;
        for bad_file in &defects {
            note!("{bad_file}");
        }
        let number = count(defects.len() as u64, "defect");
        ensure!(defects.is_empty(), "the restore has succeeded, but the archive has {number}");
        checked_sets = catalog.sets.len() as u64;
    }

    let gaps = Listing::of(&catalog).gaps;
    if args.archive.output(shared) == Output::Json {
        return Output::Json.json(&serde_json::json!({
            "set": set.number(),
            "summary": summary,
            "lag": args.selection.lag_in(set).map(LagRow::from),
            "checked_sets": checked_sets,
            "gaps": gaps,
        }));
    }
    say!("{summary}");
    if !args.restore_only {
        say!("all files of {} are intact", count(checked_sets, "set"));
    }
    for GapRow { from, until, reason } in gaps {
        note!("warning: gap from {} to {}: {}", from.time, until.time, escape::line(&reason));
    }
    Ok(())
}

/// Returns the service's summary, without its instructions for the deleted directory.
async fn restore_and_discard(
    args: &VerifyArgs,
    repository: &Repository,
    set: &Set,
    stop: &CancellationToken,
) -> Result<String> {
    const PREFIX: &str = "quartet-verify-";
    let parent = args.temp_dir.clone().unwrap_or_else(std::env::temp_dir);
    let directory = tempfile::Builder::new().prefix(PREFIX).tempdir_in(&parent);
    let directory =
        directory.with_context(|| format!("cannot create a directory in {}", parent.display()))?;
    let data_dir = &directory.path().join("data");
    let selection = &args.selection;
    let summary =
        Restore { repository, set, selection, data_dir, service_options: &[], stop }.run().await?;
    let is_instruction =
        |line: &str| line.contains(PREFIX) || line.contains("quartet broker resume");
    let lines: Vec<_> = summary.lines().filter(|line| !is_instruction(line)).collect();
    Ok(lines.join("\n"))
}

/// Reads every file of every set, and returns the first defect of each set.
pub(crate) async fn find_defects(
    repository: &Repository,
    catalog: &Catalog,
    stop: &CancellationToken,
) -> Result<Vec<BadFile>> {
    let mut defects = catalog.unreadable_manifests.clone();
    let mut progress = Progress::new("checking", catalog.sets.iter().map(Set::stored_bytes).sum());
    // Bases share their reusable parts, which are read only once.
    let mut seen = HashSet::new();
    for set in &catalog.sets {
        let lease = match separate_bad_file(restore::protect(repository, set, stop).await)? {
            Ok(lease) => lease,
            // Retention has removed the set since the listing.
            Err(BadFile { defect: Defect::Missing, .. }) => continue,
            Err(bad_file) => return Err(bad_file.into()),
        };
        let mut segments: Vec<Segment> = set.manifest.header.segments.clone();
        segments.retain(|segment| {
            seen.insert((segment.upload.clone(), segment.chunks.first().map(|chunk| chunk.number)))
        });
        let mut feed = Feed { repository, set, output: tokio::io::sink(), progress: &mut progress };
        let check = async {
            feed.write_segments(&segments).await?;
            feed.write_changes(&Target::Latest).await
        };
        let outcome = stop.run_until_cancelled(Box::pin(check)).await;
        if let Some(lease) = lease {
            lease.release().await;
        }
        let found = separate_bad_file(outcome.context("the check was interrupted")?)?.err();
        defects.extend(found.or_else(|| set.defect().cloned()));
    }
    Ok(defects)
}

//! `quartet-broker restore`: creates the data directory of a broker in a new cluster.

mod archive_base;
mod archive_stream;
mod destination;
mod expiry;
mod extract_plan;
mod initial_cluster;
mod lag_report;
mod snapshot_file;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::broker::{BackupSummary, SUSPENDABLE};
use archive::{ReplayError, ReplayOptions};
use broker_core::backup::format::FormatError;
use broker_core::cluster::suspension_notice;
use broker_core::encoding::timestamp::rfc3339;
use broker_core::partial_restore::extract::Extraction;
use chassis::problem::chain;
use clap::{CommandFactory as _, Parser};
use consensus::{GroupId, Index, Membership};
use messaging::catalog::{CATALOG, Catalog};
use messaging::ids::Millis;
use messaging::suspension::{Suspension, SuspensionChange};
use raft_node::{ImportError, Importer, MemberInfo};
use storage::data_dir::DataDirError;

use destination::{Contents, Plan, Scope};
use initial_cluster::ClusterOptions;

/// Create a data directory from a backup
///
/// The directory belongs to a new cluster. With --initial-cluster, it gets only the replicas of one of
/// several brokers. Otherwise the cluster has one broker, which can have any name. It starts with
/// retention and webhooks suspended.
#[derive(Debug, Parser)]
#[command(name = "restore", bin_name = "quartet-broker restore", version = chassis::VERSION)]
struct Options {
    /// Backup file, as written by `quartet broker snapshot` or GET /v1/snapshot
    #[arg(long, value_name = "FILE", required_unless_present = "archive_stream")]
    from: Option<PathBuf>,
    #[command(flatten)]
    replay: ReplayOptions,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Activities that stay suspended until `quartet broker resume`, so that a copy of a running cluster
    /// calls no webhook and keeps its expired data. Retention includes all expiry that deletes data.
    /// Pass `none` if the cluster replaces the original
    #[arg(long, value_name = "ACTIVITY", ignore_case = true, default_value = "all")]
    #[arg(value_parser = [SUSPENDABLE, &["none"]].concat())]
    #[arg(num_args = 0..=1, value_delimiter = ',', default_missing_value = "all")]
    suspend: Vec<String>,
    /// Restore even if the backup lacks some or all messages of a partition, queue or stream group
    #[arg(long)]
    allow_incomplete: bool,
}

impl Options {
    fn plan(&self) -> Result<Plan, RestoreError> {
        let scope = match self.cluster.parse().map_err(RestoreError::Cluster)? {
            Some(cluster) => Scope::Share(cluster),
            None => self.replay.extract.as_deref().map_or(Ok(Scope::All), extract_plan::scope)?,
        };
        if matches!(scope, Scope::Extract(_)) {
            // A passive broker has no activities, and `restore-into` decides on the lagging groups.
            return Ok(Plan { scope, suspension: Suspension::default(), allows_incomplete: true });
        }
        let changes = self.suspend.iter().filter_map(|name| SuspensionChange::of(name, true));
        let suspension = changes.fold(Suspension::default(), Suspension::changed);
        Ok(Plan { scope, suspension, allows_incomplete: self.allow_incomplete })
    }
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error(transparent)]
    Backup(#[from] FormatError),
    #[error(transparent)]
    Replay(#[from] ReplayError),
    #[error("it has a newer format than this release reads; use the release that wrote it")]
    ArchiveFormat,
    #[error(
        "a broker has a log per partition and queue, and no single position; restore to a time"
    )]
    Position,
    #[error("{}; pass --allow-incomplete to restore the rest", .0.join("; "))]
    Incomplete(Vec<String>),
    #[error("invalid --initial-cluster: {0}")]
    Cluster(String),
    #[error(transparent)]
    Target(#[from] DataDirError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error("cannot access the extract")]
    Extract(#[source] io::Error),
    #[error("cannot write the clock file")]
    Clock(#[source] io::Error),
    #[error("cannot start the async runtime")]
    Runtime(#[source] io::Error),
}

/// The definition of `restore`, for the help, the man page and the completions.
pub(crate) fn command() -> clap::Command {
    Options::command()
}

/// Runs `restore`. `arguments` starts with the name of the program.
pub(crate) fn run(arguments: &[String], extract: fn(Extraction) -> ExitCode) -> ExitCode {
    let options = match Options::try_parse_from(arguments.iter().skip(1)) {
        Ok(options) => options,
        Err(error) => return chassis::print_usage(&error),
    };
    restore(&options, extract).unwrap_or_else(|error| {
        let source =
            options.from.map_or("the archive".to_owned(), |file| file.display().to_string());
        telemetry::note!("quartet-broker: cannot restore {source}: {}", chain(&error));
        ExitCode::FAILURE
    })
}

fn restore(
    options: &Options,
    extract: fn(Extraction) -> ExitCode,
) -> Result<ExitCode, RestoreError> {
    let Options { from, replay, data_dir, .. } = options;
    if let Some(file) = &replay.extract
        && extract_plan::is_first_run(file)?
    {
        extract_plan::write(io::stdin().lock(), file)?;
        return Ok(ExitCode::SUCCESS);
    }
    let plan = options.plan()?;
    if let Some(file) = from {
        let (summary, contents) = snapshot_file::restore(file, &plan, data_dir)?;
        report(&summary);
        report_start(&plan, &contents, data_dir);
        return Ok(ExitCode::SUCCESS);
    }
    let summary = archive_stream::restore(io::stdin().lock(), replay, &plan, data_dir)?;
    // `restore-into` takes each warning for an omission.
    for omission in &summary.omissions {
        telemetry::note!("warning: {omission}");
    }
    if let Some(backlog) = &summary.backlog {
        telemetry::note!("{backlog}");
    }
    let archive_stream::Summary { time_ms, skew, .. } = summary;
    if let Some(file) = replay.extract.clone() {
        return Ok(extract(Extraction { data_dir: data_dir.clone(), file, time_ms, skew }));
    }
    report_archive(&summary);
    if matches!(plan.scope, Scope::Share(_)) {
        telemetry::note!("restore the other brokers with --until {}", rfc3339(time_ms));
    }
    report_start(&plan, &summary.contents, data_dir);
    Ok(ExitCode::SUCCESS)
}

/// Prints the effects of a start, and the command for it.
fn report_start(plan: &Plan, contents: &Contents, data_dir: &Path) {
    let mut node = String::new();
    if let Scope::Share(cluster) = &plan.scope {
        let groups = count(contents.all_groups, "group");
        telemetry::note!(
            "this broker has {} of {groups}; the cluster starts once all of its brokers run",
            contents.kept_groups
        );
        node = format!(" --node {}", cluster.name);
    }
    contents.expiry.print(plan.suspension, data_dir);
    if let Some(notice) = suspension_notice(plan.suspension) {
        telemetry::note!("{notice}");
    }
    telemetry::note!("start it with: quartet-broker{node} --data-dir {}", data_dir.display());
}

pub(crate) fn count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn report_archive(summary: &archive_stream::Summary) {
    let topics = count(summary.topics, "topic");
    let queues = count(summary.queues, "queue");
    telemetry::note!("restored {topics} and {queues} as of {}", rfc3339(summary.time_ms));
}

fn report(summary: &BackupSummary) {
    let BackupSummary { taken_ms, topics, queues, stale, .. } = summary;
    let topics = count(*topics, "topic");
    let queues = count(*queues, "queue");
    let taken = rfc3339(*taken_ms);
    telemetry::note!("restored {topics} and {queues} from a backup taken at {taken}");
    if *stale {
        telemetry::note!("warning: the backup is stale and may lack acknowledged writes");
    }
    for omission in snapshot_file::omissions(summary) {
        telemetry::note!("warning: {omission}");
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, RestoreError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.map_err(RestoreError::Runtime)
}

/// Writes the catalog of the new cluster, and returns the new id of each group by its old id.
pub(crate) async fn import_catalog(
    importer: &mut Importer,
    catalog: Catalog,
    now: Millis,
) -> Result<BTreeMap<GroupId, GroupId>, ImportError> {
    let restored = catalog.into_restored(importer.node(), now);
    write_catalog(importer, &restored.snapshot).await?;
    Ok(restored.groups)
}

async fn write_catalog(importer: &mut Importer, snapshot: &[u8]) -> Result<(), ImportError> {
    // The broker records its name and addresses when it starts.
    let members = Membership::of([(importer.node(), MemberInfo::default().encode())]);
    let encode = |file: &mut dyn Write| file.write_all(snapshot);
    importer.begin(CATALOG, Index(1), &members, encode).await?;
    importer.end(CATALOG).await
}

//! `quartet-broker restore`: creates the data directory of a new single-broker cluster.

mod archive_base;
mod archive_stream;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use api::broker::BackupSummary;
use archive::{ReplayError, ReplayOptions};
use broker_core::backup::format::{FormatError, Reader, Record};
use broker_core::encoding::timestamp::rfc3339;
use broker_core::partial_restore::extract::Extraction;
use bytes::Bytes;
use chassis::clock::Clock;
use chassis::clock_file::Skew;
use chassis::problem::chain;
use clap::{CommandFactory as _, Parser};
use consensus::{GroupId, Index, Membership, Term};
use messaging::catalog::{CATALOG, Catalog};
use messaging::ids::Millis;
use messaging::skip::SkipIds;
use raft_node::{ImportError, Importer, MemberInfo};
use storage::data_dir::{DataDirError, RestoreTarget};

use crate::cluster_time::ClusterTime;

/// Exit code for an invalid command line.
const USAGE: u8 = 2;

/// Create a data directory from a backup
///
/// The directory belongs to a new cluster with one broker, which can have any name. Start it, and add
/// brokers with `quartet broker add` to replicate the data again.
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
    #[error(transparent)]
    Target(#[from] DataDirError),
    #[error(transparent)]
    Import(#[from] ImportError),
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
    let Options { from, replay, data_dir } = match Options::try_parse_from(arguments.iter().skip(1))
    {
        Ok(options) => options,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { USAGE } else { 0 });
        }
    };
    let restored = match &from {
        Some(file) => restore(file, &data_dir).map(|summary| report(&summary)),
        None => {
            let restored = archive_stream::restore(io::stdin().lock(), &replay, &data_dir);
            if let (Ok(summary), Some(file)) = (&restored, replay.extract) {
                let archive_stream::Summary { time_ms, skew, .. } = *summary;
                return extract(Extraction { data_dir, file, time_ms, skew });
            }
            restored.map(|summary| report_archive(&summary))
        }
    };
    match restored {
        Ok(()) => {
            telemetry::note!("start it with: quartet-broker --data-dir {}", data_dir.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            let source = from.map_or("the archive".to_owned(), |file| file.display().to_string());
            telemetry::note!("quartet-broker: cannot restore {source}: {}", chain(&error));
            ExitCode::FAILURE
        }
    }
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
    let BackupSummary { taken_ms, topics, queues, stale, missing, .. } = summary;
    let topics = count(*topics, "topic");
    let queues = count(*queues, "queue");
    let taken = rfc3339(*taken_ms);
    telemetry::note!("restored {topics} and {queues} from a backup taken at {taken}");
    if *stale {
        telemetry::note!("warning: the backup is stale and may lack acknowledged writes");
    }
    for group in missing {
        telemetry::note!("warning: {group} is empty, because the backup lacks its messages");
    }
}

fn runtime() -> Result<tokio::runtime::Runtime, RestoreError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.map_err(RestoreError::Runtime)
}

/// The membership of a restored partition, queue or stream group.
fn sole_voter(importer: &Importer) -> Membership {
    Membership { voters: [importer.node()].into_iter().collect(), ..Membership::default() }
}

fn restore(from: &Path, data_dir: &Path) -> Result<BackupSummary, RestoreError> {
    let file = File::open(from).map_err(FormatError::Io)?;
    let (reader, summary) = Reader::open(BufReader::new(file))?;
    let runtime = runtime()?;
    // New ids derive from this time, so a clock that is far behind must not lower it.
    let now = Clock::system().unix_ms().max(summary.taken_ms);
    let cluster_ms = Skew::from_ms(summary.clock_skew_ms).to_service(now);
    let cluster_time = ClusterTime::start(Clock::system(), cluster_ms);
    let target = RestoreTarget::prepare(data_dir)?;
    // Ack ids name the term of their delivery. No earlier cluster has reached this one.
    let importer = Importer::open(target.path(), Term(now))?;
    let skip_ids = SkipIds::payload(cluster_ms, now);
    runtime.block_on(Restore { reader, importer, now, skip_ids }.run())?;
    cluster_time.save(target.path()).map_err(RestoreError::Clock)?;
    target.commit()?;
    Ok(summary)
}

struct Restore {
    reader: Reader<BufReader<File>>,
    importer: Importer,
    now: Millis,
    /// The first command that each restored group applies.
    skip_ids: Bytes,
}

impl Restore {
    async fn run(mut self) -> Result<(), RestoreError> {
        let mut remaining = self.import_catalog().await?;
        loop {
            match self.reader.next_record()? {
                Record::Group { id, last_index } => {
                    let id = remaining.remove(&id).ok_or(FormatError::Corrupt("unknown group"))?;
                    self.import_group(id, last_index).await?;
                }
                Record::End if remaining.is_empty() => break,
                _ => return Err(FormatError::Corrupt("a group is incomplete").into()),
            }
        }
        self.reader.finish()?;
        Ok(self.importer.finish().await?)
    }

    /// Returns the new id of each group by its id in the backup.
    async fn import_catalog(&mut self) -> Result<BTreeMap<GroupId, GroupId>, RestoreError> {
        let Record::Group { id: CATALOG, .. } = self.reader.next_record()? else {
            return Err(FormatError::Corrupt("the catalog is missing").into());
        };
        let mut snapshot = Vec::new();
        while let Some(part) = self.reader.next_state()? {
            snapshot.extend_from_slice(&part.into_bytes());
        }
        let mut catalog = Catalog::default();
        catalog.restore(&snapshot).map_err(|_| FormatError::Version)?;
        Ok(import_catalog(&mut self.importer, catalog, self.now).await?)
    }

    async fn import_group(&mut self, id: GroupId, last_index: Index) -> Result<(), RestoreError> {
        let members = sole_voter(&self.importer);
        // `encode` can return only errors of the written file, so it leaves those of the backup here.
        let mut read_result = Ok(());
        let encode = |file: &mut dyn Write| loop {
            match self.reader.next_state() {
                Ok(Some(part)) => file.write_all(&part.into_bytes())?,
                Ok(None) => return Ok(()),
                Err(error) => {
                    read_result = Err(error);
                    return Ok(());
                }
            }
        };
        self.importer.begin(id, last_index, &members, encode).await?;
        read_result?;
        while let Some(entries) = self.reader.next_entries()? {
            self.importer.add_entries(id, entries).await?;
        }
        self.importer.end(id).await?;
        Ok(self.importer.append(id, last_index.next(), self.skip_ids.clone()).await?)
    }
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

//! `quartet backup restore-into`: restores one topic, queue or key prefix into a live cluster.
//!
//! The service's own program replays the archive and writes the part to an [extract](archive::extract).
//! The command then compares that with the live cluster, and only then writes.
//!
//! **Invariant:** nothing is overwritten or deleted unless an option says so, and a conflict that the
//! comparison finds ends the command before its first write.
//!
//! **Invariant:** every write is safe to retry, so a failover neither loses nor duplicates data.
//!
//! **Invariant:** the command fails if it restores less than its dry run reports.
//!
//! **Invariant:** an omission that the operator has not accepted fails the command, and one that the
//! comparison finds does so before the first write.

mod extract;
mod keys;
mod live;
mod messages;
mod report;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use archive::Target;
use archive::extract::Part;
use cli::companion::SharedArgs;
use cli::output::Output;

use self::extract::Extract;
use self::keys::KeyRestore;
use self::live::LiveCluster;
use self::messages::{Kind, MessageRestore};
use self::report::Report;
use crate::catalog::Depth;
use crate::clock;
use crate::commands::ArchiveArgs;
use crate::restore::selection::Selection;
use crate::restore::service_of;
use crate::service::Service;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("part").required(true))]
pub(crate) struct RestoreIntoArgs {
    #[command(flatten)]
    archive: ArchiveArgs,

    #[command(flatten)]
    selection: Selection,

    /// Topic to restore, from a broker's archive.
    #[arg(long, group = "part", value_name = "NAME")]
    topic: Option<String>,

    /// Queue to restore, from a broker's archive.
    #[arg(long, group = "part", value_name = "NAME")]
    queue: Option<String>,

    /// Key prefix to restore, from a coordinator's or a replica's archive. "" selects all keys.
    #[arg(long, group = "part", value_name = "PREFIX")]
    prefix: Option<OsString>,

    /// Apply --prefix and --as to the keys of this Redis database only.
    #[arg(long, value_name = "N", conflicts_with_all = ["topic", "queue"],
        value_parser = clap::value_parser!(u8).range(0..16))]
    database: Option<u8>,

    /// Restore under this name or prefix instead of the archived one.
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<OsString>,

    /// Action if a key has another value, or if the topic or queue has messages.
    #[arg(long, value_enum, default_value = "fail", value_name = "ACTION")]
    if_exists: IfExists,

    /// Delete the live keys with the prefix that the archive does not have.
    #[arg(long, conflicts_with_all = ["topic", "queue"])]
    delete_extra: bool,

    /// Report the counts and conflicts, and change nothing.
    #[arg(long)]
    dry_run: bool,

    /// Directory for temporary files. It needs room for the part twice, and for its changes since the base.
    /// Default: TMPDIR.
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum IfExists {
    /// Report the conflict, and write nothing.
    Fail,
    /// Keep the live values, and restore the other keys.
    Skip,
    /// Add the archived messages after the live ones.
    Append,
    /// Overwrite the keys, or first purge the topic or queue.
    Replace,
}

impl RestoreIntoArgs {
    /// Returns the part to extract. Fails if an option does not apply to the service.
    fn part(&self, service: Service) -> Result<Part> {
        let Some(prefix) = &self.prefix else {
            ensure!(
                service == Service::Broker,
                "the archive is that of a {}, which has no topics or queues; use --prefix",
                service.name()
            );
            ensure!(
                self.if_exists != IfExists::Skip,
                "--if-exists skip applies only to keys; use append or replace"
            );
            let queue = || Part::Queue(self.queue.clone().unwrap_or_default());
            return Ok(self.topic.clone().map_or_else(queue, Part::Topic));
        };
        ensure!(
            service != Service::Broker,
            "the archive is that of a broker; use --topic or --queue"
        );
        ensure!(
            self.if_exists != IfExists::Append,
            "--if-exists append applies only to messages; use skip or replace"
        );
        ensure!(
            self.database.is_none() || service == Service::Replica,
            "--database applies only to the archive of a replica"
        );
        Ok(Part::Prefix(keys::stored_prefix(self.database, prefix.as_bytes())))
    }

    async fn restore(&self, part: &Part, job: Job<'_>) -> Result<Report> {
        let (kind, source) = match part {
            Part::Topic(name) => (Kind::Topic, name),
            Part::Queue(name) => (Kind::Queue, name),
            Part::Prefix(source) => {
                let renamed = |name: &OsString| keys::stored_prefix(self.database, name.as_bytes());
                let restore = KeyRestore {
                    job,
                    source: source.clone(),
                    target: self.new_name.as_ref().map_or_else(|| source.clone(), renamed),
                    only_first_database: self.database == Some(0),
                    deletes_extra: self.delete_extra,
                };
                return restore.run().await;
            }
            _ => bail!("unknown kind of part"),
        };
        let target = self.new_name.as_ref().map_or(source.into(), |name| name.to_string_lossy());
        MessageRestore { job, kind, source, target: &target }.run().await
    }
}

/// The inputs of the copy, whatever the kind of its data.
#[derive(Clone, Copy)]
struct Job<'a> {
    extract: &'a Extract,
    live: &'a LiveCluster,
    service: Service,
    /// The ID of the archived cluster.
    history: &'a str,
    if_exists: IfExists,
    is_dry_run: bool,
    allows_incomplete: bool,
}

impl Job<'_> {
    /// Starts a report, with the omissions of the replay.
    fn report(&self, kind: &'static str, source: String, target: String) -> Report {
        let allows_incomplete = self.allows_incomplete;
        let mut report = Report { kind, source, target, allows_incomplete, ..Report::default() };
        for omission in &self.extract.omissions {
            report.add_omission(omission.clone());
        }
        report
    }
}

pub(crate) async fn run(mut args: RestoreIntoArgs, shared: &SharedArgs) -> Result<()> {
    let repository = args.archive.open_for_restore(shared).await?;
    let catalog = args.selection.resolve(&repository, Depth::Summary).await?;
    let set = args.selection.choose(&catalog)?;
    let service = service_of(set)?;
    let part = args.part(service)?;
    let live = LiveCluster::connect(service, shared).await?;
    let stop = client::app::shutdown_signal()?;
    let parent = args.temp_dir.clone().unwrap_or_else(std::env::temp_dir);
    let extract = Extract::create(&repository, set, &args.selection, &part, &parent, &stop).await?;

    let job = Job {
        extract: &extract,
        live: &live,
        service,
        history: set.history(),
        if_exists: args.if_exists,
        is_dry_run: args.dry_run,
        allows_incomplete: args.selection.allow_incomplete,
    };
    let outcome = stop.run_until_cancelled(Box::pin(args.restore(&part, job))).await;
    let outcome = outcome.context("the restore was interrupted").flatten();
    let mut report = outcome.map_err(|error| {
        if !live.has_written() {
            return error.context("nothing was changed");
        }
        // A relative target would select other data in the next run.
        let until = match &args.selection.until {
            Target::Position(position) => position.clone(),
            _ => clock::format_time(extract.time_ms),
        };
        let action = if service == Service::Broker { " --if-exists append" } else { "" };
        error
            .context(format!("the restore is incomplete; continue it with --until {until}{action}"))
    })?;
    report.time = clock::format_time(extract.time_ms);
    report.dry_run = args.dry_run;
    if args.archive.output(shared) == Output::Json {
        Output::Json.json(&report)?;
    } else {
        report.print();
    }
    report.into_result()
}

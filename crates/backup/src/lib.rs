//! `quartet-backup`: archives a running service, and restores it to a point in time.
//!
//! An archive consists of sets. A set is a base backup and the chain of changes after it. This program
//! understands no service's data: it stores the frames of the crate `archive`, and pipes them to the
//! `restore` command of the service. `docs/design/archive.md` describes the files.
//!
//! # Modules
//!
//! Each module imports only those listed after it.
//!
//! - `partial`: `restore-into`, which restores a part into a live cluster.
//! - `commands`: `list`, `operations`, `restore`, `verify` and `prune`.
//! - `run`: the archiver.
//! - `restore`: the choice of a set, and the pipe to the service's program.
//! - `retention`, `lease`: the removal of old files, and the protection of those in use.
//! - `catalog`: the sets and their recoverable ranges.
//! - `repository`: reading and checking single files.
//! - `storage`: a directory or an S3 bucket.
//! - `format`: the names, the container and the headers of files.
//! - `credentials`: the token and the certificates, and their reload.
//! - `clock`, `progress`, `service`: times, progress output and the names of the services.
//! - `input`: the cleaning of typed values.
//!
//! # Invariants
//!
//! - A file is checked before any of its bytes reach a service.
//! - A command that omits something fails, unless `--allow-incomplete` accepts that.
//! - Manifests, chunks and batches are written once and never changed.
//! - No step needs memory in proportion to the service's data, apart from the list of its chunks.

mod clock;
mod credentials;
mod input;
mod progress;
mod service;

mod cursor_patches;
mod format;
mod storage;

mod catalog;
mod lease;
mod repository;
mod retention;

mod commands;
mod partial;
mod restore;
mod run;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use cli::companion::SharedArgs;
use cli::output::Output;

use crate::clock::zones;
use crate::commands::{list, operations, prune, verify};

/// Archives a running service continuously, and restores it to a point in time.
///
/// An archive is a directory or s3://BUCKET/PREFIX, and holds one service. For S3, set
/// AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, or give the machine or pod a role. For a
/// server other than Amazon's, also set AWS_ENDPOINT_URL. AWS_PROFILE and ~/.aws are not read.
#[derive(Debug, Parser)]
#[command(name = "quartet-backup", bin_name = "quartet backup", version)]
struct Args {
    #[command(subcommand)]
    command: Command,

    /// Directory whose ca.pem and archive.token are the defaults of --ca-file and --token-file.
    #[arg(long, global = true, env = "QUARTET_SECRETS_DIR", value_name = "DIR")]
    secrets_dir: Option<PathBuf>,

    #[command(flatten)]
    shared: SharedArgs,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Archive a service: a base backup, and then its changes as they happen.
    ///
    /// Runs until SIGTERM or Ctrl-C, and resumes where it stopped. Pass all nodes with --endpoint, so
    /// that it can fail over.
    ///
    /// Example: quartet backup run broker --to s3://backups/broker
    Run(run::RunArgs),
    /// Show the time ranges that can be restored, and the gaps between them.
    List(list::ListArgs),
    /// Show destructive operations, each with the target that undoes it.
    Operations(operations::OperationsArgs),
    /// Create the data directory of a new cluster from a point of an archive.
    ///
    /// Needs the service's program next to this one or on PATH. To restore several members of a
    /// coordinator cluster, give each the same absolute time or position.
    ///
    /// Example: quartet backup restore --from archive --until "5 minutes ago" --data-dir restored
    Restore(commands::restore::RestoreArgs),
    /// Restore one topic, queue or key prefix into a live cluster.
    ///
    /// Overwrites and deletes nothing unless --if-exists or --delete-extra says so. Writes nothing if it
    /// would have to omit a binding, a setting or the position of a consumer, unless --allow-incomplete
    /// says so. Messages get new offsets and IDs. Needs the service's program next to this one or on PATH.
    ///
    /// Example: quartet backup restore-into --from archive --until "5 minutes ago" --queue jobs --dry-run
    RestoreInto(partial::RestoreIntoArgs),
    /// Restore to a temporary directory, and check every file of the archive.
    ///
    /// Fails if a file is missing or damaged, or if the restored point lacks data of a group.
    Verify(verify::VerifyArgs),
    /// Remove old sets and the remains of crashes, as `run` does regularly.
    Prune(prune::PruneArgs),
    /// Record that a service is no longer archived on purpose. Stop its archiver first.
    ///
    /// This ends the alert and the findings of `quartet doctor` about the age of the archive, until an
    /// archiver runs again. It changes no archive, and needs the role admin.
    Retire(run::retire::RetireArgs),
    /// Print the offsets from UTC that a time has in the zone of TZ.
    #[command(name = zones::OFFSETS_COMMAND, hide = true)]
    ZoneOffsets { time: chrono::NaiveDateTime },
}

/// Parses the command line and executes the command.
pub fn run() -> ExitCode {
    let line: Vec<_> = std::env::args_os().collect();
    let Args { command, secrets_dir, mut shared } =
        Args::try_parse_from(&line).unwrap_or_else(|error| cli::output::exit_with_usage(&error));
    shared.join_endpoints(&line);
    let executing = Box::pin(async move {
        if let Some(directory) = secrets_dir {
            shared.use_secrets_dir(&directory)?;
        }
        match command {
            Command::Run(args) => run::run(args, &shared).await,
            Command::List(args) => list::run(args, &shared).await,
            Command::Operations(args) => operations::run(args, &shared).await,
            Command::Restore(args) => commands::restore::run(args, &shared).await,
            Command::RestoreInto(args) => partial::run(args, &shared).await,
            Command::Verify(args) => verify::run(args, &shared).await,
            Command::Prune(args) => prune::run(args, &shared).await,
            Command::Retire(args) => run::retire::run(args, &shared).await,
            Command::ZoneOffsets { time } => Output::Json.json(&zones::local_offsets(time)),
        }
    });
    cli::block_on(Box::pin(credentials::reloading(executing)))
}

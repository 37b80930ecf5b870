//! `quartet-coordinator restore`: creates a data directory from a backup.

use std::error::Error;
use std::path::{Path, PathBuf};

use archive::ReplayOptions;
use clap::{CommandFactory as _, Parser};
use sha2::{Digest as _, Sha256};
use storage::data_dir::{DataDirError, RestoreTarget};

use super::cluster_options::{ClusterOptions, ClusterOptionsError};
use crate::backup::archive::extract::extract;
use crate::backup::archive::replay::{Replayed, StoreReplayError, replay};
use crate::backup::restore::{MAX_REVISION, Restore};
use crate::backup::{self, BackupError};
use crate::migration::has_bolt_header;
use crate::store::{Revision, Store};

/// Create a data directory from a coordinator backup.
///
/// The directory belongs to a new cluster that has the keys, leases and users of the backup.
/// GET /v1/snapshot and `etcdctl snapshot save` download a backup from a coordinator.
#[derive(Debug, Parser)]
#[command(name = "restore", bin_name = "quartet-coordinator restore", version = chassis::VERSION)]
pub(super) struct Options {
    /// Backup file
    #[arg(long, value_name = "FILE", required_unless_present = "archive_stream")]
    from: Option<PathBuf>,
    #[command(flatten)]
    replay: ReplayOptions,
    /// Data directory to create; it must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Add exactly N to the revision, as etcd does. The result must exceed every revision issued
    /// since the backup. Implies --mark-compacted unless N is 0. Default: keep the revision and the
    /// history, and let the first write skip all revisions that may have been issued
    #[arg(long, value_name = "N")]
    bump_revision: Option<u64>,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Discard the history, so that watching clients read all keys again
    #[arg(long)]
    mark_compacted: bool,
}

#[derive(Debug, thiserror::Error)]
enum RestoreError {
    #[error("cannot read {}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error(
        "{} is a directory, not a backup; start its node and run `quartet coordinator snapshot \
         --stale FILE`",
        path.display()
    )]
    Directory { path: PathBuf },
    #[error("cannot restore {}", path.display())]
    Backup { path: PathBuf, source: BackupError },
    #[error(transparent)]
    Replay(#[from] StoreReplayError),
    #[error(transparent)]
    Target(#[from] DataDirError),
    #[error("cannot initialize {}", dir.display())]
    Import { dir: PathBuf, source: raft_node::ImportError },
    #[error(
        "{file} is a snapshot of etcd, not a coordinator backup; convert it with `quartet-coordinator \
         migrate --from {file}`",
        file = path.display()
    )]
    EtcdSnapshot { path: PathBuf },
    #[error(transparent)]
    Cluster(#[from] ClusterOptionsError),
    #[error("--bump-revision is too large: the new revision must be at most {MAX_REVISION}")]
    Bump,
    #[error("cannot start the async runtime")]
    Runtime(#[source] std::io::Error),
}

/// Returns the definition of `restore`, for the help, the man page and the completions.
pub(crate) fn command() -> clap::Command {
    Options::command()
}

pub(super) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    if let Some(path) = &options.replay.extract {
        let replayed = replay(std::io::stdin().lock(), options.replay.target())?;
        return Ok(extract(&replayed, path)?);
    }
    let Restored { store, from, time_ms } = restore(options)?;
    let reissues_revisions = (options.bump_revision == Some(0)).then(|| {
        format!(
            "with --bump-revision 0, the new cluster issues the revisions and fencing tokens after \
             {from} again. If the old cluster accepted writes after this backup, restore into a \
             new directory without that option"
        )
    });
    super::warn(reissues_revisions.into_iter().chain(options.cluster.warnings()));
    let source = match time_ms {
        Some(time_ms) => format!("an archive at {} and", archive::format_time(time_ms)),
        None => "a backup at".to_owned(),
    };
    telemetry::note!(
        "restored {} keys and {} leases from {source} revision {from}; the new cluster is at \
         revision {}\nstart it with: {}",
        store.mvcc.live_keys(),
        store.leases.len(),
        store.revision(),
        options.cluster.start_command(&options.data_dir)
    );
    Ok(())
}

struct Restored {
    store: Store,
    /// The revision of the backup.
    from: Revision,
    /// The time that the replay of an archive has reached.
    time_ms: Option<u64>,
}

/// The state to restore.
struct Source {
    store: Store,
    /// Identifies the state, and is the same for all members.
    checksum: [u8; 32],
    time_ms: Option<u64>,
}

fn read_file(path: &Path) -> Result<Source, RestoreError> {
    let file = std::fs::read(path)
        .map_err(|source| RestoreError::Unreadable { path: path.to_owned(), source })?;
    if has_bolt_header(&file) {
        return Err(RestoreError::EtcdSnapshot { path: path.to_owned() });
    }
    let store = backup::read(&file)
        .map_err(|source| RestoreError::Backup { path: path.to_owned(), source })?;
    Ok(Source { store, checksum: Sha256::digest(&file).into(), time_ms: None })
}

fn read_archive(options: &ReplayOptions) -> Result<Source, RestoreError> {
    let Replayed { store, time_ms } = replay(std::io::stdin().lock(), options.target())?;
    Ok(Source { checksum: backup::checksum(&store), store, time_ms: Some(time_ms) })
}

fn restore(options: &Options) -> Result<Restored, RestoreError> {
    let dir = &options.data_dir;
    let cluster = options.cluster.parse()?;
    if let Some(path) = options.from.clone().filter(|path| path.is_dir()) {
        return Err(RestoreError::Directory { path });
    }
    let target = RestoreTarget::prepare(dir)?;
    let Source { store: backup, checksum, time_ms } = match &options.from {
        Some(path) => read_file(path)?,
        None => read_archive(&options.replay)?,
    };
    let from = backup.revision();
    let Options { bump_revision, mark_compacted, .. } = *options;
    if bump_revision.unwrap_or(0) > MAX_REVISION.saturating_sub(from.0) {
        return Err(RestoreError::Bump);
    }
    let restore = Restore { cluster, bump_revision, mark_compacted };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let store = runtime
        .map_err(RestoreError::Runtime)?
        .block_on(restore.write(backup, &checksum, target.path()))
        .map_err(|source| RestoreError::Import { dir: dir.clone(), source })?;
    target.commit()?;
    Ok(Restored { store, from, time_ms })
}

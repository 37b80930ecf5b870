//! Migration from etcd: copies its current state into a new data directory or a backup.
//!
//! etcd's API does not return password hashes, and reads leases and users at no particular
//! revision. Its snapshot is a bbolt file with all of them at one point, so the copy is made from
//! that, and the API serves as an independent check.
//!
//! ```text
//! etcd ─▶ snapshot_file ─▶ bolt ─▶ import ─▶ destination ─▶ read back ─▶ verify ─▶ commit
//!   └──────────────────────────── inventory, Range ────────────────────────┘
//! ```
//!
//! Memory use peaks at about twice the size of the current keys and values, whatever the size of
//! etcd's history.
//!
//! **Invariant:** the destination appears only after verification, and never replaces a file.

mod bolt;
mod destination;
mod error;
mod etcd;
mod import;
mod inventory;
mod progress;
mod schema;
mod snapshot_file;
mod verify;

use std::path::PathBuf;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

pub(crate) use bolt::has_bolt_header;
pub(crate) use destination::Destination;
use destination::Staged;
use error::MigrationError;
use etcd::Etcd;
pub(crate) use etcd::{Connection, Credentials};
pub(crate) use import::ImportOptions;
use import::Imported;
use inventory::Inventory;
use progress::Progress;

use crate::store::Revision;

/// The etcd to copy.
pub(crate) enum Source {
    Live(Connection),
    /// A snapshot file. With `skip_hash_check`, it may lack a checksum.
    File {
        path: PathBuf,
        skip_hash_check: bool,
    },
}

pub(crate) struct Migration {
    pub(crate) source: Source,
    pub(crate) destination: Destination,
    pub(crate) import: ImportOptions,
    /// If true, a copy that may lack a part of the source causes a warning instead of an error.
    pub(crate) allow_incomplete: bool,
}

/// The summary of a successful migration.
pub(crate) struct Report {
    pub(crate) keys: u64,
    pub(crate) leases: usize,
    pub(crate) users: usize,
    pub(crate) roles: usize,
    pub(crate) is_auth_enabled: bool,
    pub(crate) source_revision: Revision,
    pub(crate) revision: Revision,
    pub(crate) warnings: Vec<String>,
}

/// Runs a migration and shows its progress on stderr. A termination signal aborts it.
pub(crate) fn run(migration: &Migration) -> Result<Report, MigrationError> {
    // The migration blocks this thread with file I/O, so the signals and the connection need another.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(MigrationError::Runtime)?;
    let result = runtime.block_on(async {
        let stop = cancel_on_signal().map_err(MigrationError::Runtime)?;
        let mut progress = Progress::new(stop.clone());
        let copied = stop.run_until_cancelled(Box::pin(migration.copy(&mut progress))).await;
        copied.unwrap_or(Err(MigrationError::Interrupted))
    });
    // A DNS lookup cannot be cancelled, and must not delay the exit.
    runtime.shutdown_background();
    result
}

#[expect(clippy::disallowed_methods, reason = "the tasks end with the runtime")]
fn cancel_on_signal() -> std::io::Result<CancellationToken> {
    let stop = CancellationToken::new();
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let mut signals = signal(kind)?;
        let stop = stop.clone();
        tokio::spawn(async move {
            signals.recv().await;
            stop.cancel();
        });
    }
    Ok(stop)
}

impl Migration {
    async fn copy(&self, progress: &mut Progress) -> Result<Report, MigrationError> {
        let mut staged = Staged::prepare(&self.destination)?;
        let (file, live) = match &self.source {
            Source::File { path, skip_hash_check } => {
                (snapshot_file::open(path, *skip_hash_check, progress)?, None)
            }
            Source::Live(connection) => {
                let etcd = Etcd::connect(connection).await?;
                let before = Inventory::read(&etcd).await?;
                let file = snapshot_file::download(&etcd, staged.scratch_dir(), progress).await?;
                (file, Some((etcd, before)))
            }
        };
        let Imported { store, source_revision, mut warnings, omissions } =
            import::read(file, self.import, progress)?;
        if !omissions.is_empty() && !self.allow_incomplete {
            return Err(MigrationError::Incomplete(omissions.join("; ")));
        }
        warnings.extend(omissions);
        let copy = staged.write(store, progress).await?;
        if let Some((etcd, before)) = &live {
            let changes = verify::compare(&copy, source_revision, etcd, before, progress).await?;
            if !changes.is_empty() {
                let changes = changes.join("; ");
                if !self.allow_incomplete {
                    return Err(MigrationError::SourceChanged(changes));
                }
                warnings.push(format!(
                    "etcd changed during the migration, and the copy may lack these changes: \
                     {changes}. To keep them, stop etcd's clients and migrate again"
                ));
            }
        }
        progress.finish()?;
        staged.commit()?;
        Ok(Report {
            keys: copy.mvcc.live_keys(),
            leases: copy.leases.len(),
            users: copy.auth.users().count(),
            roles: copy.auth.roles().count(),
            is_auth_enabled: copy.auth.is_enabled(),
            source_revision,
            revision: copy.revision(),
            warnings,
        })
    }
}

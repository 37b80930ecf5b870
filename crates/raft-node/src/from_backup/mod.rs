//! Initializes a data directory from a backup.
//!
//! A standalone node gets its snapshot and log directly. For a cluster, the restore is *staged*:
//! each directory holds the snapshot and the names and peer URLs of all initial members, but no
//! log, because the other node IDs are not known yet. At the first start the members bootstrap, and
//! each initializes the group with the same snapshot and membership.

mod import;
mod share;
mod timed_id;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, HardState, Index, Membership, Term};
use serde::{Deserialize, Serialize};
use storage::internal::{file_system, replace_file};
use storage::snapshot::{Snapshot, SnapshotStore};
use storage::{Wal, Write};

use crate::error::OpenError;
use crate::snapshots::SnapshotFile;

use crate::identity::{self, Identity};
use crate::membership::MemberInfo;
pub use import::Importer;
pub(crate) use import::submit;
pub use share::{CompleteShares, ShareCompletion};
pub use timed_id::{assign_timed_id, time_of_id};

/// The position of an initial snapshot: the first entry of the first term.
const FIRST: (Index, Term) = (Index(1), Term(1));
/// Holds a staged restore until the group is initialized.
pub(crate) const STAGING_DIR: &str = "seed";
/// Written last, so it marks the staged restore as complete.
pub(crate) const MANIFEST: &str = "founders.json";
/// Maximum size of the member list in bytes.
const MANIFEST_MAX: usize = 1 << 20;

/// Failure to initialize a group from a snapshot. The partly written directory cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The WAL cannot be opened.
    #[error(transparent)]
    Wal(#[from] storage::OpenError),
    /// The snapshot cannot be written or read.
    #[error(transparent)]
    Snapshot(#[from] storage::snapshot::SnapshotError),
    /// The node ID cannot be stored.
    #[error(transparent)]
    Identity(#[from] OpenError),
    /// The list of initial members cannot be written or read.
    #[error("cannot access {}", path.display())]
    Founders {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The WAL rejected a write.
    #[error("the log in the new data directory rejected a write")]
    Submit(#[from] storage::SubmitError),
    /// A WAL write or fsync failed.
    #[error("cannot write the log in the new data directory")]
    Write(#[source] Arc<storage::WriteError>),
}

/// Adapts a restored snapshot to the members that start from it. It must be deterministic, because
/// every member computes it.
pub type PrepareSnapshot = fn(Bytes, &Membership) -> Bytes;

/// The manifest of a staged restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedRestore {
    /// This node's member name.
    pub name: String,
    /// Peer URL of each initial member by name, including this node.
    #[doc(alias = "initial_peers")]
    pub founders: BTreeMap<String, String>,
    /// Checksum and length of the snapshot, equal on all initial members.
    pub digest: String,
}

/// Initializes an empty data directory so that `group` starts from `snapshot`, with this node as
/// its only member. The result is durable on return.
///
/// # Errors
///
/// Fails if the directory is in use or cannot be written.
pub async fn restore_standalone(
    data_dir: &Path,
    group: GroupId,
    snapshot: Bytes,
) -> Result<(), ImportError> {
    let file_system = file_system();
    let (wal, _recovery) =
        Wal::open(file_system.clone(), &data_dir.join("wal"), storage::Config::default())?;
    let snapshots = SnapshotStore::open(file_system, &data_dir.join("snapshots"))?;
    let Identity { node, .. } = identity::load_or_generate(data_dir)?;
    let membership = Membership::of([(node, MemberInfo::default().encode())]);
    write_initial_state(&wal, &snapshots, group, membership, snapshot).await
}

/// Stages `snapshot` in the empty data directory of member `name`, one of `initial_peers` (peer URL
/// by name). The result is durable on return.
///
/// # Errors
///
/// Fails if the directory cannot be written.
pub fn stage_restore(
    data_dir: &Path,
    group: GroupId,
    name: String,
    initial_peers: BTreeMap<String, String>,
    snapshot: Bytes,
) -> Result<(), ImportError> {
    let dir = data_dir.join(STAGING_DIR);
    let (index, term) = FIRST;
    let path = dir.join(MANIFEST);
    let failed = |source| ImportError::Founders { path: path.clone(), source };
    file_system().create_dir_all(data_dir).map_err(failed)?;
    identity::load_or_generate(data_dir)?;
    let digest = format!("{:08x}-{}", checksum::crc32c(&snapshot), snapshot.len());
    let store = SnapshotStore::open(file_system(), &dir)?;
    store.save(group, &Snapshot { index, term, bytes: snapshot })?;
    let staged = StagedRestore { name, founders: initial_peers, digest };
    let bytes = serde_json::to_vec(&staged).expect("serializing the initial members cannot fail");
    replace_file(&path, &bytes).map_err(failed)?;
    file_system().sync_dir(data_dir).map_err(failed)
}

/// Reads back the snapshot that [`restore_standalone`] or [`stage_restore`] wrote, before the
/// directory's first start. Returns `None` if it is missing or malformed.
///
/// # Errors
///
/// Fails if the snapshot file cannot be read or is corrupt.
pub fn read_restored(data_dir: &Path, group: GroupId) -> Result<Option<Bytes>, ImportError> {
    let is_staged = StagedRestore::of(data_dir)?.is_some();
    let dir = data_dir.join(if is_staged { STAGING_DIR } else { "snapshots" });
    let snapshot = SnapshotStore::open(file_system(), &dir)?.load(group)?;
    let bytes = snapshot.map(|snapshot| snapshot.bytes);
    Ok(if is_staged { bytes } else { bytes.and_then(SnapshotFile::without_header) })
}

impl StagedRestore {
    /// Reads the staged restore of a data directory. Returns `None` if there is none, or if the
    /// group has been initialized.
    ///
    /// # Errors
    ///
    /// Fails if the manifest cannot be read.
    pub fn of(data_dir: &Path) -> Result<Option<Self>, ImportError> {
        let path = data_dir.join(STAGING_DIR).join(MANIFEST);
        let failed = |source| ImportError::Founders { path: path.clone(), source };
        let read = || {
            let file = file_system().open(&path)?;
            let mut bytes = vec![0; usize::try_from(file.size()?).unwrap_or(0).min(MANIFEST_MAX)];
            file.read_at(&mut bytes, 0)?;
            Ok(serde_json::from_slice(&bytes)?)
        };
        match read() {
            Err(error) if std::io::Error::kind(&error) == std::io::ErrorKind::NotFound => Ok(None),
            staged => staged.map(Some).map_err(failed),
        }
    }
}

pub(crate) async fn write_initial_state(
    wal: &Wal,
    snapshots: &SnapshotStore,
    group: GroupId,
    members: Membership,
    snapshot: Bytes,
) -> Result<(), ImportError> {
    let (index, term) = FIRST;
    snapshots.save_with(group, FIRST, |file| {
        SnapshotFile::write_header(&members, file)?;
        file.write_all(&snapshot)
    })?;
    let hard_state = HardState { term, commit: index, ..HardState::default() };
    let token = wal.submit(vec![
        Write::reset(group, index.next(), term),
        Write::HardState { group, hard_state },
    ])?;
    wal.wait_durable(token).await.map_err(ImportError::Write)
}

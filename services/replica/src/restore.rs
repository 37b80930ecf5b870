//! Creates a data directory from the output of `GET /v1/snapshot`.
//!
//! Keys keep their versions and expiry times, so conditional writes that clients have prepared
//! still work. The history is a new one: see [`first_position`]. Members with data of the old
//! history are rejected, and session tokens of writes that the snapshot lacks fail with
//! `history-lost`.

use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use chassis::StartError;
use chassis::clock::Clock;
use replication::command::{Record, Space};
use replication::{Epoch, Epochs, Hash, Head, Index, Position};
use storage::data_dir::DataDirError;
use storage::{FileSystem as _, RealFileSystem, Wal};

use crate::config::restore_options::RestoreOptions;
use crate::data_dir::unowned_manifest;
use crate::driver::claim_key;
use crate::encoding::from_wire;
use crate::encoding::snapshot::{GroupContents, SnapshotError, SnapshotHeader, SnapshotReader};
use crate::log::{GROUP, nonce};
use crate::store::elements;
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::Generations;
use crate::store::engine::{Applied, Engine as _, EngineError};
use crate::store::repair::CollectionRepair;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("cannot {action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the snapshot has no group `{group}`; it contains: {present}")]
    NoGroup { group: String, present: String },
    #[error("group `{0}` cannot name a directory; restore each group with --group")]
    GroupName(String),
    #[error(
        "the snapshot's collection {0:?} does not have the elements that its header describes; \
         restore an unedited snapshot, or take a new one"
    )]
    Collection(String),
    #[error("cannot write the restored keys")]
    Engine(#[from] EngineError),
    #[error("cannot create the WAL")]
    Log(#[source] Box<dyn std::error::Error + Send + Sync>),
}

pub(crate) struct Restored {
    pub(crate) group: String,
    pub(crate) count: u64,
    pub(crate) from: Position,
    /// The time that the replay of an archive has reached.
    pub(crate) time_ms: Option<u64>,
    pub(crate) data_dir: PathBuf,
    pub(crate) is_shard: bool,
}

/// Returns the subdirectory of `dir` for `group`, or `dir` itself without a group.
pub(crate) fn group_dir(dir: &Path, group: Option<&String>) -> Result<PathBuf, RestoreError> {
    match group {
        Some(group) if group.is_empty() || group.starts_with('.') || group.contains('/') => {
            Err(RestoreError::GroupName(group.clone()))
        }
        Some(group) => Ok(dir.join(group)),
        None => Ok(dir.to_owned()),
    }
}

/// Loads the selected groups into `staging`. The other groups in the file are only verified.
pub(crate) fn restore_snapshot(
    path: &Path,
    options: &RestoreOptions,
    staging: &Path,
) -> Result<Vec<Restored>, RestoreError> {
    let file = File::open(path).map_err(io_error("read", path))?;
    let (mut reader, headers) = SnapshotReader::open(BufReader::new(file))?;
    let names: Vec<_> = headers.iter().map(|header| &*header.group).collect();
    if let Some(group) = options.group.clone().filter(|group| !names.contains(&&**group)) {
        return Err(RestoreError::NoGroup { group, present: names.join(", ") });
    }
    let mut restored = Vec::new();
    for header in &headers {
        let group = header.group.clone();
        if options.group.as_ref().is_some_and(|selected| *selected != group) {
            reader.read_group(header, |_| Ok::<(), SnapshotError>(()))?;
            continue;
        }
        let subdirectory = (reader.has_manifest() && options.group.is_none()).then_some(&group);
        let staging = group_dir(staging, subdirectory)?;
        let data_dir = group_dir(&options.data_dir, subdirectory)?;
        let GroupContents { count, claim } = load_group(&mut reader, header, &staging)?;
        let is_shard = claim.is_some_and(|claim| count > 0 || !claim.is_inferred);
        let from = from_wire(header.position);
        restored.push(Restored { group, count, from, time_ms: None, data_dir, is_shard });
    }
    reader.finish()?;
    Ok(restored)
}

fn load_group(
    reader: &mut SnapshotReader<BufReader<File>>,
    header: &SnapshotHeader,
    dir: &Path,
) -> Result<GroupContents, RestoreError> {
    RealFileSystem.create_dir_all(dir).map_err(io_error("create", dir))?;
    let cache_bytes = crate::config::Store::default().cache_bytes;
    let (_, store) = Generations::open(dir.join("state"), &header.group, cache_bytes)?;
    let contents =
        reader.read_group(header, |chunk| store.load(chunk).map_err(RestoreError::from))?;
    check_collections(&store)?;
    let version = from_wire(header.position);
    if let Some(claim) = &contents.claim {
        let value = serde_json::to_vec(claim).expect("a claim is always serializable").into();
        let record = Record { version, expires_at_ms: None, content_type: None, value };
        store.load(vec![(claim_key(), record)])?;
    }
    start_history(&store, dir, version, header.epochs.as_ref())?;
    Ok(contents)
}

/// Reads every large collection. The checksum of a snapshot is optional, and anyone can compute it.
fn check_collections(store: &Store) -> Result<(), RestoreError> {
    if !elements::are_stored_in(store)? {
        return Ok(());
    }
    let snapshot = store.snapshot()?;
    let repair = CollectionRepair::new();
    for found in elements::with_prefix(&*snapshot, Space::User.key(b"")) {
        let (key, record) = found?;
        if redis::elements::is_header(&record) && !repair.is_intact(&*snapshot, &key)? {
            return Err(RestoreError::Collection(String::from_utf8_lossy(&key[1..]).into_owned()));
        }
    }
    Ok(())
}

/// Makes the loaded records the state after the first entry of a new, unique history.
pub(crate) fn start_history(
    store: &Store,
    dir: &Path,
    from: Position,
    earlier: Option<&Epochs>,
) -> Result<(), RestoreError> {
    let position = first_position(from);
    let epochs = earlier.and_then(|earlier| earlier.continued(from, position));
    let hash = Hash(nonce());
    let epochs = epochs.unwrap_or_else(|| Epochs::restored(from, position));
    store.loaded(Applied { head: Head { position, hash }, history: Some(hash), epochs })?;
    if elements::are_stored_in(store)? {
        unowned_manifest().store(dir)?;
    }
    let (wal, _) =
        Wal::open(Arc::new(RealFileSystem), &dir.join("log"), storage::Config::default())
            .map_err(|error| RestoreError::Log(StartError::from_error(error).into()))?;
    let epoch = consensus::Term(position.epoch.0);
    let reset = storage::Write::reset(GROUP, position.index.next(), epoch);
    let token = wal.submit(vec![reset]).map_err(|error| RestoreError::Log(error.into()))?;
    let mut durable = wal.durable();
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    let runtime = runtime.map_err(|error| RestoreError::Log(error.into()))?;
    let done = runtime.block_on(
        durable.wait_for(|progress| progress.token >= token || progress.failed.is_some()),
    );
    match done.map(|done| done.failed.clone()) {
        Ok(None) => Ok(()),
        Ok(Some(error)) => Err(RestoreError::Log(error.into())),
        Err(closed) => Err(RestoreError::Log(closed.into())),
    }
}

/// The position at which the restored history starts.
///
/// The epoch is the Unix time in seconds. A group uses one epoch per start or change of its primary,
/// so this is later than any epoch of the lost history. The index skips a random distance: versions
/// then differ from those of another restore of the same snapshot even if the wall clock is wrong.
fn first_position(snapshot: Position) -> Position {
    /// In a sharded store an epoch has 32 bits, and later epochs must still fit.
    const EPOCH_MAX: u64 = 0xf000_0000;
    let now_ms = Clock::system().unix_ms();
    #[expect(clippy::disallowed_methods, reason = "the next restore must see a later second")]
    std::thread::sleep(Duration::from_millis(1000 - now_ms % 1000));
    Position {
        epoch: snapshot.epoch.next().max(Epoch((now_ms / 1000).min(EPOCH_MAX))),
        index: Index(snapshot.index.0 + rand::random_range(1_u64 << 32..1 << 40)),
    }
}

fn io_error(action: &'static str, path: &Path) -> impl Fn(std::io::Error) -> RestoreError {
    let path = path.to_owned();
    move |source| RestoreError::Io { action, path: path.clone(), source }
}

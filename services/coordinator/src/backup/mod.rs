//! Backups: one file with the whole store at one revision.
//!
//! Layout: the 8 bytes `QTCOORD1`, the output of [`Store::encode`], optional zero bytes of padding,
//! and the 32-byte SHA-256 of all that. Every release ignores the padding. `GET /v1/snapshot` and
//! etcd's Snapshot method stream the file, and `restore` reads it.
//!
//! A backup is encoded in chunks from a clone of the store, so a slow client blocks no writes and
//! the node needs no second copy in memory.
//!
//! **Invariant:** an interrupted backup never looks complete, because it lacks the checksum.

pub(crate) mod archive;
pub(crate) mod restore;
pub(crate) mod salvage;
pub(crate) mod source;

use std::io::{self, Write};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinError;

use crate::error::Failure;
use crate::store::{Revision, Snapshot, SnapshotEncoder, SnapshotError, Store};

pub(crate) const MAGIC: &[u8; 8] = b"QTCOORD1";
pub(crate) const CHECKSUM_BYTES: usize = 32;
/// etcdctl recognizes the checksum of a snapshot only if it starts at a multiple of this.
pub(crate) const ALIGNMENT_BYTES: u64 = 512;
const CHUNK_BYTES: usize = 32 << 10;
/// The amount that one blocking call encodes.
const STEP_BYTES: usize = 8 * CHUNK_BYTES;
/// Maximum concurrent backups per node.
const MAX_BACKUPS: usize = 4;

/// The bytes between the store and the checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Padding {
    None,
    /// Zeros up to a multiple of [`ALIGNMENT_BYTES`].
    Aligned,
}

pub(crate) struct Backup {
    pub(crate) revision: Revision,
    pub(crate) checksum: [u8; CHECKSUM_BYTES],
    /// Bytes before the checksum.
    len: u64,
    store: Snapshot,
    permit: OwnedSemaphorePermit,
}

/// Limits concurrent backups. Each holds a copy-on-write clone of the store.
#[derive(Clone, Debug)]
pub(crate) struct Backups(Arc<Semaphore>);

impl Backups {
    pub(crate) fn admit(&self) -> Result<OwnedSemaphorePermit, BackupStartError> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_full| BackupStartError::TooMany)
    }
}

impl Default for Backups {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_BACKUPS)))
    }
}

/// The reason why a backup could not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupStartError {
    #[error("this node is already streaming {MAX_BACKUPS} backups; retry when one has finished")]
    TooMany,
    #[error("cannot compute the size and checksum of the backup")]
    Failed(#[from] JoinError),
    #[error(
        "this node cannot confirm with a quorum that it is caught up; take the backup from another \
         node, or request this node's possibly outdated state with stale=true (--stale)"
    )]
    NotCaughtUp,
    #[error(
        "this node has no data and cannot reach a quorum, so its backup would be empty even with \
         stale=true; take the backup from another node"
    )]
    NoData,
    #[error("cannot read the log for a stale backup")]
    Log(#[from] raft_node::ReadError),
    #[error(transparent)]
    Coordinator(#[from] Failure),
}

pub(crate) struct Chunk {
    pub(crate) bytes: Bytes,
    /// Bytes that follow this chunk, excluding the checksum.
    pub(crate) remaining: u64,
}

/// Aborts a stream, so that the client cannot mistake it for a complete backup.
#[derive(Debug, thiserror::Error)]
#[error("the backup stream was interrupted")]
pub(crate) struct Interrupted;

/// The reason why a file is not a usable backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the file is not a coordinator backup")]
    Foreign,
    #[error("checksum mismatch: the file is corrupt or incomplete; use another backup")]
    Checksum,
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

impl Backup {
    /// Starts a backup. A first pass computes the length and checksum for the response headers.
    pub(crate) async fn start(
        backups: &Backups,
        store: Snapshot,
        padding: Padding,
    ) -> Result<Self, BackupStartError> {
        let permit = backups.admit()?;
        let measured = Snapshot::clone(&store);
        // The task holds the permit, so it stays in use even if the request is cancelled.
        let measured = runtime::spawn_blocking("measure_backup", move || {
            (measure(&measured, padding), permit)
        })
        .await?;
        let (Measurement { len, checksum }, permit) = measured;
        Ok(Self { revision: store.revision(), checksum, len, store, permit })
    }

    /// Returns the length of the file, including the checksum.
    pub(crate) const fn len(&self) -> u64 {
        self.len + CHECKSUM_BYTES as u64
    }

    /// Streams the file. The last chunk is the checksum.
    pub(crate) fn chunks(self) -> impl Stream<Item = Result<Chunk, Interrupted>> + Send {
        let Self { checksum, len, store, permit, .. } = self;
        let encoder = Some(SnapshotEncoder::new(store));
        let body = Body { encoder, encoded: Bytes::from_static(MAGIC), remaining: len };
        stream::unfold(Some((body, permit)), move |state| async move {
            let (mut body, permit) = state?;
            if body.encoder.is_some() && body.encoded.len() < CHUNK_BYTES {
                match runtime::spawn_blocking("encode_backup", move || body.encode_step()).await {
                    Ok(extended) => body = extended,
                    Err(_panic) => return Some((Err(Interrupted), None)),
                }
            }
            if body.encoded.is_empty() {
                let bytes = Bytes::copy_from_slice(&checksum);
                return Some((Ok(Chunk { bytes, remaining: 0 }), None));
            }
            Some((Ok(body.take_chunk()), Some((body, permit))))
        })
    }
}

/// The unsent part of a backup, without the checksum.
struct Body {
    /// `None` once everything is encoded, which releases the store.
    encoder: Option<SnapshotEncoder>,
    encoded: Bytes,
    /// Unsent bytes, including those in `encoded`.
    remaining: u64,
}

impl Body {
    /// Extends `encoded` to [`STEP_BYTES`], or to the end of the padding.
    fn encode_step(mut self) -> Self {
        let Some(encoder) = self.encoder.take() else { return self };
        let mut buffer = Vec::with_capacity(STEP_BYTES + CHUNK_BYTES);
        buffer.extend_from_slice(&self.encoded);
        self.encoder = encoder.fill(&mut buffer, STEP_BYTES);
        if self.encoder.is_none() {
            buffer.resize(self.remaining as usize, 0);
        }
        Self { encoded: buffer.into(), ..self }
    }

    fn take_chunk(&mut self) -> Chunk {
        let bytes = self.encoded.split_to(self.encoded.len().min(CHUNK_BYTES));
        self.remaining -= bytes.len() as u64;
        Chunk { bytes, remaining: self.remaining }
    }
}

/// Passes everything before the checksum to `sink`.
fn write<E>(
    store: &Store,
    padding: Padding,
    mut sink: impl FnMut(&[u8]) -> Result<(), E>,
) -> Result<(), E> {
    sink(MAGIC)?;
    let mut len = MAGIC.len() as u64;
    store.encode_to(|bytes| {
        len += bytes.len() as u64;
        sink(bytes)
    })?;
    match padding {
        Padding::None => Ok(()),
        Padding::Aligned => sink(&vec![0; (len.next_multiple_of(ALIGNMENT_BYTES) - len) as usize]),
    }
}

/// Writes a whole backup without padding, and returns its checksum.
pub(crate) fn write_file(store: &Store, mut file: impl Write) -> io::Result<[u8; CHECKSUM_BYTES]> {
    let checksum = checksum(store);
    write(store, Padding::None, |bytes| file.write_all(bytes))?;
    file.write_all(&checksum)?;
    file.flush()?;
    Ok(checksum)
}

/// Returns the checksum of the store's backup without padding.
pub(crate) fn checksum(store: &Store) -> [u8; CHECKSUM_BYTES] {
    measure(store, Padding::None).checksum
}

/// The length and the checksum of everything in a backup that precedes the checksum.
struct Measurement {
    len: u64,
    checksum: [u8; CHECKSUM_BYTES],
}

fn measure(store: &Store, padding: Padding) -> Measurement {
    let mut len = 0;
    let mut hash = Sha256::new();
    let Ok(()) = write(store, padding, |bytes| {
        len += bytes.len() as u64;
        hash.update(bytes);
        Ok::<_, std::convert::Infallible>(())
    });
    Measurement { len, checksum: hash.finalize().into() }
}

/// Verifies the checksum of a backup file and decodes the store.
pub fn read(file: &[u8]) -> Result<Store, BackupError> {
    if !file.starts_with(MAGIC) {
        return Err(BackupError::Foreign);
    }
    let body = file.len().checked_sub(CHECKSUM_BYTES).filter(|at| *at >= MAGIC.len());
    let (body, checksum) = file.split_at(body.ok_or(BackupError::Checksum)?);
    if Sha256::digest(body)[..] != *checksum {
        return Err(BackupError::Checksum);
    }
    Ok(Store::decode(&body[MAGIC.len()..])?)
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;

    use super::*;
    use crate::store::{Command, LeaseId, Op, Put, Stamp, Txn};

    fn store(keys: usize) -> Store {
        let mut store = Store::default();
        for at in 0..keys {
            let key = format!("key {at}").into();
            let value = Some(vec![7; 1000].into());
            let put = Put { key, value, lease: Some(LeaseId::NONE), previous: false };
            let stamp = Stamp { now_ms: 5, quota_bytes: u64::MAX };
            store.apply(stamp, Command::Txn(Txn::always(Op::Put(put))));
        }
        store
    }

    async fn file(store: &Store, padding: Padding) -> Vec<u8> {
        let backup =
            Backup::start(&Backups::default(), Arc::new(store.clone()), padding).await.unwrap();
        let len = backup.len();
        let mut file = Vec::new();
        let mut chunks = std::pin::pin!(backup.chunks());
        while let Some(chunk) = chunks.next().await {
            let chunk = chunk.unwrap();
            assert!(chunk.bytes.len() <= CHUNK_BYTES);
            file.extend_from_slice(&chunk.bytes);
            let left = len - file.len() as u64;
            assert_eq!(chunk.remaining, left.saturating_sub(CHECKSUM_BYTES as u64));
        }
        assert_eq!(file.len() as u64, len);
        file
    }

    #[tokio::test]
    async fn concurrent_backups_are_limited() {
        let permits = Backups::default();
        let store = Snapshot::default();
        let mut open = Vec::new();
        for _ in 0..MAX_BACKUPS {
            open.push(Box::pin(
                Backup::start(&permits, store.clone(), Padding::None).await.unwrap().chunks(),
            ));
        }
        let rejected = Backup::start(&permits, store.clone(), Padding::None).await.err();
        assert!(matches!(rejected, Some(BackupStartError::TooMany)));
        open.pop();
        assert!(Backup::start(&permits, store, Padding::None).await.is_ok());
    }

    #[tokio::test]
    async fn backup_round_trips_store() {
        for keys in [0, 1, 32, 100, 600] {
            let store = store(keys);
            let plain = file(&store, Padding::None).await;
            let padded = file(&store, Padding::Aligned).await;
            assert_eq!(plain.len(), MAGIC.len() + store.encode().len() + CHECKSUM_BYTES);
            assert_eq!(padded.len() % 512, 32);
            for file in [plain, padded] {
                assert_eq!(read(&file).unwrap().encode(), store.encode());
            }
        }
    }

    /// `etcdctl snapshot save` wrote the fixture. The coordinator was migrated from the etcd 3.7
    /// fixture, so its users have bcrypt hashes.
    #[test]
    fn padded_backup_fixture_is_readable() {
        let fixture = include_bytes!("../../tests/fixtures/backup-padded.bin");
        let store = read(fixture).unwrap();
        assert_eq!((fixture.len() % 512, store.mvcc.live_keys()), (32, 44));
        let hash = store.auth.user("alice").unwrap().password.as_ref().unwrap();
        assert!(hash.is_bcrypt() && crate::authn::is_password(hash, "alice-password"));
    }

    #[tokio::test]
    async fn corrupt_backup_is_rejected() {
        let file = file(&store(3), Padding::Aligned).await;
        for at in [0, 8, 100, file.len() - 33, file.len() - 1] {
            let mut corrupt = file.clone();
            corrupt[at] ^= 1;
            assert!(read(&corrupt).is_err(), "byte {at}");
        }
        for len in [0, 7, 8, 39, file.len() - 1] {
            assert!(read(&file[..len]).is_err(), "{len} bytes");
        }
    }
}

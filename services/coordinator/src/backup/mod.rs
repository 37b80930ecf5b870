//! Backups: one file with the whole store at one revision.
//!
//! Layout: the 8 bytes `QTCOORD1`, the output of [`Store::encode`], and the 32-byte SHA-256 of
//! both. `GET /v1/snapshot` and `/v3/maintenance/snapshot` stream the file, and `restore` reads it.
//!
//! A backup is encoded in chunks from a clone of the store, so a slow client blocks no writes and
//! the node needs no second copy in memory.
//!
//! **Invariant:** an interrupted backup never looks complete, because it lacks the checksum.

pub(crate) mod source;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, stream};
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinError;

use crate::error::Failure;
use crate::store::{Revision, Snapshot, SnapshotError, Store};

const MAGIC: &[u8; 8] = b"QTCOORD1";
const CHECKSUM_BYTES: usize = 32;
const CHUNK_BYTES: usize = 32 << 10;
/// Chunks buffered for the client.
const MAX_BUFFERED_CHUNKS: usize = 4;
/// Maximum concurrent backups per node.
const MAX_BACKUPS: usize = 4;

pub(crate) struct Backup {
    pub(crate) revision: Revision,
    pub(crate) checksum: [u8; CHECKSUM_BYTES],
    /// Bytes before the checksum.
    len: u64,
    chunks: mpsc::Receiver<Bytes>,
    permit: OwnedSemaphorePermit,
}

/// Limits concurrent backups. Each occupies a thread and a copy-on-write clone of the store.
#[derive(Clone, Debug)]
pub(crate) struct Backups(Arc<Semaphore>);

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
        Backups(permits): &Backups,
        store: Snapshot,
    ) -> Result<Self, BackupStartError> {
        let permit =
            Arc::clone(permits).try_acquire_owned().map_err(|_full| BackupStartError::TooMany)?;
        let measured = Snapshot::clone(&store);
        // The task holds the permit, so it stays in use even if the request is cancelled.
        let measured = tokio::task::spawn_blocking(move || (measure(&measured), permit)).await?;
        let ((len, checksum), permit) = measured;
        let (sender, chunks) = mpsc::channel(MAX_BUFFERED_CHUNKS);
        let revision = store.revision();
        tokio::task::spawn_blocking(move || send(&store, &sender));
        Ok(Self { revision, checksum, len, chunks, permit })
    }

    /// Returns the length of the file, including the checksum.
    pub(crate) const fn len(&self) -> u64 {
        self.len + CHECKSUM_BYTES as u64
    }

    /// Streams the file. The last chunk is the checksum.
    pub(crate) fn chunks(self) -> impl Stream<Item = Result<Chunk, Interrupted>> + Send {
        let Self { checksum, len, chunks, permit, .. } = self;
        stream::unfold(Some((chunks, len, permit)), move |state| async move {
            let (mut chunks, left, permit) = state?;
            match chunks.recv().await {
                Some(bytes) => {
                    let remaining = left - bytes.len() as u64;
                    Some((Ok(Chunk { bytes, remaining }), Some((chunks, remaining, permit))))
                }
                None if left == 0 => {
                    let bytes = Bytes::copy_from_slice(&checksum);
                    Some((Ok(Chunk { bytes, remaining: 0 }), None))
                }
                None => Some((Err(Interrupted), None)),
            }
        })
    }
}

fn write<E>(store: &Store, mut sink: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
    sink(MAGIC)?;
    store.encode_to(sink)
}

fn measure(store: &Store) -> (u64, [u8; CHECKSUM_BYTES]) {
    let (mut len, mut hash) = (0, Sha256::new());
    let Ok(()) = write(store, |bytes| {
        len += bytes.len() as u64;
        hash.update(bytes);
        Ok::<_, std::convert::Infallible>(())
    });
    (len, hash.finalize().into())
}

fn send(store: &Store, sender: &mpsc::Sender<Bytes>) {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let outcome = write(store, |mut bytes| {
        while chunk.len() + bytes.len() >= CHUNK_BYTES {
            let (head, tail) = bytes.split_at(CHUNK_BYTES - chunk.len());
            chunk.extend_from_slice(head);
            bytes = tail;
            let full = std::mem::replace(&mut chunk, Vec::with_capacity(CHUNK_BYTES));
            // Fails if the client has disconnected.
            sender.blocking_send(full.into())?;
        }
        chunk.extend_from_slice(bytes);
        Ok::<_, mpsc::error::SendError<Bytes>>(())
    });
    if outcome.is_ok() && !chunk.is_empty() {
        let _disconnected = sender.blocking_send(chunk.into());
    }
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
            let (key, value) = (format!("key {at}").into(), Some(vec![7; 1000].into()));
            let put = Put { key, value, lease: Some(LeaseId::NONE), previous: false };
            let stamp = Stamp { now_ms: 5, quota_bytes: u64::MAX };
            store.apply(stamp, Command::Txn(Txn::always(Op::Put(put))));
        }
        store
    }

    async fn file(store: &Store) -> Vec<u8> {
        let backup = Backup::start(&Backups::default(), Arc::new(store.clone())).await.unwrap();
        let (len, mut file) = (backup.len(), Vec::new());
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
        let (permits, store) = (Backups::default(), Snapshot::default());
        let mut open = Vec::new();
        for _ in 0..MAX_BACKUPS {
            open.push(Box::pin(Backup::start(&permits, store.clone()).await.unwrap().chunks()));
        }
        let rejected = Backup::start(&permits, store.clone()).await.err();
        assert!(matches!(rejected, Some(BackupStartError::TooMany)));
        open.pop();
        assert!(Backup::start(&permits, store).await.is_ok());
    }

    #[tokio::test]
    async fn backup_round_trips_store() {
        for keys in [0, 1, 32, 100] {
            let store = store(keys);
            let read = read(&file(&store).await).unwrap();
            assert_eq!(read.encode(), store.encode());
        }
    }

    #[tokio::test]
    async fn corrupt_backup_is_rejected() {
        let file = file(&store(3)).await;
        for at in [0, 8, 100, file.len() - 1] {
            let mut corrupt = file.clone();
            corrupt[at] ^= 1;
            assert!(read(&corrupt).is_err(), "byte {at}");
        }
        for len in [0, 7, 8, 39, file.len() - 1] {
            assert!(read(&file[..len]).is_err(), "{len} bytes");
        }
    }
}

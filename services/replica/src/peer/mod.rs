//! Peer transport: connections, frames, member RPC and snapshot transfer.

pub(crate) mod connect;
pub(crate) mod copy;
pub(crate) mod fetch;
pub(crate) mod install;

mod pause;
mod process;
pub(crate) mod report;
pub(crate) mod rpc;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt as _};
use replication::wire::{self, InvalidFrame};
use replication::{Hash, Head, Index};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::{Sleep, sleep};

use crate::log::Log;
use crate::view::View;

pub(crate) use connect::{PeerConnector, is_refused};
pub(crate) use process::Process;

pub(crate) type Result<T, E = PeerError> = std::result::Result<T, E>;

/// Path of the replication stream on the peer listener.
pub(crate) const STREAM: &str = "/peer/v1/stream";

/// Payload bytes per frame. A larger entry or record gets a frame of its own.
pub(crate) const FRAME_BYTES: usize = 512 * 1024;
/// Maximum size of a frame of a snapshot or a slot export. One record can be as large as a write.
const RECORDS_FRAME_MAX: usize = (2 << 30) + wire::FRAME_MAX;
/// Capacity of a connection's outbound queue, in frames.
pub(crate) const OUTBOUND_MAX: usize = 8;
/// Timeout for connecting and for each step of a handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a peer connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("cannot connect to the peer")]
    Connect(#[from] client::peer::DialError),
    #[error("the HTTP exchange with the peer failed")]
    Http(#[from] hyper::Error),
    #[error("the peer connection was interrupted")]
    Broken(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the peer responded with {0}")]
    Status(http::StatusCode),
    #[error("the peer sent an invalid frame")]
    Frame(#[from] InvalidFrame),
    #[error("the peer sent an unexpected message")]
    Unexpected,
    #[error("the peer connection timed out")]
    Timeout,
    #[error("the peer closed the connection")]
    Closed,
    #[error("timed out waiting for the local disk")]
    SlowDisk,
    #[error("cannot read the local log")]
    Log(#[from] crate::log::LogError),
    #[error("the storage engine failed")]
    Engine(#[from] crate::store::engine::EngineError),
    #[error(
        "the snapshot's records do not match its digest; find the corrupt node with `quartet \
         replica verify --count`"
    )]
    Digest,
    #[error("the peer rejected the snapshot request: {0}")]
    Refused(replication::handshake::Refusal),
    #[error(
        "the peer runs a release before 0.3.0, which cannot replicate the large collections and \
         streams of this group; upgrade it"
    )]
    OutdatedPeer,
    #[error(
        "the peer's release cannot read the next log entry, so it needs a snapshot; upgrade it"
    )]
    FormatUnsupported,
    #[error("this node is quarantined and does not send snapshots")]
    Quarantined,
    #[error("the peer's snapshot does not belong to this node's history")]
    ForeignHistory,
    #[error("this node cannot follow a primary yet")]
    NotReady(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("replication has stopped on this node")]
    Stopped,
}

/// Returns the history hash at `index`, which must not be beyond the head; `None` if it is
/// compacted.
///
/// The WAL returns only durable entries, so this waits for the fsync. Mistaking an in-flight entry
/// for a compacted one would make the replica drop entries that it has acknowledged.
pub(crate) async fn hash_at(
    log: &Log,
    view: &watch::Receiver<Arc<View>>,
    index: Index,
    applied: Head,
) -> Result<Option<Hash>> {
    let mut view = view.clone();
    let durable = view.wait_for(|view| index <= view.visible.index);
    let durable = tokio::time::timeout(HANDSHAKE_TIMEOUT, durable).await;
    durable.map_err(|_elapsed| PeerError::SlowDisk)?.map_err(|_closed| PeerError::Stopped)?;
    Ok(log.hash_at(index, applied).await?)
}

/// An HTTP request or response body.
pub(crate) trait ByteStream: Stream<Item = Result<Bytes>> + Unpin + Send {}

impl<S: Stream<Item = Result<Bytes>> + Unpin + Send> ByteStream for S {}

/// Like [`wire::decode`], up to [`RECORDS_FRAME_MAX`]. The buffer grows only as a large frame arrives.
pub(crate) fn decode_records<M: DeserializeOwned>(
    buffer: &mut BytesMut,
) -> Result<Option<M>, InvalidFrame> {
    match wire::decode(buffer) {
        Err(InvalidFrame::TooLong(length)) if length <= RECORDS_FRAME_MAX => {
            let end = size_of::<u32>() + length;
            let Some(body) = buffer.get(size_of::<u32>()..end) else { return Ok(None) };
            let message = postcard::from_bytes(body).map_err(InvalidFrame::Malformed)?;
            // The stream must not keep the large allocation.
            *buffer = BytesMut::from(&buffer[end..]);
            Ok(Some(message))
        }
        decoded => decoded,
    }
}

/// Cuts a frame into pieces, so that a queue with few places holds few large frames.
pub(crate) fn pieces(frame: &Bytes) -> Vec<Bytes> {
    frame.chunks(2 * FRAME_BYTES).map(|piece| frame.slice_ref(piece)).collect()
}

/// Decodes messages from an HTTP body.
pub(crate) struct Frames<S> {
    body: S,
    buffer: BytesMut,
    idle_timeout: Duration,
    /// The idle timer. It persists across cancelled calls of [`Self::next`].
    idle_timer: Pin<Box<Sleep>>,
}

impl<S: ByteStream> Frames<S> {
    pub(crate) fn new(body: S, idle_timeout: Duration) -> Self {
        let idle_timer = Box::pin(sleep(idle_timeout));
        Self { body, buffer: BytesMut::new(), idle_timeout, idle_timer }
    }

    /// Returns the next message. Cancel-safe.
    pub(crate) async fn next<M: DeserializeOwned>(&mut self) -> Result<M> {
        self.next_with(wire::decode::<M>).await
    }

    /// Like [`Self::next`], for a message that can have a record of any size.
    pub(crate) async fn next_records<M: DeserializeOwned>(&mut self) -> Result<M> {
        self.next_with(decode_records::<M>).await
    }

    async fn next_with<M>(
        &mut self,
        decode: fn(&mut BytesMut) -> Result<Option<M>, InvalidFrame>,
    ) -> Result<M> {
        loop {
            if let Some(message) = decode(&mut self.buffer)? {
                return Ok(message);
            }
            let received = tokio::select! {
                // Prefer received data to the timer, in case this node was too busy to poll.
                biased;
                received = self.body.next() => received,
                () = &mut self.idle_timer => return Err(PeerError::Timeout),
            };
            self.idle_timer.set(sleep(self.idle_timeout));
            self.buffer.extend_from_slice(&received.ok_or(PeerError::Closed)??);
        }
    }
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Position};

    use super::*;
    use crate::log;
    use crate::store::engine::memory::Memory;

    fn view(head: Head, durable: Index) -> Arc<View> {
        let visible = Position { epoch: Epoch(1), index: durable };
        Arc::new(View { head, visible, ..View::empty(Arc::new(Memory::new("g"))) })
    }

    #[tokio::test]
    async fn idle_timeout_survives_cancelled_reads() {
        let nothing = futures_util::stream::pending::<Result<Bytes>>();
        let mut frames = Frames::new(nothing, Duration::from_millis(50));
        let listen = async {
            loop {
                let received = frames.next::<wire::FromPrimary>();
                if let Ok(received) =
                    tokio::time::timeout(Duration::from_millis(10), received).await
                {
                    return received;
                }
            }
        };
        let received = tokio::time::timeout(testkit::TIMEOUT, listen).await;
        assert!(matches!(received, Ok(Err(PeerError::Timeout))), "{received:?}");
    }

    #[tokio::test]
    async fn in_flight_entry_is_not_mistaken_for_compacted() {
        let dir = tempfile::tempdir().unwrap();
        let config = storage::Config::default();
        let system = Arc::new(storage::RealFileSystem);
        let (wal, _) = storage::Wal::open(system, dir.path(), config).unwrap();
        let log = Log::new(wal.clone(), "g");
        let genesis = Head::genesis("g");
        let entry = genesis.extend(Epoch(1), Bytes::from_static(b"x"));
        let (published, views) = watch::channel(view(entry.head(), Index::ZERO));

        // The WAL has not written the entry yet.
        let hash = hash_at(&log, &views, Index(1), genesis);
        tokio::pin!(hash);
        assert!(futures_util::poll!(&mut hash).is_pending());
        assert_eq!(log.hash_at(Index(1), genesis).await.unwrap(), None);

        let token = wal.submit(vec![log::append(std::slice::from_ref(&entry))]).unwrap();
        wal.durable().wait_for(|durable| token <= durable.token).await.unwrap();
        published.send_replace(view(entry.head(), Index(1)));
        assert_eq!(hash.await.unwrap(), Some(entry.hash));
    }
}

//! Primary and replica, connected: one long HTTP exchange, entries one way, reports the other.
//!
//! The replica connects. Its request body carries its hello and its reports, the response body
//! the primary's entries; both are frames of [`replication::wire`]. The primary reads the log at
//! the replica's pace, so a slow replica costs it nothing but a place in the log.

mod connect;
pub(crate) mod fetch;
mod install;
mod pace;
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

pub(crate) use connect::{Ways, refuses};
pub(crate) use process::Process;

/// Where a replica connects, on the peer listener.
pub(crate) const STREAM: &str = "/peer/v1/stream";

/// Frames that wait for the network.
pub(crate) const OUTBOUND_MAX: usize = 8;
/// A peer that says nothing for this long is gone. Heartbeats and reports come far more often.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(5);
/// How long connecting and each step of a handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("cannot connect to the peer")]
    Connect(#[source] std::io::Error),
    #[error("the TLS handshake with the peer failed; compare the peer_tls settings of both nodes")]
    Tls(#[source] std::io::Error),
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
    Silent,
    #[error("the peer closed the connection")]
    Ended,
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
    #[error("this node is quarantined and does not send snapshots")]
    Doubtful,
    #[error("the peer's snapshot does not belong to this node's history")]
    Foreign,
    #[error("this node cannot follow a primary yet")]
    Forgotten(#[from] crate::failover::promotion::PromotionError),
    #[error("replication has stopped on this node")]
    Stopped,
}

/// The hash of this node's history up to `index`, which is not beyond its head; none if it is
/// compacted away.
///
/// The log hands out only what is durable, so this waits for that. To take what is still on its
/// way for gone would have the replica throw away what it has confirmed.
pub(crate) async fn hash_at(
    log: &Log,
    view: &watch::Receiver<Arc<View>>,
    index: Index,
    applied: Head,
) -> Result<Option<Hash>, PeerError> {
    let mut view = view.clone();
    let durable = view.wait_for(|view| index <= view.visible.index);
    let durable = tokio::time::timeout(HANDSHAKE_TIMEOUT, durable).await;
    durable.map_err(|_elapsed| PeerError::SlowDisk)?.map_err(|_closed| PeerError::Stopped)?;
    Ok(log.hash_at(index, applied).await?)
}

/// Messages out of a body.
struct Frames<S> {
    body: S,
    buffer: BytesMut,
    silence_max: Duration,
    /// Ends when the peer has said nothing for that long, however often somebody has begun to listen.
    silence: Pin<Box<Sleep>>,
}

impl<S, E> Frames<S>
where
    S: Stream<Item = Result<Bytes, E>> + Unpin,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    fn new(body: S, silence_max: Duration) -> Self {
        let silence = Box::pin(sleep(silence_max));
        Self { body, buffer: BytesMut::new(), silence_max, silence }
    }

    /// The next message. Dropping the future loses nothing.
    async fn next<M: DeserializeOwned>(&mut self) -> Result<M, PeerError> {
        loop {
            if let Some(message) = wire::decode(&mut self.buffer)? {
                return Ok(message);
            }
            let heard = tokio::select! {
                // What is there counts, also if this node was too busy to listen.
                biased;
                heard = self.body.next() => heard,
                () = &mut self.silence => return Err(PeerError::Silent),
            };
            self.silence.set(sleep(self.silence_max));
            match heard {
                Some(Ok(data)) => self.buffer.extend_from_slice(&data),
                Some(Err(error)) => return Err(PeerError::Broken(error.into())),
                None => return Err(PeerError::Ended),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Epochs, Position};

    use super::*;
    use crate::config::Role;
    use crate::log;
    use crate::store::engine::memory::Memory;
    use crate::store::overlay::Overlay;
    use crate::view::Side;

    fn view(head: Head, durable: Index) -> Arc<View> {
        Arc::new(View {
            role: Role::Primary,
            slots: None,
            epoch: Epoch(1),
            head,
            first_hash: None,
            first: Index(1),
            visible: Position { epoch: Epoch(1), index: durable },
            is_filling: false,
            commit: Index::ZERO,
            epochs: Arc::new(Epochs::default()),
            engine: Arc::new(Memory::new("g")),
            overlay: Overlay::default(),
            fault: None,
            doubt: None,
            side: Side::Replica {
                primary: None,
                connected: false,
                freshness: None,
                primary_last: None,
            },
            resyncs: api::replica::Resyncs::default(),
        })
    }

    #[tokio::test]
    async fn silence_lasts_however_often_somebody_begins_to_listen() {
        let nothing = futures_util::stream::pending::<Result<Bytes, std::io::Error>>();
        let mut frames = Frames::new(nothing, Duration::from_millis(50));
        let listen = async {
            loop {
                let heard = frames.next::<wire::FromPrimary>();
                if let Ok(heard) = tokio::time::timeout(Duration::from_millis(10), heard).await {
                    return heard;
                }
            }
        };
        let heard = tokio::time::timeout(Duration::from_secs(20), listen).await;
        assert!(matches!(heard, Ok(Err(PeerError::Silent))), "{heard:?}");
    }

    #[tokio::test]
    async fn what_is_on_its_way_to_the_disk_is_not_taken_for_compacted() {
        let dir = tempfile::tempdir().unwrap();
        let config = storage::Config::default();
        let system = Arc::new(storage::RealFileSystem);
        let (wal, _) = storage::Wal::open(system, dir.path(), config).unwrap();
        let log = Log::new(wal.clone(), "g");
        let genesis = Head::genesis("g");
        let entry = genesis.extend(Epoch(1), Bytes::from_static(b"x"));
        let (published, seen) = watch::channel(view(entry.head(), Index::ZERO));

        // The log has accepted it and not written it yet.
        let hash = hash_at(&log, &seen, Index(1), genesis);
        tokio::pin!(hash);
        assert!(futures_util::poll!(&mut hash).is_pending());
        assert_eq!(log.hash_at(Index(1), genesis).await.unwrap(), None);

        let token = wal.submit(vec![log::append(std::slice::from_ref(&entry))]).unwrap();
        wal.durable().wait_for(|durable| token <= durable.token).await.unwrap();
        published.send_replace(view(entry.head(), Index(1)));
        assert_eq!(hash.await.unwrap(), Some(entry.hash));
    }
}

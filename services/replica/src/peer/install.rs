//! Receives a snapshot into a new state generation, which outlives failed attempts and restarts.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::copy_progress::{CopyHandle, CopyKind, CopySubject, CopyTracker};
use chassis::problem::chain;
use replication::Head;
use replication::wire::{self, FromPrimary, FromReplica};
use tokio::sync::{Mutex, mpsc};

use super::connect::CopyProtocol;
use super::copy::{CopyFrame, CopyRequest, ResumePoint, copied_bytes};
use super::{ByteStream, Frames, PeerError, Result};
use crate::blocking;
use crate::store::engine::fjall::Store;
use crate::store::engine::generations::{CopyPurpose, Generations, InstalledSnapshot};
use crate::store::engine::{Applied, Engine as _, EngineError};

/// Keepalive interval during an install.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Frames buffered between the network and the disk, so that both work concurrently.
const FRAMES_MAX: usize = 2;

/// Installs the snapshots of one purpose, one attempt at a time. Clones share the partial copy.
#[derive(Clone)]
pub(crate) struct SnapshotReceiver {
    partial: Arc<Mutex<PartialCopy>>,
    copies: CopyTracker,
    subject: CopySubject,
}

/// The generation that a copy is written to.
struct PartialCopy {
    generations: Generations,
    group: String,
    purpose: CopyPurpose,
    /// False until the generation of an earlier process has been looked for.
    is_recovered: bool,
    generation: Option<OpenGeneration>,
}

struct OpenGeneration {
    name: String,
    store: Store,
}

impl SnapshotReceiver {
    pub(crate) fn new(
        generations: Generations,
        group: String,
        purpose: CopyPurpose,
        copies: CopyTracker,
    ) -> Self {
        let subject = CopySubject::Named(match purpose {
            CopyPurpose::Resync => format!("group {group}"),
            CopyPurpose::Rebuild => format!("group {group} (rebuild)"),
        });
        let partial =
            PartialCopy { generations, group, purpose, is_recovered: false, generation: None };
        Self { partial: Arc::new(Mutex::new(partial)), copies, subject }
    }

    /// Starts `work` on a blocking thread, once the previous attempt has stored its records.
    async fn start<T, W>(&self, work: W) -> impl Future<Output = T> + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce(&mut PartialCopy) -> T + Send + 'static,
    {
        let mut partial = Arc::clone(&self.partial).lock_owned().await;
        blocking::run("install_snapshot", move || {
            partial.recover();
            work(&mut partial)
        })
    }

    /// Returns whether there is certainly no partial copy.
    async fn is_empty(&self) -> bool {
        let partial = self.partial.lock().await;
        partial.is_recovered && partial.generation.is_none()
    }

    /// Returns the request that continues the partial copy, if there is one.
    pub(crate) async fn request(&self) -> CopyRequest {
        if self.is_empty().await {
            return CopyRequest::default();
        }
        let resume = self.start(|partial| partial.resume_point()).await;
        CopyRequest { resume: resume.await }
    }

    /// Removes the partial copy, because this node needs no snapshot.
    pub(crate) async fn discard(&self) {
        self.copies.cancel(&self.subject);
        if !self.is_empty().await {
            self.start(PartialCopy::discard).await.await;
        }
    }

    /// Receives the snapshot that the member `source` has announced with the position `at`.
    pub(crate) async fn receive(
        &self,
        source: &str,
        frames: &mut Frames<impl ByteStream>,
        protocol: CopyProtocol,
        at: Head,
    ) -> Result<InstalledSnapshot> {
        let progress = self.track();
        progress.set_source(source);
        let result = self.receive_frames(frames, protocol, at).await;
        match &result {
            Ok(_) => progress.finish(),
            Err(error) => progress.fail(chain(error)),
        }
        result
    }

    fn track(&self) -> CopyHandle {
        self.copies.start(CopyKind::Resync, self.subject.clone())
    }

    async fn receive_frames(
        &self,
        frames: &mut Frames<impl ByteStream>,
        protocol: CopyProtocol,
        at: Head,
    ) -> Result<InstalledSnapshot> {
        let (sender, received) = mpsc::channel(FRAMES_MAX);
        let progress = self.track();
        // The thread exits when its channel closes.
        let written = self.start(move |partial| partial.write(received, &progress)).await;
        if protocol == CopyProtocol::SingleSnapshot {
            let start = CopyFrame::Start { is_resumed: false };
            for frame in [start, CopyFrame::Slice { at, total_bytes: None }] {
                // The thread exits early only with an error, which is returned below.
                let _ = sender.send(frame).await;
            }
        }
        loop {
            let frame = match protocol {
                CopyProtocol::Resumable => frames.next_records().await?,
                CopyProtocol::SingleSnapshot => {
                    single_snapshot_frame(frames.next_records().await?, at)?
                }
            };
            let is_last = matches!(frame, CopyFrame::End { .. });
            if sender.send(frame).await.is_err() || is_last {
                break;
            }
        }
        written.await?;
        // Only an attempt that is still running takes the generation, so a cancelled one keeps it.
        let mut partial = self.partial.lock().await;
        let OpenGeneration { name, store } = partial.generation.take().ok_or(PeerError::Stopped)?;
        Ok(InstalledSnapshot { name, applied: store.applied(), engine: Arc::new(store) })
    }
}

fn single_snapshot_frame(message: FromPrimary, at: Head) -> Result<CopyFrame> {
    match message {
        FromPrimary::Records { records } => Ok(CopyFrame::Records(records)),
        FromPrimary::SnapshotEnd { root, birth: history, epochs } => {
            Ok(CopyFrame::End { root, applied: Applied { head: at, history, epochs } })
        }
        _ => Err(PeerError::Unexpected),
    }
}

impl PartialCopy {
    /// Opens the generation that an earlier process has left.
    fn recover(&mut self) {
        if std::mem::replace(&mut self.is_recovered, true) {
            return;
        }
        let Some(name) = self.generations.find_partial(self.purpose) else { return };
        match self.generations.open_partial(&name, &self.group) {
            Ok(store) => self.generation = Some(OpenGeneration { name, store }),
            Err(error) => {
                tracing::warn!(error = chain(&error), "removing an unreadable partial snapshot");
                self.generations.remove(&name);
            }
        }
    }

    fn resume_point(&self) -> Option<ResumePoint> {
        let store = &self.generation.as_ref()?.store;
        let last_key = store.last_copied_key().ok()??;
        Some(ResumePoint { at: store.applied().head, last_key })
    }

    fn discard(&mut self) {
        if let Some(OpenGeneration { name, store }) = self.generation.take() {
            drop(store);
            self.generations.remove(&name);
        }
    }

    /// Stores the frames of one attempt. The records survive only the loss of the connection.
    fn write(
        &mut self,
        mut frames: mpsc::Receiver<CopyFrame>,
        progress: &CopyHandle,
    ) -> Result<()> {
        match frames.blocking_recv().ok_or(PeerError::Closed)? {
            CopyFrame::Start { is_resumed: true } => (),
            CopyFrame::Start { is_resumed: false } => {
                progress.restart();
                self.discard();
                let (name, store) = self.generations.create_partial(&self.group, self.purpose)?;
                self.generation = Some(OpenGeneration { name, store });
            }
            _ => return Err(PeerError::Unexpected),
        }
        let generation = self.generation.as_ref().ok_or(PeerError::Unexpected)?;
        let result = write_slices(&generation.store, &mut frames, progress);
        if !matches!(result, Ok(()) | Err(PeerError::Closed)) {
            self.discard();
        }
        result
    }
}

fn write_slices(
    store: &Store,
    frames: &mut mpsc::Receiver<CopyFrame>,
    progress: &CopyHandle,
) -> Result<()> {
    let mut next = frames.blocking_recv();
    loop {
        next = match next.ok_or(PeerError::Closed)? {
            CopyFrame::Changes { mutations, at } => {
                let sizes =
                    mutations.iter().map(|(key, record)| copied_bytes(key, record.as_ref()));
                // A frame without mutations advances the position, which is progress too.
                progress.advance(sizes.sum::<u64>().max(1));
                store.advance_copy(mutations, at)?;
                frames.blocking_recv()
            }
            CopyFrame::Slice { at, total_bytes } => {
                store.advance_copy(Vec::new(), at)?;
                if let Some(total_bytes) = total_bytes {
                    progress.set_bytes_left(total_bytes.saturating_sub(store.live_bytes()));
                }
                write_records(store, frames, progress)?
            }
            CopyFrame::Throttled => frames.blocking_recv(),
            CopyFrame::End { root, .. } if root != store.root() => return Err(PeerError::Digest),
            CopyFrame::End { applied, .. } => return Ok(store.loaded(applied)?),
            // Records are out of place here if their keys are not ascending.
            CopyFrame::Start { .. } | CopyFrame::Records(_) => return Err(PeerError::Unexpected),
        };
    }
}

/// Stores the records of one slice, and returns the frame that follows them.
fn write_records(
    store: &Store,
    frames: &mut mpsc::Receiver<CopyFrame>,
    progress: &CopyHandle,
) -> Result<Option<CopyFrame>, EngineError> {
    let mut last_key = store.last_copied_key()?.unwrap_or_default();
    let mut following = None;
    store.fill(std::iter::from_fn(|| match frames.blocking_recv()? {
        CopyFrame::Throttled => Some(Vec::new()),
        CopyFrame::Records(records)
            if are_ascending(&last_key, records.iter().map(|(key, _)| key)) =>
        {
            if let Some((key, _)) = records.last() {
                last_key = key.clone();
            }
            progress
                .advance(records.iter().map(|(key, record)| copied_bytes(key, Some(record))).sum());
            Some(records)
        }
        other => {
            following = Some(other);
            None
        }
    }))?;
    Ok(following)
}

fn are_ascending<'a>(previous: &'a Bytes, keys: impl Iterator<Item = &'a Bytes>) -> bool {
    std::iter::once(previous).chain(keys).is_sorted_by(|left, right| left < right)
}

/// Runs `work` while sending keepalives to the peer.
pub(crate) async fn with_keepalives<T>(
    outbound: &mpsc::Sender<Bytes>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::pin!(work);
    loop {
        match tokio::time::timeout(KEEPALIVE_INTERVAL, &mut work).await {
            Ok(done) => return done,
            Err(_elapsed) => {
                let keepalive = wire::encode(&FromReplica::Compared { hash: None });
                outbound.send(keepalive).await.map_err(|_| PeerError::Closed)?;
            }
        }
    }
}

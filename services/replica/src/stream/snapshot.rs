//! The source's side of a snapshot transfer. [`crate::peer::copy`] describes the protocol.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use replication::command::Record;
use replication::wire::{self, FromPrimary};
use replication::{Head, MemberId};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::throttle::CopyThrottle;
use crate::blocking;
use crate::driver::Input;
use crate::log::parts::SPLIT_ABOVE_BYTES;
use crate::peer::copy::{CopyFrame, CopyRequest, ResumePoint};
use crate::peer::{FRAME_BYTES, PeerError, Result, pieces};
use crate::replica::Shared;
use crate::store::edits::{is_unresolved, resolve_from_snapshot};
use crate::store::engine::{Applied, DecodedEntry, Engine, EngineError, Snapshot};

/// Maximum number of records in a frame.
const RECORDS_MAX: usize = 1000;
/// Limits of a slice. They bound what a crash of the receiver loses, and the age of its position.
const SLICE_BYTES: usize = 128 * 1024 * 1024;
const SLICE_TIME: Duration = Duration::from_secs(5);

/// One snapshot transfer.
pub(super) struct SnapshotSender<'a> {
    shared: &'a Shared,
    outbound: &'a mpsc::Sender<Bytes>,
    engine: &'a Arc<dyn Engine>,
    throttle: CopyThrottle<'a>,
}

/// Consecutive records, and their size.
struct Chunk {
    records: Vec<(Bytes, Record)>,
    bytes: usize,
}

impl<'a> SnapshotSender<'a> {
    /// `member` is the receiver, if its acknowledgements count toward the quorum.
    pub(super) fn new(
        shared: &'a Shared,
        outbound: &'a mpsc::Sender<Bytes>,
        engine: &'a Arc<dyn Engine>,
        member: Option<MemberId>,
    ) -> Self {
        Self { shared, outbound, engine, throttle: CopyThrottle::new(shared, member) }
    }

    /// Pins the current state, unless it may be wrong.
    pub(super) async fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        let view = Arc::clone(&self.shared.view.borrow());
        if view.quarantine.is_some() {
            return Err(PeerError::Quarantined);
        }
        if !Arc::ptr_eq(&view.engine, self.engine) {
            return Err(PeerError::Closed);
        }
        Ok(blocking::run("pin_snapshot", move || view.engine.snapshot()).await?)
    }

    /// Sends the state, starting with `first`, and returns the position that `receiver` reaches.
    pub(super) async fn send(
        mut self,
        receiver: &str,
        first: Arc<dyn Snapshot>,
        request: Option<&CopyRequest>,
    ) -> Result<Head> {
        let sent = match request {
            Some(request) => self.send_resumable(receiver, first, request.resume.clone()).await,
            None => self.send_single_snapshot(first).await,
        };
        if matches!(&sent, Err(PeerError::Engine(error)) if error.is_corruption()) {
            let corrupt = Input::Corrupt { target: Arc::clone(self.engine) };
            self.shared.inbox.send(corrupt).await.map_err(|_| PeerError::Stopped)?;
        }
        sent
    }

    async fn send_frame(&self, frame: Bytes) -> Result<()> {
        for piece in pieces(&frame) {
            self.outbound.send(piece).await.map_err(|_| PeerError::Closed)?;
        }
        Ok(())
    }

    async fn send_single_snapshot(&mut self, snapshot: Arc<dyn Snapshot>) -> Result<Head> {
        let (chunks, mut receiver) = mpsc::channel(1);
        let source = Arc::clone(&snapshot);
        let reader = blocking::run("read_snapshot", move || {
            read_chunks(&*source, Bound::Unbounded, &chunks)
        });
        while let Some(Chunk { records, bytes }) = receiver.recv().await {
            self.send_frame(wire::encode_large(&FromPrimary::Records { records }, bytes)).await?;
            // This protocol has no keepalive, so a longer pause would look like a dead connection.
            let latest = Instant::now() + self.shared.config.replication.heartbeat();
            self.throttle.charge(bytes);
            if let Some(until) = self.throttle.delay() {
                sleep_until(until.min(latest)).await;
                self.throttle.reset();
            }
        }
        reader.await?;
        let Applied { head, history, epochs } = snapshot.applied().clone();
        let end = FromPrimary::SnapshotEnd { root: snapshot.root(), birth: history, epochs };
        self.send_frame(wire::encode(&end)).await?;
        Ok(head)
    }

    async fn send_resumable(
        &mut self,
        receiver: &str,
        first: Arc<dyn Snapshot>,
        offered: Option<ResumePoint>,
    ) -> Result<Head> {
        let mut oldest = first.applied().head.index();
        drop(first);
        if let Some(offered) = &offered {
            oldest = oldest.min(offered.at.index());
        }
        let log_pin = self.shared.pins.pin_for_resync(receiver, oldest);
        let mut sent = match offered {
            Some(offered) if self.can_resume(offered.at).await? => Some(offered),
            Some(_) | None => None,
        };
        let is_resumed = sent.is_some();
        tracing::info!(is_resumed, "sending a snapshot");
        self.send_frame(wire::encode(&CopyFrame::Start { is_resumed })).await?;
        loop {
            let snapshot = self.snapshot().await?;
            let at = snapshot.applied().head;
            let mut start = Bound::Unbounded;
            if let Some(sent) = &sent {
                self.send_changes(sent, &snapshot).await?;
                start = Bound::Excluded(sent.last_key.clone());
            }
            if let Some(last_key) = self.send_slice(&snapshot, start).await? {
                sent = Some(ResumePoint { at, last_key });
                continue;
            }
            let end = CopyFrame::End { root: snapshot.root(), applied: snapshot.applied().clone() };
            self.send_frame(wire::encode(&end)).await?;
            drop(log_pin.lingering(Duration::ZERO));
            return Ok(at);
        }
    }

    /// Returns whether this node has applied `at`, and has the log after it.
    async fn can_resume(&self, at: Head) -> Result<bool> {
        // The previous source may have applied the entry slightly earlier than this node.
        let mut views = self.shared.view.clone();
        let has_applied = || self.engine.applied().head.index() >= at.index();
        let wait = self.shared.config.replication.idle_timeout() / 2;
        let _ = timeout(wait, views.wait_for(|_| has_applied())).await;
        if !has_applied() {
            return Ok(false);
        }
        let hash = self.shared.log.hash_at(at.index(), self.engine.applied().head).await?;
        Ok(hash == Some(at.hash))
    }

    /// Sends the changes that bring the receiver's records up to `snapshot`. They are not throttled,
    /// because every replica receives the writes at their full rate.
    async fn send_changes(&self, sent: &ResumePoint, snapshot: &Arc<dyn Snapshot>) -> Result<()> {
        let through = snapshot.applied().head;
        let mut at = sent.at;
        while at.index() < through.index() {
            let mut entries = self.shared.log.fetch_joined(at.index().next(), FRAME_BYTES).await?;
            entries.retain(|entry| entry.position.index <= through.index());
            let before = at;
            // If the entry is compacted, the receiver reconnects and starts a new copy.
            at = entries.last().ok_or(PeerError::Closed)?.head();
            let mut mutations = Vec::new();
            let mut bytes = 0;
            for entry in &entries {
                let decoded =
                    DecodedEntry::decode(entry).map_err(|error| PeerError::Broken(error.into()))?;
                let mut changes = decoded.mutations;
                changes.retain(|(key, _)| *key <= sent.last_key);
                if changes.iter().any(is_unresolved) {
                    let source = Arc::clone(snapshot);
                    let resolve = move || resolve_from_snapshot(changes, &*source);
                    changes = blocking::run("read_snapshot", resolve).await?;
                }
                for (key, record) in changes {
                    // One write can exceed a frame. Only its last frame advances the position, so a
                    // resumed copy repeats all of it.
                    if bytes > SPLIT_ABOVE_BYTES {
                        let mutations = std::mem::take(&mut mutations);
                        self.send_frame(wire::encode(&CopyFrame::Changes {
                            mutations,
                            at: before,
                        }))
                        .await?;
                        bytes = 0;
                    }
                    bytes += size_of_val(&record) + key.len();
                    if let Some(record) = &record {
                        bytes += record.value.len()
                            + record.content_type.as_ref().map_or(0, String::len);
                    }
                    mutations.push((key, record));
                }
            }
            self.send_frame(wire::encode(&CopyFrame::Changes { mutations, at })).await?;
        }
        Ok(())
    }

    /// Sends records from `start` on. Returns the last key of the slice, or `None` if no record is
    /// left.
    async fn send_slice(
        &mut self,
        snapshot: &Arc<dyn Snapshot>,
        start: Bound<Bytes>,
    ) -> Result<Option<Bytes>> {
        let at = snapshot.applied().head;
        let total_bytes = Some(self.engine.live_bytes());
        self.send_frame(wire::encode(&CopyFrame::Slice { at, total_bytes })).await?;
        let (chunks, mut receiver) = mpsc::channel(1);
        let source = Arc::clone(snapshot);
        // The thread stops when the receiver is dropped.
        let reader = blocking::run("read_snapshot", move || read_chunks(&*source, start, &chunks));
        let deadline = Instant::now() + SLICE_TIME;
        let mut slice_bytes = 0;
        while let Some(Chunk { records, bytes }) = receiver.recv().await {
            let last_key = records.last().map(|(key, _)| key.clone());
            self.send_frame(wire::encode_large(&CopyFrame::Records(records), bytes)).await?;
            self.wait_for_bandwidth(bytes).await?;
            slice_bytes += bytes;
            if slice_bytes >= SLICE_BYTES || Instant::now() >= deadline || self.has_log_grown(at) {
                return Ok(last_key);
            }
        }
        reader.await?;
        Ok(None)
    }

    /// Returns whether the entries after `at` take a good part of what the log can retain.
    fn has_log_grown(&self, at: Head) -> bool {
        let store = &self.shared.config.store;
        let retained = store.log_retention_bytes.max(store.log_pinned_bytes);
        let lag = self.shared.lag_history.lag(at.index(), self.shared.time.local_ms());
        lag.is_some_and(|lag| lag.bytes > retained / 4)
    }

    async fn wait_for_bandwidth(&mut self, bytes: usize) -> Result<()> {
        self.throttle.charge(bytes);
        if self.throttle.delay().is_some() {
            self.shared.metrics.throttled_frames.inc();
        }
        while let Some(until) = self.throttle.delay() {
            let keepalive_at = Instant::now() + self.shared.config.replication.heartbeat();
            sleep_until(until.min(keepalive_at)).await;
            if until > keepalive_at {
                self.send_frame(wire::encode(&CopyFrame::Throttled)).await?;
            }
        }
        Ok(())
    }
}

/// Reads the records from `start` on, until the receiver is dropped.
fn read_chunks(
    snapshot: &dyn Snapshot,
    start: Bound<Bytes>,
    chunks: &mpsc::Sender<Chunk>,
) -> Result<(), EngineError> {
    let mut records = snapshot.records(start);
    loop {
        let mut chunk = Chunk { records: Vec::new(), bytes: 0 };
        while chunk.records.len() < RECORDS_MAX && chunk.bytes < FRAME_BYTES {
            let Some(record) = records.next() else { break };
            let (key, record) = record?;
            chunk.bytes += key.len() + record.value.len();
            chunk.records.push((key, record));
        }
        if chunk.records.is_empty() || chunks.blocking_send(chunk).is_err() {
            return Ok(());
        }
    }
}

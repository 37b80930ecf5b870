//! Serves this broker's replicas to a backup that this or another broker coordinates.
//!
//! Every step is idempotent, so the coordinating broker retries a step whose reply was lost.

use std::io::{self, Write};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use messaging::catalog::Kind as GroupKind;
use messaging::export::Export;
use raft_node::{Group, Groups};
use runtime::Spawn as _;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc};

use super::continuous::{ExactState, PartName};
use super::{Sessions, SourceError, format};
use crate::directory::{AnyGroup, GroupRoute, RouteTarget, with_handle};
use crate::node::Node;
use crate::replicas::is_complete;
use crate::route::{OpKind, PeerRequest};
use crate::storage::capture::{Capturable, Capture};
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

const CHUNK_BYTES: usize = 256 << 10;
/// Chunks that are read ahead.
const READ_AHEAD: usize = 2;

/// One step of a backup for one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SourceRequest {
    pub(super) backup: u64,
    pub(super) step: Step,
}

/// Variants are only ever added at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Catches up with the leader and opens a capture.
    Open,
    /// Catches up with the leader and seals the capture.
    Seal,
    /// Selects the replica's log as it is on disk, which needs no leader.
    OpenLog(GroupKind),
    /// Returns the chunk with this number, counted from 0.
    Read(u64),
    /// Keeps all sources of the backup alive.
    Renew,
    /// Drops all sources of the backup.
    Release,
    /// Catches up with the leader and captures the state for a base backup, whose archive has these
    /// parts of the group.
    OpenExact(Vec<PartName>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SourceReply {
    Done,
    Opened {
        has_moved_messages: bool,
    },
    /// The position of the last entry.
    LogOpened {
        term: Term,
        index: Index,
    },
    /// Bytes of the backup file. A chunk without bytes is the last of its group.
    Chunk(Bytes),
    /// The position of the last entry that the state includes.
    OpenedExact {
        term: Term,
        index: Index,
    },
}

pub(crate) type SourceResult = Result<SourceReply, SourceError>;

impl PeerRequest for SourceRequest {
    const KIND: OpKind = OpKind::Backup;
    const IDEMPOTENT: bool = true;
    type Reply = SourceResult;
}

/// The progress of one group in one backup.
pub(super) enum Source {
    Open(Arc<Capture>),
    Sealed(Arc<Capture>, Content),
    Reading(ChunkReader),
    Failed,
}

pub(super) enum Content {
    Captured(Export),
    /// Replayed when it is read, so that only one such state is in memory at a time.
    Log(GroupKind),
    Exact(ExactState),
}

impl Source {
    pub(super) fn capture(&self) -> Weak<Capture> {
        match self {
            Self::Open(capture) | Self::Sealed(capture, _) => Arc::downgrade(capture),
            Self::Reading(_) | Self::Failed => Weak::new(),
        }
    }
}

impl SourceRequest {
    pub(crate) async fn execute(&self, sessions: &Arc<Sessions>, group: GroupId) -> SourceResult {
        match &self.step {
            Step::Open | Step::Seal | Step::OpenExact(_) => {
                let handle = sessions.node.directory().groups.get(&group).cloned();
                let handle = handle.ok_or_else(SourceError::no_replica)?;
                with_handle!(handle, |handle| self.capture(sessions, &handle.route).await)
            }
            Step::OpenLog(kind) => self.open_log(sessions, group, kind),
            Step::Read(number) => self.read(sessions, group, *number).await,
            Step::Renew => {
                sessions.renew(self.backup);
                Ok(SourceReply::Done)
            }
            Step::Release => {
                sessions.release(self.backup);
                Ok(SourceReply::Done)
            }
        }
    }

    async fn capture<M: Capturable>(
        &self,
        sessions: &Arc<Sessions>,
        route: &GroupRoute<M>,
    ) -> SourceResult {
        let (RouteTarget::Leader { group, .. } | RouteTarget::Follower { group, .. }) =
            route.resolve()?
        else {
            return Err(SourceError::no_replica());
        };
        group.barrier().await?;
        if matches!(self.step, Step::Seal) {
            return self.seal(sessions, &group).await;
        }
        if !is_complete(&group).await? {
            return Err(SourceError::no_replica());
        }
        if let Step::OpenExact(stored_parts) = &self.step {
            return self.open_exact(sessions, group, stored_parts.clone()).await;
        }
        let open = |machine: &mut M| (machine.open(), machine.has_moved_messages());
        let (capture, has_moved_messages) = group.local(open).await?;
        compact_after_release(&sessions.node, group, &capture);
        sessions.insert(self.backup, route.id, Source::Open(capture));
        Ok(SourceReply::Opened { has_moved_messages })
    }

    async fn open_exact<M: Capturable>(
        &self,
        sessions: &Arc<Sessions>,
        group: Group<M>,
        stored_parts: Vec<PartName>,
    ) -> SourceResult {
        let id = group.id();
        let open = |machine: &mut M, index| ExactState::capture(machine, index, stored_parts);
        let (capture, state) = group.at_applied(open).await?;
        let index = state.index;
        let term = sessions.node.groups.wal().term(id, index).unwrap_or(Term(0));
        compact_after_release(&sessions.node, group, &capture);
        sessions.insert(self.backup, id, Source::Sealed(capture, Content::Exact(state)));
        Ok(SourceReply::OpenedExact { term, index })
    }

    async fn seal<M: Capturable>(&self, sessions: &Sessions, group: &Group<M>) -> SourceResult {
        let source = sessions.get(self.backup, group.id()).ok_or(SourceError::Lost)?;
        let mut source = source.lock().await;
        if let Source::Open(capture) = &*source {
            let capture = Arc::clone(capture);
            let open = Arc::clone(&capture);
            let export = group.local(move |machine| machine.seal(&open)).await?;
            *source = Source::Sealed(capture, Content::Captured(export.ok_or(SourceError::Lost)?));
        }
        Ok(SourceReply::Done)
    }

    fn open_log(&self, sessions: &Arc<Sessions>, group: GroupId, kind: &GroupKind) -> SourceResult {
        let is_corrupt =
            sessions.node.directory().groups.get(&group).is_some_and(AnyGroup::is_corrupt);
        let log = sessions.node.groups.wal().group(group);
        let log = log
            .filter(|log| log.last > Index::ZERO && !log.filling)
            .filter(|log| log.faulty.is_none() && !is_corrupt)
            .ok_or_else(SourceError::no_replica)?;
        let source = Source::Sealed(Arc::default(), Content::Log(kind.clone()));
        sessions.insert(self.backup, group, source);
        Ok(SourceReply::LogOpened { term: log.last_term, index: log.last })
    }

    async fn read(&self, sessions: &Arc<Sessions>, group: GroupId, number: u64) -> SourceResult {
        let source = sessions.get(self.backup, group).ok_or(SourceError::Lost)?;
        let mut source = source.lock().await;
        *source = match std::mem::replace(&mut *source, Source::Failed) {
            Source::Sealed(capture, content) => {
                Source::Reading(ChunkReader::start(&sessions.node, group, capture, content))
            }
            other => other,
        };
        let Source::Reading(reader) = &mut *source else { return Err(SourceError::Lost) };
        reader.read(number).await.map(SourceReply::Chunk)
    }
}

/// An unchanged group takes no snapshot, so it would keep the entries that the capture has pinned
/// until its next write. A no-op makes it release them with its next periodic snapshot.
fn compact_after_release<M: Capturable>(node: &Arc<Node>, group: Group<M>, capture: &Capture) {
    let owner = node.clone();
    let released = capture.released();
    let compact = async move {
        if released.await {
            let no_op = owner.payload(&M::no_op());
            // After a failure the group is gone, or has an election, which also appends an entry.
            let _ = group.propose_freeing(no_op).await;
        }
    };
    node.tasks.spawn_until("compact_after_backup", node.stop.clone(), compact);
}

/// Receives the records of a group from the thread that encodes them.
pub(super) struct ChunkReader {
    chunks: mpsc::Receiver<Result<Bytes, SourceError>>,
    next: u64,
    /// Kept for a retry.
    previous: Bytes,
}

impl ChunkReader {
    fn start(node: &Node, group: GroupId, capture: Arc<Capture>, content: Content) -> Self {
        // The encoders of a state cannot be suspended, and a simulation has no thread on which they
        // could wait. The channel then has room for the whole group.
        let is_simulated = runtime::simulation::is_active();
        let capacity = if is_simulated { Semaphore::MAX_PERMITS } else { READ_AHEAD };
        let (sender, chunks) = mpsc::channel(capacity);
        let groups = node.groups.clone();
        runtime::spawn_blocking("encode_backup", move || {
            let mut output = ChunkWriter { buffer: Vec::new(), sender };
            let written = content.write(&mut output, &groups, group).and_then(|()| output.flush());
            drop(capture);
            let last = written.map(|()| Bytes::new()).map_err(SourceError::unreadable);
            // The backup may have been released.
            let _ = output.send(last);
        });
        Self { chunks, next: 0, previous: Bytes::new() }
    }

    async fn read(&mut self, number: u64) -> Result<Bytes, SourceError> {
        if number == self.next {
            self.previous = self.chunks.recv().await.ok_or(SourceError::Lost)??;
            self.next += 1;
        }
        // Only the last chunk is kept for a retry.
        if self.next.checked_sub(1) != Some(number) {
            return Err(SourceError::Lost);
        }
        Ok(self.previous.clone())
    }
}

impl Content {
    fn write(self, output: &mut dyn Write, groups: &Groups, group: GroupId) -> io::Result<()> {
        let kind = match self {
            Self::Captured(export) => {
                return format::write_group(output, group, export, groups.wal());
            }
            Self::Exact(state) => return state.write(output, group, groups.wal()),
            Self::Log(kind) => kind,
        };
        match kind {
            GroupKind::Partition { .. } => write_log::<PartitionMachine>(output, groups, group),
            GroupKind::Queue { .. } => write_log::<QueueMachine>(output, groups, group),
            GroupKind::Streams { .. } => write_log::<StreamsMachine>(output, groups, group),
        }
    }
}

fn write_log<M: Capturable>(
    output: &mut dyn Write,
    groups: &Groups,
    group: GroupId,
) -> io::Result<()> {
    let mut machine = M::default();
    let term = groups.replay(group, &mut machine).map_err(io::Error::other)?;
    format::write_group(output, group, machine.into_export(), groups.wal())?;
    // Only the leader of a later term can have replaced uncommitted entries since the replay.
    if groups.wal().group(group).is_none_or(|log| log.last_term != term) {
        return Err(io::Error::other("the group elected a leader during the stale backup"));
    }
    Ok(())
}

struct ChunkWriter {
    buffer: Vec<u8>,
    sender: mpsc::Sender<Result<Bytes, SourceError>>,
}

impl ChunkWriter {
    /// Blocks only while the channel is full.
    fn send(&self, chunk: Result<Bytes, SourceError>) -> io::Result<()> {
        let is_sent = match self.sender.try_send(chunk) {
            Ok(()) => true,
            Err(TrySendError::Full(chunk)) => self.sender.blocking_send(chunk).is_ok(),
            Err(TrySendError::Closed(_)) => false,
        };
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == CHUNK_BYTES {
            self.flush()?;
            self.buffer.reserve_exact(CHUNK_BYTES);
        }
        let len = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = Ok(std::mem::take(&mut self.buffer).into());
        self.send(chunk)
    }
}

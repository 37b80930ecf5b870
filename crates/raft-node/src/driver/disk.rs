//! The driver's WAL writer. It submits the writes of one flush together and in order, and retries
//! them if the WAL has no capacity.
//!
//! New proposals are rejected early when the WAL is full or busy. Writes that Raft has already
//! accepted are always submitted, using the disk reserve if necessary.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use consensus::{Entry, GroupId, HardState, Index, Message, NodeId, Persist, Term, Ticket};
use storage::{GroupState, IoToken, SubmitError, Wal, Write};
use telemetry::metrics::Histogram;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::propose::PendingCommand;
use crate::error::{ProposeError, RemoveError};

/// Maximum bytes per submission, unless the WAL queue is too small for that.
const WRITE_BYTES: usize = 4 << 20;
/// The assumed size of a write without entries.
const CONTROL_WRITE_BYTES: usize = 64;

pub(super) struct Disk {
    wal: Wal,
    /// Maximum bytes per submission. A larger entry is submitted alone.
    write_bytes: usize,
    /// Write latency.
    seconds: Histogram,
    /// Submitted chunks that are not durable yet, in order.
    in_flight: VecDeque<SubmittedChunk>,
    /// Chunks from this flush, and earlier ones that the WAL rejected.
    waiting: VecDeque<Chunk>,
    /// Groups whose writes are blocked by a snapshot installation.
    installing: BTreeMap<GroupId, BlockedWrites>,
    poisoned: BTreeSet<GroupId>,
    has_rejected: bool,
}

/// The writes of a group that wait for a snapshot installation.
struct BlockedWrites {
    /// The ticket of the newest snapshot, which supersedes older ones.
    ticket: Ticket,
    /// The newest hard state that was queued behind a superseded snapshot.
    hard_state: Option<HardState>,
    /// The writes that follow the snapshot.
    writes: Vec<Persist>,
}

/// The parameters for resetting a log to continue after a saved snapshot.
pub(super) struct LogReset {
    pub(super) next: Index,
    pub(super) term: Term,
    /// Retained entries below the snapshot.
    pub(super) keep: Vec<RangeInclusive<Index>>,
    /// No backfill is needed.
    pub(super) is_complete: bool,
}

/// The writes of one WAL submission.
#[derive(Default)]
struct Chunk {
    writes: Vec<Write>,
    bytes: usize,
    done: Completions,
}

struct SubmittedChunk {
    token: IoToken,
    submitted_at: Instant,
    done: Completions,
}

/// The permission of a write to use the WAL's disk reserve.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reserve {
    Allowed,
    Forbidden,
}

/// The notifications to send when a chunk is durable.
#[derive(Default)]
pub(super) struct Completions {
    pub(super) tickets: Vec<(GroupId, Ticket)>,
    removed: Vec<oneshot::Sender<Result<(), RemoveError>>>,
}

impl Disk {
    pub(super) fn new(wal: Wal, max_batch_bytes: usize, seconds: Histogram) -> Self {
        Self {
            wal,
            write_bytes: WRITE_BYTES.min(max_batch_bytes),
            seconds,
            in_flight: VecDeque::new(),
            waiting: VecDeque::new(),
            installing: BTreeMap::new(),
            poisoned: BTreeSet::new(),
            has_rejected: false,
        }
    }

    pub(super) fn wal(&self) -> &Wal {
        &self.wal
    }

    /// Returns the submission time of the oldest write that is not durable yet.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.in_flight.front().map(|chunk| chunk.submitted_at)
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns the token of the newest write in flight.
    pub(super) fn newest(&self) -> Option<IoToken> {
        self.in_flight.back().map(|chunk| chunk.token)
    }

    /// Returns true if `token` is not durable yet.
    pub(super) fn awaits(&self, token: IoToken) -> bool {
        self.in_flight.front().is_some_and(|oldest| oldest.token <= token)
    }

    /// Returns true if rejected writes must be retried before new ones are admitted.
    pub(super) fn has_rejected_writes(&self) -> bool {
        self.has_rejected
    }

    /// Returns true if the WAL temporarily has no capacity for `bytes`.
    pub(super) fn is_congested(&self, bytes: usize) -> bool {
        matches!(self.check_capacity(bytes, Reserve::Forbidden), Err(ProposeError::Overloaded))
    }

    /// Splits commands into those that the WAL has capacity for and those that are rejected.
    pub(super) fn admit(
        &self,
        commands: Vec<PendingCommand>,
    ) -> (Vec<PendingCommand>, Vec<(PendingCommand, ProposeError)>) {
        let total_bytes = commands.iter().map(PendingCommand::cost).sum();
        if self.check_capacity(total_bytes, Reserve::Forbidden).is_ok() {
            return (commands, Vec::new());
        }
        let mut admitted = Vec::with_capacity(commands.len());
        let mut rejected = Vec::new();
        let mut bytes = 0;
        for command in commands {
            let total = bytes + command.cost();
            let reserve = if command.is_freeing() { Reserve::Allowed } else { Reserve::Forbidden };
            match self.check_capacity(total, reserve) {
                Ok(()) => {
                    bytes = total;
                    admitted.push(command);
                }
                Err(error) => rejected.push((command, error)),
            }
        }
        (admitted, rejected)
    }

    fn check_capacity(&self, bytes: usize, reserve: Reserve) -> Result<(), ProposeError> {
        if self.has_rejected_writes() {
            return Err(ProposeError::Overloaded);
        }
        self.wal.room_for(bytes, reserve == Reserve::Allowed).map_err(|error| match error {
            SubmitError::DiskFull => ProposeError::DiskFull,
            SubmitError::Failed => ProposeError::Stopped,
            _ => ProposeError::Overloaded,
        })
    }

    /// Returns false for an append that the WAL has no capacity for. The leader resends it.
    pub(super) fn has_capacity_for(&self, message: &Message) -> bool {
        match message {
            Message::Append(append) if !append.entries.is_empty() => {
                let bytes = append.entries.iter().map(Entry::cost).sum();
                self.check_capacity(bytes, Reserve::Allowed).is_ok()
            }
            _ => true,
        }
    }

    pub(super) fn persist(&mut self, group: GroupId, persist: Persist) {
        if let Some(blocked) = self.installing.get_mut(&group) {
            return blocked.writes.push(persist);
        }
        let Persist { ticket, hard_state, truncate_from, entries } = persist;
        if let Some(hard_state) = hard_state {
            self.queue_write(Write::HardState { group, hard_state }, CONTROL_WRITE_BYTES);
        }
        if let Some(from) = truncate_from {
            self.queue_write(Write::Truncate { group, from }, CONTROL_WRITE_BYTES);
        }
        for (entries, bytes) in split(entries, self.write_bytes) {
            self.queue_write(Write::Append { group, entries }, bytes);
        }
        // The ticket completes with its last write.
        self.chunk().done.tickets.push((group, ticket));
    }

    pub(super) fn queue_write(&mut self, write: Write, bytes: usize) {
        if self.waiting.back().is_some_and(|chunk| chunk.bytes + bytes > self.write_bytes) {
            self.waiting.push_back(Chunk::default());
        }
        let chunk = self.chunk();
        chunk.bytes += bytes;
        chunk.writes.push(write);
    }

    fn chunk(&mut self) -> &mut Chunk {
        if self.waiting.is_empty() {
            self.waiting.push_back(Chunk::default());
        }
        self.waiting.back_mut().expect("a chunk was just pushed")
    }

    /// Blocks a group's writes until its snapshot is installed. Entries queued behind an older
    /// snapshot are dropped, but their hard state is kept.
    pub(super) fn block_writes(&mut self, group: GroupId, ticket: Ticket) {
        let older = self.installing.remove(&group);
        let hard_state = older.and_then(|blocked| {
            let newest = blocked.writes.iter().rev().find_map(|persist| persist.hard_state);
            newest.or(blocked.hard_state)
        });
        self.installing.insert(group, BlockedWrites { ticket, hard_state, writes: Vec::new() });
    }

    /// Resets the log after a saved snapshot. Later writes stay blocked if a backfill is needed.
    /// Returns false if a newer snapshot has superseded `ticket`.
    pub(super) fn handle_installed(
        &mut self,
        group: GroupId,
        ticket: Ticket,
        reset: LogReset,
    ) -> bool {
        let LogReset { next, term, keep, is_complete } = reset;
        let blocked = self.installing.get_mut(&group).filter(|blocked| blocked.ticket == ticket);
        let Some(blocked) = blocked else { return false };
        if let Some(hard_state) = blocked.hard_state.take() {
            self.queue_write(Write::HardState { group, hard_state }, CONTROL_WRITE_BYTES);
        }
        let bytes = CONTROL_WRITE_BYTES + 20 * keep.len();
        let filling = !is_complete;
        self.queue_write(Write::Reset { group, next, term, keep, filling }, bytes);
        if is_complete {
            self.unblock(group, ticket);
        }
        true
    }

    /// Completes a backfill. Returns false if a newer snapshot has superseded `ticket`.
    pub(super) fn handle_backfilled(&mut self, group: GroupId, ticket: Ticket) -> bool {
        if self.installing.get(&group).is_none_or(|blocked| blocked.ticket != ticket) {
            return false;
        }
        self.queue_write(Write::Filled { group }, CONTROL_WRITE_BYTES);
        self.unblock(group, ticket);
        true
    }

    /// Queues the writes that waited for the snapshot.
    fn unblock(&mut self, group: GroupId, ticket: Ticket) {
        self.chunk().done.tickets.push((group, ticket));
        let blocked = self.installing.remove(&group);
        let writes = blocked.map(|blocked| blocked.writes).unwrap_or_default();
        for persist in writes {
            self.persist(group, persist);
        }
    }

    /// Deletes a group's log and hard state.
    pub(super) fn remove(
        &mut self,
        group: GroupId,
        done: oneshot::Sender<Result<(), RemoveError>>,
    ) {
        self.installing.remove(&group);
        self.queue_write(Write::Remove { group }, CONTROL_WRITE_BYTES);
        self.chunk().done.removed.push(done);
    }

    /// Deletes a group's entries, but keeps its hard state and its last log position. Writes that
    /// are not durable yet were never acknowledged, so they are dropped. `term` and `index` locate
    /// the entry that demoted `node` for a rebuild, and are zero otherwise.
    pub(super) fn leave(
        &mut self,
        group: GroupId,
        node: NodeId,
        term: Term,
        index: Index,
        done: oneshot::Sender<Result<(), RemoveError>>,
    ) {
        self.forget(group);

        let left = self
            .wal
            .group(group)
            .map(|GroupState { hard_state, last, last_term, .. }| hard_state.left(last_term, last));
        // A replica that is rebuilt may have voted, even if none of its state survives.
        if let Some(left) = left.or_else(|| (term != Term(0)).then(HardState::default)) {
            let hard_state = left.renewed((term, index), node);
            self.queue_write(Write::reset(group, Index(1), Term(0)), CONTROL_WRITE_BYTES);
            self.queue_write(Write::HardState { group, hard_state }, CONTROL_WRITE_BYTES);
        }
        self.chunk().done.removed.push(done);
    }

    /// Submits the queued chunks until the WAL rejects one.
    pub(super) fn submit(&mut self) {
        self.has_rejected = false;
        while let Some(mut chunk) = self.waiting.pop_front() {
            if chunk.writes.is_empty() {
                for done in chunk.done.removed {
                    drop(done.send(Ok(())));
                }
                continue;
            }
            match self.wal.try_submit_freeing(&mut chunk.writes) {
                Ok(token) => self.in_flight.push_back(SubmittedChunk {
                    token,
                    submitted_at: Instant::now(),
                    done: chunk.done,
                }),
                Err(SubmitError::Faulty { group, fault }) => {
                    tracing::error!(%group, %fault, "Raft group stopped: log is corrupt");
                    self.poison(group);
                    self.waiting.push_front(chunk.without(group));
                }
                Err(SubmitError::OutOfOrder { group, expected, found }) => {
                    tracing::error!(%group, %expected, %found, "Raft group stopped: out-of-order \
                        log write");
                    self.poison(group);
                    self.waiting.push_front(chunk.without(group));
                }
                // A retry can never succeed.
                Err(SubmitError::TooLarge { bytes, max }) => {
                    for write in &chunk.writes {
                        let group = write.group();
                        tracing::error!(%group, bytes, max, "Raft group stopped: write is too \
                            large");
                        self.poison(group);
                    }
                }
                // Retry later. If the WAL has failed, the driver exits first.
                Err(SubmitError::QueueFull | SubmitError::DiskFull | SubmitError::Failed) => {
                    self.waiting.push_front(chunk);
                    self.has_rejected = true;
                    return;
                }
            }
        }
    }

    /// Drops a group's unsubmitted writes.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.installing.remove(&group);
        let waiting = std::mem::take(&mut self.waiting);
        self.waiting = waiting.into_iter().map(|chunk| chunk.without(group)).collect();
    }

    fn poison(&mut self, group: GroupId) {
        self.poisoned.insert(group);
        self.installing.remove(&group);
    }

    pub(super) fn take_poisoned(&mut self) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.poisoned)
    }

    /// Completes all chunks up to `token`, since writes become durable in order.
    pub(super) fn finished(&mut self, token: IoToken) -> Vec<(GroupId, Ticket)> {
        let mut tickets = Vec::new();
        while let Some(SubmittedChunk { submitted_at, done, .. }) =
            self.in_flight.pop_front_if(|chunk| chunk.token <= token)
        {
            self.seconds.observe(submitted_at.elapsed().as_secs_f64());
            tickets.extend(done.tickets);
            for removed in done.removed {
                let _ = removed.send(Ok(()));
            }
        }
        tickets
    }
}

impl Chunk {
    fn without(mut self, group: GroupId) -> Self {
        self.writes.retain(|write| write.group() != group);
        self.done.tickets.retain(|(owner, _)| *owner != group);
        self
    }
}

/// Splits entries into chunks of at most `max_bytes`, and returns each with its size.
fn split(entries: Vec<Entry>, max_bytes: usize) -> Vec<(Vec<Entry>, usize)> {
    let bytes = entries.iter().map(Entry::cost).sum();
    if (1..=max_bytes).contains(&bytes) {
        return vec![(entries, bytes)];
    }
    let mut chunks: Vec<(Vec<Entry>, usize)> = Vec::new();
    for entry in entries {
        let cost = entry.cost();
        match chunks.last_mut() {
            Some((chunk, bytes)) if *bytes + cost <= max_bytes => {
                *bytes += cost;
                chunk.push(entry);
            }
            _ => chunks.push((vec![entry], cost)),
        }
    }
    chunks
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use storage::RealFileSystem;
    use telemetry::metrics::Registry;
    use tempfile::TempDir;

    use super::*;
    use crate::metrics::Metrics;

    const GROUP: GroupId = GroupId(1);

    fn disk(dir: &TempDir) -> Disk {
        let config = storage::Config::default();
        let (wal, _) = Wal::open(Arc::new(RealFileSystem), dir.path(), config).unwrap();
        Disk::new(wal, WRITE_BYTES, Metrics::new(&Registry::default()).persist_seconds)
    }

    fn persist(ticket: u64, term: Option<u64>, indexes: RangeInclusive<u64>) -> Persist {
        let with_term = |term| HardState { term: Term(term), ..HardState::default() };
        let entry = |index| Entry::command(Term(1), Index(index), Bytes::from_static(b"x"));
        Persist {
            ticket: Ticket(ticket),
            hard_state: term.map(with_term),
            truncate_from: None,
            entries: indexes.map(entry).collect(),
        }
    }

    fn installed(next: u64) -> LogReset {
        LogReset { next: Index(next), term: Term(1), keep: Vec::new(), is_complete: true }
    }

    #[tokio::test]
    async fn snapshot_is_not_acknowledged_until_backfill_completes() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = disk(&dir);
        disk.persist(GROUP, persist(1, Some(2), 1..=9));
        disk.block_writes(GROUP, Ticket(2));
        disk.persist(GROUP, persist(3, Some(5), 21..=22));
        let keep = vec![Index(2)..=Index(3)];
        let filling = LogReset { keep, is_complete: false, ..installed(21) };
        assert!(disk.handle_installed(GROUP, Ticket(2), filling));
        assert_eq!(flush(&mut disk).await, [Ticket(1)]);
        let group = disk.wal().group(GROUP).unwrap();
        assert!(group.filling && group.last == Index(20) && group.hard_state.term == Term(2));
        assert_eq!(group.retained, [Index(2)..=Index(3)]);

        assert!(!disk.handle_backfilled(GROUP, Ticket(1)));
        assert!(disk.handle_backfilled(GROUP, Ticket(2)));
        assert_eq!(flush(&mut disk).await, [Ticket(2), Ticket(3)]);
        let group = disk.wal().group(GROUP).unwrap();
        assert!(!group.filling && group.last == Index(22) && group.hard_state.term == Term(5));
    }

    /// Submits all writes and returns their tickets once they are durable.
    async fn flush(disk: &mut Disk) -> Vec<Ticket> {
        disk.submit();
        let Some(last) = disk.in_flight.back().map(|chunk| chunk.token) else {
            return Vec::new();
        };
        let now = disk.wal().durable().wait_for(|now| last <= now.token).await.unwrap().token;
        disk.finished(now).into_iter().map(|(_, ticket)| ticket).collect()
    }

    /// Otherwise every group would stay `Overloaded` forever.
    #[tokio::test]
    async fn oversized_write_stops_its_group_without_blocking_others() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = disk(&dir);
        let mut huge = persist(1, Some(2), 1..=1);
        huge.entries[0].payload = vec![0; storage::Config::default().queue_bytes].into();
        disk.persist(GROUP, huge);
        disk.persist(GroupId(2), persist(1, Some(2), 1..=1));
        assert_eq!(flush(&mut disk).await, [Ticket(1)]);
        assert!(!disk.has_rejected_writes());
        assert_eq!(disk.take_poisoned(), BTreeSet::from([GROUP]));
        assert!(disk.wal().group(GROUP).is_none_or(|group| group.last == Index::ZERO));
    }

    #[tokio::test]
    async fn superseded_snapshot_does_not_reset_log() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = disk(&dir);
        disk.persist(GROUP, persist(1, Some(2), 1..=3));
        disk.block_writes(GROUP, Ticket(2));
        disk.persist(GROUP, persist(3, Some(5), 11..=12));
        disk.persist(GROUP, persist(4, None, 13..=14));
        disk.block_writes(GROUP, Ticket(5));
        disk.persist(GROUP, persist(6, None, 21..=22));
        assert_eq!(flush(&mut disk).await, [Ticket(1)]);

        assert!(!disk.handle_installed(GROUP, Ticket(2), installed(11)));
        disk.persist(GROUP, persist(7, None, 23..=23));
        assert_eq!(flush(&mut disk).await, [], "the newer snapshot is not saved yet");

        assert!(disk.handle_installed(GROUP, Ticket(5), installed(21)));
        assert_eq!(flush(&mut disk).await, [Ticket(5), Ticket(6), Ticket(7)]);
        let group = disk.wal().group(GROUP).unwrap();
        assert_eq!((group.first, group.last), (Index(21), Index(23)));
        assert_eq!(group.hard_state.term, Term(5), "the hard state is kept");
    }
}

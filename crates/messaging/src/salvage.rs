//! Rebuilds the state of a group from a log in which entries are corrupt or missing.
//!
//! A message whose entry is lost is removed, and the others keep their offsets or ids. That requires
//! the number of messages in the lost entry. It is known if a snapshot covers the entry, or if the
//! record sizes in the corrupt entry still add up to its length. Otherwise the group skips ids at that
//! point, as after a restore: later messages are renumbered, and their acks no longer match.
//!
//! A [relocated](crate::relocation) or [rewritten](crate::cleaner) message whose earlier entry is gone is
//! stored again, at the position of that entry. After a loss, the cleaner's entries remove nothing,
//! because the record that superseded another one may be lost.
//!
//! **Invariant:** the bytes of a corrupt entry are never exported.

use std::ops::Range;

use bytes::Bytes;
use consensus::{GroupId, Index};

use crate::catalog::{Catalog, Kind};
use crate::export::Export;
use crate::frame::{self, Decoded, RecordSize};
use crate::ids::Millis;
use crate::partition::{
    AppendBatch, BatchOrigin, CleanerCommand, Partition, PartitionCommand, Rewrite,
};
use crate::queue::{Queue, QueueCommand};
use crate::ranges::Ranges;
use crate::skip::SkipIds;
use crate::snapshot::SnapshotError;
use crate::sparse::{Owner, Relocate, Relocated};
use crate::stream::{StreamPath, Streams};

/// Number of corrupt entries per group whose message count is used. Each costs a pass over the log.
const MAX_COUNTED_ENTRIES: usize = 16;

/// The remains of one group.
pub trait DamagedLog {
    /// Returns the index and content of the snapshot, if it is intact.
    fn snapshot(&self) -> Option<(Index, &[u8])>;

    /// Returns the highest index that the group is known to have had.
    fn last(&self) -> Index;

    /// Returns the lowest index above `after` that has an entry, intact or not.
    fn next_stored(&self, after: Index) -> Option<Index>;

    /// Returns true if the entry is corrupt or missing.
    fn is_lost(&self, index: Index) -> bool;

    /// Returns the stored payload, which is empty if the entry is missing or is not a command.
    fn read(&self, index: Index) -> Bytes;
}

/// The intact part of a group.
#[non_exhaustive]
pub struct SalvagedGroup {
    /// The state. Its lost entries hold no message and must be imported as blank entries.
    pub export: Export,
    /// Descriptions of the lost data.
    pub lost: Vec<String>,
}

/// Rebuilds a partition, queue or stream group at the Unix time `now`.
///
/// # Errors
///
/// Fails if the snapshot comes from a newer release.
pub fn group(
    kind: &Kind,
    log: &dyn DamagedLog,
    now: Millis,
) -> Result<SalvagedGroup, SnapshotError> {
    let is_lost = |index| log.is_lost(index);
    let read = |index| log.read(index);
    let mut lost = Vec::new();
    let export = match kind {
        Kind::Partition { .. } => {
            let mut partition: Partition = replay(log, now, &mut lost)?;
            lost.extend(describe("offset", partition.remove_lost(&is_lost, &read)));
            partition.export(partition.draft())
        }
        Kind::Queue { .. } => {
            let mut queue: Queue = replay(log, now, &mut lost)?;
            let ids = queue.remove_lost(&is_lost).into_iter().map(|id| id..id + 1);
            lost.extend(describe("message", ids.collect()));
            queue.draft().finish()
        }
        Kind::Streams { .. } => {
            let mut streams: Streams = replay(log, now, &mut lost)?;
            if !lost.is_empty() {
                lost.extend(streams.paths().map(|path| format!("possibly appends to `{path}`")));
            }
            let counts = streams.remove_lost(&is_lost, &read).into_iter();
            lost.extend(counts.map(|(path, count)| format!("{count} of the appends to `{path}`")));
            streams.export()
        }
    };
    Ok(SalvagedGroup { export, lost })
}

/// Rebuilds the catalog up to its first lost entry, and returns true if there is none. Later entries
/// would assign wrong group ids, and so give one topic the messages of another.
///
/// # Errors
///
/// Fails if the snapshot comes from a newer release.
pub fn catalog(log: &dyn DamagedLog) -> Result<(Catalog, bool), SnapshotError> {
    let mut catalog = Catalog::default();
    let mut applied = Index::ZERO;
    if let Some((index, snapshot)) = log.snapshot() {
        catalog.restore(snapshot)?;
        applied = index;
    }
    while !log.is_lost(applied.next()) {
        applied = applied.next();
        let _reply = catalog.apply(&log.read(applied));
    }
    Ok((catalog, applied >= log.last()))
}

/// Adds a group that `catalog` lacks as a topic or queue with the name `salvaged-ID`, if its content
/// shows that it is a partition or a queue.
pub fn adopt(catalog: &mut Catalog, id: GroupId, log: &dyn DamagedLog) {
    /// Replays the log as an `M`, if one of its intact entries holds messages of that kind.
    fn identify<M: Machine>(log: &dyn DamagedLog) -> Option<M> {
        let has_messages = |payload: Bytes| match Relocate::decode(&payload) {
            Some(relocation) => M::owns(&relocation.command.messages),
            None => M::send(&payload).is_some(),
        };
        let is_send = |index| !log.is_lost(index) && has_messages(log.read(index));
        if !stored(log).any(is_send) {
            return None;
        }
        replay(log, 0, &mut Vec::new()).ok()
    }
    if let Some(queue) = identify::<Queue>(log) {
        catalog.adopt_queue(id, queue.version(), queue.config());
    } else if let Some(partition) = identify::<Partition>(log) {
        catalog.adopt_partition(
            id,
            partition.version(),
            partition.retention(),
            partition.keyed().is_some() || partition.clean_until() > 0,
        );
    }
}

/// Returns the path of a stream in the group, if it is a stream group and has one.
#[must_use]
pub fn any_stream(log: &dyn DamagedLog) -> Option<StreamPath> {
    replay::<Streams>(log, 0, &mut Vec::new()).ok()?.paths().next().cloned()
}

/// Iterates over the indexes that have an entry, intact or not.
fn stored(log: &dyn DamagedLog) -> impl Iterator<Item = Index> {
    std::iter::successors(log.next_stored(Index::ZERO), move |index| log.next_stored(*index))
}

/// Merges ranges of ids and describes each, as in "offsets 3 to 7".
fn describe(noun: &str, ids: Vec<Range<u64>>) -> Vec<String> {
    let mut merged = Ranges::default();
    for range in ids {
        merged.insert(range.start, range.end - 1);
    }
    let texts = merged.iter().map(|range| match (range.start(), range.end()) {
        (first, last) if first == last => format!("{noun} {first}"),
        (first, last) => format!("{noun}s {first} to {last}"),
    });
    texts.collect()
}

/// The circumstances under which an entry is applied.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    Normal,
    /// The entry is corrupt, and is applied only to count its messages.
    Corrupt,
    /// An earlier entry was skipped.
    AfterLoss,
}

/// A stored batch, or a command with messages whose record sizes add up to the length of its entry.
struct SendCommand {
    records: Bytes,
    /// False if its count is unconfirmed, or if a sequence number or an id decides whether its messages
    /// are duplicates.
    is_countable: bool,
}

impl SendCommand {
    fn new(records: Bytes, sizes: &[RecordSize], is_numbered: bool) -> Option<Self> {
        let len: u64 = sizes.iter().map(|size| size.total()).sum();
        (len > 0 && len == records.len() as u64)
            .then_some(Self { records, is_countable: !is_numbered })
    }
}

/// The operations that a salvage needs from a partition, a queue or a stream group.
trait Machine: Default {
    fn load(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError>;
    fn step(&mut self, index: Index, payload: &Bytes, step: Step);
    /// Names the next offset or id, if the group has a single one.
    fn position(&self) -> Option<String>;
    /// Decodes a command that stores messages, or returns `None` for any other entry.
    fn send(payload: &Bytes) -> Option<SendCommand>;

    /// Returns true if the relocated messages are those of this kind of group.
    fn owns(_messages: &Relocated) -> bool {
        false
    }

    /// Stores the messages of a relocation or a rewrite whose earlier entries are lost.
    fn adopt(&mut self, _index: Index, _payload: &[u8], _log: &dyn DamagedLog) {}

    /// Passes over the entry of a relocation or of the cleaner without applying it.
    fn skip_relocation(&mut self) {}
}

/// Rebuilds a state machine from the snapshot and the log. If the message count of a lost entry is
/// unknown, it skips ids there, and describes the loss in `lost`.
fn replay<M: Machine>(
    log: &dyn DamagedLog,
    now: Millis,
    lost: &mut Vec<String>,
) -> Result<M, SnapshotError> {
    let mut machine = M::default();
    let mut applied = Index::ZERO;
    if let Some((index, snapshot)) = log.snapshot() {
        machine.load(snapshot)?;
        applied = index;
    }
    let mut counted = 0;
    while applied < log.last() {
        let index = applied.next();
        if !log.is_lost(index) {
            let payload = log.read(index);
            // A relocation would rescue messages whose metadata comes from a corrupt entry.
            if counted > 0 && is_maintenance(&payload) {
                machine.skip_relocation();
            } else {
                machine.step(index, &payload, Step::Normal);
            }
        } else if counted < MAX_COUNTED_ENTRIES && count_messages(&mut machine, log, index) {
            counted += 1;
        } else {
            break;
        }
        applied = index;
    }
    if applied < log.last() {
        let before = machine.position();
        machine.step(applied, &SkipIds::payload(0, now), Step::Normal);
        let renumbering = before.zip(machine.position()).map(|(before, after)| {
            format!(
                " at or after {before}; the intact messages from there on now start at {after}, \
                 and are delivered again even if they were acknowledged"
            )
        });
        let intact = replay_after_loss(&mut machine, log, applied);
        let count = log.last().0 - applied.0 - intact;
        lost.push(format!("up to {count} of the requests{}", renumbering.unwrap_or_default()));
    }
    Ok(machine)
}

/// Applies the intact entries above `applied`, and returns their number.
///
/// A relocation takes the place of the entry that first held its messages, which keeps them in order. If
/// that entry is at or below `applied`, the state has these messages at their earlier locations.
fn replay_after_loss<M: Machine>(machine: &mut M, log: &dyn DamagedLog, applied: Index) -> u64 {
    // Pairs of the position at which an entry is applied and its index. A relocation can occur
    // twice: at its own index and at its origin.
    let mut order = Vec::new();
    let mut intact = 0;
    for index in stored(log).filter(|index| *index > applied && !log.is_lost(*index)) {
        intact += 1;
        order.push((index, index));
        if let Some(origin) = origin(&log.read(index)).filter(|origin| *origin > applied) {
            order.push((origin, index));
        }
    }
    order.sort_unstable();
    for (position, index) in order {
        let payload = log.read(index);
        if position != index {
            machine.adopt(index, &payload, log);
        } else if is_maintenance(&payload) {
            machine.skip_relocation();
        } else {
            machine.step(index, &payload, Step::AfterLoss);
        }
    }
    intact
}

/// Returns true for a relocation, and for a rewrite or checkpoint of the cleaner.
fn is_maintenance(payload: &[u8]) -> bool {
    match CleanerCommand::decode(payload) {
        Some(entry) => !matches!(entry.command, CleanerCommand::Convert),
        None => Relocate::is_in(payload),
    }
}

/// Returns the entry that first held the messages of a relocation or a rewrite.
fn origin(payload: &[u8]) -> Option<Index> {
    match Rewrite::decode(payload) {
        Some(rewrite) => Some(rewrite.command.origin),
        None => Some(Relocate::decode(payload)?.command.origin),
    }
}

/// Assigns ids to the messages of a corrupt entry. Returns false if their number is uncertain.
fn count_messages<M: Machine>(machine: &mut M, log: &dyn DamagedLog, index: Index) -> bool {
    let payload = log.read(index);
    let Some(SendCommand { records, is_countable: true }) = M::send(&payload) else { return false };
    // If the idempotency key is the corrupt part, a retry of the request would count as new.
    if stored(log).any(|other| other != index && log.read(other).ends_with(&records)) {
        return false;
    }
    let before = machine.position();
    machine.step(index, &frame::restamp(payload, 0), Step::Corrupt);
    machine.position() != before
}

impl Machine for Partition {
    fn load(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        self.restore(snapshot)
    }

    fn step(&mut self, index: Index, payload: &Bytes, step: Step) {
        match step {
            Step::Normal => drop(self.apply(index, payload)),
            Step::Corrupt => self.apply_apart(index, payload),
            Step::AfterLoss => self.apply_after_loss(index, payload),
        }
    }

    fn position(&self) -> Option<String> {
        Some(format!("offset {}", self.next().0))
    }

    fn send(payload: &Bytes) -> Option<SendCommand> {
        if let Some(rewrite) = Rewrite::decode(payload) {
            return Some(SendCommand {
                records: payload.slice(rewrite.records..),
                is_countable: false,
            });
        }
        if let Some(Decoded { command, records, .. }) = AppendBatch::decode(payload) {
            let records = payload.slice(records..);
            let is_countable =
                command.origin == BatchOrigin::Anonymous && command.info.is_confirmed_by(&records);
            return Some(SendCommand { records, is_countable });
        }
        let Decoded { command, records, .. } = frame::decode::<PartitionCommand>(payload).ok()?;
        let (sizes, producer) = command.into_publish()?;
        SendCommand::new(payload.slice(records..), &sizes, producer.is_some())
    }

    fn owns(messages: &Relocated) -> bool {
        !Queue::owns(messages)
    }

    fn skip_relocation(&mut self) {
        self.close_span();
    }

    fn adopt(&mut self, index: Index, payload: &[u8], log: &dyn DamagedLog) {
        self.adopt_copy(index, payload, &|source| log.is_lost(source));
    }
}

impl Machine for Queue {
    fn load(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        self.restore(snapshot)
    }

    fn step(&mut self, index: Index, payload: &Bytes, step: Step) {
        match step {
            Step::Normal | Step::Corrupt => drop(self.apply(index, payload)),
            Step::AfterLoss => self.apply_after_loss(index, payload),
        }
    }

    fn position(&self) -> Option<String> {
        Some(format!("message {}", self.next_id().0))
    }

    fn send(payload: &Bytes) -> Option<SendCommand> {
        let Decoded { command, records, .. } = frame::decode(payload).ok()?;
        let QueueCommand::Send { messages, .. } = command else { return None };
        let sizes: Vec<_> = messages.iter().map(|message| message.size).collect();
        let is_numbered =
            messages.iter().any(|message| message.dedup_id.is_some() || message.source.is_some());
        SendCommand::new(payload.slice(records..), &sizes, is_numbered)
    }

    fn owns(messages: &Relocated) -> bool {
        matches!(messages, Relocated::Single { owner: Owner::Queue, .. })
    }

    fn adopt(&mut self, index: Index, payload: &[u8], log: &dyn DamagedLog) {
        if let Some(entry) = Relocate::decode(payload) {
            self.adopt_relocated(index, &entry, &|source| log.is_lost(source));
        }
    }
}

impl Machine for Streams {
    fn load(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        self.restore(snapshot)
    }

    fn step(&mut self, index: Index, payload: &Bytes, step: Step) {
        match step {
            Step::Normal | Step::Corrupt => drop(self.apply(index, payload)),
            Step::AfterLoss => self.apply_after_loss(index, payload),
        }
    }

    fn position(&self) -> Option<String> {
        None
    }

    /// An append has no record size that could confirm its command.
    fn send(_: &Bytes) -> Option<SendCommand> {
        None
    }
}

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
//!
//! **Invariant:** the records of a transaction whose outcome is lost are hidden and reported.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use consensus::{GroupId, Index};

use crate::catalog::{Catalog, Kind};
use crate::export::Export;
use crate::frame::{self, Decoded, RecordSize};
use crate::ids::Millis;
use crate::partition::{
    AppendBatch, BatchOrigin, CleanerCommand, Gap, LostOutcomes, Partition, PartitionCommand,
    Rewrite, TransactionSalvage, decode_open,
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

    /// Returns the entries that log compaction has not released, ascending and disjoint, if they are
    /// known. Otherwise every missing entry counts as damage.
    fn live_entries(&self) -> Option<Vec<RangeInclusive<Index>>> {
        None
    }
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
            let PartitionReplay { mut partition, transactions } = replay(log, now, &mut lost)?;
            lost.extend(describe_outcomes(transactions.finish(&mut partition)));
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
    } else if let Some(PartitionReplay { partition, .. }) = identify(log) {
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

/// Describes the transactions whose outcome is lost, with one text for each producer.
fn describe_outcomes(outcomes: LostOutcomes) -> Vec<String> {
    let mut texts = Vec::new();
    for (producer_id, records) in outcomes.hidden {
        let offsets = describe("offset", records).join(", ");
        texts.push(format!(
            "the outcome of transactions of producer {producer_id}; their records stay hidden: \
             {offsets}"
        ));
    }
    for (producer_id, records) in outcomes.undecided {
        let offsets = describe("offset", records).join(", ");
        texts.push(format!(
            "possibly the outcome of the last transaction of producer {producer_id}; its records \
             stay hidden unless its coordinator has stored a commit: {offsets}"
        ));
    }
    texts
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
    fn adopt(&mut self, _index: Index, _payload: &[u8], _is_gone: &dyn Fn(Index) -> bool) {}

    /// Returns true if an entry must not be applied once log compaction has released it.
    fn expires_with_compaction(_payload: &Bytes) -> bool {
        false
    }

    /// Passes over missing entries.
    fn pass_gap(&mut self, _gap: Gap) {}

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
    // If only the snapshot is damaged, the live entries hold each message. The disk can still have a part
    // of the released ones, which would take the place of a complete rewrite.
    let live = intact_live_entries(log, applied);
    let is_expired = |index| {
        index > applied
            && live.as_deref().is_some_and(|live| !contains(live, index))
            && M::expires_with_compaction(&log.read(index))
    };
    let is_gone = |index| log.is_lost(index) || is_expired(index);
    let gap = if live.is_some() { Gap::Compaction } else { Gap::Loss };

    // Pairs of the position at which an entry is applied and its index. A relocation can occur
    // twice: at its own index and at its origin.
    let mut order = Vec::new();
    let mut intact = 0;
    for index in stored(log).filter(|index| *index > applied && !is_gone(*index)) {
        intact += 1;
        order.push((index, index));
        if let Some(origin) = origin(&log.read(index)).filter(|origin| *origin > applied) {
            order.push((origin, index));
        }
    }
    order.sort_unstable();

    machine.pass_gap(Gap::Loss);
    let mut previous = applied;
    for (position, index) in order {
        if position > previous.next() {
            machine.pass_gap(gap);
        }
        previous = position;
        let payload = log.read(index);
        if position != index {
            machine.adopt(index, &payload, &is_gone);
            if let Some(Decoded { command: Rewrite { sources, .. }, .. }) =
                Rewrite::decode(&payload)
                && is_gone(sources.first_index)
            {
                // Its remaining sources follow, whose markers must not end its later transactions.
                machine.pass_gap(if is_gone(sources.newest_index) { gap } else { Gap::Loss });
            }
        } else if is_maintenance(&payload) {
            machine.skip_relocation();
        } else {
            machine.step(index, &payload, Step::AfterLoss);
        }
    }
    if previous < log.last() {
        machine.pass_gap(gap);
    }
    intact
}

/// Returns the [live entries](DamagedLog::live_entries) if none of them above `applied` is lost.
fn intact_live_entries(log: &dyn DamagedLog, applied: Index) -> Option<Vec<RangeInclusive<Index>>> {
    let live = log.live_entries()?;
    let is_intact = |range: &RangeInclusive<Index>| {
        let first = applied.next().max(*range.start());
        (first.0..=range.end().0).all(|index| !log.is_lost(Index(index)))
    };
    live.iter().all(is_intact).then_some(live)
}

/// Returns true if one of the ascending `ranges` contains `index`.
fn contains(ranges: &[RangeInclusive<Index>], index: Index) -> bool {
    let position = ranges.partition_point(|range| *range.end() < index);
    ranges.get(position).is_some_and(|range| range.contains(&index))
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

/// A partition during a salvage.
#[derive(Default)]
struct PartitionReplay {
    partition: Partition,
    transactions: TransactionSalvage,
}

impl Machine for PartitionReplay {
    fn load(&mut self, snapshot: &[u8]) -> Result<(), SnapshotError> {
        self.partition.restore(snapshot)
    }

    fn step(&mut self, index: Index, payload: &Bytes, step: Step) {
        let Self { partition, transactions } = self;
        match step {
            Step::Normal => drop(partition.apply(index, payload)),
            Step::Corrupt => partition.apply_apart(index, payload),
            Step::AfterLoss => {
                transactions.prepare(partition, payload);
                partition.apply_after_loss(index, payload);
            }
        }
    }

    fn position(&self) -> Option<String> {
        Some(format!("offset {}", self.partition.next().0))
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
        self.partition.close_span();
    }

    fn adopt(&mut self, index: Index, payload: &[u8], is_gone: &dyn Fn(Index) -> bool) {
        self.partition.adopt_copy(index, payload, is_gone, &mut self.transactions);
    }

    fn expires_with_compaction(payload: &Bytes) -> bool {
        Self::send(payload).is_some() || is_maintenance(payload) || decode_open(payload).is_some()
    }

    fn pass_gap(&mut self, gap: Gap) {
        self.transactions.pass_gap(&mut self.partition, gap);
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

    fn adopt(&mut self, index: Index, payload: &[u8], is_gone: &dyn Fn(Index) -> bool) {
        if let Some(entry) = Relocate::decode(payload) {
            self.adopt_relocated(index, &entry, is_gone);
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

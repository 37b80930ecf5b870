//! Hash slots in the driver: admits writes by slot ownership, and logs changes of the slot table.
//!
//! An unsharded store has no table and pays nothing for this.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use replication::command::{Change, Command, Mutation, Space};
use replication::slots::{Arrival, Fence, Fences, Refused, Slot, SlotSet, Table};
use replication::{Index, Position};

use super::Driver;
use super::primary::write_error;
use crate::config::Replication;
use crate::store::engine::{DecodedEntry, Engine, EngineError};
use crate::store::slot_table::table_key;
use crate::store::tail::Tail;
use crate::write::{AcceptedWrite, Outcome, WriteError};

/// Maximum time for which a fence pauses writes. After that the slots stay, and the move is
/// retried.
const FENCE_TIMEOUT_MS: u64 = 2_000;

/// A change to the group's slots. The reply waits for a quorum.
#[derive(Debug)]
pub(crate) enum SlotCommand {
    /// Installs the group's first slot table.
    Bootstrap(Box<Table>),
    /// Takes over the slots that no group owns, given the tables of all groups.
    Adopt(Vec<Table>),
    /// Ends the suspension after a forced recovery, given the tables of all groups.
    Resume(Vec<(String, Table)>),
    /// Schedules imports from other groups.
    ScheduleImports(Vec<Arrival>),
    /// Cancels the scheduled imports.
    Cancel,
    /// Lifts the fence of group `to`, which gets no more slots until it raises a new one.
    Reconcile { to: String },
    /// Pauses writes to these slots before their transfer.
    Fence { token: u64, to: String, slots: SlotSet },
    /// Transfers the fenced slots.
    Transfer { token: u64 },
    /// Takes ownership of the slots that the source group's `table` shows as transferred.
    Claim { id: u64, table: Box<Table>, at: Position },
    /// Ends a failed import.
    Abandon { id: u64 },
    /// Stores records of an import or, without `import_id`, deletes records of moved slots.
    Records { import_id: Option<u64>, records: Vec<Mutation> },
    /// Records that all keys of these moved slots are deleted.
    Swept(SlotSet),
}

impl SlotCommand {
    /// Returns a command that only commits a new entry. It lifts no fence, because no group has an
    /// empty name.
    pub(crate) const fn barrier() -> Self {
        Self::Reconcile { to: String::new() }
    }
}

/// Returns the key under which a restore stores the group's claim on slots.
pub(crate) fn claim_key() -> Bytes {
    Space::Slots.key(b"claim")
}

/// Returns the number of slots that the group owns according to `engine`, if it has a slot table.
pub(crate) fn owned_slots(engine: &dyn Engine, tail: &Tail, commit: Index) -> Option<u32> {
    let key = table_key();
    let unapplied = tail.between(Index::ZERO, commit, usize::MAX);
    let mut mutations = unapplied.iter().flat_map(|entry| &entry.mutations);
    let record = match mutations.rfind(|(changed, _)| *changed == key) {
        Some((_, record)) => record.clone()?,
        None => engine.get(&key).ok()??,
    };
    Table::decode(&record.value).ok().map(|table| table.mine().len())
}

/// One version of the slot table.
struct TableVersion {
    written_at: Index,
    table: Arc<Table>,
}

/// The recent versions of this group's slot table, and its write fences.
pub(crate) struct SlotTables {
    /// Oldest first. Never empty.
    tables: VecDeque<TableVersion>,
    fences: Fences,
    key: Bytes,
}

impl SlotTables {
    /// Loads the tables from the engine and the tail. Returns `None` in an unsharded store.
    pub(crate) fn open(
        replication: &Replication,
        engine: &dyn Engine,
        tail: &Tail,
    ) -> Result<Option<Self>, EngineError> {
        if replication.groups.is_empty() {
            return Ok(None);
        }
        let mut slots =
            Self { tables: VecDeque::new(), fences: Fences::default(), key: table_key() };
        slots.reload(engine)?;
        for decoded in tail.between(Index::ZERO, Index(u64::MAX), usize::MAX) {
            slots.record(&decoded);
        }
        Ok(Some(slots))
    }

    pub(super) fn reload(&mut self, engine: &dyn Engine) -> Result<(), EngineError> {
        let record = engine.get(&self.key)?;
        let table = record.map_or_else(Arc::default, |record| read(&record.value));
        self.tables = VecDeque::from([TableVersion { written_at: Index::ZERO, table }]);
        Ok(())
    }

    /// Records the table that an entry writes, if any.
    pub(super) fn record(&mut self, decoded: &DecodedEntry) {
        let tables = decoded.mutations.iter().filter(|(key, _)| *key == self.key);
        if let Some((_, Some(record))) = tables.last() {
            let table = read(&record.value);
            self.tables.push_back(TableVersion { written_at: decoded.head.index(), table });
        }
    }

    /// Drops the tables written after `last`.
    pub(super) fn truncate(&mut self, last: Index) {
        while self.tables.len() > 1
            && self.tables.back().is_some_and(|newest| newest.written_at > last)
        {
            self.tables.pop_back();
        }
    }

    fn newest(&self) -> &Arc<Table> {
        &self.tables.back().expect("there is always a slot table").table
    }

    /// Returns the table as of `visible`, and drops those that a committed table supersedes.
    pub(super) fn visible(&mut self, visible: Index, commit: Index) -> Arc<Table> {
        while self.tables.get(1).is_some_and(|second| second.written_at <= commit.min(visible)) {
            self.tables.pop_front();
        }
        let current = self.tables.iter().rev().find(|version| version.written_at <= visible);
        Arc::clone(&current.or(self.tables.front()).expect("there is always a slot table").table)
    }
}

/// Decodes a table. One from a newer release is unreadable, and this node then owns no slots.
fn read(bytes: &[u8]) -> Arc<Table> {
    match Table::decode(bytes) {
        Ok(table) => Arc::new(table),
        Err(error) => {
            tracing::error!(%error, "unreadable slot table; this node serves no keys until it is upgraded");
            Arc::default()
        }
    }
}

impl Driver {
    /// Rejects a write to a slot that this group does not own or has fenced.
    pub(super) fn admit(&self, slot: Option<Slot>) -> Result<(), WriteError> {
        let Some(slots) = &self.slots else { return Ok(()) };
        let Some(slot) = slot else { return Ok(()) };
        let is_fenced = slots.fences.holds(slot, self.core.epoch(), self.time.local_ms());
        if slots.newest().owns(slot) && !is_fenced { Ok(()) } else { Err(WriteError::SlotMoving) }
    }

    pub(super) fn expire_fences(&mut self) {
        let epoch = self.core.epoch();
        let now_ms = self.time.local_ms();
        if let Some(slots) = &mut self.slots
            && slots.fences.expire(epoch, now_ms)
        {
            tracing::warn!(
                "slot write fence expired before the transfer; this group keeps the slots"
            );
        }
    }

    pub(super) fn slot_command(
        &mut self,
        command: SlotCommand,
    ) -> Result<AcceptedWrite, WriteError> {
        self.may_write()?;
        let epoch = self.core.epoch();
        let now_ms = self.time.local_ms();
        let head = self.core.head().position;
        let Some(slots) = &mut self.slots else { return Err(Refused::NotMine.into()) };
        let table = Arc::clone(slots.newest());
        let next = match command {
            SlotCommand::Reconcile { to } => {
                slots.fences.lift(&to);
                // An earlier barrier of this turn may precede a transfer.
                self.as_primary.barrier = None;
                return self.barrier();
            }
            SlotCommand::Fence { token, to, slots: fenced } => {
                if !table.mine().has_all(&fenced) {
                    return Err(Refused::NotMine.into());
                }
                let until_ms = now_ms + FENCE_TIMEOUT_MS;
                slots.fences.raise(Fence { token, to, slots: fenced, until_ms, epoch }, now_ms)?;
                return Ok(AcceptedWrite { position: head, outcome: Outcome::WRITTEN });
            }
            SlotCommand::Records { import_id, records } => {
                return self.move_records(&table, import_id, records);
            }
            SlotCommand::Bootstrap(first) if table.is_new() => *first,
            SlotCommand::Bootstrap(_) => return Err(Refused::Mine.into()),
            SlotCommand::Adopt(all) => table.adopt(&all)?,
            SlotCommand::Resume(all) => table.resume(&self.config.replication.group, &all)?,
            SlotCommand::ScheduleImports(arrivals) => table.expect(arrivals)?,
            SlotCommand::Cancel => table.cancel_arrivals(),
            SlotCommand::Transfer { token } => {
                let fence = slots.fences.take(token, epoch, now_ms)?;
                table.give(&fence.to, &fence.slots)?
            }
            SlotCommand::Claim { id, table: theirs, at } => table.claim(id, &theirs, at)?,
            SlotCommand::Abandon { id } => table.abandon(id)?,
            SlotCommand::Swept(swept) => table.swept(&swept),
        };
        let change = Change::Put {
            key: table_key(),
            value: next.encode().into(),
            content_type: None,
            expires_at_ms: None,
        };
        self.log_command(Command::Write { changes: vec![change] })
    }

    fn move_records(
        &mut self,
        table: &Table,
        import_id: Option<u64>,
        records: Vec<Mutation>,
    ) -> Result<AcceptedWrite, WriteError> {
        let slots_to_clean_up = table.litter();
        let has_moved = |(key, _): &Mutation| {
            Slot::of_stored(key, None).is_none_or(|slot| slots_to_clean_up.contains(slot))
        };
        // A command that was delayed past the end of its move must not touch slots that are in use.
        let is_due = match import_id {
            Some(id) => table.arrivals().first().is_some_and(|first| first.id == id),
            None => records.iter().all(has_moved),
        };
        if !is_due {
            return Err(Refused::NoMove.into());
        }
        let command = Command::Move { records };
        if self.disk.is_low() && !command.is_freeing() {
            return Err(WriteError::DiskFull);
        }
        self.log_command(command)
    }

    fn log_command(&mut self, command: Command) -> Result<AcceptedWrite, WriteError> {
        let position = self.append_command(command).map_err(write_error)?;
        Ok(AcceptedWrite { position, outcome: Outcome::WRITTEN })
    }
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Head};

    use super::*;
    use crate::store::engine::memory::Memory;

    fn decoded(index: u64, table: &Table) -> DecodedEntry {
        let position = Position { epoch: Epoch(1), index: Index(index) };
        let change = Change::Put {
            key: table_key(),
            value: table.encode().into(),
            content_type: None,
            expires_at_ms: None,
        };
        let mutations = Command::Write { changes: vec![change] }.mutations(position);
        DecodedEntry { head: Head { position, ..Head::genesis("g") }, mutations, check: None }
    }

    #[test]
    fn visible_table_follows_visible_index() {
        let mut replication = Replication::default();
        let engine = Memory::new("g");
        assert!(SlotTables::open(&replication, &engine, &Tail::default()).unwrap().is_none());
        replication.groups = vec![crate::config::Group::default(); 2];
        let mut tail = Tail::default();
        let first = Table::bootstrap("a", &[]);
        tail.push(decoded(1, &first), 1);
        let mut slots = SlotTables::open(&replication, &engine, &tail).unwrap().unwrap();
        let second = first.give("b", &"0-9".parse().unwrap()).unwrap();
        slots.record(&decoded(5, &second));
        assert_eq!(*slots.visible(Index(0), Index(0)), Table::default());
        assert_eq!(*slots.visible(Index(4), Index(0)), first);
        assert_eq!(*slots.visible(Index(5), Index(4)), second);
        slots.truncate(Index(4));
        assert_eq!(*slots.visible(Index(5), Index(4)), first);
    }
}

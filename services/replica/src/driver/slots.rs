//! The owner's part in hash slots: which writes are this group's, and every change of its table.
//!
//! With a single group there is no table, and nothing here costs anything.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use replication::command::{Change, Command, Mutation, Space};
use replication::slots::{Arrival, Fence, Fences, Refused, Slot, SlotSet, Table};
use replication::{Index, Position};

use super::{Driver, refusal};
use crate::config::Replication;
use crate::store::engine::{Engine, EngineError, Step};
use crate::store::overlay::Tail;
use crate::write::{Accepted, Outcome, WriteError};

/// How long writes may wait for a slot to change hands. Then it stays, and the move tries again.
const FENCE_MS: u64 = 2_000;

/// What is asked of the owner. It is answered once a quorum has the outcome.
#[derive(Debug)]
pub(crate) enum Order {
    /// Begin with the slots of this table, if there never was one.
    Found(Box<Table>),
    /// Begin anew with slots that no group has any more. These are the tables of all.
    Adopt(Vec<Table>),
    /// Expect slots of other groups.
    Expect(Vec<Arrival>),
    /// Have the slots stay that are on their way.
    Refuse,
    /// Give nothing more to this group until it asks anew.
    Settle { to: String },
    /// Have writes of these slots wait: they are about to be given.
    Fence { token: u64, to: String, slots: SlotSet },
    /// Give what is behind this fence.
    Give { token: u64 },
    /// Take what another group, which has this table, has given.
    Claim { id: u64, table: Box<Table>, at: Position },
    /// The move came to nothing.
    Abandon { id: u64 },
    /// Store records of this move; or, of none, remove such as nobody needs here.
    Records { arrival: Option<u64>, records: Vec<Mutation> },
    /// Nothing is left of these.
    Swept(SlotSet),
}

/// Where the table is among the records.
pub(crate) fn table_key() -> Bytes {
    Space::Slots.key(b"table")
}

/// Returns the number of slots that the group owns according to `engine`, if it has a slot table.
pub(crate) fn owned_slots(engine: &dyn Engine) -> Option<u32> {
    let record = engine.get(&table_key()).ok()??;
    Table::decode(&record.value).ok().map(|table| table.mine().len())
}

/// The tables of this group's newest entries.
pub(crate) struct Slots {
    /// With the entries that brought them, oldest first. Never empty.
    tables: VecDeque<(Index, Arc<Table>)>,
    fences: Fences,
    key: Bytes,
}

impl Slots {
    /// What log and engine say; nothing if there is only one group.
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
        slots.begin(engine)?;
        for step in tail.between(Index::ZERO, Index(u64::MAX), usize::MAX) {
            slots.note(&step);
        }
        Ok(Some(slots))
    }

    /// Takes over the state of another engine.
    pub(super) fn begin(&mut self, engine: &dyn Engine) -> Result<(), EngineError> {
        let record = engine.get(&self.key)?;
        let table = record.map_or_else(Arc::default, |record| read(&record.value));
        self.tables = VecDeque::from([(Index::ZERO, table)]);
        Ok(())
    }

    /// Takes the next entry.
    pub(super) fn note(&mut self, step: &Step) {
        let tables = step.mutations.iter().filter(|(key, _)| *key == self.key);
        if let Some((_, Some(record))) = tables.last() {
            self.tables.push_back((step.head.index(), read(&record.value)));
        }
    }

    /// Everything after `last` never happened.
    pub(super) fn truncate(&mut self, last: Index) {
        while self.tables.len() > 1 && self.tables.back().is_some_and(|(index, _)| last < *index) {
            self.tables.pop_back();
        }
    }

    fn newest(&self) -> &Arc<Table> {
        &self.tables.back().expect("there is always a slot table").1
    }

    /// What readers may know. Older tables than that of the commit index are forgotten.
    pub(super) fn visible(&mut self, visible: Index, commit: Index) -> Arc<Table> {
        while self.tables.get(1).is_some_and(|(index, _)| *index <= commit.min(visible)) {
            self.tables.pop_front();
        }
        let known = self.tables.iter().rev().find(|(index, _)| *index <= visible);
        Arc::clone(&known.or(self.tables.front()).expect("there is always a slot table").1)
    }
}

/// A table that cannot be read is one of a newer version: this node then has nothing.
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
    /// Whether a write of `slot` belongs here, and now.
    pub(super) fn admit(&self, slot: Option<Slot>) -> Result<(), WriteError> {
        let (Some(slots), Some(slot)) = (&self.slots, slot) else { return Ok(()) };
        let waits = slots.fences.holds(slot, self.core.epoch(), self.time.local_ms());
        match slots.newest().owns(slot) && !waits {
            true => Ok(()),
            false => Err(WriteError::SlotMoving),
        }
    }

    /// Lets writes go on behind fences whose time is over.
    pub(super) fn expire_fences(&mut self) {
        let (epoch, now_ms) = (self.core.epoch(), self.time.local_ms());
        if let Some(slots) = &mut self.slots
            && slots.fences.expire(epoch, now_ms)
        {
            tracing::warn!(
                "slot write fence expired before the transfer; this group keeps the slots"
            );
        }
    }

    pub(super) fn order(&mut self, order: Order) -> Result<Accepted, WriteError> {
        self.may_write()?;
        let (epoch, now_ms) = (self.core.epoch(), self.time.local_ms());
        let head = self.core.head().position;
        let Some(slots) = &mut self.slots else { return Err(Refused::NotMine.into()) };
        let table = Arc::clone(slots.newest());
        let next = match order {
            Order::Settle { to } => {
                slots.fences.lift(&to);
                // One of this turn may stand before what is given in it.
                self.leading.barrier = None;
                return self.barrier();
            }
            Order::Fence { token, to, slots: fenced } => {
                if !table.mine().has_all(&fenced) {
                    return Err(Refused::NotMine.into());
                }
                let until_ms = now_ms + FENCE_MS;
                slots.fences.raise(Fence { token, to, slots: fenced, until_ms, epoch }, now_ms)?;
                return Ok(Accepted { position: head, outcome: WRITTEN });
            }
            Order::Records { arrival, records } => {
                return self.move_records(&table, arrival, records);
            }
            Order::Found(first) if table.is_new() => *first,
            Order::Found(_) => return Err(Refused::Mine.into()),
            Order::Adopt(all) => table.adopt(&all)?,
            Order::Expect(arrivals) => table.expect(arrivals)?,
            Order::Refuse => table.refuse(),
            Order::Give { token } => {
                let fence = slots.fences.take(token, epoch, now_ms)?;
                table.give(&fence.to, &fence.slots)?
            }
            Order::Claim { id, table: theirs, at } => table.claim(id, &theirs, at)?,
            Order::Abandon { id } => table.abandon(id)?,
            Order::Swept(swept) => table.swept(&swept),
        };
        let change = Change::Put {
            key: table_key(),
            value: next.encode().into(),
            content_type: None,
            expires_at_ms: None,
        };
        self.log_order(Command::Write { changes: vec![change] })
    }

    fn move_records(
        &mut self,
        table: &Table,
        arrival: Option<u64>,
        records: Vec<Mutation>,
    ) -> Result<Accepted, WriteError> {
        let litter = table.litter();
        let is_litter = |(key, _): &Mutation| {
            Slot::of_stored(key, None).is_none_or(|slot| litter.contains(slot))
        };
        let is_due = match arrival {
            Some(id) => table.arrivals().first().is_some_and(|first| first.id == id),
            None => records.iter().all(is_litter),
        };
        if !is_due {
            return Err(Refused::NoMove.into());
        }
        let command = Command::Move { records };
        if self.room.is_low() && !command.is_freeing() {
            return Err(WriteError::DiskFull);
        }
        self.log_order(command)
    }

    fn log_order(&mut self, command: Command) -> Result<Accepted, WriteError> {
        let position = self.append_command(command).map_err(refusal)?;
        Ok(Accepted { position, outcome: WRITTEN })
    }
}

const WRITTEN: Outcome = Outcome::Written { replayed: false };

#[cfg(test)]
mod tests {
    use replication::{Epoch, Head};

    use super::*;
    use crate::store::engine::memory::Memory;

    fn step(index: u64, table: &Table) -> Step {
        let position = Position { epoch: Epoch(1), index: Index(index) };
        let (value, content_type, expires_at_ms) = (table.encode().into(), None, None);
        let change = Change::Put { key: table_key(), value, content_type, expires_at_ms };
        let mutations = Command::Write { changes: vec![change] }.mutations(position);
        Step { head: Head { position, ..Head::genesis("g") }, mutations, check: None }
    }

    #[test]
    fn readers_know_the_table_of_what_they_see() {
        let (mut replication, engine) = (Replication::default(), Memory::new("g"));
        assert!(Slots::open(&replication, &engine, &Tail::default()).unwrap().is_none());
        replication.groups = vec![crate::config::Group::default(); 2];
        let mut tail = Tail::default();
        let first = Table::found("a", &[]);
        tail.push(step(1, &first), 1);
        let mut slots = Slots::open(&replication, &engine, &tail).unwrap().unwrap();
        let second = first.give("b", &"0-9".parse().unwrap()).unwrap();
        slots.note(&step(5, &second));
        assert_eq!(*slots.visible(Index(0), Index(0)), Table::default());
        assert_eq!(*slots.visible(Index(4), Index(0)), first);
        assert_eq!(*slots.visible(Index(5), Index(4)), second);
        slots.truncate(Index(4));
        assert_eq!(*slots.visible(Index(5), Index(4)), first);
    }
}

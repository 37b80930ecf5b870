//! Model of one group: its primary's log and the committed prefix.

use std::collections::BTreeMap;

use replication::Epoch;
use replication::slots::{Fences, Migration, Refused, SlotSet, Table};

use super::{Message, slot};

/// Maximum number of movers kept from former primaries.
const FORMER_MAX: usize = 2;

pub(crate) enum Op {
    Barrier,
    Table(Box<Table>),
    Put(usize, u64),
    /// Migrated records, read from the source's log up to `through`.
    Copy {
        id: u64,
        changes: Vec<(usize, u64)>,
        through: usize,
    },
    Purge(SlotSet),
}

#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) table: Table,
    pub(crate) data: BTreeMap<usize, u64>,
    pub(crate) progress: Option<(u64, usize)>,
}

impl State {
    fn apply(&mut self, op: &Op) {
        match op {
            Op::Barrier => (),
            Op::Table(table) => self.table = (**table).clone(),
            Op::Put(key, value) => {
                self.data.insert(*key, *value);
            }
            Op::Copy { id, changes, through } => {
                self.data.extend(changes.iter().copied());
                self.progress = Some((*id, *through));
            }
            Op::Purge(slots) => self.data.retain(|key, _| !slots.contains(slot(*key))),
        }
    }
}

/// A party that waits for an entry to be committed.
pub(crate) enum Wait {
    Writer {
        key: usize,
        value: u64,
    },
    Requester(Message),
    /// `copied` is the source position reached, and whether the copy has caught up. `None` ends the
    /// migration.
    Mover {
        id: u64,
        copied: Option<(usize, bool)>,
    },
}

#[derive(Clone, Copy)]
pub(crate) struct Copying {
    pub(crate) read: usize,
}

/// A primary's task that runs one migration to its group.
pub(crate) struct Mover {
    pub(crate) id: u64,
    pub(crate) migration: Migration,
    pub(crate) copying: Option<Copying>,
    pub(crate) token: u64,
    /// The ID of the request whose reply it awaits.
    pub(crate) request_id: Option<u64>,
    /// True once its primary is deposed. It can still send requests, but its entries are never
    /// committed.
    pub(crate) is_former: bool,
}

impl Mover {
    pub(crate) fn fail(&mut self) {
        self.request_id = None;
        self.copying = None;
        self.migration.failed();
    }
}

#[derive(Default)]
pub(crate) struct Group {
    pub(crate) epoch: Epoch,
    pub(crate) log: Vec<Op>,
    pub(crate) committed: usize,
    pub(crate) newest: State,
    pub(crate) stable: State,
    pub(crate) fences: Fences,
    /// The fences of the previous primary's node, which may become the primary again.
    others_fences: Fences,
    pub(crate) movers: Vec<Mover>,
    pub(crate) waiting: Vec<(usize, Wait)>,
}

impl Group {
    pub(crate) fn behind(&self) -> usize {
        self.log.len() - self.committed
    }

    /// Appends an entry and returns its index.
    pub(crate) fn append(&mut self, op: Op) -> usize {
        self.newest.apply(&op);
        self.log.push(op);
        self.log.len()
    }

    /// Commits entries and returns their waiters.
    pub(crate) fn commit(&mut self, through: usize) -> Vec<(usize, Wait)> {
        for op in &self.log[self.committed..through] {
            self.stable.apply(op);
        }
        self.committed = through;
        let waiting = std::mem::take(&mut self.waiting);
        let (done, waiting) = waiting.into_iter().partition(|(index, _)| *index <= through);
        self.waiting = waiting;
        done
    }

    pub(crate) fn change_primary(&mut self, kept: usize) {
        self.log.truncate(kept);
        self.newest = self.stable.clone();
        for op in &self.log[self.committed..] {
            self.newest.apply(op);
        }
        self.epoch = self.epoch.next();
        self.waiting.clear();
        std::mem::swap(&mut self.fences, &mut self.others_fences);
        for mover in &mut self.movers {
            mover.is_former = true;
        }
        let forgotten = self.movers.len().saturating_sub(FORMER_MAX);
        self.movers.drain(..forgotten);
    }

    /// Starts a mover for the first queued migration, unless the current primary has one.
    pub(crate) fn spawn_mover(&mut self, id: u64, name: String) {
        let expected = self.newest.table.arrivals().first();
        let has_mover = self.movers.iter().any(|mover| !mover.is_former);
        if let Some(arrival) = expected.filter(|_| !has_mover) {
            let migration = Migration::new(name, arrival.clone());
            let copying = None;
            let token = 0;
            let request_id = None;
            self.movers.push(Mover { id, migration, copying, token, request_id, is_former: false });
        }
    }

    pub(crate) fn append_for(&mut self, mover_index: usize, op: Op) {
        if !self.movers[mover_index].is_former {
            self.append(op);
        }
    }

    pub(crate) fn append_and_wait(
        &mut self,
        mover_index: usize,
        op: Op,
        copied: Option<(usize, bool)>,
    ) {
        let id = self.movers[mover_index].id;
        self.movers[mover_index].request_id = Some(0);
        if !self.movers[mover_index].is_former {
            let index = self.append(op);
            self.waiting.push((index, Wait::Mover { id, copied }));
        }
    }

    pub(crate) fn change(&mut self, mover_index: usize, table: Result<Table, Refused>) {
        match table {
            Ok(table) => self.append_and_wait(mover_index, Op::Table(Box::new(table)), None),
            // Another mover has already ended the migration.
            Err(_) => drop(self.movers.remove(mover_index)),
        }
    }

    /// Returns all committed records of these slots.
    pub(crate) fn export(&self, slots: &SlotSet) -> Option<(Vec<(usize, u64)>, usize)> {
        let records = self.stable.data.iter().map(|(key, value)| (*key, *value));
        let records = records.filter(|(key, _)| slots.contains(slot(*key))).collect();
        self.stable.table.mine().has_all(slots).then_some((records, self.committed))
    }

    /// Returns the writes between two log positions, or `None` if the group did not own the slots
    /// throughout.
    pub(crate) fn follow(
        &self,
        slots: &SlotSet,
        from: usize,
        end: usize,
    ) -> Option<(Vec<(usize, u64)>, usize)> {
        let mut changes = Vec::new();
        for op in self.log.get(from..end)? {
            match op {
                Op::Table(table) if !table.mine().has_all(slots) => return None,
                Op::Put(key, value) if slots.contains(slot(*key)) => changes.push((*key, *value)),
                _ => (),
            }
        }
        Some((changes, end))
    }
}

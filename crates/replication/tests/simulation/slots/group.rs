//! One group: what its primary has logged, and what of it is committed.

use std::collections::BTreeMap;

use replication::Epoch;
use replication::slots::{Fences, Migration, Refused, SlotSet, Table};

use super::{Flight, slot};

/// Movers of former primaries that are remembered.
const FORMER_MAX: usize = 2;

pub(crate) enum Op {
    Barrier,
    Table(Box<Table>),
    Put(usize, u64),
    /// Records of a move, read from the source's log up to `through`.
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

/// Who waits until an entry is committed.
pub(crate) enum Wait {
    Writer {
        key: usize,
        value: u64,
    },
    Asker(Flight),
    /// `copied`: how far, and whether that is enough; none: the move has ended.
    Mover {
        id: u64,
        copied: Option<(usize, bool)>,
    },
}

#[derive(Clone, Copy)]
pub(crate) struct Copying {
    pub(crate) read: usize,
}

/// A primary's work on a move to its group.
pub(crate) struct Mover {
    pub(crate) id: u64,
    pub(crate) course: Migration,
    pub(crate) copying: Option<Copying>,
    pub(crate) token: u64,
    /// It waits for an answer.
    pub(crate) asked: Option<u64>,
    /// Another primary has begun. It can ask, but nothing that it logs is ever committed.
    pub(crate) is_former: bool,
}

impl Mover {
    pub(crate) fn fail(&mut self) {
        (self.asked, self.copying) = (None, None);
        self.course.failed();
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
    /// Those of the node that led before, and may lead again.
    others_fences: Fences,
    pub(crate) movers: Vec<Mover>,
    pub(crate) waiting: Vec<(usize, Wait)>,
}

impl Group {
    pub(crate) fn behind(&self) -> usize {
        self.log.len() - self.committed
    }

    /// Returns the length of the log with it.
    pub(crate) fn append(&mut self, op: Op) -> usize {
        self.newest.apply(&op);
        self.log.push(op);
        self.log.len()
    }

    /// Returns who has waited for that.
    pub(crate) fn commit(&mut self, through: usize) -> Vec<(usize, Wait)> {
        self.log[self.committed..through].iter().for_each(|op| self.stable.apply(op));
        self.committed = through;
        let waiting = std::mem::take(&mut self.waiting);
        let (done, waiting) = waiting.into_iter().partition(|(index, _)| *index <= through);
        self.waiting = waiting;
        done
    }

    pub(crate) fn change_primary(&mut self, kept: usize) {
        self.log.truncate(kept);
        self.newest = self.stable.clone();
        self.log[self.committed..].iter().for_each(|op| self.newest.apply(op));
        self.epoch = self.epoch.next();
        self.waiting.clear();
        std::mem::swap(&mut self.fences, &mut self.others_fences);
        self.movers.iter_mut().for_each(|mover| mover.is_former = true);
        let forgotten = self.movers.len().saturating_sub(FORMER_MAX);
        self.movers.drain(..forgotten);
    }

    /// The present primary takes up the first move that its table expects.
    pub(crate) fn hire(&mut self, id: u64, name: String) {
        let expected = self.newest.table.arrivals().first();
        let is_at_work = self.movers.iter().any(|mover| !mover.is_former);
        if let Some(arrival) = expected.filter(|_| !is_at_work) {
            let course = Migration::new(name, arrival.clone());
            let (copying, token, asked) = (None, 0, None);
            self.movers.push(Mover { id, course, copying, token, asked, is_former: false });
        }
    }

    pub(crate) fn append_for(&mut self, which: usize, op: Op) {
        if !self.movers[which].is_former {
            self.append(op);
        }
    }

    pub(crate) fn append_and_wait(&mut self, which: usize, op: Op, copied: Option<(usize, bool)>) {
        let id = self.movers[which].id;
        self.movers[which].asked = Some(0);
        if !self.movers[which].is_former {
            let index = self.append(op);
            self.waiting.push((index, Wait::Mover { id, copied }));
        }
    }

    pub(crate) fn change(&mut self, which: usize, table: Result<Table, Refused>) {
        match table {
            Ok(table) => self.append_and_wait(which, Op::Table(Box::new(table)), None),
            // Somebody else has ended it.
            Err(_) => drop(self.movers.remove(which)),
        }
    }

    /// All committed records of these slots.
    pub(crate) fn export(&self, slots: &SlotSet) -> Option<(Vec<(usize, u64)>, usize)> {
        let records = self.stable.data.iter().map(|(key, value)| (*key, *value));
        let records = records.filter(|(key, _)| slots.contains(slot(*key))).collect();
        self.stable.table.mine().has_all(slots).then_some((records, self.committed))
    }

    /// What was written between; nothing if the slots were not always this group's.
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

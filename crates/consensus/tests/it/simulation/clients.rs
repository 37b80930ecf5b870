//! The simulated clients, and the history of their operations.

use std::collections::{BTreeMap, BTreeSet};

use consensus::{Index, NodeId, ReadId, Term};
use sim::history::{Call, History, Operation, Outcome};
use sim::linearizability::{self, Model, Verdict};

use crate::cluster::{Machine, Oracle};

/// An operation on a register.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Write(u8, u64),
    Read(u8),
}

/// Registers, for the linearizability checker.
struct Registers;

impl Model for Registers {
    type State = u64;
    type Op = Op;
    type Ret = u64;
    type Key = u8;

    fn initial(&self) -> u64 {
        0
    }

    fn keys(&self, op: &Op) -> Vec<u8> {
        let (Op::Write(register, _) | Op::Read(register)) = op;
        vec![*register]
    }

    fn step(&self, state: &u64, op: &Op, ret: Option<&u64>) -> Option<u64> {
        match op {
            Op::Write(_, value) => Some(*value),
            Op::Read(_) => ret.is_none_or(|ret| ret == state).then_some(*state),
        }
    }

    fn is_read(&self, op: &Op, _: &u64) -> bool {
        matches!(op, Op::Read(_))
    }
}

/// A write that a leader has appended.
struct PendingWrite {
    node: NodeId,
    term: Term,
    call: Call,
}

/// A read that a node has accepted.
struct PendingRead {
    floor: Index,
    register: u8,
    call: Call,
}

#[derive(Default)]
pub(crate) struct Clients {
    history: History<Op, u64>,
    /// Pending writes by index. Two leaders may have used the same index.
    writes: BTreeMap<Index, Vec<PendingWrite>>,
    /// Writes that no node has applied yet, including those whose client is gone. Index and term
    /// identify an entry.
    proposed: BTreeMap<(Index, Term), Call>,
    reads: BTreeMap<ReadId, PendingRead>,
    /// Reads that a node may serve once it has applied the index.
    ready: BTreeMap<(NodeId, Index), Vec<ReadId>>,
    next_read: u64,
    next_value: u64,
    pub(crate) writes_done: u64,
    pub(crate) reads_done: u64,
}

impl Clients {
    /// Returns a value that was never written before.
    pub(crate) fn next_value(&mut self) -> u64 {
        self.next_value += 1;
        self.next_value
    }

    /// Returns the number of pending writes.
    pub(crate) fn open(&self) -> usize {
        self.writes.values().map(Vec::len).sum()
    }

    pub(crate) fn start_write(&mut self, now: u64, node: NodeId, op: Op, term: Term, index: Index) {
        let call = self.history.call(node.0, now, op);
        self.writes.entry(index).or_default().push(PendingWrite { node, term, call });
        self.proposed.insert((index, term), call);
    }

    pub(crate) fn start_read(&mut self, now: u64, register: u8, floor: Index) -> ReadId {
        self.next_read += 1;
        let read = ReadId(self.next_read);
        let call = self.history.call(self.next_read, now, Op::Read(register));
        self.reads.insert(read, PendingRead { floor, register, call });
        read
    }

    /// Records the read index that the core returned for these reads.
    pub(crate) fn read_ready(
        &mut self,
        oracle: &mut Oracle,
        node: NodeId,
        reads: Vec<ReadId>,
        index: Index,
    ) -> Result<(), String> {
        for read in &reads {
            let Some(reading) = self.reads.get(read) else {
                return Err(format!("{node} serves a read twice"));
            };
            oracle.check_read(node, reading.floor, index)?;
        }
        self.ready.entry((node, index)).or_default().extend(reads);
        Ok(())
    }

    pub(crate) fn read_failed(&mut self, now: u64, reads: Vec<ReadId>) -> Result<(), String> {
        for read in reads {
            let Some(reading) = self.reads.remove(&read) else {
                return Err("a read failed after it was served".to_owned());
            };
            self.history.end(reading.call, now, Outcome::Failed);
        }
        Ok(())
    }

    /// Completes the writes at an entry that `node` has applied.
    pub(crate) fn applied(
        &mut self,
        oracle: &mut Oracle,
        now: u64,
        node: NodeId,
        term: Term,
        index: Index,
    ) {
        if let Some(call) = self.proposed.remove(&(index, term)) {
            self.history.set_revision(call, index.0);
        }
        let Some(waiting) = self.writes.get_mut(&index) else { return };
        let (here, elsewhere) =
            std::mem::take(waiting).into_iter().partition(|waiting| waiting.node == node);
        *waiting = elsewhere;
        for PendingWrite { term: proposed, call, .. } in here {
            if proposed == term {
                oracle.acknowledge(index);
                self.writes_done += 1;
                self.history.end(call, now, Outcome::Done(0));
            } else {
                self.history.end(call, now, Outcome::Failed);
            }
        }
        if waiting.is_empty() {
            self.writes.remove(&index);
        }
    }

    /// Serves the reads whose index this state machine has applied.
    pub(crate) fn serve(&mut self, now: u64, node: NodeId, machine: &Machine) {
        while let Some((&at, _)) =
            self.ready.range((node, Index(0))..=(node, machine.applied)).next()
        {
            for read in self.ready.remove(&at).unwrap_or_default() {
                let Some(PendingRead { register, call, .. }) = self.reads.remove(&read) else {
                    continue;
                };
                let value = machine.registers[usize::from(register)];
                self.history.set_revision(call, machine.applied.0);
                self.history.end(call, now, Outcome::Done(value));
                self.reads_done += 1;
            }
        }
    }

    /// Drops the pending operations of a crashed node. Their outcome stays unknown.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.writes.retain(|_, waiting| {
            waiting.retain(|waiting| waiting.node != node);
            !waiting.is_empty()
        });
        self.ready.retain(|(at, _), _| *at != node);
    }

    /// Checks the history for linearizability, with log indexes as revisions. Returns `None` if the
    /// search ran out of budget.
    pub(crate) fn check(&self) -> Result<Option<()>, String> {
        let history = self.observed();
        linearizability::check_numbers(&history)
            .map_err(|(earlier, schedule)| format!("{schedule:?} went back behind {earlier:?}"))?;
        match linearizability::check(&Registers, &history, 300_000) {
            Verdict::Linearizable { .. } => Ok(Some(())),
            Verdict::GaveUp { .. } => Ok(None),
            Verdict::Violation(counterexample) => Err(counterexample.to_string()),
        }
    }

    /// Returns the history without irrelevant operations. Values are unique, so a write with an
    /// unknown outcome whose value was never read can be treated as if it had not happened.
    fn observed(&self) -> History<Op, u64> {
        let is_read = |op: &Op| matches!(op, Op::Read(_));
        let read: BTreeSet<u64> = self
            .history
            .operations()
            .iter()
            .filter(|operation| is_read(&operation.op))
            .filter_map(|operation| operation.result().copied())
            .collect();
        let matters = |operation: &&Operation<Op, u64>| match operation.op {
            Op::Write(_, value) => operation.result().is_some() || read.contains(&value),
            Op::Read(_) => operation.result().is_some(),
        };
        self.history.operations().iter().filter(matters).cloned().collect()
    }
}

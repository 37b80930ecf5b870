//! Linearizable reads (ReadIndex). Raft supplies a commit index, and the read proceeds once the
//! local state machine has applied it.

use std::collections::BTreeMap;

use consensus::{GroupId, Index, ReadId};

use super::{Driver, PendingRead};
use crate::apply::{ApplyInput, Callback};
use crate::error::QueryError;

/// Maximum number of pending reads.
const PENDING_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Reads {
    next: u64,
    /// Reads that arrive in the same iteration share one ID.
    open: BTreeMap<ReadId, Vec<PendingRead>>,
    waiting: usize,
}

impl Driver {
    pub(super) fn handle_reads(&mut self, group: GroupId, reads: Vec<PendingRead>) {
        let is_full =
            self.reads.waiting + reads.len() > PENDING_MAX || !self.apply_backlog.is_empty();
        match self.multi.touch(group) {
            None => complete(reads, &Err(QueryError::Stopped)),
            Some(_) if is_full => complete(reads, &Err(QueryError::Overloaded)),
            Some(raft) => {
                self.reads.next += 1;
                let id = ReadId(self.reads.next);
                raft.read(id);
                self.reads.waiting += reads.len();
                self.reads.open.insert(id, reads);
            }
        }
    }

    pub(super) fn serve_reads(&mut self, group: GroupId, reads: &[ReadId], index: Index) {
        let reads = self.reads.take(reads);
        let applied = self.applied.get(&group).map(|applied| *applied.borrow());
        if applied.is_some_and(|applied| index <= applied) {
            return complete(reads, &Ok(()));
        }
        let callback: Callback = Box::new(move || complete(reads, &Ok(())));
        self.send_to_apply(ApplyInput::Callback { group, from: index, callback });
    }

    /// Fails the reads of a group that has stopped on this node.
    pub(super) fn fail_group_reads(&mut self, group: GroupId) {
        let is_for_group = |reads: &Vec<PendingRead>| reads.iter().any(|read| read.group == group);
        let open = self.reads.open.iter().filter(|(_, reads)| is_for_group(reads));
        let ids: Vec<ReadId> = open.map(|(id, _)| *id).collect();
        complete(self.reads.take(&ids), &Err(QueryError::Stopped));
    }

    pub(super) fn fail_reads(&mut self, group: GroupId, reads: &[ReadId]) {
        let leader = self.leadership.get(&group).and_then(|sender| sender.borrow().leader);
        complete(self.reads.take(reads), &Err(QueryError::NotLeader { leader }));
    }
}

impl Reads {
    fn take(&mut self, ids: &[ReadId]) -> Vec<PendingRead> {
        let taken: Vec<_> = ids.iter().filter_map(|id| self.open.remove(id)).flatten().collect();
        self.waiting -= taken.len();
        taken
    }
}

fn complete(reads: Vec<PendingRead>, result: &Result<(), QueryError>) {
    for read in reads {
        // The reader may have been cancelled.
        let _ = read.done.send(result.clone());
    }
}

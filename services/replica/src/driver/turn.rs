//! A turn: the writes that the primary evaluates between two submits to the WAL.
//!
//! The writes of a turn share a WAL write, a ticket per ack level, a view and a round of replies. Those
//! of Redis clients also share a [log entry](super::shared_entry). A REST write keeps an entry of its
//! own, because clients identify it by its position. Each write is still evaluated by itself, against
//! the effects of all earlier ones, so its errors and limits affect no other.
//!
//! A turn is evaluated while the previous one syncs, and stays open until that sync has ended. Until then
//! no reader and no replica knows of it, so it can be withdrawn.
//!
//! **Invariant:** the shared entry is the next entry of the log. It is sealed before any other entry is
//! appended, and before the turn ends.
//! **Invariant:** the core gets its tickets only after that, so it cannot refuse the shared entry.

use replication::command::{Change, Command};
use replication::{AckLevel, Index, Position};
use storage::SubmitError;

use super::shared_entry::{self, SharedEntry, key_of, size_of_changes};
use super::{BURST_BYTES, Driver};
use crate::log::annotation::Deletion;
use crate::write::{LogRejection, ReplySender, WriteError};

/// Maximum number of writes in a turn. It bounds the writes that log little or nothing.
pub(super) const TURN_WRITES_MAX: usize = 2048;
/// Maximum number of turns in the WAL's queue. Only a large turn joins another there.
pub(super) const TURNS_IN_FLIGHT_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Turn {
    pub(super) entry: SharedEntry,
    /// The operation that the next entry starts.
    pub(super) deletion: Option<Deletion>,
    /// The current write ends a pause.
    pub(super) may_span_entries: bool,
    groups: Vec<AckGroup>,
    /// The number of writes in `groups`.
    writes: usize,
}

/// Writes that share a ticket, and so its outcome.
struct AckGroup {
    level: AckLevel,
    /// The newest entry that they wait for.
    index: Index,
    replies: Vec<ReplySender>,
}

impl Turn {
    /// Adds a write that waits until `index` has reached `level`. `logged` is the end of the WAL.
    ///
    /// The WAL accepts or rejects all entries after `logged` together. A write that waits for an older
    /// entry, such as a replayed one, must not share their rejection.
    pub(super) fn add_write(
        &mut self,
        reply: ReplySender,
        level: AckLevel,
        index: Index,
        logged: Index,
    ) {
        self.writes += 1;
        let has_same_outcome = |group: &&mut AckGroup| {
            group.level == level && (group.index == index || group.index.min(index) > logged)
        };
        match self.groups.iter_mut().rfind(has_same_outcome) {
            Some(group) => {
                group.index = group.index.max(index);
                group.replies.push(reply);
            }
            None => self.groups.push(AckGroup { level, index, replies: vec![reply] }),
        }
    }
}

impl Driver {
    pub(super) fn is_turn_full(&self) -> bool {
        self.as_primary.unlogged_bytes >= BURST_BYTES
            || self.turn.writes >= TURN_WRITES_MAX
            || self.is_submitting_parts()
    }

    pub(super) fn has_unlogged_entries(&self) -> bool {
        !self.turn.entry.is_empty() || !self.core.unlogged().is_empty()
    }

    /// Returns whether the turn waits for the WAL. A large one waits only for space in its queue, so
    /// that one fsync can cover several.
    pub(super) fn keeps_turn_open(&self) -> bool {
        if self.is_submitting_parts() {
            return true;
        }
        if !self.core.is_open_primary() || self.is_log_inside_write() {
            return false;
        }
        if self.tokens.is_empty() {
            // The queue is empty, so the WAL only waits for a spare segment. The next tick checks again.
            return self.has_unlogged_entries()
                && self.log.wal().room_for(0, false) == Err(SubmitError::QueueFull);
        }
        let bytes = self.as_primary.unlogged_bytes;
        // The margin covers the shared entry and the headers of the records.
        bytes < BURST_BYTES
            || self.tokens.len() >= TURNS_IN_FLIGHT_MAX
            || self.log.wal().room_for(bytes + BURST_BYTES, false).is_err()
    }

    /// Rejects the writes that are not completely in the WAL, so that their clients can retry them.
    pub(super) fn withdraw_turn(&mut self, reason: LogRejection) {
        self.end_turn();
        if self.has_unlogged_entries() {
            self.reject_unlogged(reason);
        }
        self.as_primary.start_turn();
    }

    /// Returns the position of the newest entry, which may be the shared one.
    pub(super) fn newest_position(&self) -> Position {
        let head = self.core.head().position;
        if self.turn.entry.is_empty() {
            return head;
        }
        Position { epoch: self.core.epoch(), index: head.index.next() }
    }

    /// Adds the changes of one write to the shared entry, and returns the position of that entry.
    pub(super) fn append_shared(&mut self, changes: Vec<Change>) -> Result<Position, WriteError> {
        // A full disk admits or rejects a whole entry.
        if self.disk.is_low() || size_of_changes(&changes) > shared_entry::MAX_BYTES {
            return self.append_changes(changes);
        }
        if self.as_primary.is_overloaded() {
            return Err(WriteError::Overloaded);
        }
        if !self.turn.entry.accepts(&changes) {
            self.seal_shared_entry();
        }
        for change in &changes {
            self.on_change(key_of(change), matches!(change, Change::Put { .. }));
        }
        self.turn.entry.add(changes);
        Ok(self.newest_position())
    }

    /// Appends the shared entry to the core, unless it is empty.
    pub(super) fn seal_shared_entry(&mut self) {
        if self.turn.entry.is_empty() {
            return;
        }
        let changes = self.turn.entry.take();
        let entry = self
            .append_to_core(Command::Write { changes })
            .expect("a turn ends before the core is fenced or gets more tickets");
        self.push_appended(entry);
    }

    /// Seals the shared entry, and gives the core a ticket for each group of writes.
    pub(super) fn end_turn(&mut self) {
        self.seal_shared_entry();
        self.turn.writes = 0;
        for AckGroup { level, index, replies } in self.turn.groups.drain(..) {
            let ticket = self.as_primary.ticket(replies);
            if level != AckLevel::Async {
                self.as_primary.awaited_index = self.as_primary.awaited_index.max(index);
            }
            if let Some(primary) = self.core.primary() {
                primary.wait(ticket, index, level);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn writes_share_ticket_unless_their_outcomes_can_differ() {
        use AckLevel::{All, Quorum};
        let logged = Index(10);
        let mut turn = Turn::default();
        let writes =
            [(Quorum, 11), (All, 12), (Quorum, 7), (Quorum, 13), (Quorum, 10), (Quorum, 7)];
        for (level, index) in writes {
            turn.add_write(oneshot::channel().0, level, Index(index), logged);
        }
        let describe = |group: &AckGroup| (group.level, group.index.0, group.replies.len());
        let groups: Vec<_> = turn.groups.iter().map(describe).collect();
        assert_eq!(groups, [(Quorum, 13, 2), (All, 12, 1), (Quorum, 7, 2), (Quorum, 10, 1)]);
    }
}

//! A turn: the writes that the primary evaluates between two submits to the WAL.
//!
//! The writes of a turn share a WAL write, a ticket per ack level, a view and a round of replies. Those
//! of Redis clients also share a [log entry](super::shared_entry). A REST write keeps an entry of its
//! own, because clients identify it by its position. Each write is still evaluated by itself, against
//! the effects of all earlier ones, so its errors and limits affect no other.
//!
//! **Invariant:** the shared entry is the next entry of the log. It is sealed before any other entry is
//! appended, and before the turn ends.
//! **Invariant:** the core gets its tickets only after that, so it cannot refuse the shared entry.

use replication::command::{Change, Command};
use replication::{AckLevel, Index, Position};

use super::Driver;
use super::shared_entry::{self, SharedEntry, key_of, size_of_changes};
use crate::log::annotation::Deletion;
use crate::write::{ReplySender, WriteError};

#[derive(Default)]
pub(super) struct Turn {
    pub(super) entry: SharedEntry,
    /// The operation that the next entry starts.
    pub(super) deletion: Option<Deletion>,
    /// The current write ends a pause.
    pub(super) may_span_entries: bool,
    groups: Vec<AckGroup>,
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
            .expect("no input can fence or fill the core during a turn");
        self.push_appended(entry);
    }

    /// Seals the shared entry, and gives the core a ticket for each group of writes.
    pub(super) fn end_turn(&mut self) {
        self.seal_shared_entry();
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

//! Admission of writes on a full disk.
//!
//! The primary accepts deletions, and any other write that shrinks the store. The latter is logged as
//! ordinary puts, so only a comparison with the current records identifies it. Replicas need no such
//! comparison, because they append every entry that their primary has accepted.

use std::collections::BTreeMap;

use replication::command::{Command, Space};
use replication::growth::Growth;
use replication::{Entry, Position};

use super::Driver;
use super::primary::write_error;
use crate::store::engine::EngineError;
use crate::write::WriteError;

impl Driver {
    /// Appends a write that is not only deletions, provided that it shrinks the store.
    pub(super) fn append_if_shrinking(&mut self, command: Command) -> Result<Position, WriteError> {
        if !self.is_shrinking(&command)? {
            return Err(WriteError::DiskFull);
        }
        if !self.disk.has_space_for_rewrites(self.tail.bytes() as u64) {
            return Err(WriteError::Reclaiming);
        }
        let position = self.append_command(command).map_err(write_error)?;
        self.as_primary.shrinking.push(position);
        Ok(position)
    }

    fn is_shrinking(&mut self, command: &Command) -> Result<bool, EngineError> {
        // The last change of a key wins.
        let mut mutations = BTreeMap::new();
        for (key, record) in command.clone().mutations(Position::default()) {
            mutations.insert(key, record);
        }
        let now_ms = self.time.now_ms();
        let mut growth = Growth::default();
        for (key, new) in &mutations {
            // As a deletion may, the write may carry an idempotency key.
            if key.first() != Some(&(Space::Request as u8)) {
                growth.add(key, self.current(key, now_ms)?.as_ref(), new.as_ref());
            }
        }
        Ok(growth.is_shrinking())
    }

    /// Returns whether an entry that is not in the WAL yet may use the WAL's reserve.
    pub(super) fn may_use_log_reserve(&self, entry: &Entry) -> bool {
        if self.as_primary.shrinking.contains(&entry.position) {
            return true;
        }
        // A digest is tiny, and must not fail the deletes in its batch.
        Command::decode(entry.position, &entry.command)
            .is_ok_and(|command| command.is_freeing() || matches!(command, Command::Digest { .. }))
    }
}

//! Logs the deletion of the keys that the eviction job has selected.
//!
//! **Invariant:** only the selected version of a key is deleted. A key that has lost its TTL since the
//! selection therefore stays.

use bytes::Bytes;
use redis::EventClass;
use replication::command::{Change, Command};
use replication::{Index, Position};
use tokio::sync::oneshot;

use super::Driver;
use super::primary::write_error;
use crate::write::WriteError;

/// A request to evict keys in one entry.
pub(crate) struct EvictionRequest {
    /// The stored keys, with the versions that were selected.
    pub(crate) keys: Vec<(Bytes, Position)>,
    /// Receives the index of the newest entry afterwards.
    pub(crate) reply: oneshot::Sender<Result<Index, WriteError>>,
}

impl Driver {
    /// Records the peak size of the keys. Runs on every tick.
    pub(super) fn check_size(&mut self) {
        let Some((_, counts)) = self.engine.key_counts() else { return };
        self.key_statistics.peak_bytes = self.key_statistics.peak_bytes.max(counts.bytes());
    }

    pub(super) fn evict(&mut self, request: EvictionRequest, now_ms: u64) {
        let _ = request.reply.send(self.log_eviction(request.keys, now_ms));
    }

    fn log_eviction(
        &mut self,
        keys: Vec<(Bytes, Position)>,
        now_ms: u64,
    ) -> Result<Index, WriteError> {
        match self.may_write() {
            // Fast writers keep the tail full. Eviction exceeds its limit by at most one round.
            Ok(()) | Err(WriteError::TailFull { .. }) => (),
            Err(error) => return Err(error),
        }
        let mut expired = Vec::new();
        let mut evicted = Vec::new();
        for (key, version) in keys {
            match self.stored_record(&key)?.filter(|record| record.version == version) {
                Some(record) if record.is_live(now_ms) => evicted.push(key),
                Some(_) => expired.push(key),
                None => (),
            }
        }
        self.log_expiry(expired);
        if !evicted.is_empty() {
            let count = evicted.len() as u64;
            let messages = self.removal_notifications(EventClass::Evicted, "evicted", &evicted);
            let changes = evicted.into_iter().map(|key| Change::Delete { key }).collect();
            let position = self.append_command(Command::Write { changes }).map_err(write_error)?;
            self.messages.push(position.index, messages);
            self.key_statistics.evicted += count;
        }
        Ok(self.core.head().index())
    }
}

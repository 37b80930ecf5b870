//! The state that entry version 11 adds to a partition: the start of its log, its time index and its
//! retention rules.
//!
//! The first entry of that version creates it, so all replicas start to keep it at the same index.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Partition;
use super::batch::LogCommand;
use super::time_index::TimeIndex;
use super::transactions::Transactions;
use crate::ids::{Millis, Offset};

/// The section of snapshot version 11.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LogState {
    /// See [`Partition::follows_kafka_rules`].
    pub(super) follows_kafka_rules: bool,
    /// The offset before which retention and purges have deleted the log. Compaction does not raise
    /// it. It is `None` while unknown, because an earlier release has removed the oldest messages.
    start: Option<u64>,
    pub(super) times: TimeIndex,
    pub(super) transactions: Transactions,
    /// See [`Partition::retention_bound`]. A snapshot stores it in a section of its own.
    #[serde(skip)]
    pub(super) retention_bound: Option<u64>,
}

impl LogState {
    /// Records that retention or a purge has deleted the log before `offset`.
    pub(super) fn raise_start(&mut self, offset: u64) {
        self.start = self.start.max(Some(offset));
        self.times.remove_before(offset);
        self.transactions.forget_aborted_before(offset);
    }
}

impl Partition {
    /// Encodes the entry that makes a partition keep the start of its log and a time index.
    #[must_use]
    pub fn log_upgrade(stamp: Millis, follows_kafka_rules: bool) -> Bytes {
        LogCommand::Upgrade { follows_kafka_rules }.payload(stamp, &[])
    }

    /// Returns true once the partition has applied an entry of version 11.
    #[must_use]
    pub fn has_log_state(&self) -> bool {
        self.log.is_some()
    }

    /// Returns true if retention uses the producers' timestamps, and keeps at least its size limit.
    #[must_use]
    pub fn follows_kafka_rules(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.follows_kafka_rules)
    }

    /// Returns the start of the log as Kafka defines it, which compaction does not raise.
    #[must_use]
    pub fn log_start(&self) -> Offset {
        self.known_start().map_or_else(|| self.earliest(), Offset)
    }

    /// Returns true if retention or a purge is known to have deleted `offset`.
    #[must_use]
    pub fn is_before_start(&self, offset: Offset) -> bool {
        self.known_start().is_some_and(|start| offset.0 < start)
    }

    /// Returns the offset after the last record, even if its transaction is open.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.keyed.as_ref().map_or(self.state.spans.next(), |keyed| keyed.next())
    }

    fn known_start(&self) -> Option<u64> {
        if let Some(log) = &self.log {
            return log.start;
        }
        let earliest = self.earliest().0;
        (self.keyed.is_none() || earliest == 0).then_some(earliest)
    }

    /// Returns the state, and creates it if necessary. Only an entry of version 11 may call this.
    pub(super) fn log_state_mut(&mut self) -> &mut LogState {
        let start = self.known_start();
        self.log.get_or_insert_with(|| Box::new(LogState { start, ..LogState::default() }))
    }

    /// Like [`LogState::raise_start`], if the partition keeps the start of its log.
    pub(super) fn raise_log_start(&mut self, offset: Offset) {
        if let Some(log) = &mut self.log {
            log.raise_start(offset.0);
        }
    }

    pub(super) fn upgrade_log(&mut self, follows_kafka_rules: bool) {
        self.log_state_mut().follows_kafka_rules |= follows_kafka_rules;
        self.state.spans.close();
    }
}

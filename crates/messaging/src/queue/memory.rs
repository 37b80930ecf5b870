//! Estimates the memory of a queue's backlog.
//!
//! The sizes come from the peak resident memory of a broker with 2 million messages of each kind, so they
//! include its snapshots. Deduplication IDs do not count, because consuming a message does not free them.

use super::Queue;

const MESSAGE_BYTES: u64 = 110;
/// The further size of a message that has a group, a delay, a TTL or a delivery.
const TRACKED_BYTES: u64 = 320;
const GROUP_BYTES: u64 = 150;
const CORRELATION_BYTES: u64 = 110;

impl Queue {
    /// Returns the estimated memory of the messages on this replica. This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn backlog_memory_bytes(&self) -> u64 {
        self.len() * MESSAGE_BYTES
            + self.dispatcher.tracked_count() as u64 * TRACKED_BYTES
            + self.dispatcher.group_count() as u64 * GROUP_BYTES
            + self.state.replies.len() as u64 * CORRELATION_BYTES
    }
}

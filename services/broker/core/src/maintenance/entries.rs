//! Reads the log entries that a relocation or the cleaner copies.

use std::ops::RangeInclusive;

use bytes::Bytes;
use consensus::Index;
use raft_node::{Group, StateMachine};

use crate::error::LogError;

/// Maximum size of one read from the log.
const READ_BYTES: usize = 1 << 20;
/// The size of the first read for each requested entry. A read does not stop at a given index.
const FIRST_READ_BYTES_PER_ENTRY: usize = 256;

/// Passes the commands among `indexes` to `visit`. Those that the log no longer has are omitted.
pub(super) async fn for_each_entry<M: StateMachine>(
    group: &Group<M>,
    indexes: RangeInclusive<Index>,
    mut visit: impl FnMut(Index, &Bytes),
) -> Result<(), LogError> {
    let mut next = *indexes.start();
    let mut bytes_per_entry = FIRST_READ_BYTES_PER_ENTRY;
    while indexes.contains(&next) {
        // A read returns at least one entry.
        let further = usize::try_from(indexes.end().0 - next.0).unwrap_or(usize::MAX);
        let max_bytes = further.saturating_mul(bytes_per_entry).clamp(1, READ_BYTES);
        let read = group.read(next, max_bytes).await?;
        if read.next == next {
            break;
        }
        next = read.next;
        for entry in read.entries.iter().filter(|entry| indexes.contains(&entry.index)) {
            bytes_per_entry = bytes_per_entry.max(entry.payload.len());
            visit(entry.index, &entry.payload);
        }
    }
    Ok(())
}

//! The owner of a group's timed work on the node that leads it.
//!
//! It reports progress to the log in batches, gives up what failed too often or expired, takes
//! back what did not reach its consumer, and lets retention go on when nobody publishes. It sleeps
//! until it is woken or something is due; a group where nothing happens costs nothing.

mod dead_letter;
mod partition;
mod queue;

pub(crate) use partition::PartitionMaintenance;
pub(crate) use queue::QueueMaintenance;

/// Most messages reported in one log entry.
const MAX_PROGRESS: usize = 1_000;
/// Most messages given up at a time.
const MAX_DOOMED: usize = 64;

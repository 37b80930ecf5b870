//! The leader maintenance tasks of queues and partitions.
//!
//! A task logs delivery progress in batches, dead-letters messages that expired or failed too
//! often, releases messages that did not reach their consumer, and applies retention while no
//! client publishes. It sleeps until it is notified or work is due, so an idle group costs nothing.
//! [Moves](crate::moves) depend on other groups, so the task starts separate jobs for them.
//! Relocation and the cleaner have jobs too, because a pass can take minutes.

mod cleaner;
mod entries;
mod partition;
mod queue;
mod relocation;
mod retention_losses;

pub(crate) use cleaner::Cleaner;
pub(crate) use partition::PartitionMaintenance;
pub(crate) use queue::QueueMaintenance;
pub(crate) use relocation::Relocator;

/// Maximum number of deliveries in one progress entry.
const MAX_PROGRESS: usize = 1_000;

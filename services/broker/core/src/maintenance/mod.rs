//! The leader maintenance tasks of queues and partitions.
//!
//! A task logs delivery progress in batches, dead-letters messages that expired or failed too
//! often, releases messages that did not reach their consumer, and applies retention while no
//! client publishes. It sleeps until it is notified or work is due, so an idle group costs nothing.
//! Dead-lettering and redrives depend on other groups, so the task starts separate jobs for them.
//! Relocation and the cleaner have jobs too, because a pass can take minutes.

mod cleaner;
mod dead_letter;
mod entries;
mod partition;
mod queue;
mod queue_dead_letters;
mod relocation;

pub(crate) use cleaner::Cleaner;
pub(crate) use partition::PartitionMaintenance;
pub(crate) use queue::QueueMaintenance;
pub(crate) use relocation::Relocator;

/// Maximum number of deliveries in one progress entry.
const MAX_PROGRESS: usize = 1_000;
/// Maximum number of messages that are dead-lettered or discarded per run.
const MAX_DEAD_LETTERS: usize = 64;
/// The name of the dead-lettering jobs in health checks and metrics.
const DEAD_LETTERING: &str = "dead_lettering";

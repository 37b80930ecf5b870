//! Log compaction without an index of keys, as Kafka's log cleaner does it.
//!
//! A compacted partition consists of ordinary spans. Its leader removes superseded records in a [`Pass`]:
//!
//! 1. [`Backlog::of`] tells from the replicated state when a pass is due.
//! 2. The pass reads the records that no earlier pass has examined, and maps each key to its latest
//!    offset. It stops when the map is full, or at the first record that must not be cleaned yet.
//! 3. It reads the partition from its start up to that record, and proposes entries that replace spans
//!    with their surviving records. It leaves a span alone if all its records survive.
//! 4. It proposes a checkpoint, from which the next pass continues, on any leader.
//!
//! The pass does no I/O and does not decode records. The caller reads the log entries of each [`Step`],
//! implements [`ChunkRecords`], and proposes the results:
//!
//! ```text
//! while let Some(offsets) = pass.remaining() {
//!     let step = Step::locate(partition, offsets);   // then Step::add_entry for each source entry
//!     for rewritten in pass.execute(step) { propose(rewritten) or else pass.repeat_step() }
//! }
//! propose(pass.checkpoint())
//! ```
//!
//! **Invariant:** a record is removed only if a later committed record has its key, if it is aborted, if
//! it has no key, or if it is an expired tombstone or marker.
//!
//! **Invariant:** a tombstone expires only after a checkpoint has passed it. All earlier records of its
//! key are then removed, so the key cannot reappear.
//!
//! **Invariant:** the last record or marker of a topic's partition stays. Readers of Kafka topics wait for it
//! to learn that they have reached the end.
//!
//! **Invariant:** a rewrite has no effect if its spans or the topic's settings have changed since the
//! leader read them.

mod key_map;
mod merge;
mod pass;
mod records;
mod schedule;
mod source;
mod step;

use bytes::Bytes;

use crate::ids::Millis;
use crate::partition::CleanerCommand;

pub use merge::Rewritten;
pub use pass::{Pass, PassOptions, StepError};
pub use records::{ChunkRecords, RecordKey, TransactionRole};
pub use schedule::{Backlog, Policy};
pub(crate) use source::SourceSpan;
pub use step::Step;

/// The entry version that introduced the cleaner.
pub const VERSION: u8 = CleanerCommand::VERSION;

/// Encodes the entry that makes a partition use spans permanently, and accept publishes of both kinds.
#[must_use]
pub fn conversion(stamp: Millis) -> Bytes {
    CleanerCommand::Convert.payload(stamp, &[])
}

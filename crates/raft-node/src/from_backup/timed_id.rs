//! Node IDs that contain their creation time, for the members of a restored cluster.
//!
//! Each member is restored separately, yet all must start from the same state. The member IDs are
//! the only data that they exchange before that, so the time of the restore travels in the ID.

use std::path::Path;

use consensus::NodeId;

use crate::error::OpenError;
use crate::identity::{self, Identity};

/// The low 42 bits hold Unix milliseconds (until the year 2109). The other bits are random.
const TIME_MASK: u64 = (1 << 42) - 1;

/// Gives a new, existing data directory a node ID that contains `unix_ms`. Call it before
/// [`stage_restore`](crate::stage_restore).
///
/// # Errors
///
/// Fails if the directory cannot be written.
pub fn assign_timed_id(data_dir: &Path, unix_ms: u64) -> Result<(), OpenError> {
    let node = NodeId(identity::random_node_id().0 & !TIME_MASK | unix_ms.clamp(1, TIME_MASK));
    identity::store(data_dir, Identity { node, joined: None })
}

/// The time in an ID from [`assign_timed_id`], in Unix milliseconds.
#[must_use]
pub const fn time_of_id(node: NodeId) -> u64 {
    node.0 & TIME_MASK
}

//! The effect of a catalog command, which the catalog shares with its routing table.

use serde::{Deserialize, Serialize};

/// The effect of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changed {
    /// The item was created.
    Created,
    /// The item was modified.
    Updated,
    /// The item was already in this state, or the command was stale.
    Unchanged,
    /// The item was deleted.
    Deleted,
}

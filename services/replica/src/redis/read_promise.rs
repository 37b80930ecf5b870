//! The read guarantee of a connection.
//!
//! RESP has no consistency level per command. A client learns once that its node is the primary,
//! and relies on that for as long as the connection is open. The guarantee therefore belongs to the
//! connection, and a demotion makes its reads fail instead of weakening them.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use replication::AckLevel;

use crate::config::Role;

/// The state from which the reads of a connection may be served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadLevel {
    /// The state of any node, which may be stale.
    Replica,
    /// The state of a primary, without a leadership check. The ack levels `async` and `semi` must
    /// work without a quorum.
    Primary,
    /// The committed state of a primary that a majority has confirmed.
    Linearizable,
}

/// Records whether the client of a connection may have taken this node for the primary.
#[derive(Debug, Default)]
pub(super) struct ReadPromise {
    has_seen_primary: AtomicBool,
}

impl Clone for ReadPromise {
    fn clone(&self) -> Self {
        Self { has_seen_primary: self.has_seen_primary.load(Relaxed).into() }
    }
}

impl ReadPromise {
    /// Records a role that the client can learn, from its connection being accepted or from a reply.
    pub(super) fn observe(&self, role: Role) {
        if role == Role::Primary {
            self.has_seen_primary.store(true, Relaxed);
        }
    }

    /// Returns the level of the connection's reads. It never decreases.
    pub(super) fn level(&self, ack: AckLevel) -> ReadLevel {
        if !self.has_seen_primary.load(Relaxed) {
            ReadLevel::Replica
        } else if ack >= AckLevel::Quorum {
            ReadLevel::Linearizable
        } else {
            ReadLevel::Primary
        }
    }

    /// Returns whether a node with `role` cannot serve the connection's reads.
    pub(super) fn is_broken_by(&self, role: Role) -> bool {
        role != Role::Primary && self.has_seen_primary.load(Relaxed)
    }
}

//! The replica placement of each Raft group, and its reassignments ("moves").
//!
//! ```text
//! Put… ─▶ bootstrapped on `founders` ─▶ BeginMove ─▶ (the group's leader changes the membership)
//!                                          │  └────── CancelMove: the leader rolls back
//!                                          └─▶ EndMove: the surplus replica is `leaving`
//! Delete… ─▶ all replicas are `leaving` ─▶ Left, from each broker that has removed its replica
//! ```
//!
//! **Invariant:** a broker removes a replica only while the catalog lists it as leaving, or if it
//! is an [orphan](super::Catalog::has_no_copy).
//!
//! **Invariant:** a group has at most one move at a time, identified by `generation`.

use std::collections::BTreeMap;
use std::fmt;

use consensus::NodeId;
use serde::{Deserialize, Serialize};

use crate::ids::{Millis, Name};

/// Maximum number of replicas per group.
pub const MAX_REPLICAS: u8 = 7;
/// Cooldown before a broker that removed its replica can get another of the same group. It is
/// longer than any message of the old replica can be in flight.
pub const COMEBACK_MS: u64 = 60_000;

/// The resource that a group stores.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A partition of a topic.
    Partition {
        topic: Name,
        /// The partition number.
        number: u32,
    },
    /// A queue.
    Queue {
        /// The queue's name.
        name: Name,
    },
    /// The streams whose paths hash to `number`.
    Streams {
        /// The number of the stream group.
        number: u32,
    },
}

/// The name by which users know the group, for errors and logs.
impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition { topic, number } => write!(f, "partition {number} of topic `{topic}`"),
            Self::Queue { name } => write!(f, "queue `{name}`"),
            Self::Streams { number } => write!(f, "stream group {number}"),
        }
    }
}

/// One replica of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The broker that hosts it.
    pub node: NodeId,
    /// The generation of the move that added it, or 0 for an initial member. An added replica
    /// starts empty.
    pub since: u64,
    /// True if the broker reported it as corrupt.
    pub damaged: bool,
}

/// A replica reassignment in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The broker that gains a replica.
    pub add: Option<NodeId>,
    /// The broker that loses its replica.
    pub remove: Option<NodeId>,
    /// The start time.
    pub since_ms: Millis,
    /// True if the move is to be rolled back, unless it has already taken effect.
    pub cancelled: bool,
}

/// The replica assignment of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    /// The resource that the group stores.
    pub kind: Kind,
    /// The desired number of replicas.
    pub wanted: u8,
    /// The initial members. They never change, because each writes them into its bootstrap entry.
    #[doc(alias = "initial_members")]
    pub founders: Vec<NodeId>,
    /// The current replicas; never empty.
    pub replicas: Vec<Replica>,
    /// The preferred leader.
    pub preferred: NodeId,
    /// The reassignment in progress.
    pub move_: Option<Move>,
    /// Incremented whenever a move starts, is cancelled or ends.
    pub generation: u64,
    /// The brokers that recently removed a replica, with the time of removal.
    pub left: Vec<(NodeId, Millis)>,
}

/// The way in which a broker starts its replica of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaStart {
    /// As an initial member, with the bootstrap entry.
    Found,
    /// Empty, to be caught up by the leader.
    Join,
}

impl Placement {
    /// Returns the replica on `node`.
    #[must_use]
    pub fn replica(&self, node: NodeId) -> Option<&Replica> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    /// Iterates over the brokers that host a replica.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.iter().map(|replica| replica.node)
    }

    /// Iterates over the brokers that will host a replica after the current move.
    pub fn planned(&self) -> impl Iterator<Item = NodeId> + '_ {
        let moving = self.move_.filter(|moving| !moving.cancelled);
        let remove = moving.and_then(|moving| moving.remove);
        let add = moving.and_then(|moving| moving.add);
        self.nodes().filter(move |node| Some(*node) != remove).chain(add)
    }

    /// Returns the way in which `node` starts its replica, or `None` if it is assigned none.
    ///
    /// A replica that the group has had since its creation bootstraps the group. Any other joins
    /// it, including the target of a move in progress.
    #[must_use]
    pub fn start_mode(&self, node: NodeId) -> Option<ReplicaStart> {
        match self.replica(node) {
            Some(Replica { since: 0, .. }) => Some(ReplicaStart::Found),
            Some(_) => Some(ReplicaStart::Join),
            None => {
                let is_move_target = self.move_.is_some_and(|moving| moving.add == Some(node));
                is_move_target.then_some(ReplicaStart::Join)
            }
        }
    }

    /// An alias of [`Self::start_mode`].
    #[must_use]
    pub fn duty(&self, node: NodeId) -> Option<ReplicaStart> {
        self.start_mode(node)
    }

    /// Returns true if `node` is within the [cooldown](COMEBACK_MS) after removing a replica.
    #[must_use]
    pub fn has_just_left(&self, node: NodeId, now: Millis) -> bool {
        self.left.iter().any(|(left, at)| *left == node && now < at.saturating_add(COMEBACK_MS))
    }
}

/// The load of one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// The number of replicas after all current moves.
    pub replicas: u32,
    /// The number of groups of which it is the preferred leader.
    pub preferred: u32,
}

/// The load of all brokers. It is maintained incrementally, so placing a group does not scan the
/// other groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Load(BTreeMap<NodeId, Share>);

impl Load {
    /// Returns the load of `node`.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Share {
        self.0.get(&node).copied().unwrap_or_default()
    }

    /// Adds the replicas and the preferred leader of a group.
    pub fn add(&mut self, placement: &Placement) {
        for node in placement.planned() {
            self.change(node, |load| load.replicas += 1);
        }
        self.change(placement.preferred, |load| load.preferred += 1);
    }

    /// Subtracts the replicas and the preferred leader of a group.
    pub fn remove(&mut self, placement: &Placement) {
        for node in placement.planned() {
            self.change(node, |load| load.replicas -= 1);
        }
        self.change(placement.preferred, |load| load.preferred -= 1);
    }

    /// Accounts for a planned reassignment.
    pub(crate) fn move_replica(&mut self, add: Option<NodeId>, remove: Option<NodeId>) {
        if let Some(node) = add {
            self.change(node, |load| load.replicas += 1);
        }
        if let Some(node) = remove {
            self.change(node, |load| load.replicas -= 1);
        }
    }

    /// Accounts for a planned change of the preferred leader.
    pub(crate) fn move_leader(&mut self, from: NodeId, to: NodeId) {
        self.change(from, |load| load.preferred -= 1);
        self.change(to, |load| load.preferred += 1);
    }

    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut Share)) {
        let load = self.0.entry(node).or_default();
        change(load);
        if *load == Share::default() {
            self.0.remove(&node);
        }
    }
}

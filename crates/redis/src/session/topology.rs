//! A node's knowledge of its replication group.

use crate::error::{Error, Result};
use crate::pubsub::{EventFlags, PubSubCounts};

/// A node of the group that has a Redis listener.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Member {
    pub name: String,
    /// The advertised address of its listener.
    pub host: String,
    pub port: u16,
    /// This node cannot reach it.
    pub is_down: bool,
    /// It rejects reads. This item is internal to Quartet.
    #[doc(hidden)]
    pub is_stalled: bool,
    /// The last committed index that it has. Only the primary knows it.
    pub offset: Option<u64>,
    /// The age of the oldest write that it lacks. Only the primary knows it.
    pub lag_seconds: Option<u64>,
}

/// The group as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Topology {
    /// The name of the group, which is the name of Sentinel's master.
    pub group: String,
    /// The name of this node.
    pub node: String,
    /// The name of the primary, if it is known to accept writes.
    pub primary: Option<String>,
    /// The members whose address is known, including this node.
    pub members: Vec<Member>,
    pub epoch: u64,
    /// The last committed index of the log.
    pub offset: u64,
    /// The number of replicas that have a write when its reply is sent.
    pub acknowledging_replicas: usize,
    /// The number of those replicas that have also synced it.
    pub syncing_replicas: usize,
    pub uptime_seconds: u64,
    pub connections: u64,
    pub max_connections: u64,
    /// The number of members that elect the primary, with or without a Redis listener.
    pub voters: usize,
    /// The number of those that this node can reach, including itself.
    pub reachable_voters: usize,
    /// This node has long been without a primary that the other nodes may have, so clients must query
    /// those. This item is internal to Quartet.
    #[doc(hidden)]
    pub is_partitioned: bool,
    /// This node is receiving a snapshot from the primary.
    pub is_resyncing: bool,
    /// The size of the data above which keys are evicted, in bytes.
    pub eviction_limit: Option<u64>,
    /// The policy above that limit, by default `volatile-ttl`. This item is internal to Quartet.
    #[doc(hidden)]
    pub eviction_policy: Option<&'static str>,
    /// The number of connections that wait in a blocking command.
    pub blocked_clients: u64,
    /// The subscribers of this node.
    pub pubsub: PubSubCounts,
    /// The value of `notify-keyspace-events`.
    pub event_flags: EventFlags,
}

impl Topology {
    pub(super) fn is_primary(&self) -> bool {
        self.primary.as_ref() == Some(&self.node)
    }

    /// Fails on a partitioned node. Clients treat `LOADING` like a failed connection, whereas some pass
    /// any other error to the application without trying the next Sentinel.
    pub(super) fn check_not_partitioned(&self) -> Result<()> {
        if self.is_partitioned {
            return Err(Error::new(
                "LOADING this node has lost contact with its group; connect to another node",
            ));
        }
        Ok(())
    }

    /// Returns the number of voters that an election needs.
    pub(super) const fn majority(&self) -> usize {
        self.voters / 2 + 1
    }

    /// Returns Redis's name for the way in which the node selects keys to evict.
    pub(super) fn eviction_policy(&self) -> &'static str {
        match self.eviction_limit {
            Some(_) => self.eviction_policy.unwrap_or("volatile-ttl"),
            None => "noeviction",
        }
    }

    /// Returns the primary, if its address is known.
    #[must_use]
    pub fn primary_member(&self) -> Option<&Member> {
        self.members.iter().find(|member| self.primary.as_ref() == Some(&member.name))
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| self.primary.as_ref() != Some(&member.name))
    }

    pub(super) fn reachable_replicas(&self) -> impl Iterator<Item = &Member> {
        self.replicas().filter(|replica| !replica.is_down)
    }
}

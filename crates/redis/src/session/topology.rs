//! A node's knowledge of its replication group.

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
    pub uptime_seconds: u64,
    pub connections: u64,
    /// The number of connections that wait in a blocking command.
    pub blocked_clients: u64,
}

impl Topology {
    pub(super) fn is_primary(&self) -> bool {
        self.primary.as_ref() == Some(&self.node)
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

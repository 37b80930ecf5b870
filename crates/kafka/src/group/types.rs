//! The requests and replies of a group's coordinator. Brokers exchange them with postcard, so
//! variants may only be appended.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ErrorCode;
use crate::codec::{self, structs};
use crate::wire::Reader;

/// A topic name and a partition number.
pub type Partition = (String, i32);
pub type Outcome = Result<GroupReply, ErrorCode>;

/// A request to the coordinator of one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupRequest {
    Join(Box<Join>),
    /// The group's leader sends the assignment of each member.
    Sync(MemberRef, Vec<(String, Bytes)>),
    Heartbeat(MemberRef),
    Leave(Vec<MemberRef>),
    Commit(MemberRef, Vec<(Partition, Committed)>),
    /// Reads the committed offsets.
    Offsets,
    Describe,
    Delete,
    /// Lists all groups of the coordinator.
    List,
}

/// The reply to a [`GroupRequest`] that has succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupReply {
    Done,
    Joined(Joined),
    /// The client must repeat its join with this member ID.
    MemberIdRequired(String),
    Assigned(Bytes),
    Left(Vec<(MemberRef, Option<ErrorCode>)>),
    Offsets(Vec<(Partition, Committed)>),
    Described(Description),
    /// The name and the protocol type of each group.
    Listed(Vec<(String, String)>),
}

/// The member that sends a request. The default is a client outside the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRef {
    pub(crate) generation: i32,
    pub(crate) id: String,
    /// The `group.instance.id` of a static member.
    pub(crate) instance_id: Option<String>,
}

impl MemberRef {
    /// The generation of a client that is not a member, or that does not state it.
    pub(crate) const NO_GENERATION: i32 = -1;
}

impl Default for MemberRef {
    fn default() -> Self {
        Self { generation: Self::NO_GENERATION, id: String::new(), instance_id: None }
    }
}

/// A request to join a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join {
    /// Empty for a new member.
    pub(crate) member_id: String,
    pub(crate) instance_id: Option<String>,
    pub(crate) client_id: String,
    /// The client's IP address, which the server adds.
    pub client_host: String,
    pub(crate) session_timeout_ms: i32,
    /// The longest wait for the other members.
    pub rebalance_timeout_ms: i32,
    pub(crate) protocol_type: String,
    /// The name and the metadata of each protocol, by preference.
    pub(crate) protocols: Vec<(String, Bytes)>,
    /// The client understands [`GroupReply::MemberIdRequired`].
    pub(crate) can_repeat_with_id: bool,
}

/// A generation of a group, as one member learns of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    pub(crate) generation: i32,
    pub(crate) protocol: String,
    pub(crate) leader: String,
    pub(crate) member_id: String,
    /// Only the leader gets them.
    pub(crate) members: Vec<MemberDescription>,
}

/// A committed offset. Its encoding is part of the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Committed {
    /// The next offset to consume.
    pub offset: i64,
    pub metadata: String,
    /// The creation time of the topic, which distinguishes it from a later one of the same name.
    pub topic_created_ms: u64,
    /// The time of the commit, which the coordinator sets.
    pub at_ms: u64,
}

/// The state of a group, with Kafka's names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum State {
    /// The group does not exist.
    #[default]
    Dead,
    Empty,
    PreparingRebalance,
    CompletingRebalance,
    Stable,
}

impl State {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Dead => "Dead",
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// The members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Description {
    pub state: State,
    /// `consumer` for consumers, and empty for a group that has only committed offsets.
    pub protocol_type: String,
    /// The name of the assignment strategy.
    pub protocol: String,
    pub members: Vec<MemberDescription>,
}

/// One member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDescription {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub(crate) metadata: Bytes,
    pub(crate) assignment: Bytes,
}

impl MemberDescription {
    /// Returns the partitions of a consumer, or none if its assignment has another format.
    #[must_use]
    pub fn partitions(&self) -> Vec<Partition> {
        let assignment: ConsumerProtocolAssignment =
            codec::read(&mut Reader::new(&self.assignment)).unwrap_or_default();
        let mut partitions = Vec::new();
        for assigned in assignment.assigned_partitions {
            // The name is repeated for each partition, so a long one would multiply the memory.
            if assigned.topic.len() > super::MAX_NAME_BYTES {
                continue;
            }
            for number in assigned.partitions {
                partitions.push((assigned.topic.clone(), number));
            }
        }
        partitions
    }
}

structs! {
    /// The start of a consumer's assignment, which is the same in all of its versions.
    struct ConsumerProtocolAssignment {
        version: i16,
        assigned_partitions: Vec<TopicPartition>,
    }

    struct TopicPartition {
        topic: String,
        partitions: Vec<i32>,
    }
}

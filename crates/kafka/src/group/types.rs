//! The requests and replies of a group's coordinator. Brokers exchange them with postcard, so
//! variants may only be appended.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::consumer::{ConsumerGroupDescription, ConsumerHeartbeat, ConsumerHeartbeatReply};
use super::embedded::ClassicAssignment;
use super::transaction_ref::{Marker, TransactionRef};
use crate::ErrorCode;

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

    // Release 0.2.0 cannot decode the following variants: see `GroupRequest::for_older_release`.
    JoinWith(Box<Join>, JoinFeatures),
    /// Like `Sync`, but fails if the group uses another protocol.
    SyncWith(MemberRef, Vec<(String, Bytes)>, ExpectedProtocol),
    CommitAs(Committer, MemberRef, Vec<(Partition, Offset)>),
    /// Reads the committed offsets. A member of the consumer protocol identifies itself.
    FetchOffsets(Option<MemberRef>),
    DeleteOffsets(Vec<Partition>),
    /// Lists all groups of the coordinator with their states and types.
    ListSummaries,
    ConsumerHeartbeat(Box<ConsumerHeartbeat>),
    /// Lets a producer commit offsets in a transaction.
    OpenTransaction(TransactionRef),
    EndTransaction(TransactionRef, Marker),
    /// Lists the open transactions in all groups of the coordinator.
    ListTransactions,
}

impl GroupRequest {
    /// Returns true if the request only reads, so that no write confirms the coordinator's leadership.
    #[must_use]
    pub const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Offsets
                | Self::FetchOffsets(_)
                | Self::Describe
                | Self::List
                | Self::ListSummaries
                | Self::ListTransactions
        )
    }

    /// Returns true if the reply can wait for the other members of a rebalance.
    #[must_use]
    pub const fn awaits_members(&self) -> bool {
        matches!(self, Self::Join(_) | Self::JoinWith(..) | Self::Sync(..) | Self::SyncWith(..))
    }

    /// Returns the closest request that release 0.2.0 can decode, which gets the replies of that
    /// release. Returns `None` if the request needs a feature that 0.2.0 lacks.
    #[must_use]
    pub fn for_older_release(self) -> Option<Self> {
        match self {
            Self::JoinWith(join, _) => Some(Self::Join(join)),
            Self::SyncWith(sender, assignments, _) => Some(Self::Sync(sender, assignments)),
            Self::CommitAs(Committer::Client | Committer::ClassicClient, sender, offsets) => {
                let offsets = offsets.into_iter();
                let offsets = offsets.map(|(partition, offset)| (partition, offset.committed));
                Some(Self::Commit(sender, offsets.collect()))
            }
            Self::FetchOffsets(_) => Some(Self::Offsets),
            Self::ListSummaries => Some(Self::List),
            Self::CommitAs(Committer::Producer { .. }, ..)
            | Self::DeleteOffsets(_)
            | Self::ConsumerHeartbeat(_)
            | Self::OpenTransaction(_)
            | Self::EndTransaction(..)
            | Self::ListTransactions => None,
            Self::Join(_)
            | Self::Sync(..)
            | Self::Heartbeat(_)
            | Self::Leave(_)
            | Self::Commit(..)
            | Self::Offsets
            | Self::Describe
            | Self::Delete
            | Self::List => Some(self),
        }
    }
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

    // Release 0.2.0 cannot decode the following variants. They follow only once a broker has
    // sent a request that it lacks.
    /// A restarted static member leads again, and must not compute an assignment (KIP-814).
    ResumedAsLeader(Joined),
    /// Also the reply to `Offsets` while a transaction has pending offsets.
    FetchedOffsets(FetchedOffsets),
    /// The topics whose offsets were kept, because the group subscribes to them.
    DeletedOffsets(BTreeSet<String>),
    Summaries(Vec<GroupSummary>),
    ConsumerHeartbeat(ConsumerHeartbeatReply),
    /// The reply to `Describe` for a group of the consumer protocol.
    DescribedConsumers(ConsumerGroupDescription),
    /// The name of a group and one of its open transactions.
    Transactions(Vec<(String, TransactionRef)>),
}

impl GroupReply {
    /// Returns the reply to `Describe` in the form that both types of groups share.
    #[must_use]
    pub fn into_description(self) -> Option<(GroupType, Description)> {
        match self {
            Self::Described(group) => Some((GroupType::Classic, group)),
            Self::DescribedConsumers(group) => Some((GroupType::Consumer, group.into_classic())),
            _ => None,
        }
    }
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

    /// Returns true if the client has stated nothing about its membership.
    pub(super) const fn is_anonymous(&self) -> bool {
        self.generation < 0 && self.id.is_empty() && self.instance_id.is_none()
    }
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

/// The parts of a join that [`Join`] lacks, because its encoding is fixed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinFeatures {
    /// The client understands [`GroupReply::ResumedAsLeader`].
    pub(crate) can_skip_assignment: bool,
    /// The coordinator assigns only topics with one of these prefixes, or all if there is none.
    pub(crate) topic_prefixes: Vec<String>,
}

/// The protocol that a syncing member has learned from its join, as far as it states it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedProtocol {
    pub(crate) protocol_type: Option<String>,
    pub(crate) name: Option<String>,
}

impl ExpectedProtocol {
    pub(super) fn check(&self, protocol_type: &str, name: &str) -> Result<(), ErrorCode> {
        let has_type = self.protocol_type.as_ref().is_none_or(|expected| expected == protocol_type);
        let has_name = self.name.as_ref().is_none_or(|expected| expected == name);
        if has_type && has_name { Ok(()) } else { Err(ErrorCode::InconsistentGroupProtocol) }
    }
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

/// A committed offset with the fields that [`Committed`] lacks. Its encoding is part of the stored
/// format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Offset {
    pub committed: Committed,
    /// The client's value, which the coordinator only stores.
    pub leader_epoch: i32,
}

impl Offset {
    pub const NO_LEADER_EPOCH: i32 = -1;

    #[must_use]
    pub const fn without_leader_epoch(committed: Committed) -> Self {
        Self { committed, leader_epoch: Self::NO_LEADER_EPOCH }
    }
}

/// The kind of client that commits offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Committer {
    /// A consumer or an administrator.
    Client,
    /// A client whose version of `OffsetCommit` predates the consumer protocol.
    ClassicClient,
    /// A producer, whose offsets are pending until its transaction ends.
    Producer { id: i64, epoch: i16 },
}

/// The offsets of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FetchedOffsets {
    pub committed: Vec<(Partition, Offset)>,
    /// The partitions in which a transaction has a pending offset.
    pub unstable: BTreeSet<Partition>,
}

/// The protocol by which a group assigns its partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum GroupType {
    /// One of the members assigns them.
    Classic,
    /// The coordinator assigns them (KIP-848).
    Consumer,
}

impl GroupType {
    /// The value of the client's setting `group.protocol`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
        }
    }
}

/// An entry of the list of groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupSummary {
    pub name: String,
    pub group_type: GroupType,
    pub protocol_type: String,
    pub state: State,
}

impl GroupSummary {
    #[must_use]
    pub fn new(name: String, group_type: GroupType, description: Description) -> Self {
        let Description { protocol_type, state, .. } = description;
        Self { name, group_type, protocol_type, state }
    }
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
    /// A group of the consumer protocol has changed, and has no target assignment yet.
    Assigning,
    /// The members of such a group are moving to its target assignment.
    Reconciling,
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
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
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
        ClassicAssignment::decode(&self.assignment).unwrap_or_default().into_partitions()
    }
}

//! The [`Op`] trait: an operation on a group, which runs locally or travels to a peer.

use std::sync::Arc;

use consensus::{GroupId, Term};
use futures_util::future::BoxFuture;
use messaging::frame::{Command, Record};
use messaging::ids::RequestId;
use raft_node::{Group, QueryError, StateMachine};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{OnFullDisk, Router, propose_leading};
use crate::directory::{
    Directory, GroupRoute, LeaderTerm, PartitionHandle, QueueHandle, StreamsHandle,
};
use crate::error::{LogError, MessageError, NotFound};
use crate::node::Node;
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

/// A partition, queue or stream group, as the target of an operation.
pub(crate) trait GroupHandle: Send + Sync + Sized + 'static {
    type Machine: StateMachine;

    fn route(&self) -> &Arc<GroupRoute<Self::Machine>>;
    /// Returns the error for an operation on the group after its deletion.
    fn not_found(&self) -> MessageError;
    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>>;
}

impl GroupHandle for QueueHandle {
    type Machine = QueueMachine;

    fn route(&self) -> &Arc<GroupRoute<QueueMachine>> {
        &self.route
    }

    fn not_found(&self) -> MessageError {
        NotFound::Queue(self.name.clone()).into()
    }

    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>> {
        directory.hosted_queue(group)
    }
}

impl GroupHandle for PartitionHandle {
    type Machine = PartitionMachine;

    fn route(&self) -> &Arc<GroupRoute<PartitionMachine>> {
        &self.route
    }

    fn not_found(&self) -> MessageError {
        NotFound::Topic(self.topic.clone()).into()
    }

    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>> {
        directory.partition_in(group)
    }
}

impl GroupHandle for StreamsHandle {
    type Machine = StreamsMachine;

    fn route(&self) -> &Arc<GroupRoute<StreamsMachine>> {
        &self.route
    }

    /// Stream groups are never deleted.
    fn not_found(&self) -> MessageError {
        LogError::NoLocalReplica.into()
    }

    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>> {
        directory.streams_in(group)
    }
}

/// The operation number on the wire. Variants are never removed or reordered, and their names
/// appear in the spans of peer calls. `peer_ops` maps each to its operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum OpKind {
    ProposeToQueue,
    ProposeToPartition,
    ConfigureQueue,
    ConfigurePartition,
    Receive,
    SettleJobs,
    Peek,
    Redrive,
    QueueLook,
    Take,
    Ready,
    SettleMessages,
    Seek,
    SubscriptionLook,
    PartitionLook,
    Page,
    Grown,
    Locate,
    WholeQueue,
    WholePartition,
    Moves,
    Feed,
    Answer,
    Question,
    ProposeToStreams,
    StreamLook,
    StreamGrown,
    StreamUsed,
    WholeStreams,
    HandOverQueue,
    HandOverPartition,
    HandOverStreams,
    PushLook,
    OldestLook,
    WriteCatalog,
    Backup,
    RecoverReplica,
    PauseQuery,
    PrepareStream,
    Purge,
    ReadBatches,
    WaitOnLeader,
    FindOffset,
    FindLeader,
    CountFrom,
    GroupCall,
    ProducerHorizon,
    StorageUsage,
    Copies,
    TransactionCall,
    DescribeProducers,
    Combined,
    ProbeSubscription,
    FetchBatches,
    ListOffset,
    ReplicaStates,
    ExchangeTime,
    SurveyLogs,
    ReadLogs,
    AwaitRevision,
    QueueLifetime,
    SessionQuery,
    UpdateLink,
    PollLink,
    StoreAcks,
    ListConsumers,
    AwaitMoves,
    QueueKeyReuse,
    PartitionKeyReuse,
    DeadLetterSources,
    WriteCatalogGuarded,
    DedupLookup,
    PrepareQuorumLoss,
    BulkRead,
    KeyLookup,
    FlushDeadLetters,
}

/// The replica that can execute an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunsOn {
    Leader,
    /// The leader, after it has applied the writes that its followers have acknowledged. An operation
    /// needs this if its result depends on all messages that were stored before it.
    CaughtUpLeader,
    AnyReplica,
    /// The replica that receives the request, even if it is still catching up.
    AddressedReplica,
}

/// A read of the messages that a span links to.
pub(crate) type LinkLookup = BoxFuture<'static, Result<Vec<Record>, LogError>>;

/// An operation on a group. The same code runs for a local request and for a peer's request.
///
/// `S` is the feature state that the operation reads on the broker that executes it.
pub(crate) trait Op<S = ()>:
    Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
    const KIND: OpKind;
    const RUNS_ON: RunsOn;
    /// True if a second execution is harmless, because the operation only reads, or leases messages
    /// that are redelivered anyway. It is then retried even if its reply was lost.
    const IDEMPOTENT: bool = false;
    type On: GroupHandle;
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    fn run(
        self,
        ctx: OpContext<Self::On, S>,
    ) -> impl Future<Output = Result<Self::Reply, MessageError>> + Send;

    /// Returns the duration of the operation's long poll, in milliseconds.
    fn wait_ms(&self) -> u64 {
        0
    }

    /// Reads the messages that the operation's span links to.
    fn links(&self, _node: &Arc<Node>, _on: &Self::On) -> Option<LinkLookup> {
        None
    }
}

/// The local replica on which an operation runs.
pub(crate) struct OpContext<H: GroupHandle, S = ()> {
    pub(crate) router: Arc<Router>,
    pub(crate) handle: Arc<H>,
    pub(crate) group: Group<H::Machine>,
    /// Set if this broker leads the group.
    pub(crate) led: Option<LeaderTerm>,
    pub(crate) state: S,
    /// The leadership was [confirmed](super::confirm) for this operation. A clone does not inherit that.
    pub(super) is_confirmed: bool,
}

impl<H: GroupHandle> Clone for OpContext<H> {
    fn clone(&self) -> Self {
        Self::new(&self.router, &self.handle, self.group.clone(), self.led, ())
    }
}

impl<H: GroupHandle> OpContext<H> {
    pub(super) fn with_state<S>(self, state: S) -> OpContext<H, S> {
        let Self { router, handle, group, led, state: (), is_confirmed } = self;
        OpContext { router, handle, group, led, state, is_confirmed }
    }
}

impl<H: GroupHandle, S> OpContext<H, S> {
    pub(crate) fn new(
        router: &Arc<Router>,
        handle: &Arc<H>,
        group: Group<H::Machine>,
        led: Option<LeaderTerm>,
        state: S,
    ) -> Self {
        Self {
            router: router.clone(),
            handle: handle.clone(),
            group,
            led,
            state,
            is_confirmed: false,
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.router.node
    }

    /// Returns the term in which this node leads.
    pub(crate) fn term(&self) -> Result<Term, LogError> {
        self.led.map(|led| led.term).ok_or(LogError::NoLeader { hint: None })
    }

    /// Proposes a command that depends on leader-local state. Fails unless this node still leads in
    /// the same term.
    pub(crate) async fn propose(
        &self,
        command: &(impl Command + Sync),
        on_full_disk: OnFullDisk,
    ) -> Result<<H::Machine as StateMachine>::Reply, LogError> {
        let payload = self.node().payload(command);
        Ok(propose_leading(&self.group, self.term()?, payload, on_full_disk).await?)
    }

    /// Like [`Self::propose`]. With a request ID, the group applies the command at most once.
    pub(crate) async fn propose_once(
        &self,
        command: &(impl Command + Sync),
        request: Option<RequestId>,
        on_full_disk: OnFullDisk,
    ) -> Result<<H::Machine as StateMachine>::Reply, LogError> {
        let payload = self.node().with_request(self.node().payload(command), request);
        Ok(propose_leading(&self.group, self.term()?, payload, on_full_disk).await?)
    }

    /// Waits until the local replica has every write that was acknowledged before the operation.
    pub(crate) async fn barrier(&self) -> Result<(), QueryError> {
        if self.is_confirmed {
            return Ok(());
        }
        self.group.barrier().await
    }

    /// Confirms that this node still leads in the same term (ReadIndex). Its leases are then valid,
    /// and it has applied everything that an earlier leader acknowledged.
    pub(crate) async fn confirm(&self) -> Result<(), LogError> {
        let Some(led) = self.led else { return Err(LogError::NoLeader { hint: None }) };
        if led.is_alone && self.handle.route().led().is_some_and(|now| now.is_alone) {
            return Ok(());
        }
        if self.is_confirmed && self.handle.route().led().is_some_and(|now| now.term == led.term) {
            return Ok(());
        }
        // Boxed, so that the future stays small for a sole member.
        if Box::pin(self.group.leading()).await == Some(led.term) {
            return Ok(());
        }
        let hint = self.group.leadership().borrow().leader;
        Err(LogError::NoLeader { hint })
    }
}

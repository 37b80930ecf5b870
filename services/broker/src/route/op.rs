//! What one broker asks of another: the same code where it runs here.

use std::sync::Arc;

use consensus::{GroupId, Term};
use futures_util::future::BoxFuture;
use messaging::frame::Record;
use raft_node::{Group, StateMachine};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Router;
use crate::directory::{Directory, Led, PartitionHandle, Port, QueueHandle, StreamsHandle};
use crate::error::{LogError, MessageError, NotFound};
use crate::node::Node;
use crate::storage::state_machine::{PartitionMachine, QueueMachine, StreamsMachine};

/// Something that lives in a group.
pub(crate) trait Handle: Send + Sync + Sized + 'static {
    type Machine: StateMachine;

    fn port(&self) -> &Arc<Port<Self::Machine>>;
    /// What is said of it when it is deleted.
    fn gone(&self) -> MessageError;
    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>>;
}

impl Handle for QueueHandle {
    type Machine = QueueMachine;

    fn port(&self) -> &Arc<Port<QueueMachine>> {
        &self.port
    }

    fn gone(&self) -> MessageError {
        NotFound::Queue(self.name.clone()).into()
    }

    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>> {
        directory.queue_in(group)
    }
}

impl Handle for PartitionHandle {
    type Machine = PartitionMachine;

    fn port(&self) -> &Arc<Port<PartitionMachine>> {
        &self.port
    }

    fn gone(&self) -> MessageError {
        NotFound::Topic(self.topic.clone()).into()
    }

    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>> {
        directory.partition_in(group)
    }
}

impl Handle for StreamsHandle {
    type Machine = StreamsMachine;

    fn port(&self) -> &Arc<Port<StreamsMachine>> {
        &self.port
    }

    /// Never: where streams live stays.
    fn gone(&self) -> MessageError {
        LogError::NotHere.into()
    }

    fn find(directory: &Directory, group: GroupId) -> Option<Arc<Self>> {
        directory.streams_in(group)
    }
}

/// Which operation: as it travels. Numbers are never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Kind {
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
}

/// Who can carry out an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum By {
    Leader,
    AnyMember,
    /// Whoever is asked, also while its copy is still being brought up.
    ThisCopy,
}

/// A read of the messages that a span links to.
pub(crate) type LinkLookup = BoxFuture<'static, Result<Vec<Record>, LogError>>;

/// An operation on a group. The same code runs for a local request and for a peer's request.
///
/// `S` is the feature state that the operation reads on the broker that executes it.
pub(crate) trait Op<S = ()>:
    Serialize + DeserializeOwned + Clone + Send + Sync + 'static
{
    const KIND: Kind;
    const BY: By;
    /// True if a second execution is harmless, because the operation only reads, or leases messages
    /// that are redelivered anyway. It is then retried even if its reply was lost.
    const MAY_REPEAT: bool = false;
    type On: Handle;
    type Answer: Serialize + DeserializeOwned + Send;

    fn run(
        self,
        at: At<Self::On, S>,
    ) -> impl Future<Output = Result<Self::Answer, MessageError>> + Send;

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
pub(crate) struct At<H: Handle, S = ()> {
    pub(crate) router: Arc<Router>,
    pub(crate) handle: Arc<H>,
    pub(crate) group: Group<H::Machine>,
    /// Set if this broker leads the group.
    pub(crate) led: Option<Led>,
    pub(crate) state: S,
}

impl<H: Handle> Clone for At<H> {
    fn clone(&self) -> Self {
        Self::new(&self.router, &self.handle, self.group.clone(), self.led, ())
    }
}

impl<H: Handle, S> At<H, S> {
    pub(crate) fn new(
        router: &Arc<Router>,
        handle: &Arc<H>,
        group: Group<H::Machine>,
        led: Option<Led>,
        state: S,
    ) -> Self {
        Self { router: router.clone(), handle: handle.clone(), group, led, state }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.router.node
    }

    /// The term in which this node leads.
    pub(crate) fn term(&self) -> Result<Term, LogError> {
        self.led.map(|led| led.term).ok_or(LogError::NoLeader { hint: None })
    }

    /// This node still leads in the term in which it began: what was handed out was its to hand
    /// out, and whatever another leader had acknowledged before is applied here.
    pub(crate) async fn confirm(&self) -> Result<(), LogError> {
        let Some(led) = self.led else { return Err(LogError::NoLeader { hint: None }) };
        if led.is_alone && self.handle.port().led().is_some_and(|now| now.is_alone) {
            return Ok(());
        }
        // In a box, as whoever is alone need not carry it.
        if Box::pin(self.group.leading()).await == Some(led.term) {
            return Ok(());
        }
        let hint = self.group.leadership().borrow().leader;
        Err(LogError::NoLeader { hint })
    }
}

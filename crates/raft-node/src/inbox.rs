//! The driver's inbox: messages from the handles, the apply task and the driver's own background
//! tasks.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use consensus::{
    Change, ChangeRefused, Entry, GroupId, Index, NodeId, Raft, SnapshotMeta, Status, Term, Ticket,
    TransferRefused,
};
use telemetry::trace::TraceContext;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::error::{ProposeError, QueryError, RemoveError};
use crate::proposal_steps::DispatchSlot;
use crate::snapshots::compaction::Compaction;
use crate::snapshots::retained::RetainedEntries;
use crate::transport::history::GroupPosition;
use crate::transport::replicas::NodeReport;

use crate::membership::{MemberError, MemberInfo, MemberRequest, PendingChange};
use crate::state_machine::FetchedSnapshot;

/// The channel on which a proposer receives its result.
pub(crate) type ReplySender = oneshot::Sender<Result<AnyApplied, ProposeError>>;

pub(crate) enum Input {
    /// This node's name and addresses, and the digest of its restored backup.
    Introduce(MemberInfo, Option<String>),
    /// The digest of the initial membership that this node proposes.
    BootstrapDigest(String),
    /// Replaces the peer URLs from the service.
    PeerUrls(BTreeMap<NodeId, String>),
    /// Requests the log positions of all groups for a peer that was rolled back.
    Positions {
        node: NodeId,
        done: oneshot::Sender<Vec<GroupPosition>>,
    },
    /// Requests the state of all running replicas.
    Report(oneshot::Sender<NodeReport>),
    /// Transfers leadership of all groups that this node leads.
    ResignAll,
    /// Suspends or resumes all heartbeats and Raft messages.
    Isolate(bool),
    Propose(Proposal),
    /// Fails the appended proposals of these groups.
    AbandonProposals(Vec<GroupId>),
    Read(PendingRead),
    /// Reserves a group ID before the group starts. Replies false if it is in use.
    Reserve {
        group: GroupId,
        done: oneshot::Sender<bool>,
    },
    Start(Box<Start>),
    /// Stops a group that failed to start, and keeps its files.
    Abandon {
        group: GroupId,
    },
    /// Stops a group whose state machine or log is unusable.
    Failed {
        group: GroupId,
    },
    Remove {
        group: GroupId,
        /// If set, the hard state is kept so that the node can rejoin. The value is the position of
        /// the entry that demoted the node for a rebuild, or (0, 0).
        keep_hard_state: Option<(Term, Index)>,
        done: oneshot::Sender<Result<(), RemoveError>>,
    },
    Control(GroupId, Control),
    /// A local snapshot is durable.
    Snapshotted(Snapshotted),
    /// An earlier snapshot allows a compaction.
    Compactable(Compaction),
    /// Entries read from disk for a follower. Empty if the read failed.
    Loaded {
        group: GroupId,
        from: Index,
        entries: Vec<Entry>,
    },
    /// The leader's snapshot has been downloaded.
    Fetched {
        group: GroupId,
        snapshot: SnapshotMeta,
        body: FetchedSnapshot,
    },
    /// A fetched snapshot cannot be saved for now.
    SaveFailed {
        group: GroupId,
    },
    /// A fetched snapshot is saved and restored.
    Installed {
        group: GroupId,
        install: Install,
    },
    /// The backfill of a fetched snapshot is complete.
    Backfilled {
        group: GroupId,
        ticket: Ticket,
    },
}

/// A group that was loaded from disk and is ready to run.
pub(crate) struct Start {
    pub(crate) group: GroupId,
    pub(crate) raft: Raft,
    pub(crate) leadership: watch::Sender<Leadership>,
    pub(crate) catch_up: watch::Sender<Option<CatchUpTarget>>,
    pub(crate) applied: watch::Receiver<Index>,
    pub(crate) announced_commit: AnnouncedCommit,
    /// Set if a backfill was interrupted.
    pub(crate) resume: Option<Resume>,
    pub(crate) done: oneshot::Sender<()>,
}

/// The highest commit index that a peer may have learned from this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct AnnouncedCommit(Arc<AtomicU64>);

impl AnnouncedCommit {
    pub(crate) fn set(&self, index: Index) {
        self.0.store(index.0, Ordering::Release);
    }

    pub(crate) fn get(&self) -> Index {
        Index(self.0.load(Ordering::Acquire))
    }
}

/// The commit indexes that the leader of `term` named while the local replica could not reach them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CatchUpTarget {
    pub(crate) term: Term,
    /// The replica lags until it has applied this index.
    pub(crate) newest: Index,
    /// An earlier index, which is replaced once it is applied. Its age measures the lag.
    pub(crate) oldest: Index,
    pub(crate) oldest_since: Instant,
}

/// An administrative request to a group.
pub(crate) enum Control {
    Status(oneshot::Sender<Status>),
    /// A membership change that is valid only in the given term.
    Change(Term, Vec<Change>, oneshot::Sender<Result<Index, ChangeRefused>>),
    /// The request, the commit index at its first attempt, and the configured learner limit.
    Members(
        Box<(MemberRequest, Index, usize)>,
        oneshot::Sender<Result<PendingChange, MemberError>>,
    ),
    Transfer(NodeId, oneshot::Sender<Result<(), TransferRefused>>),
    Resign,
    /// Makes this node the only member, in at least the given generation. The command, if any, is
    /// applied before any later proposal.
    Force(u64, Option<Bytes>, oneshot::Sender<()>),
}

pub(crate) struct Snapshotted {
    pub(crate) group: GroupId,
    pub(crate) snapshot: SnapshotMeta,
    /// The retained entries below the snapshot.
    pub(crate) keep: Vec<RangeInclusive<Index>>,
    /// The size of the snapshot.
    pub(crate) bytes: u64,
}

/// A command proposed on this node.
pub(crate) struct Proposal {
    pub(crate) group: GroupId,
    pub(crate) command: Bytes,
    pub(crate) reply: ReplySender,
    pub(crate) since: Instant,
    /// The command reclaims space, so it may use the reserve of a full disk.
    pub(crate) freeing: bool,
    /// If set, the command is valid only while this node is the leader of this term.
    pub(crate) leading: Option<Term>,
    /// If set, the command is valid only directly after this entry.
    pub(crate) after: Option<Index>,
    /// The proposer's span, if it is recorded.
    pub(crate) trace: Option<TraceContext>,
    /// Set if that span has the compact level of detail.
    pub(crate) dispatch: Option<DispatchSlot>,
}

impl Proposal {
    pub(crate) fn fail(self, error: ProposeError) {
        // The proposer may have been cancelled.
        let _ = self.reply.send(Err(error));
    }
}

/// A linearizable read that waits for its read index.
pub(crate) struct PendingRead {
    pub(crate) group: GroupId,
    /// Signals that the read may proceed. Dropped if the group is not running.
    pub(crate) done: oneshot::Sender<Result<(), QueryError>>,
}

/// The result of an applied command, with a type-erased reply.
pub(crate) struct AnyApplied {
    pub(crate) index: Index,
    pub(crate) reply: Box<dyn Any + Send>,
}

/// This node's view of a group's leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: Term,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// True if this node is the leader.
    pub is_here: bool,
}

/// A fetched snapshot that is saved and restored, so the log can be reset to continue after it.
#[derive(Clone, Debug)]
pub(crate) struct Install {
    pub(crate) ticket: Ticket,
    pub(crate) next: Index,
    pub(crate) term: Term,
    pub(crate) retention: RetainedEntries,
}

/// A snapshot installation that still needs its backfill.
#[derive(Clone, Debug)]
pub(crate) struct Resume {
    pub(crate) ticket: Ticket,
    /// The first index after the snapshot.
    pub(crate) next: Index,
    /// The term of the snapshot's last entry.
    pub(crate) term: Term,
    /// The retained entries that the log lacks.
    pub(crate) missing: Vec<RangeInclusive<Index>>,
}

/// Sends a request to a task and waits for the reply. Returns `None` if the task has exited or has
/// dropped the request.
pub(crate) async fn call<I, T>(
    inbox: &mpsc::Sender<I>,
    request: impl FnOnce(oneshot::Sender<T>) -> I,
) -> Option<T> {
    let (done, reply) = oneshot::channel();
    inbox.send(request(done)).await.ok()?;
    reply.await.ok()
}

/// Sends the result of a background task to the driver.
pub(crate) async fn send_to_driver(inbox: &mpsc::WeakSender<Input>, input: Input) {
    if let Some(inbox) = inbox.upgrade() {
        // The driver may have exited.
        let _ = inbox.send(input).await;
    }
}

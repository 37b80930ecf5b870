//! Frames and connection events, as the driver sees them.

use bytes::Bytes;
use consensus::{Entry, GroupId, Heartbeat, Index, Message, NodeId, Term};
use telemetry::trace::TraceContext;

/// A batch of messages of all groups for one peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerFrame {
    /// A newer heartbeat replaces one that is still queued.
    pub(crate) heartbeat: Option<Heartbeat>,
    /// Raft messages. Raft tolerates their loss, so the transport may drop them.
    pub(crate) messages: Vec<(GroupId, Message)>,
    /// Commands for groups that the receiver is believed to lead.
    pub(crate) forwards: Vec<Forward>,
    /// Replies to the receiver's forwards.
    pub(crate) replies: Vec<ForwardReply>,
    /// The traced entries in these messages.
    pub(crate) marks: Vec<Mark>,
}

/// Identifies a log entry that is part of a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) group: GroupId,
    pub(crate) index: Index,
    /// The parent of the follower's span.
    pub(crate) trace: TraceContext,
}

/// A proposal that a follower forwards to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Forward {
    /// Correlates the reply. Unique within the follower's process.
    pub(crate) id: u64,
    pub(crate) group: GroupId,
    pub(crate) command: Bytes,
    /// The command reclaims space, so it may use the reserve of a full disk.
    pub(crate) freeing: bool,
    /// The proposer's trace context in text form, or empty.
    pub(crate) trace: Bytes,
}

/// The leader's reply to a [`Forward`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ForwardReply {
    /// The ID of the forward.
    pub(crate) id: u64,
    pub(crate) outcome: ForwardOutcome,
}

/// The outcome of a [`Forward`]. Except for `Placed` and `Indeterminate`, the command was not
/// appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ForwardOutcome {
    /// The leader appended the command. It is committed if the entry that is applied at `index` has
    /// this `term`.
    Placed { term: Term, index: Index },
    /// The receiver is not the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The leader has too many pending proposals.
    Overloaded,
    /// The leader's disk is full.
    DiskFull,
    /// The command exceeds the leader's size limit.
    TooLarge {
        /// The limit in bytes.
        max: u64,
    },
    /// The group is not running on the receiver.
    Stopped,
    /// The command may or may not have been appended. Unknown outcome codes also decode to this.
    Indeterminate,
}

/// An event from the transport for the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Incoming {
    /// A frame has arrived.
    Frame { from: NodeId, frame: PeerFrame },
    /// A node has opened a stream and advertised its peer URL.
    Advertised { node: NodeId, url: String },
    /// The outbound stream to `node` is open.
    Connected { node: NodeId },
    /// The outbound stream to `node` has closed. Frames in flight may or may not have arrived.
    Disconnected {
        node: NodeId,
        /// Forwards that were never written.
        unsent: Vec<u64>,
    },
    /// The inbound stream from `node` has closed, so later replies may be lost. This follows its
    /// last frame.
    InboundClosed { node: NodeId },
    /// The peer's process has exited: its host refuses connections and no inbound stream remains.
    /// Timeouts and DNS failures prove nothing, so they never cause this event.
    Refused { node: NodeId },
}

/// Bytes counted per message in addition to its payload.
const OVERHEAD: usize = 64;

/// Returns the size of a message for frame and outbox limits.
pub(super) fn cost((_, message): &(GroupId, Message)) -> usize {
    let membership = match message {
        Message::Snapshot(offer) => {
            let info = &offer.snapshot.membership.info;
            info.values().map(|info| OVERHEAD + info.len()).sum()
        }
        _ => 0,
    };
    message.cost() + membership
}

/// Returns the size of the entries in a message.
pub(super) fn entry_bytes((_, message): &(GroupId, Message)) -> usize {
    match message {
        Message::Append(append) => append.entries.iter().map(Entry::cost).sum(),
        _ => 0,
    }
}

impl Forward {
    /// Returns the size for frame and outbox limits.
    pub(super) fn cost(&self) -> usize {
        OVERHEAD + self.command.len() + self.trace.len()
    }
}

impl ForwardReply {
    /// The size for frame and outbox limits.
    pub(super) const COST: usize = OVERHEAD;
}

impl PeerFrame {
    /// Returns the size for frame and outbox limits, without the heartbeat.
    pub(super) fn cost(&self) -> usize {
        let messages: usize = self.messages.iter().map(cost).sum();
        let forwards: usize = self.forwards.iter().map(Forward::cost).sum();
        messages + forwards + self.replies.len() * ForwardReply::COST
    }

    pub(super) fn entry_bytes(&self) -> usize {
        self.messages.iter().map(entry_bytes).sum()
    }

    /// Returns the number of messages, forwards and replies.
    pub(super) fn parts(&self) -> usize {
        self.messages.len() + self.forwards.len() + self.replies.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.heartbeat.is_none() && self.parts() == 0
    }
}

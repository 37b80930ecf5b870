//! Messages to the driver, and its replies.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::handshake::{Hello, Local, Refusal};
use replication::wire::FromPrimary;
use replication::{Head, Index, MemberId};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{EvictionRequest, MemberInput, PauseRequest, RoleChange, SlotCommand};
use crate::blocking_write::BlockingWrite;
use crate::log::pins::LogPin;
use crate::store::engine::Engine;
use crate::store::engine::generations::InstalledSnapshot;
use crate::view::Quarantine;
use crate::write::{Write, WriteResponder};

/// A message to the driver.
pub(crate) enum Input {
    /// A replica has started a handshake.
    Join { hello: Hello, reply: oneshot::Sender<Result<JoinContext, Refusal>> },
    /// The handshake is complete. Retain the entries from `from` on for the stream.
    Stream { member: MemberId, from: Index, reply: oneshot::Sender<StreamSession> },
    /// A replica has reported its progress.
    Report { member: MemberId, session: u64, confirmed: Confirmed, applied: Index },
    /// A replica has confirmed this round of leadership checks.
    Followed { member: MemberId, session: u64, round: u64 },
    /// The stream to a replica has closed.
    StreamEnded { member: MemberId, session: u64 },
    /// Requests a leadership check for a strong read. The driver replies once a majority has
    /// confirmed it, and drops the sender if this node is not the primary.
    CheckLeadership(oneshot::Sender<()>),
    /// A connection to a possible primary has opened. The reply is the hello to send.
    Connect { connection: Connection, reply: oneshot::Sender<Option<Hello>> },
    /// A message has arrived on the connection to the primary.
    FromPrimary { connection: u64, message: FromPrimary },
    /// The primary's snapshot is durable in a new generation.
    Installed { connection: u64, installed: Box<InstalledSnapshot> },
    /// The connection to the primary has closed.
    Disconnected { connection: u64 },
    /// The result of a divergence check of `target`, which may have been replaced since. `None`
    /// means that its state is correct.
    Verdict { target: Arc<dyn Engine>, quarantine: Option<Quarantine> },
    /// A reader has found corruption in `target`.
    Corrupt { target: Arc<dyn Engine> },
    /// Another member's snapshot replaces the local state. `log_pin` retains the entries that it
    /// lacks.
    Rebuilt { installed: Box<InstalledSnapshot>, log_pin: LogPin },
    /// The log is damaged up to this index, and no member has a copy.
    UnreadableLog { through: Index },
    /// Requests a role change at the end of the iteration.
    Role(RoleChange),
    /// Concerns the member list.
    Members(MemberInput),
}

/// A request for a log entry. Proposals that arrive during a WAL write form one batch, with one WAL
/// write, one frame per replica and one view.
pub(crate) enum Proposal {
    Write(Write, WriteResponder),
    Blocking(Box<BlockingWrite>),
    /// Requests the state for a write that is evaluated on another thread.
    Pause(PauseRequest),
    Evict(EvictionRequest),
    /// Acknowledged at the `quorum` level.
    Slots(Box<SlotCommand>, WriteResponder),
    /// A write that was set aside until its records were in memory.
    Retry(Box<Self>, Retries),
}

/// How often a write has been set aside.
#[derive(Clone, Copy, Default)]
pub(crate) struct Retries {
    pub(super) count: u32,
    /// The time after which it is not set aside again.
    pub(super) deadline: Option<Instant>,
}

/// The primary's state, for the task that handshakes with a replica.
pub(crate) struct JoinContext {
    pub(crate) member: MemberId,
    pub(crate) local: Local,
    pub(crate) applied: Head,
    pub(crate) engine: Arc<dyn Engine>,
}

/// A numbered replication stream. Cancelling `end` closes it.
pub(crate) struct StreamSession {
    pub(crate) number: u64,
    pub(crate) end: CancellationToken,
}

/// The driver's end of a connection to the primary.
pub(crate) struct Connection {
    pub(crate) number: u64,
    pub(crate) member: Arc<str>,
    /// Frames for the primary.
    pub(crate) outbound: mpsc::Sender<Bytes>,
    /// Permits the connection task to install the snapshot that follows.
    pub(crate) install: mpsc::Sender<Head>,
    pub(crate) end: CancellationToken,
}

//! What others tell the owner, and what they are told.

use std::sync::Arc;

use bytes::Bytes;
use replication::ack::Confirmed;
use replication::handshake::{Hello, Local, Refusal};
use replication::wire::FromPrimary;
use replication::{Head, Index, MemberId};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::{Order, RoleChange};
use crate::log::pins::Hold;
use crate::store::engine::{Applied, Engine};
use crate::view::Doubt;
use crate::write::{Write, Writer};

/// What others ask of the owner.
pub(crate) enum Input {
    /// A replica said hello.
    Join {
        hello: Hello,
        reply: oneshot::Sender<Result<Joined, Refusal>>,
    },
    /// The handshake is done, entries from `from` on will be streamed: keep them.
    Stream {
        member: MemberId,
        from: Index,
        reply: oneshot::Sender<Session>,
    },
    Report {
        member: MemberId,
        session: u64,
        confirmed: Confirmed,
        applied: Index,
    },
    /// A replica followed this node when that question came.
    Followed {
        member: MemberId,
        session: u64,
        round: u64,
    },
    StreamEnded {
        member: MemberId,
        session: u64,
    },
    /// Somebody is about to read what only a primary may say. Answered once it is certain that this
    /// node led after the question; dropped if it does not.
    Leads(oneshot::Sender<()>),
    /// A connection to a member that may be the primary: what is there to say?
    Connect {
        connection: Connection,
        reply: oneshot::Sender<Option<Hello>>,
    },
    FromPrimary {
        connection: u64,
        message: FromPrimary,
    },
    Installed {
        connection: u64,
        installed: Box<Installed>,
    },
    Disconnected {
        connection: u64,
    },
    /// What has been found out about a state of this node, which may be another by now. None: it is
    /// right.
    Found {
        of: Arc<dyn Engine>,
        doubt: Option<Doubt>,
    },
    /// Somebody could not read part of a state of this node.
    Damaged {
        of: Arc<dyn Engine>,
    },
    /// A state of another member, to take the place of this node's.
    Rebuilt {
        installed: Box<Installed>,
        /// On the log that the state lacks.
        hold: Hold,
    },
    Role(RoleChange),
}

/// What gets a place in the log. All that comes while the disk writes waits, and goes together: one
/// write to the log, one frame to each replica, one view.
pub(crate) enum Placing {
    Write(Write, Writer),
    /// Something about hash slots. The answer waits for a quorum.
    Slots(Box<Order>, Writer),
}

/// What a primary tells the task that serves a replica.
pub(crate) struct Joined {
    pub(crate) member: MemberId,
    pub(crate) local: Local,
    pub(crate) applied: Head,
    pub(crate) engine: Arc<dyn Engine>,
}

/// A replica's stream, by its number. It ends when `end` is cancelled.
pub(crate) struct Session {
    pub(crate) number: u64,
    pub(crate) end: CancellationToken,
}

/// A connection to the primary, as its task hands it to the owner.
pub(crate) struct Connection {
    pub(crate) number: u64,
    pub(crate) member: Arc<str>,
    /// Frames for the primary.
    pub(crate) outbound: mpsc::Sender<Bytes>,
    /// Tells the connection's task that the snapshot that follows is wanted.
    pub(crate) install: mpsc::Sender<Head>,
    pub(crate) end: CancellationToken,
}

/// A complete, durable state next to the present one.
pub(crate) struct Installed {
    pub(crate) name: String,
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) applied: Applied,
}

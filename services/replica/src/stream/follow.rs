//! The replica's end of the stream: finds the primary among the members and stays connected to it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::problem::chain;
use replication::Head;
use replication::handshake::{Plan, Refusal};
use replication::wire::{self, FromPrimary, FromReplica};
use resilience::retry::Backoff;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::driver::{Connection, Input};
use crate::log::edits::has_edits;
use crate::membership::RosterEntry;
use crate::peer::connect::CopyProtocol;
use crate::peer::install::{SnapshotReceiver, with_keepalives};
use crate::peer::{
    ByteStream, Frames, HANDSHAKE_TIMEOUT, PeerConnector, PeerError, Result, connect, hash_at,
};
use crate::replica::Shared;
use crate::view::{RoleState, View};

/// Capacity of the queue of frames to the primary.
const REPORTS_MAX: usize = 64;
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(50), cap: Duration::from_secs(2) };

/// State of the task that replicates from the primary.
pub(crate) struct Follower {
    pub(crate) shared: Arc<Shared>,
    pub(crate) snapshots: SnapshotReceiver,
    pub(crate) connector: PeerConnector,
}

/// The end of a connection, which determines the next attempt.
enum ConnectionEnd {
    /// The stream failed after the handshake.
    Streamed(PeerError),
    /// The connection or the handshake failed.
    Failed(PeerError),
    Refused(Refusal),
    /// This node is the primary, or has halted replication.
    Halted,
    /// The source at this index has announced that it is the primary.
    Announced(usize),
}

impl Follower {
    /// Tries the members in turn, starting with the one that streamed last.
    pub(crate) async fn run(self) {
        // The position in `sources` of the next attempt. It wraps around.
        let mut turn = 0;
        let mut failed_rounds = 0_u32;
        // The driver tells the messages of an earlier connection by this number.
        let mut number = 0;
        let mut announcements = self.shared.promotion.announcements();
        loop {
            let sources = self.wait_for_sources().await;
            let member = &sources[turn % sources.len()];
            number += 1;
            let end = tokio::select! {
                end = self.connection(number, member) => end,
                // Abort the attempt, because its member may be paused.
                index = self.announced(&mut announcements) => ConnectionEnd::Announced(index),
            };
            let _ = self.shared.inbox.send(Input::Disconnected { connection: number }).await;
            match end {
                ConnectionEnd::Announced(index) => {
                    turn = index;
                    failed_rounds = 0;
                    continue;
                }
                ConnectionEnd::Halted => {
                    self.snapshots.discard().await;
                    self.wait_until_replica().await;
                    // A successor is about to start, and writes are waiting for it.
                    failed_rounds = 0;
                }
                ConnectionEnd::Streamed(error) => {
                    tracing::warn!(
                        primary = member.name,
                        error = chain(&error),
                        "replication stream ended"
                    );
                    failed_rounds = 0;
                }
                ConnectionEnd::Failed(error) => {
                    tracing::debug!(member = %member.name, error = %chain(&error), "cannot replicate from member");
                    turn += 1;
                }
                ConnectionEnd::Refused(refusal) => {
                    log_rejection(member, &refusal);
                    turn += 1;
                }
            }
            // The backoff doubles after each failed round. Jitter keeps replicas that lost the same
            // primary from reconnecting simultaneously.
            let pause = BACKOFF.ceiling(failed_rounds).mul_f64(rand::random_range(0.5..1.0));
            tokio::select! {
                () = tokio::time::sleep(pause) => (),
                index = self.announced(&mut announcements) => {
                    turn = index;
                    failed_rounds = 0;
                    continue;
                }
            }
            if turn.is_multiple_of(sources.len()) {
                failed_rounds = failed_rounds.saturating_add(1);
            }
        }
    }

    /// Returns the nodes from which this one may replicate.
    fn sources(&self) -> Vec<RosterEntry> {
        let replication = &self.shared.config.replication;
        let roster = self.shared.membership.roster();
        if roster.is_excluded() {
            return Vec::new();
        }
        let is_source =
            |contact: &&RosterEntry| !replication.follows() || contact.name == replication.follow;
        roster.contacts().filter(is_source).cloned().collect()
    }

    async fn wait_for_sources(&self) -> Vec<RosterEntry> {
        let mut rosters = self.shared.membership.subscribe();
        loop {
            let sources = self.sources();
            if !sources.is_empty() {
                return sources;
            }
            // `shared` keeps the sender alive.
            let _ = rosters.changed().await;
        }
    }

    /// Waits until a member other than the current primary announces itself, and returns its index.
    async fn announced(&self, announcements: &mut watch::Receiver<Option<Arc<str>>>) -> usize {
        loop {
            if announcements.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            let announcer = announcements.borrow_and_update().clone();
            let followed = match &self.shared.view.borrow().role_state {
                RoleState::Replica { primary, connected: true, .. } => primary.clone(),
                RoleState::Replica { .. } | RoleState::Primary { .. } => None,
            };
            let index = self
                .sources()
                .iter()
                .position(|source| announcer.as_deref() == Some(&*source.name));
            if followed != announcer
                && let Some(index) = index
            {
                return index;
            }
        }
    }

    /// Waits while this node is the primary or reports a fault.
    async fn wait_until_replica(&self) {
        let mut view = self.shared.view.clone();
        let follows = |view: &Arc<View>| {
            matches!(view.role_state, RoleState::Replica { .. }) && view.fault.is_none()
        };
        if view.wait_for(follows).await.is_err() {
            std::future::pending().await
        }
    }

    async fn connection(&self, number: u64, member: &RosterEntry) -> ConnectionEnd {
        if let Err(error) = self.shared.promotion.recover_epoch().await {
            return ConnectionEnd::Failed(PeerError::NotReady(error.into()));
        }
        let (outbound, body) = mpsc::channel(REPORTS_MAX);
        let copy_request = self.snapshots.request().await;
        let opened = connect::open(&member.peer_url, body, &copy_request, &self.connector).await;
        let (body, copy_protocol) = match opened {
            Ok(opened) => opened,
            Err(error) => return ConnectionEnd::Failed(error),
        };
        let (install, permission) = mpsc::channel(1);
        let end = CancellationToken::new();
        let connection = Connection {
            number,
            member: member.name.as_str().into(),
            outbound: outbound.clone(),
            install,
            end: end.clone(),
        };
        let (reply, hello) = oneshot::channel();
        let connect = Input::Connect { connection, reply };
        if self.shared.inbox.send(connect).await.is_err() {
            return ConnectionEnd::Halted;
        }
        let Ok(Some(hello)) = hello.await else { return ConnectionEnd::Halted };
        let hello = if self.shared.config.replication.follows() {
            FromReplica::Follow(hello)
        } else {
            FromReplica::Hello(hello)
        };
        if outbound.send(wire::encode(&hello)).await.is_err() {
            return ConnectionEnd::Failed(PeerError::Closed);
        }
        let mut stream = OpenStream {
            follower: self,
            source: &member.name,
            number,
            frames: Frames::new(body, self.shared.config.replication.idle_timeout()),
            outbound,
            permission,
            copy_protocol,
            welcomed: false,
        };
        let result = tokio::select! {
            () = end.cancelled() => Err(PeerError::Closed),
            result = stream.run() => result,
        };
        match result {
            Ok(refusal) => ConnectionEnd::Refused(refusal),
            Err(error) if stream.welcomed => ConnectionEnd::Streamed(error),
            Err(error) => ConnectionEnd::Failed(error),
        }
    }
}

struct OpenStream<'a, S> {
    follower: &'a Follower,
    /// Name of the member at the other end.
    source: &'a str,
    number: u64,
    frames: Frames<S>,
    outbound: mpsc::Sender<Bytes>,
    /// Yields the driver's permission to install a snapshot.
    permission: mpsc::Receiver<Head>,
    copy_protocol: CopyProtocol,
    welcomed: bool,
}

impl<S: ByteStream> OpenStream<'_, S> {
    /// Relays messages until the connection ends or the primary rejects this node.
    async fn run(&mut self) -> Result<Refusal> {
        loop {
            match self.frames.next().await? {
                FromPrimary::Compare { index } => self.compare(index).await?,
                FromPrimary::Refused(refusal) => {
                    self.send_to_driver(FromPrimary::Refused(refusal.clone())).await?;
                    return Ok(refusal);
                }
                message => self.handle(message).await?,
            }
        }
    }

    async fn handle(&mut self, message: FromPrimary) -> Result<()> {
        let plan = match &message {
            FromPrimary::Welcome { plan, .. } => Some(*plan),
            _ => None,
        };
        self.welcomed |= plan.is_some();
        if matches!(message, FromPrimary::Entries { .. }) {
            self.wait_for_engine().await?;
        }
        self.send_to_driver(message).await?;
        if plan == Some(Plan::Snapshot) {
            let permission = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.permission.recv()).await;
            let at = permission.ok().flatten().ok_or(PeerError::Stopped)?;
            self.install(at).await?;
        } else if plan.is_some() {
            self.follower.snapshots.discard().await;
        }
        Ok(())
    }

    /// Bounds the memory of a replica whose engine is slower than the primary's. The unread stream then
    /// holds the primary back, or leaves this node behind if the quorum does not need it.
    async fn wait_for_engine(&self) -> Result<()> {
        let views = &self.follower.shared.view;
        if views.borrow().is_backlogged {
            let mut views = views.clone();
            views.wait_for(|view| !view.is_backlogged).await.map_err(|_| PeerError::Stopped)?;
        }
        Ok(())
    }

    async fn send_to_driver(&self, message: FromPrimary) -> Result<()> {
        let awaited = end_of_many_edits(&message);
        let input = Input::FromPrimary { connection: self.number, message };
        self.follower.shared.inbox.send(input).await.map_err(|_| PeerError::Stopped)?;
        if let Some(last) = awaited {
            let mut views = self.follower.shared.view.clone();
            let appended = views.wait_for(|view| view.head.index() >= last);
            // The driver may reject the entries.
            let _ = tokio::time::timeout(HANDSHAKE_TIMEOUT, appended).await;
        }
        Ok(())
    }

    async fn send(&self, message: &FromReplica) -> Result<()> {
        self.outbound.send(wire::encode(message)).await.map_err(|_| PeerError::Closed)
    }

    async fn compare(&self, index: replication::Index) -> Result<()> {
        let applied = self.follower.shared.view.borrow().engine.applied().head;
        let hash =
            hash_at(&self.follower.shared.log, &self.follower.shared.view, index, applied).await?;
        self.send(&FromReplica::Compared { hash }).await
    }

    /// Receives a snapshot, and sends keepalives for as long as the transfer and the disk take.
    async fn install(&mut self, at: Head) -> Result<()> {
        let outbound = self.outbound.clone();
        let received =
            self.follower.snapshots.receive(self.source, &mut self.frames, self.copy_protocol, at);
        let installed = Box::new(with_keepalives(&outbound, received).await?);
        let input = Input::Installed { connection: self.number, installed };
        self.follower.shared.inbox.send(input).await.map_err(|_| PeerError::Stopped)
    }
}

fn log_rejection(member: &RosterEntry, refusal: &Refusal) {
    match refusal {
        Refusal::NotPrimary => tracing::debug!(member = %member.name, "member is not the primary"),
        refusal => {
            tracing::error!(member = %member.name, %refusal, "primary rejected this node")
        }
    }
}

/// Returns the last index of a frame with many edits. Their pages take many times the size of the frame,
/// so the backlog must include them before the next frame is read.
fn end_of_many_edits(message: &FromPrimary) -> Option<replication::Index> {
    const MIN_BYTES: usize = 64 * 1024;
    let FromPrimary::Entries { entries, .. } = message else { return None };
    let edited = entries.iter().filter(|entry| has_edits(entry));
    let bytes: usize = edited.map(|entry| entry.command.len()).sum();
    (bytes >= MIN_BYTES).then_some(entries.last()?.position.index)
}

//! A replica's side: finds the primary among the members and stays connected to it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use replication::Head;
use replication::handshake::{Plan, Refusal};
use replication::wire::{self, FromPrimary, FromReplica};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::chain;
use crate::config::Member;
use crate::driver::{Connection, Input};
use crate::failover::promotion::Promotion;
use crate::log::Log;
use crate::peer::install::{Install, alive_during};
use crate::peer::{Frames, HANDSHAKE_TIMEOUT, PeerError, Ways, connect, hash_at};
use crate::replica::{ReplicaHandle, Shared};
use crate::store::engine::generations::Generations;
use crate::view::{Side, View};

/// Frames of the owner that may wait for the network.
const REPORTS_MAX: usize = 64;
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// What following takes.
pub(crate) struct Follower {
    group: String,
    others: Vec<Member>,
    /// This node is no member of the group.
    follows: bool,
    log: Log,
    generations: Generations,
    inbox: mpsc::Sender<Input>,
    view: watch::Receiver<Arc<View>>,
    ways: Ways,
    promotion: Promotion,
    /// A primary that says nothing for this long is gone.
    silence_max: Duration,
}

/// How a connection ended, for the choice of the next.
enum End {
    /// It streamed.
    Streamed(PeerError),
    /// It never did.
    Failed(PeerError),
    Refused(Refusal),
    /// This node leads, or follows nobody any more.
    Halted,
    /// The member of this number leads now.
    Called(usize),
}

impl Follower {
    pub(crate) fn new(replica: &ReplicaHandle, generations: Generations, ways: Ways) -> Self {
        let Shared { config, node, log, inbox, view, promotion, .. } = &*replica.shared;
        Self {
            group: config.replication.group.clone(),
            others: config.replication.sources(node),
            follows: config.replication.follows(),
            log: log.clone(),
            generations,
            inbox: inbox.clone(),
            view: view.clone(),
            ways,
            promotion: promotion.clone(),
            silence_max: config.replication.silence_max(),
        }
    }

    /// Runs until told to stop. Members are asked in turn; the one that streamed last is asked
    /// first.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let (mut turn, mut backoff, mut number) = (0, BACKOFF_MIN, 0);
        let mut calls = self.promotion.calls();
        while !self.others.is_empty() {
            let member = &self.others[turn % self.others.len()];
            number += 1;
            let end = tokio::select! {
                () = stop.cancelled() => return,
                end = self.connection(number, member) => end,
                // Before the one that is asked now has answered: it may be paused.
                called = self.called(&mut calls) => End::Called(called),
            };
            let _ = self.inbox.send(Input::Disconnected { connection: number }).await;
            match end {
                End::Called(called) => {
                    (turn, backoff) = (called, BACKOFF_MIN);
                    continue;
                }
                End::Halted => {
                    tokio::select! {
                        () = stop.cancelled() => return,
                        () = self.may_follow() => (),
                    }
                    // Its successor is about to begin, and writes wait for it.
                    backoff = BACKOFF_MIN;
                }
                End::Streamed(error) => {
                    tracing::warn!(
                        primary = member.name,
                        error = chain(&error),
                        "replication stream ended"
                    );
                    backoff = BACKOFF_MIN;
                }
                End::Failed(error) => {
                    tracing::debug!(member = %member.name, error = %chain(&error), "cannot replicate from member");
                    turn += 1;
                }
                End::Refused(refusal) => {
                    log_refusal(member, &refusal);
                    turn += 1;
                }
            }
            // A whole round without success doubles the pause. Its jitter keeps replicas that
            // lost one primary from coming back as one.
            let pause = backoff.mul_f64(rand::random_range(0.5..1.0));
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => (),
                called = self.called(&mut calls) => {
                    (turn, backoff) = (called, BACKOFF_MIN);
                    continue;
                }
            }
            if turn.is_multiple_of(self.others.len()) {
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
        stop.cancelled().await;
    }

    /// Waits until another member than the one that is followed says that it leads.
    async fn called(&self, calls: &mut watch::Receiver<Option<Arc<str>>>) -> usize {
        loop {
            if calls.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
            let caller = calls.borrow_and_update().clone();
            let followed = match &self.view.borrow().side {
                Side::Replica { primary, connected: true, .. } => primary.clone(),
                Side::Replica { .. } | Side::Primary { .. } => None,
            };
            let number = self.others.iter().position(|it| caller.as_deref() == Some(&*it.name));
            if let Some(number) = number.filter(|_| followed != caller) {
                return number;
            }
        }
    }

    /// Waits while this node is the primary or reports a fault.
    async fn may_follow(&self) {
        let mut view = self.view.clone();
        let follows =
            |view: &Arc<View>| matches!(view.side, Side::Replica { .. }) && view.fault.is_none();
        if view.wait_for(follows).await.is_err() {
            std::future::pending().await
        }
    }

    async fn connection(&self, number: u64, member: &Member) -> End {
        if let Err(error) = self.promotion.recall().await {
            return End::Failed(error.into());
        }
        let (outbound, body) = mpsc::channel(REPORTS_MAX);
        let body = match connect::open(&member.peer_url, body, &self.ways).await {
            Ok(body) => body,
            Err(error) => return End::Failed(error),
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
        if self.inbox.send(connect).await.is_err() {
            return End::Halted;
        }
        let Ok(Some(hello)) = hello.await else { return End::Halted };
        let hello = wire::encode(&match self.follows {
            true => FromReplica::Follow(hello),
            false => FromReplica::Hello(hello),
        });
        if outbound.send(hello).await.is_err() {
            return End::Failed(PeerError::Ended);
        }
        let mut stream = Streaming {
            follower: self,
            number,
            frames: Frames::new(body, self.silence_max),
            outbound,
            permission,
            welcomed: false,
        };
        let result = tokio::select! {
            () = end.cancelled() => Err(PeerError::Ended),
            result = stream.run() => result,
        };
        match result {
            Ok(refusal) => End::Refused(refusal),
            Err(error) if stream.welcomed => End::Streamed(error),
            Err(error) => End::Failed(error),
        }
    }
}

/// One connection, once it is open.
struct Streaming<'a, S> {
    follower: &'a Follower,
    number: u64,
    frames: Frames<S>,
    outbound: mpsc::Sender<Bytes>,
    /// The owner agrees to give up its state for the primary's.
    permission: mpsc::Receiver<Head>,
    welcomed: bool,
}

impl<S: Stream<Item = Result<Bytes, hyper::Error>> + Unpin> Streaming<'_, S> {
    /// Passes messages both ways until the connection ends, or the primary refuses.
    async fn run(&mut self) -> Result<Refusal, PeerError> {
        loop {
            match self.frames.next().await? {
                FromPrimary::Compare { index } => self.compare(index).await?,
                FromPrimary::Refused(refusal) => {
                    self.pass(FromPrimary::Refused(refusal.clone())).await?;
                    return Ok(refusal);
                }
                message => self.take(message).await?,
            }
        }
    }

    async fn take(&mut self, message: FromPrimary) -> Result<(), PeerError> {
        let plan = match &message {
            FromPrimary::Welcome { plan, .. } => Some(*plan),
            _ => None,
        };
        self.welcomed |= plan.is_some();
        self.pass(message).await?;
        if plan == Some(Plan::Snapshot) {
            let permission = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.permission.recv()).await;
            let at = permission.ok().flatten().ok_or(PeerError::Stopped)?;
            self.install(at).await?;
        }
        Ok(())
    }

    async fn pass(&self, message: FromPrimary) -> Result<(), PeerError> {
        let input = Input::FromPrimary { connection: self.number, message };
        self.follower.inbox.send(input).await.map_err(|_| PeerError::Stopped)
    }

    async fn send(&self, message: &FromReplica) -> Result<(), PeerError> {
        self.outbound.send(wire::encode(message)).await.map_err(|_| PeerError::Ended)
    }

    async fn compare(&self, index: replication::Index) -> Result<(), PeerError> {
        let applied = self.follower.view.borrow().engine.applied().head;
        let hash = hash_at(&self.follower.log, &self.follower.view, index, applied).await?;
        self.send(&FromReplica::Compared { hash }).await
    }

    /// Takes a snapshot. However long it travels, and however long the disk takes: the primary hears from
    /// us meanwhile.
    async fn install(&mut self, at: Head) -> Result<(), PeerError> {
        let outbound = self.outbound.clone();
        let (generations, group) = (&self.follower.generations, &self.follower.group);
        let install = Install::begin(generations.clone(), group.clone());
        let received = install.receive(&mut self.frames, at);
        let installed = Box::new(alive_during(&outbound, received).await?);
        let input = Input::Installed { connection: self.number, installed };
        self.follower.inbox.send(input).await.map_err(|_| PeerError::Stopped)
    }
}

fn log_refusal(member: &Member, refusal: &Refusal) {
    match refusal {
        Refusal::NotPrimary => tracing::debug!(member = %member.name, "member is not the primary"),
        refusal => {
            tracing::error!(member = %member.name, %refusal, "primary rejected this node")
        }
    }
}

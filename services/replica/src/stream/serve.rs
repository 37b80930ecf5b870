//! The primary's end of the stream: handshake and log shipping.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::problem::chain;
use replication::ack::Confirmed;
use replication::handshake::{Hello, Join, Local, Plan, Refusal, Step};
use replication::wire::{self, FromPrimary, FromReplica, Stamp};
use replication::{Entry, Hash, Head, Index, MemberId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::snapshot::SnapshotSender;
use crate::config::STREAM_IDLE_TIMEOUT;
use crate::driver::{Input, JoinContext, StreamSession};
use crate::features::FeatureLevel;
use crate::log::requires_release_0_4;
use crate::peer::copy::CopyRequest;
use crate::peer::{
    ByteStream, FRAME_BYTES, Frames, HANDSHAKE_TIMEOUT, PeerError, Process, Result, hash_at,
};
use crate::replica::Shared;
use crate::store::engine::Engine;
use crate::view::{RoleState, View};

/// Minimum interval between frames while no write waits for replicas. Each frame costs a replica an
/// fsync, which on a shared disk also slows the primary.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Time for which a drain waits for replicas to acknowledge in-flight entries.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves one replica until the connection ends. `outbound` feeds the response body, and `process`
/// identifies the replica's process.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    inbound: impl ByteStream,
    outbound: mpsc::Sender<Bytes>,
    process: Option<Process>,
    copy_request: Option<CopyRequest>,
    draining: CancellationToken,
) {
    let mut frames = Frames::new(inbound, STREAM_IDLE_TIMEOUT);
    let peer_level = process.as_ref().map(|process| process.level).unwrap_or_default();
    let server = StreamServer { shared, outbound, copy_request, peer_level };
    match server.run(&mut frames, process, &draining).await {
        Ok(()) | Err(PeerError::Closed) => (),
        Err(error) => tracing::info!(error = chain(&error), "replica disconnected"),
    }
}

/// A connection from a replica or a non-member follower.
pub(super) struct StreamServer {
    pub(super) shared: Arc<Shared>,
    outbound: mpsc::Sender<Bytes>,
    /// Present if the peer can resume a snapshot transfer.
    copy_request: Option<CopyRequest>,
    /// The messages and formats that the peer supports.
    peer_level: FeatureLevel,
}

impl StreamServer {
    async fn run(
        &self,
        frames: &mut Frames<impl ByteStream>,
        process: Option<Process>,
        draining: &CancellationToken,
    ) -> Result<()> {
        let hello = match frames.next().await? {
            FromReplica::Hello(hello) => hello,
            FromReplica::Follow(hello) => {
                self.admit(&hello)?;
                return self.relay(frames, hello, draining).await;
            }
            _ => return Err(PeerError::Unexpected),
        };
        self.admit(&hello)?;
        if !self.peer_level.supports_member_list() && self.shared.membership.roster().is_logged() {
            // The reply to its survey has the reason.
            let refusal = Refusal::UnknownMember { member: hello.member };
            return self.send(&FromPrimary::Refused(refusal)).await;
        }
        if self.is_duplicate(&hello, process).await {
            tracing::warn!(member = hello.member, "rejected a second process with a member's name");
            let refusal = Refusal::UnknownMember { member: hello.member };
            return self.send(&FromPrimary::Refused(refusal)).await;
        }
        let joined = match self.join(hello.clone()).await? {
            Ok(joined) => joined,
            Err(refusal) => return self.send(&FromPrimary::Refused(refusal)).await,
        };
        let Some(plan) = self.negotiate(frames, &hello, &joined.local, joined.applied).await?
        else {
            return Ok(());
        };
        tracing::info!(replica = hello.member, head = %hello.head.position, ?plan, "replica connected");
        let member = joined.member;
        let from = match plan {
            Plan::Log => hello.head.index(),
            Plan::TruncateTo(common) => common,
            // Retain the log from here: the snapshot is taken later and may be newer.
            Plan::Snapshot => joined.applied.index(),
        };
        let session = self.stream(member, from).await?;
        let result = tokio::select! {
            // A removed member gets no further entry.
            biased;
            () = session.end.cancelled() => Ok(()),
            result = read_reports(frames, self.shared.inbox.clone(), member, session.number) => result,
            result = self.resync(&hello, &joined, plan) => result,
            () = drained(draining, self.shared.view.clone()) => Ok(()),
        };
        let ended = Input::StreamEnded { member, session: session.number };
        let _ = self.shared.inbox.send(ended).await;
        result
    }

    /// Records the peer's release, and rejects one that is too old. Such a release knows no refusal for
    /// this case, so it learns the reason from this node's reply to its survey.
    fn admit(&self, hello: &Hello) -> Result<()> {
        if hello.group == self.shared.config.replication.group {
            self.shared.features.observe(&hello.member, self.peer_level);
        }
        self.check_peer_level()
    }

    fn check_peer_level(&self) -> Result<()> {
        if self.shared.features.excludes(self.peer_level) {
            return Err(PeerError::OutdatedPeer);
        }
        Ok(())
    }

    /// A second process with a member's name must not acknowledge writes for that member.
    async fn is_duplicate(&self, hello: &Hello, process: Option<Process>) -> bool {
        let is_primary = matches!(self.shared.view.borrow().role_state, RoleState::Primary { .. });
        match process.filter(|_| is_primary) {
            Some(process) => self.shared.survey.is_duplicate(&hello.member, &process).await,
            None => false,
        }
    }

    async fn join(&self, hello: Hello) -> Result<Result<JoinContext, Refusal>> {
        let (reply, joined) = oneshot::channel();
        let join = Input::Join { hello, reply };
        self.shared.inbox.send(join).await.map_err(|_| PeerError::Stopped)?;
        joined.await.map_err(|_| PeerError::Stopped)
    }

    /// Chooses between a partial and a full resync. Returns `None` if the peer was rejected.
    pub(super) async fn negotiate(
        &self,
        frames: &mut Frames<impl ByteStream>,
        hello: &Hello,
        local: &Local,
        applied: Head,
    ) -> Result<Option<Plan>> {
        let mut local = local.clone();
        let withheld = self.shared.features.last_withheld();
        if !self.peer_level.supports_parts() && withheld <= applied.index() {
            // A snapshot takes the peer past the entries that it cannot read.
            local.base = local.base.max(withheld);
        }
        let (join, step) = match Join::start(hello, &local) {
            Ok(started) => started,
            Err(refusal) => return self.send(&FromPrimary::Refused(refusal)).await.map(|()| None),
        };
        let plan = tokio::time::timeout(
            4 * HANDSHAKE_TIMEOUT,
            self.find_common_entry(frames, join, step, applied),
        );
        plan.await.map_err(|_elapsed| PeerError::Timeout)?.map(Some)
    }

    /// Compares history hashes with the peer to find the last common entry.
    async fn find_common_entry(
        &self,
        frames: &mut Frames<impl ByteStream>,
        mut join: Join,
        mut step: Step,
        applied: Head,
    ) -> Result<Plan> {
        loop {
            let index = match step {
                Step::Done(plan) => return Ok(plan),
                Step::Compare(index) => index,
            };
            let ours = match join.own(index) {
                Some(ours) => Some(ours),
                None => hash_at(&self.shared.log, &self.shared.view, index, applied).await?,
            };
            let theirs: Option<Hash> = match join.replica_hash(index) {
                Some(theirs) => Some(theirs),
                None => {
                    self.send(&FromPrimary::Compare { index }).await?;
                    match frames.next().await? {
                        FromReplica::Compared { hash } => hash,
                        _ => return Err(PeerError::Unexpected),
                    }
                }
            };
            step = join.compared(ours, theirs);
        }
    }

    /// Executes the handshake's plan, then streams the log.
    async fn resync(&self, hello: &Hello, joined: &JoinContext, plan: Plan) -> Result<()> {
        let local = &joined.local;
        let applied = joined.applied;
        let at =
            self.welcome(hello, local, applied, &joined.engine, plan, Some(joined.member)).await?;
        self.stream_entries(at.index().next()).await
    }

    /// Sends the plan and, for a full resync, the snapshot. Returns the replica's resulting head.
    pub(super) async fn welcome(
        &self,
        hello: &Hello,
        local: &Local,
        applied: Head,
        engine: &Arc<dyn Engine>,
        plan: Plan,
        member: Option<MemberId>,
    ) -> Result<Head> {
        let epoch = local.epoch;
        let at = match plan {
            Plan::Log => hello.head,
            Plan::TruncateTo(common) => self.head_at(common, local, applied).await?,
            Plan::Snapshot => {
                let sender = SnapshotSender::new(&self.shared, &self.outbound, engine, member);
                let snapshot = sender.snapshot().await?;
                let at = snapshot.applied().head;
                self.send(&FromPrimary::Welcome { epoch, plan, at }).await?;
                return sender.send(&hello.member, snapshot, self.copy_request.as_ref()).await;
            }
        };
        self.send(&FromPrimary::Welcome { epoch, plan, at }).await?;
        Ok(at)
    }

    async fn stream(&self, member: MemberId, from: Index) -> Result<StreamSession> {
        let (reply, session) = oneshot::channel();
        let stream = Input::Stream { member, from, reply };
        self.shared.inbox.send(stream).await.map_err(|_| PeerError::Stopped)?;
        session.await.map_err(|_| PeerError::Stopped)
    }

    async fn head_at(&self, index: Index, local: &Local, applied: Head) -> Result<Head> {
        if let Some(head) = [local.head, applied].into_iter().find(|head| head.index() == index) {
            return Ok(head);
        }
        if index == Index::ZERO {
            return Ok(Head::genesis(&local.group));
        }
        let entries = self.shared.log.fetch(index, 1).await?;
        // If the entry was compacted since the comparison, the replica reconnects.
        entries.first().map(Entry::head).ok_or(PeerError::Closed)
    }

    /// Streams entries from `next` on, and heartbeats when idle. Entries that a client waits for
    /// are sent immediately; others are batched for [`BATCH_DELAY`].
    async fn stream_entries(&self, mut next: Index) -> Result<()> {
        let mut view = self.shared.view.clone();
        let mut signal_changes = self.shared.signals.clone();
        let mut sent_commit = None;
        let mut sent_round = 0;
        let mut batch_until = Instant::now();
        // An interval, not a timeout, because unrelated view changes would keep resetting a
        // timeout.
        let mut beats = tokio::time::interval(self.shared.config.replication.heartbeat());
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let (head, epoch, commit, first, (check_round, awaited_index)) = {
                let view = view.borrow_and_update();
                let signals = match view.role_state {
                    RoleState::Primary { fenced_by: Some(_), .. } => return Ok(()),
                    RoleState::Primary { check_round, awaited_index, .. } => {
                        (check_round, awaited_index)
                    }
                    RoleState::Replica { .. } => (0, view.head.index()),
                };
                (view.head.index(), view.epoch, view.commit, view.first, signals)
            };
            if sent_round < check_round {
                sent_round = check_round;
                self.send(&FromPrimary::Question { epoch, round: check_round }).await?;
            }
            if awaited_index < next && next <= head && Instant::now() < batch_until {
                tokio::select! {
                    changed = signal_changes.changed() => changed.map_err(|_closed| PeerError::Stopped)?,
                    () = tokio::time::sleep_until(batch_until) => (),
                }
                continue;
            }
            let stamp = Stamp { last: head, now_ms: self.shared.time.now_ms() };
            let entries = if next <= head { self.entries(next).await? } else { Vec::new() };
            if let Some(last) = entries.last() {
                next = last.position.index.next();
                sent_commit = Some(commit);
                self.send(&FromPrimary::Entries { epoch, entries, commit, stamp }).await?;
                batch_until = Instant::now() + BATCH_DELAY;
                continue;
            }
            if next < first {
                // The next entry is compacted. The replica reconnects and gets a snapshot.
                return Ok(());
            }
            if sent_commit != Some(commit) {
                sent_commit = Some(commit);
                self.send(&FromPrimary::Heartbeat { epoch, commit, stamp }).await?;
            }
            tokio::select! {
                changed = view.changed() => changed.map_err(|_closed| PeerError::Stopped)?,
                _ = beats.tick() => sent_commit = None,
            }
        }
    }

    async fn entries(&self, from: Index) -> Result<Vec<Entry>> {
        let cached = self.shared.tail_cache.read(from, FRAME_BYTES);
        if !cached.is_empty() {
            return Ok(cached);
        }
        Ok(self.shared.log.fetch(from, FRAME_BYTES).await?)
    }

    pub(super) async fn send(&self, message: &FromPrimary) -> Result<()> {
        // The entries or the snapshot were read before this check, and the marker precedes them.
        self.check_peer_level()?;
        if let FromPrimary::Entries { entries, .. } = message
            && !self.peer_level.supports_parts()
            && let Some(entry) = entries.iter().rfind(|entry| requires_release_0_4(entry))
        {
            self.shared.features.record_withheld(entry.position.index);
            return Err(PeerError::FormatUnsupported);
        }
        let bytes = match message {
            FromPrimary::Entries { entries, .. } => entries.iter().map(size).sum(),
            _ => 0,
        };
        let frame = wire::encode_large(message, bytes);
        self.outbound.send(frame).await.map_err(|_| PeerError::Closed)
    }
}

/// Estimates the size of an entry in a frame.
fn size(entry: &Entry) -> usize {
    /// Position, hash and length.
    const OVERHEAD_BYTES: usize = 48;
    OVERHEAD_BYTES + entry.command.len()
}

async fn read_reports(
    frames: &mut Frames<impl ByteStream>,
    inbox: mpsc::Sender<Input>,
    member: MemberId,
    session: u64,
) -> Result<()> {
    loop {
        let input = match frames.next().await? {
            FromReplica::Report { received, durable, applied } => {
                let confirmed = Confirmed { received, durable };
                Input::Report { member, session, confirmed, applied }
            }
            FromReplica::Follows { round } => Input::Followed { member, session, round },
            // A keepalive during a snapshot install.
            FromReplica::Compared { .. } => continue,
            FromReplica::Hello(_) | FromReplica::Follow(_) => return Err(PeerError::Unexpected),
        };
        inbox.send(input).await.map_err(|_| PeerError::Stopped)?;
    }
}

/// Resolves during a drain, once the pending writes are committed.
async fn drained(draining: &CancellationToken, mut view: watch::Receiver<Arc<View>>) {
    draining.cancelled().await;
    let confirmed = view.wait_for(|view| view.head.index() <= view.commit);
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, confirmed).await;
}

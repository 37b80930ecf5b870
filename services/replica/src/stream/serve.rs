//! The primary's side of one replica's connection.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use replication::ack::Confirmed;
use replication::handshake::{Hello, Join, Local, Plan, Refusal, Step};
use replication::wire::{self, FromPrimary, FromReplica, Stamp};
use replication::{Entry, Hash, Head, Index, MemberId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::driver::{Input, Joined, Session};
use crate::log::Log;
use crate::log::pins::Holds;
use crate::log::tail_cache::Recent;
use crate::peer::pace::Pace;
use crate::peer::{Frames, HANDSHAKE_TIMEOUT, PeerError, Process, SILENCE_MAX, hash_at};
use crate::replica::{ReplicaHandle, Shared};
use crate::store::engine::{Engine, EngineError, Snapshot};
use crate::survey::Survey;
use crate::time::GroupTime;
use crate::view::{Side, Urgent, View};

/// Payload bytes of one frame of entries; a larger entry travels alone.
pub(crate) const FRAME_BYTES: usize = 512 * 1024;
/// Records of one frame of a snapshot.
const RECORDS_MAX: usize = 1000;
/// The shortest time between two frames as long as no writer waits for replicas: each frame costs them
/// a sync of their own, and on a shared disk it costs the writers, too.
const LULL: Duration = Duration::from_millis(10);
/// How long a drain waits for replicas to confirm what is on its way.
const DRAIN_MAX: Duration = Duration::from_secs(2);

/// What serving takes. Clones serve other replicas.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) recent: Recent,
    pub(crate) log: Log,
    pub(crate) inbox: mpsc::Sender<Input>,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) urgent: watch::Receiver<Urgent>,
    pub(crate) time: GroupTime,
    pub(crate) holds: Holds,
    survey: Survey,
    pub(crate) group: String,
    pub(crate) node: String,
    pub(crate) heartbeat: Duration,
    /// Of a snapshot, while somebody writes.
    pub(crate) copy_bytes_per_second: u64,
    pub(crate) draining: CancellationToken,
}

impl Server {
    pub(crate) fn new(
        replica: &ReplicaHandle,
        recent: Recent,
        draining: CancellationToken,
    ) -> Self {
        let Shared { config, node, log, inbox, view, urgent, time, holds, .. } = &*replica.shared;
        Self {
            recent,
            log: log.clone(),
            inbox: inbox.clone(),
            view: view.clone(),
            urgent: urgent.clone(),
            time: time.clone(),
            holds: holds.clone(),
            survey: replica.shared.survey.clone(),
            group: config.replication.group.clone(),
            node: node.clone(),
            heartbeat: config.replication.heartbeat(),
            copy_bytes_per_second: config.replication.copy_mib_per_second << 20,
            draining,
        }
    }

    /// Serves one replica until the connection ends. `outbound` becomes the response's body.
    /// `process` identifies the replica's process.
    pub(crate) async fn serve<S, E>(
        self,
        inbound: S,
        outbound: mpsc::Sender<Bytes>,
        process: Option<Process>,
    ) where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let draining = self.draining.clone();
        let mut frames = Frames::new(inbound, SILENCE_MAX);
        let mut exchange = Exchange { server: self, outbound };
        match exchange.run(&mut frames, process, &draining).await {
            Ok(()) | Err(PeerError::Ended) => (),
            Err(error) => tracing::info!(error = crate::chain(&error), "replica disconnected"),
        }
    }
}

pub(crate) struct Exchange {
    pub(crate) server: Server,
    pub(crate) outbound: mpsc::Sender<Bytes>,
}

impl Exchange {
    async fn run<S, E>(
        &mut self,
        frames: &mut Frames<S>,
        process: Option<Process>,
        draining: &CancellationToken,
    ) -> Result<(), PeerError>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let hello = match frames.next().await? {
            FromReplica::Hello(hello) => hello,
            FromReplica::Follow(hello) => return self.relay(frames, hello, draining).await,
            _ => return Err(PeerError::Unexpected),
        };
        if self.is_duplicate(&hello, process).await {
            tracing::warn!(member = hello.member, "rejected a second process with a member's name");
            let refusal = Refusal::UnknownMember { member: hello.member };
            return self.send(&FromPrimary::Refused(refusal)).await;
        }
        let joined = match self.join(hello.clone()).await? {
            Ok(joined) => joined,
            Err(refusal) => return self.send(&FromPrimary::Refused(refusal)).await,
        };
        let started = Join::start(&hello, &joined.local);
        let (join, step) = match started {
            Ok(started) => started,
            Err(refusal) => return self.send(&FromPrimary::Refused(refusal)).await,
        };
        let handshake = self.agree(frames, join, step, joined.applied);
        let plan = tokio::time::timeout(4 * HANDSHAKE_TIMEOUT, handshake);
        let plan = plan.await.map_err(|_elapsed| PeerError::Silent)??;
        tracing::info!(replica = hello.member, head = %hello.head.position, ?plan, "replica connected");
        let member = joined.member;
        let from = match plan {
            Plan::Log => hello.head.index(),
            Plan::TruncateTo(common) => common,
            // Not where it will be of: the log is kept before it is taken.
            Plan::Snapshot => joined.applied.index(),
        };
        let session = self.stream(member, from).await?;
        let result = tokio::select! {
            result = self.bring_up(&hello, &joined, plan) => result,
            result = read_reports(frames, self.server.inbox.clone(), member, session.number) => result,
            () = session.end.cancelled() => Ok(()),
            () = settled(draining, self.server.view.clone()) => Ok(()),
        };
        let ended = Input::StreamEnded { member, session: session.number };
        let _ = self.server.inbox.send(ended).await;
        result
    }

    /// A second process with a member's name must not acknowledge writes for that member.
    async fn is_duplicate(&self, hello: &Hello, process: Option<Process>) -> bool {
        let is_primary = matches!(self.server.view.borrow().side, Side::Primary { .. });
        match process.filter(|_| is_primary) {
            Some(process) => self.server.survey.is_duplicate(&hello.member, &process).await,
            None => false,
        }
    }

    async fn join(&self, hello: Hello) -> Result<Result<Joined, Refusal>, PeerError> {
        let (reply, joined) = oneshot::channel();
        let join = Input::Join { hello, reply };
        self.server.inbox.send(join).await.map_err(|_| PeerError::Stopped)?;
        joined.await.map_err(|_| PeerError::Stopped)
    }

    pub(crate) async fn agree<S, E>(
        &self,
        frames: &mut Frames<S>,
        mut join: Join,
        mut step: Step,
        applied: Head,
    ) -> Result<Plan, PeerError>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        loop {
            let index = match step {
                Step::Done(plan) => return Ok(plan),
                Step::Compare(index) => index,
            };
            let ours = match join.own(index) {
                Some(ours) => Some(ours),
                None => hash_at(&self.server.log, &self.server.view, index, applied).await?,
            };
            let theirs: Option<Hash> = match join.told(index) {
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

    /// Brings a replica to where the primary is, and keeps it there.
    async fn bring_up(&self, hello: &Hello, joined: &Joined, plan: Plan) -> Result<(), PeerError> {
        let (local, applied) = (&joined.local, joined.applied);
        let at = self.welcome(hello, (local, applied), &joined.engine, plan).await?;
        self.pump(at.index().next()).await
    }

    /// Says how it goes on, and sends the snapshot if that is how. Returns where the replica is then.
    pub(crate) async fn welcome(
        &self,
        hello: &Hello,
        (local, applied): (&Local, Head),
        engine: &Arc<dyn Engine>,
        plan: Plan,
    ) -> Result<Head, PeerError> {
        let epoch = local.epoch;
        let snapshot = match plan {
            Plan::Snapshot if self.server.view.borrow().doubt.is_some() => {
                return Err(PeerError::Doubtful);
            }
            Plan::Snapshot => {
                let engine = Arc::clone(engine);
                let pin = tokio::task::spawn_blocking(move || engine.snapshot()).await;
                Some(pin.unwrap_or_else(|it| std::panic::resume_unwind(it.into_panic()))?)
            }
            Plan::Log | Plan::TruncateTo(_) => None,
        };
        let at = match (&snapshot, plan) {
            (Some(snapshot), _) => snapshot.applied().head,
            (None, Plan::TruncateTo(common)) => self.head_at(common, local, applied).await?,
            (None, _) => hello.head,
        };
        self.send(&FromPrimary::Welcome { epoch, plan, at }).await?;
        if let Some(snapshot) = snapshot {
            let sent = self.send_snapshot(snapshot).await;
            if matches!(&sent, Err(PeerError::Engine(error)) if error.is_damage()) {
                let damaged = Input::Damaged { of: Arc::clone(engine) };
                self.server.inbox.send(damaged).await.map_err(|_| PeerError::Stopped)?;
            }
            sent?;
        }
        Ok(at)
    }

    async fn stream(&self, member: MemberId, from: Index) -> Result<Session, PeerError> {
        let (reply, session) = oneshot::channel();
        let stream = Input::Stream { member, from, reply };
        self.server.inbox.send(stream).await.map_err(|_| PeerError::Stopped)?;
        session.await.map_err(|_| PeerError::Stopped)
    }

    async fn head_at(&self, index: Index, local: &Local, applied: Head) -> Result<Head, PeerError> {
        if let Some(known) = [local.head, applied].into_iter().find(|head| head.index() == index) {
            return Ok(known);
        }
        if index == Index::ZERO {
            return Ok(Head::genesis(&local.group));
        }
        let entries = self.server.log.fetch(index, 1).await?;
        // It was there when it was compared; a compaction in between is answered by a new try.
        entries.first().map(Entry::head).ok_or(PeerError::Ended)
    }

    /// Reads on a thread for what blocks, which ends with this future. While somebody writes, it leaves them
    /// disk and processor.
    async fn send_snapshot(&self, snapshot: Arc<dyn Snapshot>) -> Result<(), PeerError> {
        let (frames, mut written) = mpsc::channel(1);
        let reader = tokio::task::spawn_blocking(move || read_snapshot(&*snapshot, &frames));
        let newest = || self.server.view.borrow().head.index();
        let Server { copy_bytes_per_second, heartbeat, .. } = self.server;
        let mut pace = Pace::new(copy_bytes_per_second, heartbeat, Instant::now());
        let mut head = newest();
        while let Some(frame) = written.recv().await {
            let bytes = frame.len();
            self.outbound.send(frame).await.map_err(|_| PeerError::Ended)?;
            if let Some(next) = pace.sent(bytes, head != newest(), Instant::now()) {
                tokio::time::sleep_until(next).await;
            }
            head = newest();
        }
        let read = reader.await;
        Ok(read.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?)
    }

    /// Streams entries from `next` on, and heartbeats into every silence. What somebody waits for goes
    /// at once; what nobody waits for is gathered for a moment.
    async fn pump(&self, mut next: Index) -> Result<(), PeerError> {
        let (mut view, mut urgent) = (self.server.view.clone(), self.server.urgent.clone());
        let (mut told, mut asked) = (None, 0);
        let mut lull = Instant::now();
        // Not a timeout of the wait below: views change all the time without anything to say.
        let mut beats = tokio::time::interval(self.server.heartbeat);
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let (head, epoch, commit, first, (question, wanted)) = {
                let view = view.borrow_and_update();
                let asked = match view.side {
                    Side::Primary { fenced_by: Some(_), .. } => return Ok(()),
                    Side::Primary { question, wanted, .. } => (question, wanted),
                    Side::Replica { .. } => (0, view.head.index()),
                };
                (view.head.index(), view.epoch, view.commit, view.first, asked)
            };
            if asked < question {
                asked = question;
                self.send(&FromPrimary::Question { epoch, round: question }).await?;
            }
            if wanted < next && next <= head && Instant::now() < lull {
                tokio::select! {
                    changed = urgent.changed() => changed.map_err(|_closed| PeerError::Stopped)?,
                    () = tokio::time::sleep_until(lull) => (),
                }
                continue;
            }
            let stamp = Stamp { last: head, now_ms: self.server.time.now_ms() };
            let entries = match next <= head {
                true => self.entries(next).await?,
                false => Vec::new(),
            };
            if let Some(last) = entries.last() {
                next = last.position.index.next();
                told = Some(commit);
                self.send(&FromPrimary::Entries { epoch, entries, commit, stamp }).await?;
                lull = Instant::now() + LULL;
                continue;
            }
            if next < first {
                // Compacted under our feet: joining anew ends in a snapshot.
                return Ok(());
            }
            if told != Some(commit) {
                told = Some(commit);
                self.send(&FromPrimary::Heartbeat { epoch, commit, stamp }).await?;
            }
            tokio::select! {
                changed = view.changed() => changed.map_err(|_closed| PeerError::Stopped)?,
                _ = beats.tick() => told = None,
            }
        }
    }

    async fn entries(&self, from: Index) -> Result<Vec<Entry>, PeerError> {
        let recent = self.server.recent.read(from, FRAME_BYTES);
        if !recent.is_empty() {
            return Ok(recent);
        }
        Ok(self.server.log.fetch(from, FRAME_BYTES).await?)
    }

    pub(crate) async fn send(&self, message: &FromPrimary) -> Result<(), PeerError> {
        let bytes = match message {
            FromPrimary::Entries { entries, .. } => entries.iter().map(size).sum(),
            _ => 0,
        };
        let frame = wire::encode_large(message, bytes);
        self.outbound.send(frame).await.map_err(|_| PeerError::Ended)
    }
}

/// About what an entry takes in a frame.
fn size(entry: &Entry) -> usize {
    /// Its position, its hash and its length.
    const REST: usize = 48;
    REST + entry.command.len()
}

/// All records as messages, until nobody wants them any more.
fn read_snapshot(snapshot: &dyn Snapshot, frames: &mpsc::Sender<Bytes>) -> Result<(), EngineError> {
    let mut records = snapshot.records(std::ops::Bound::Unbounded);
    loop {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while chunk.len() < RECORDS_MAX && bytes < FRAME_BYTES {
            let Some(record) = records.next() else { break };
            let (key, record) = record?;
            bytes += key.len() + record.value.len();
            chunk.push((key, record));
        }
        if chunk.is_empty() {
            let (root, applied) = (snapshot.root(), snapshot.applied().clone());
            let (birth, epochs) = (applied.birth, applied.epochs);
            let _ = frames.blocking_send(wire::encode(&FromPrimary::SnapshotEnd {
                root,
                birth,
                epochs,
            }));
            return Ok(());
        }
        let records = wire::encode(&FromPrimary::Records { records: chunk });
        if frames.blocking_send(records).is_err() {
            return Ok(());
        }
    }
}

async fn read_reports<S, E>(
    frames: &mut Frames<S>,
    inbox: mpsc::Sender<Input>,
    member: MemberId,
    session: u64,
) -> Result<(), PeerError>
where
    S: Stream<Item = Result<Bytes, E>> + Unpin,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    loop {
        let input = match frames.next().await? {
            FromReplica::Report { received, durable, applied } => {
                let confirmed = Confirmed { received, durable };
                Input::Report { member, session, confirmed, applied }
            }
            FromReplica::Follows { round } => Input::Followed { member, session, round },
            // A sign of life while it installs a snapshot.
            FromReplica::Compared { .. } => continue,
            FromReplica::Hello(_) | FromReplica::Follow(_) => return Err(PeerError::Unexpected),
        };
        inbox.send(input).await.map_err(|_| PeerError::Stopped)?;
    }
}

/// Resolves in a drain, once what was written is confirmed: writers still wait for that.
async fn settled(draining: &CancellationToken, mut view: watch::Receiver<Arc<View>>) {
    draining.cancelled().await;
    let confirmed = view.wait_for(|view| view.head.index() <= view.commit);
    let _ = tokio::time::timeout(DRAIN_MAX, confirmed).await;
}

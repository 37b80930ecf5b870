//! What any node gives to one that follows it without being a member: committed entries, and the
//! primary's name and clock.
//!
//! Only committed ones: what this node has beyond may still be given up, and nobody would tell its
//! followers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use replication::handshake::{Hello, Join, Local, Plan, Refusal};
use replication::wire::{FromPrimary, FromReplica, Stamp};
use replication::{Entry, Epoch, Index};
use tokio_util::sync::CancellationToken;

use super::serve::{Exchange, FRAME_BYTES};
use crate::log::pins::Hold;
use crate::peer::{Frames, HANDSHAKE_TIMEOUT, PeerError};
use crate::view::{Side, View};

/// How long a follower waits for this node to have what the follower has already.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);
/// No two nodes differ by more about what time it is for their primary.
const MARGIN_MS: u64 = 1_000;

/// What followers are told of the primary.
struct Source {
    primary: String,
    now_ms: u64,
    /// This node's state is no older than the primary's was at that time.
    stamp: Stamp,
}

impl Exchange {
    /// Serves a follower until the connection ends, or until another primary begins.
    pub(crate) async fn relay<S, E>(
        &self,
        frames: &mut Frames<S>,
        hello: Hello,
        draining: &CancellationToken,
    ) -> Result<(), PeerError>
    where
        S: Stream<Item = Result<Bytes, E>> + Unpin + Send,
        E: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let Some(view) = self.ready_for(&hello).await else {
            // It comes again.
            return self.send(&FromPrimary::Refused(Refusal::NotPrimary)).await;
        };
        let hold = self.server.holds.hold_for(&hello.member, hello.head.index());
        let applied = view.engine.applied();
        let local = Local {
            group: self.server.group.clone(),
            epoch: view.epoch,
            birth: applied.birth,
            head: applied.head,
            base: self.server.log.base(applied.head),
        };
        let (join, step) = match Join::start(&hello, &local) {
            Ok(started) => started,
            Err(refusal) => return self.send(&FromPrimary::Refused(refusal)).await,
        };
        let handshake = self.agree(frames, join, step, applied.head);
        let plan = tokio::time::timeout(4 * HANDSHAKE_TIMEOUT, handshake);
        let plan = plan.await.map_err(|_elapsed| PeerError::Silent)??;
        tracing::info!(follower = hello.member, head = %hello.head.position, ?plan, "follower connected");
        if plan == Plan::Snapshot {
            hold.advance(applied.head.index());
        }
        let follow = async {
            let at = self.welcome(&hello, (&local, applied.head), &view.engine, plan).await?;
            self.pass_on(at.index().next(), local.epoch).await
        };
        tokio::select! {
            result = follow => result,
            result = read_progress(frames, &hold) => result,
            () = draining.cancelled() => Ok(()),
        }
    }

    /// Waits until this node knows enough to be followed by the one that says hello.
    async fn ready_for(&self, hello: &Hello) -> Option<Arc<View>> {
        let asked_ms = self.server.time.now_ms();
        let mut views = self.server.view.clone();
        let ready = views.wait_for(|view| {
            let applied = view.engine.applied().head.index();
            let Some(source) = self.source(view).filter(|_| applied != Index::ZERO) else {
                return false;
            };
            // What it has and this node has not is on its way here; unless this node has all that the
            // primary had since the question.
            let has_all = view.visible.index <= applied
                && asked_ms.saturating_add(MARGIN_MS) <= source.stamp.now_ms;
            hello.epoch <= view.epoch && (hello.head.index() <= applied || has_all)
        });
        let ready = tokio::time::timeout(CATCH_UP_MAX, ready).await.ok()?;
        ready.ok().map(|view| Arc::clone(&view))
    }

    fn source(&self, view: &View) -> Option<Source> {
        let (time, last) = (&self.server.time, view.visible.index);
        match &view.side {
            _ if view.fault.is_some() || view.doubt.is_some() => None,
            Side::Primary { open: true, fenced_by: None, .. } => {
                let (primary, now_ms) = (self.server.node.clone(), time.now_ms());
                Some(Source { primary, now_ms, stamp: Stamp { last, now_ms } })
            }
            Side::Primary { .. } => None,
            Side::Replica { primary, freshness, .. } => {
                let (primary, freshness) = (primary.as_deref()?.to_owned(), (*freshness)?);
                let now_ms = freshness.primary_ms(time.local_ms());
                let stamp = Stamp { last, now_ms: freshness.as_of_ms() };
                Some(Source { primary, now_ms, stamp })
            }
        }
    }

    /// Streams committed entries from `next` on for as long as the epoch lasts.
    async fn pass_on(&self, mut next: Index, epoch: Epoch) -> Result<(), PeerError> {
        let mut view = self.server.view.clone();
        let mut told = None;
        let mut beats = tokio::time::interval(self.server.heartbeat);
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let (source, commit, first) = {
                let view = view.borrow_and_update();
                let source = self.source(&view).filter(|_| view.epoch == epoch);
                // A new epoch: the follower joins it anew.
                let Some(source) = source else { return Ok(()) };
                (source, view.commit, view.first)
            };
            let Source { primary, now_ms, stamp } = source;
            let entries = match next <= commit {
                true => self.committed(next, commit).await?,
                false => Vec::new(),
            };
            if let Some(last) = entries.last() {
                next = last.position.index.next();
                self.send(&FromPrimary::Entries { epoch, entries, commit, stamp }).await?;
                continue;
            }
            if next < first {
                return Ok(());
            }
            if told != Some(commit) {
                told = Some(commit);
                self.send(&FromPrimary::Relayed { primary, now_ms }).await?;
                self.send(&FromPrimary::Heartbeat { epoch, commit, stamp }).await?;
            }
            tokio::select! {
                changed = view.changed() => changed.map_err(|_closed| PeerError::Stopped)?,
                _ = beats.tick() => told = None,
            }
        }
    }

    async fn committed(&self, from: Index, commit: Index) -> Result<Vec<Entry>, PeerError> {
        let mut entries = self.server.log.fetch(from, FRAME_BYTES).await?;
        entries.retain(|entry| entry.position.index <= commit);
        Ok(entries)
    }
}

/// Lets go of the log that the follower has.
async fn read_progress<S, E>(frames: &mut Frames<S>, hold: &Hold) -> Result<(), PeerError>
where
    S: Stream<Item = Result<Bytes, E>> + Unpin,
    E: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    loop {
        match frames.next().await? {
            FromReplica::Report { durable, .. } => hold.advance(durable),
            FromReplica::Compared { .. } | FromReplica::Follows { .. } => (),
            FromReplica::Hello(_) | FromReplica::Follow(_) => return Err(PeerError::Unexpected),
        }
    }
}

//! Cascading replication: any node streams to a non-member follower, with the primary's name and
//! clock.
//!
//! Only committed entries are relayed, because followers would not learn that a failover had
//! discarded the others.

use std::sync::Arc;
use std::time::Duration;

use replication::handshake::{Hello, Local, Plan, Refusal};
use replication::wire::{FromPrimary, FromReplica, Stamp};
use replication::{Entry, Epoch, Index};
use tokio_util::sync::CancellationToken;

use super::serve::StreamServer;
use crate::log::pins::LogPin;
use crate::peer::{ByteStream, FRAME_BYTES, Frames, PeerError, Result};
use crate::view::{RoleState, View};

/// Time for which a handshake waits for this node to catch up with the follower.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Upper bound on the difference between two nodes' estimates of the primary's clock.
const MARGIN_MS: u64 = 1_000;

/// The primary, as described to followers.
struct PrimaryInfo {
    primary: String,
    now_ms: u64,
    /// This node's state is at least as recent as the primary's was at this time.
    stamp: Stamp,
}

impl StreamServer {
    /// Serves a follower until the connection or the epoch ends.
    pub(super) async fn relay(
        &self,
        frames: &mut Frames<impl ByteStream>,
        hello: Hello,
        draining: &CancellationToken,
    ) -> Result<()> {
        let Some(view) = self.ready_for(&hello).await else {
            // The follower will retry.
            return self.send(&FromPrimary::Refused(Refusal::NotPrimary)).await;
        };
        let log_pin = self.shared.pins.pin_for_follower(&hello.member, hello.head.index());
        let applied = view.engine.applied();
        let local = Local {
            group: self.shared.config.replication.group.clone(),
            epoch: view.epoch,
            birth: applied.history,
            head: applied.head,
            base: self.shared.log.base(applied.head),
        };
        let Some(plan) = self.negotiate(frames, &hello, &local, applied.head).await? else {
            return Ok(());
        };
        tracing::info!(follower = hello.member, head = %hello.head.position, ?plan, "follower connected");
        if plan == Plan::Snapshot {
            log_pin.advance(applied.head.index());
        }
        let follow = async {
            let at = self.welcome(&hello, &local, applied.head, &view.engine, plan, None).await?;
            self.relay_entries(at.index().next(), local.epoch).await
        };
        tokio::select! {
            result = follow => result,
            result = read_progress(frames, &log_pin) => result,
            () = draining.cancelled() => Ok(()),
        }
    }

    /// Waits until this node is recent enough to serve the follower.
    async fn ready_for(&self, hello: &Hello) -> Option<Arc<View>> {
        let hello_ms = self.shared.time.now_ms();
        let mut views = self.shared.view.clone();
        let ready = views.wait_for(|view| {
            let applied = view.engine.applied().head.index();
            let Some(source) = self.source(view).filter(|_| applied != Index::ZERO) else {
                return false;
            };
            // If the follower is ahead, wait for its entries, unless this node already has all that
            // the primary had at the time of the hello.
            let has_all = view.visible.index <= applied
                && hello_ms.saturating_add(MARGIN_MS) <= source.stamp.now_ms;
            hello.epoch <= view.epoch && (hello.head.index() <= applied || has_all)
        });
        let ready = tokio::time::timeout(CATCH_UP_TIMEOUT, ready).await.ok()?;
        ready.ok().map(|view| Arc::clone(&view))
    }

    fn source(&self, view: &View) -> Option<PrimaryInfo> {
        let time = &self.shared.time;
        let last = view.visible.index;
        match &view.role_state {
            _ if view.fault.is_some() || view.quarantine.is_some() => None,
            RoleState::Primary { open: true, fenced_by: None, .. } => {
                let primary = self.shared.node.clone();
                let now_ms = time.now_ms();
                Some(PrimaryInfo { primary, now_ms, stamp: Stamp { last, now_ms } })
            }
            RoleState::Primary { .. } => None,
            RoleState::Replica { primary, freshness, .. } => {
                let primary = primary.as_deref()?.to_owned();
                let freshness = (*freshness)?;
                let now_ms = freshness.primary_ms(time.local_ms());
                let stamp = Stamp { last, now_ms: freshness.as_of_ms() };
                Some(PrimaryInfo { primary, now_ms, stamp })
            }
        }
    }

    /// Streams committed entries from `next` on for as long as the epoch lasts.
    async fn relay_entries(&self, mut next: Index, epoch: Epoch) -> Result<()> {
        let mut view = self.shared.view.clone();
        let mut sent_commit = None;
        let mut beats = tokio::time::interval(self.shared.config.replication.heartbeat());
        beats.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let (source, commit, first) = {
                let view = view.borrow_and_update();
                let source = self.source(&view).filter(|_| view.epoch == epoch);
                // In a new epoch, the follower must repeat the handshake.
                let Some(source) = source else { return Ok(()) };
                (source, view.commit, view.first)
            };
            let PrimaryInfo { primary, now_ms, stamp } = source;
            let entries =
                if next <= commit { self.committed(next, commit).await? } else { Vec::new() };
            if let Some(last) = entries.last() {
                next = last.position.index.next();
                self.send(&FromPrimary::Entries { epoch, entries, commit, stamp }).await?;
                continue;
            }
            if next < first {
                return Ok(());
            }
            if sent_commit != Some(commit) {
                sent_commit = Some(commit);
                self.send(&FromPrimary::Relayed { primary, now_ms }).await?;
                self.send(&FromPrimary::Heartbeat { epoch, commit, stamp }).await?;
            }
            tokio::select! {
                changed = view.changed() => changed.map_err(|_closed| PeerError::Stopped)?,
                _ = beats.tick() => sent_commit = None,
            }
        }
    }

    async fn committed(&self, from: Index, commit: Index) -> Result<Vec<Entry>> {
        let mut entries = self.shared.log.fetch(from, FRAME_BYTES).await?;
        entries.retain(|entry| entry.position.index <= commit);
        Ok(entries)
    }
}

/// Advances the follower's log pin with its reports.
async fn read_progress(frames: &mut Frames<impl ByteStream>, log_pin: &LogPin) -> Result<()> {
    loop {
        match frames.next().await? {
            FromReplica::Report { durable, .. } => log_pin.advance(durable),
            FromReplica::Compared { .. } | FromReplica::Follows { .. } => (),
            FromReplica::Hello(_) | FromReplica::Follow(_) => return Err(PeerError::Unexpected),
        }
    }
}

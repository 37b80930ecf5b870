//! The handle: what handlers call. Reads go to the published view, writes to the owner task.

pub(crate) mod backup;
pub(crate) mod digest;
pub(crate) mod follower_spans;
pub(crate) mod metrics;
pub(crate) mod read;
pub(crate) mod read_limits;
pub(crate) mod ready;
pub(crate) mod status;

use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use replication::ack::count;
use replication::slots::Mark;
use replication::{AckLevel, Index, Position};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout_at;

use crate::config::Config;
use crate::driver::{Input, Placing};
use crate::forward::Forward;
use crate::log::Log;
use crate::log::lag_history::Marks;
use crate::replica::follower_spans::FollowerSpans;
use crate::store::apply::Digests;
use crate::view::{Urgent, View};
use crate::write::{Acked, Answer, Outcome, Refusal, Write, WriteError, Writer, Written};

/// A running node of the store. Clones share it.
#[derive(Clone)]
pub(crate) struct ReplicaHandle {
    pub(crate) shared: Arc<Shared>,
}

/// What all clones share.
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) node: String,
    pub(crate) clock: Clock,
    pub(crate) time: crate::time::GroupTime,
    pub(crate) holds: crate::log::pins::Holds,
    pub(crate) inbox: mpsc::Sender<Input>,
    pub(crate) writes: mpsc::Sender<Placing>,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) urgent: watch::Receiver<Urgent>,
    pub(crate) log: Log,
    pub(crate) read_limits: crate::replica::read_limits::ReadLimits,
    pub(crate) digests: Digests,
    pub(crate) marks: Marks,
    pub(crate) forward: Forward,
    /// With several groups.
    pub(crate) groups: Option<crate::groups::Groups>,
    pub(crate) metrics: crate::replica::metrics::Metrics,
    pub(crate) room: crate::store::disk_space::Room,
    pub(crate) discarded: crate::log::discarded::Discarded,
    pub(crate) promotion: crate::failover::promotion::Promotion,
    pub(crate) survey: crate::survey::Survey,
    /// With `failover = "lease"`.
    pub(crate) lease: Option<crate::failover::lease::Lease>,
}

impl ReplicaHandle {
    /// The newest picture of this node.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.shared.view.borrow())
    }

    /// With several groups: what the versions of this one are marked with.
    pub(crate) fn mark(&self) -> Option<Mark> {
        self.shared.groups.as_ref().map(crate::groups::Groups::mark)
    }

    /// A stored version as users are told it.
    pub(crate) fn told(&self, version: Position) -> Position {
        self.mark().map_or(version, |mark| mark.put(version))
    }

    /// By this keys live and expire: milliseconds since 1970, the same on every node.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.time.now_ms()
    }

    /// By this lag is measured: milliseconds since this node started.
    pub(crate) fn local_ms(&self) -> u64 {
        self.shared.time.local_ms()
    }

    /// When a request gives up if the caller set no deadline.
    pub(crate) fn until(&self, deadline: Option<Instant>) -> Instant {
        /// So that our answer is there before the caller's patience ends.
        const MARGIN: Duration = Duration::from_millis(20);
        let ours = self.shared.clock.now() + self.shared.config.replication.wait_timeout();
        deadline.map_or(ours, |deadline| deadline.checked_sub(MARGIN).unwrap_or(deadline))
    }

    /// Carries out a write here, where the primary is, and waits for what its level asks.
    pub(crate) async fn write(&self, write: Write, until: Instant) -> Result<Written, WriteError> {
        let ack = write.ack;
        let (writer, answer) = Writer::new();
        self.shared.writes.try_send(Placing::Write(write, writer)).map_err(
            |error| match error {
                mpsc::error::TrySendError::Full(_) => WriteError::Overloaded,
                mpsc::error::TrySendError::Closed(_) => WriteError::Stopped,
            },
        )?;
        if telemetry::trace::is_recorded() && self.shared.config.replication.members.len() > 1 {
            // Boxed, to keep the future of an unrecorded write small.
            return Box::pin(self.traced_outcome(answer, ack, until)).await;
        }
        self.outcome(answer, ack, until).await
    }

    /// Like [`Self::outcome`], with a span for each follower.
    async fn traced_outcome(
        &self,
        answer: Answer,
        ack: AckLevel,
        until: Instant,
    ) -> Result<Written, WriteError> {
        let accepted = Arc::clone(&answer.accepted);
        let mut followers = FollowerSpans::new(self, ack, &accepted);
        let result = tokio::select! {
            result = self.outcome(answer, ack, until) => result,
            never = followers.watch() => match never {},
        };
        followers.finish(&result);
        result
    }

    /// Waits until a submitted write reaches its ack level.
    async fn outcome(
        &self,
        answer: Answer,
        ack: AckLevel,
        until: Instant,
    ) -> Result<Written, WriteError> {
        let acked = timeout_at(until.into(), answer.acked).await.map(Result::ok).ok().flatten();
        let acked = acked.transpose()?;
        let Some(accepted) = answer.accepted.get() else {
            return Err(WriteError::Indeterminate { position: None, applied: false, acked: 0 });
        };
        let position = accepted.position;
        let acked_by = match acked {
            Some(Acked::By(count)) => self.assured(ack, position, count, until).await?,
            Some(Acked::Refused(Refusal::QueueFull)) => return Err(WriteError::Overloaded),
            Some(Acked::Refused(Refusal::DiskFull)) => return Err(WriteError::DiskFull),
            Some(Acked::Lost) | None => {
                let (applied, acked) = self.confirmed(ack, position.index);
                let position = Some(position);
                return Err(WriteError::Indeterminate { position, applied, acked });
            }
        };
        match accepted.outcome.clone() {
            Outcome::Written { replayed } => Ok(Written { position, acked_by, replayed }),
            Outcome::Moved { first } => Ok(Written { position: first, acked_by, replayed: true }),
            Outcome::Failed { key, version } => {
                self.still_true(ack, until).await?;
                let version = version.map(|version| self.told(version));
                Err(WriteError::Precondition { key, version })
            }
        }
    }

    /// Another primary may have begun of which this one has not heard, and it would have no part in
    /// what waits for no quorum. So that is answered while this node's lease is certain, looked at as
    /// late as can be: the process may have been paused since. Else a quorum has to confirm it.
    async fn assured(
        &self,
        ack: AckLevel,
        position: Position,
        acked_by: u32,
        until: Instant,
    ) -> Result<u32, WriteError> {
        if ack >= AckLevel::Quorum || self.may_answer_alone() {
            return Ok(acked_by);
        }
        // Epochs that are not remembered any more were committed long ago.
        let is_there = |view: &View| {
            view.epochs.at(position.index).is_none_or(|epoch| epoch == position.epoch)
        };
        let mut views = self.shared.view.clone();
        let decided = views.wait_for(|view| position.index <= view.commit || !is_there(view));
        let kept = match timeout_at(until.into(), decided).await {
            Ok(Ok(view)) => is_there(&view),
            Ok(Err(_)) | Err(_) => false,
        };
        let (applied, acked) = self.confirmed(AckLevel::Quorum, position.index);
        match kept {
            true => Ok(acked.max(acked_by)),
            false => Err(WriteError::Indeterminate {
                position: Some(position),
                applied,
                acked: acked_by,
            }),
        }
    }

    /// A condition was judged by what this node has. Another primary may have written since, of which
    /// this one has not heard: what does not hold here could hold there. Nothing was written, so whoever
    /// is not sure sends the request on.
    async fn still_true(&self, ack: AckLevel, until: Instant) -> Result<(), WriteError> {
        let is_sure = match ack {
            AckLevel::Async | AckLevel::Semi => self.leads_for_certain(),
            AckLevel::Quorum | AckLevel::All => !self.shared.promotion.elects(),
        };
        if is_sure {
            return Ok(());
        }
        self.still_leading(until).await.map(drop).map_err(|_| WriteError::NoPrimary)
    }

    /// Whether no other primary can take writes now that wait for no quorum.
    pub(crate) fn may_answer_alone(&self) -> bool {
        let lease = self.shared.lease.as_ref();
        lease.is_none_or(|lease| lease.certain_for(self.shared.clock.now()).is_some())
    }

    /// Whether this node, as a primary, cannot have a successor of which it has not heard.
    pub(crate) fn leads_for_certain(&self) -> bool {
        match &self.shared.lease {
            Some(_) => self.may_answer_alone(),
            None => !self.shared.promotion.elects(),
        }
    }

    /// Whether an entry is on this node's disk, and how many members have it.
    fn confirmed(&self, ack: AckLevel, index: Index) -> (bool, u32) {
        let view = self.view();
        let own = view.visible.index;
        (index <= own, count(ack, index, own, &view.confirmed()))
    }
}

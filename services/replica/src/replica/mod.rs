//! The handle to a running node. Reads use the published view, and writes go to the driver.

pub(crate) mod backup;
pub(crate) mod broadcast;
pub(crate) mod collections;
pub(crate) mod compaction;
pub(crate) mod copy_limit;
pub(crate) mod digest;
pub(crate) mod eviction_pacing;
pub(crate) mod feed_values;
mod follower_spans;
pub(crate) mod key_counts;
mod members;
pub(crate) mod metrics;
mod partition;
mod pause;
pub(crate) mod read;
pub(crate) mod read_limits;
pub(crate) mod ready;
mod slots;
pub(crate) mod stalls;
pub(crate) mod status;
mod strong_read;
pub(crate) mod sweep;
pub(crate) mod write_deadline;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use chassis::copy_progress::CopyTracker;
use chassis::progress::Progress;
use chassis::timer::timeout_at;
use replication::ack::count;
use replication::slots::GroupTag;
use replication::{AckLevel, Index, Position};
use tokio::sync::{Notify, mpsc, watch};

use crate::config::Settings;
use crate::driver::{Input, PauseStatus, Proposal};
use crate::failover::lease::Lease;
use crate::failover::promotion::Promotion;
use crate::features::FeatureGate;
use crate::feeds::FeedDispatcher;
use crate::forward::Forwarder;
use crate::groups::Groups;
use crate::key_watchers::KeyWatchers;
use crate::log::Log;
use crate::log::discarded::Discarded;
use crate::log::lag_history::LagHistory;
use crate::log::pins::LogPins;
use crate::log::tail_cache::TailCache;
use crate::membership::Membership;
use crate::pubsub::Bus;
use crate::read_index::ReadIndexClient;
use crate::recent_reads::RecentReads;
use crate::replica::follower_spans::FollowerSpans;
use crate::replica::metrics::Metrics;
use crate::replica::read_limits::ReadLimits;
use crate::replica::write_deadline::WriteDeadline;
use crate::store::apply::DigestHistory;
use crate::store::disk_space::DiskSpace;
use crate::survey::Survey;
use crate::time::GroupTime;
use crate::view::{NodeStatus, View, ViewSignals};
use crate::write::{
    AckOutcome, Outcome, PendingWrite, Write, WriteError, WriteReceipt, WriteResponder,
};

/// A running node of the store. Clones share it.
#[derive(Clone)]
pub(crate) struct ReplicaHandle {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) config: Arc<Settings>,
    pub(crate) node: String,
    /// `node` as a header value, if it is a valid one.
    pub(crate) node_header: Option<http::HeaderValue>,
    pub(crate) clock: Clock,
    pub(crate) time: GroupTime,
    pub(crate) pins: LogPins,
    pub(crate) inbox: mpsc::Sender<Input>,
    pub(crate) writes: mpsc::Sender<Proposal>,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) signals: watch::Receiver<ViewSignals>,
    pub(crate) status: watch::Receiver<NodeStatus>,
    pub(crate) log: Log,
    pub(crate) tail_cache: TailCache,
    pub(crate) read_limits: ReadLimits,
    pub(crate) read_index: ReadIndexClient,
    pub(crate) recent_reads: Arc<RecentReads>,
    /// See [`eviction_pacing`].
    pub(crate) is_eviction_behind: AtomicBool,
    pub(crate) digests: DigestHistory,
    pub(crate) lag_history: LagHistory,
    /// The snapshots and slots that this node is receiving.
    pub(crate) copies: CopyTracker,
    pub(crate) features: FeatureGate,
    pub(crate) membership: Membership,
    pub(crate) feeds: FeedDispatcher,
    pub(crate) bus: Arc<Bus>,
    pub(crate) key_watchers: KeyWatchers,
    pub(crate) forward: Forwarder,
    /// Present in a sharded store.
    pub(crate) groups: Option<Groups>,
    pub(crate) metrics: Metrics,
    pub(crate) disk: DiskSpace,
    pub(crate) discarded: Discarded,
    pub(crate) progress: Progress,
    pub(crate) promotion: Promotion,
    pub(crate) survey: Survey,
    pub(crate) pause_status: Arc<mutex::Mutex<PauseStatus>>,
    /// The driver notifies it while the primary has unused element records.
    pub(crate) sweep_due: Arc<Notify>,
    /// Present with `failover = "lease"`.
    pub(crate) lease: Option<Lease>,
}

impl ReplicaHandle {
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.shared.view.borrow())
    }

    /// Returns the tag that marks this group's versions in a sharded store.
    pub(crate) fn tag(&self) -> Option<GroupTag> {
        self.shared.groups.as_ref().map(Groups::tag)
    }

    /// Converts a stored version to the form that clients see.
    pub(crate) fn client_version(&self, version: Position) -> Position {
        self.tag().map_or(version, |tag| tag.put(version))
    }

    /// Returns the group time, in which keys expire, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.time.now_ms()
    }

    /// Returns the milliseconds since this node started, in which lag is measured.
    pub(crate) fn local_ms(&self) -> u64 {
        self.shared.time.local_ms()
    }

    /// Returns the deadline of a request: the client's, or else `replication.wait_timeout_ms` from
    /// now.
    pub(crate) fn deadline_or_default(&self, deadline: Option<Instant>) -> Instant {
        /// Time for the response to reach the client before its deadline.
        const MARGIN: Duration = Duration::from_millis(20);
        let ours = self.shared.clock.now() + self.shared.config.replication.wait_timeout();
        deadline.map_or(ours, |deadline| deadline.checked_sub(MARGIN).unwrap_or(deadline))
    }

    /// Executes a write on this primary and waits for its ack level.
    pub(crate) async fn write(
        &self,
        write: Write,
        deadline: impl Into<WriteDeadline>,
    ) -> Result<WriteReceipt, WriteError> {
        let deadline: WriteDeadline = deadline.into();
        if self.is_eviction_behind() && !write.action.only_deletes() {
            Box::pin(self.wait_for_eviction(deadline.at)).await;
        }
        let ack = write.ack;
        let (responder, pending) = WriteResponder::new();
        if write.may_span_entries() {
            Box::pin(self.submit_spanning(Proposal::Write(write, responder))).await?;
        } else {
            self.submit(Proposal::Write(write, responder))?;
        }
        if self.traces_followers() {
            // Boxed, to keep the future of an unrecorded write small.
            return Box::pin(self.traced_outcome(pending, ack, deadline)).await;
        }
        self.outcome(pending, ack, deadline).await
    }

    /// Passes a proposal to the driver.
    pub(crate) fn submit(&self, proposal: Proposal) -> Result<(), WriteError> {
        self.shared.writes.try_send(proposal).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => WriteError::Overloaded,
            mpsc::error::TrySendError::Closed(_) => WriteError::Stopped,
        })
    }

    /// Waits until a blocking write that the driver has claimed reaches its ack level.
    pub(crate) async fn acknowledged(
        &self,
        pending: PendingWrite,
        ack: AckLevel,
        deadline: Instant,
    ) -> Result<WriteReceipt, WriteError> {
        let deadline = WriteDeadline::from(deadline);
        if self.traces_followers() {
            return Box::pin(self.traced_outcome(pending, ack, deadline)).await;
        }
        self.outcome(pending, ack, deadline).await
    }

    fn traces_followers(&self) -> bool {
        telemetry::trace::is_recorded()
            && (self.roster().members().len() > 1 || telemetry::trace::is_compact())
    }

    /// Like [`Self::outcome`], with a span for each follower.
    async fn traced_outcome(
        &self,
        pending: PendingWrite,
        ack: AckLevel,
        deadline: WriteDeadline,
    ) -> Result<WriteReceipt, WriteError> {
        let accepted = Arc::clone(&pending.accepted);
        let mut followers = FollowerSpans::new(self, ack, &accepted);
        let result = tokio::select! {
            result = self.outcome(pending, ack, deadline) => result,
            never = followers.watch() => match never {},
        };
        followers.finish(&result);
        result
    }

    /// Waits until a submitted write reaches its ack level.
    async fn outcome(
        &self,
        mut pending: PendingWrite,
        ack: AckLevel,
        mut deadline: WriteDeadline,
    ) -> Result<WriteReceipt, WriteError> {
        let acked = timeout_at(deadline.at.into(), &mut pending.acked).await;
        let acked = match acked {
            Some(acked) => acked.ok(),
            None => Box::pin(self.outlast_pause(&mut pending, &mut deadline)).await,
        };
        let acked = acked.transpose()?;
        let Some(accepted) = pending.accepted.get() else {
            return Err(WriteError::Indeterminate { position: None, applied: false, acked: 0 });
        };
        let deadline = deadline.at;
        let position = accepted.position;
        let acked_by = match acked {
            Some(AckOutcome::By(count))
                if ack >= AckLevel::Quorum || self.may_ack_without_quorum() =>
            {
                count
            }
            Some(AckOutcome::By(count)) => {
                // The rare waits are boxed, because every write copies this future.
                Box::pin(self.ensure_no_successor(position, count, deadline)).await?
            }
            Some(AckOutcome::Rejected(rejection)) => return Err(rejection.into()),
            Some(AckOutcome::Lost) | None => {
                let (applied, acked) = self.confirmed(ack, position.index);
                let position = Some(position);
                return Err(WriteError::Indeterminate { position, applied, acked });
            }
        };
        match accepted.outcome.clone() {
            Outcome::Written { replayed, reply } => {
                Ok(WriteReceipt { position, acked_by, replayed, reply })
            }
            Outcome::Moved { first, reply } => {
                Ok(WriteReceipt { position: first, acked_by, replayed: true, reply })
            }
            Outcome::Unchanged { reply } => {
                self.confirm_rejection(ack, deadline).await?;
                Ok(WriteReceipt { position, acked_by, replayed: false, reply })
            }
            Outcome::Failed { key, version } => {
                self.confirm_rejection(ack, deadline).await?;
                let version = version.map(|version| self.client_version(version));
                Err(WriteError::Precondition { key, version })
            }
        }
    }

    /// Guards an `async` or `semi` write against a newer primary, which would never receive it. The
    /// write is acknowledged only while the lease is valid, and otherwise needs a quorum. The lease
    /// is checked as late as possible, because the process may have been paused.
    async fn ensure_no_successor(
        &self,
        position: Position,
        acked_by: u32,
        deadline: Instant,
    ) -> Result<u32, WriteError> {
        // An epoch that is no longer listed was committed long ago.
        let is_in_history = |view: &View| {
            view.epochs.at(position.index).is_none_or(|epoch| epoch == position.epoch)
        };
        let mut views = self.shared.view.clone();
        let decided = views.wait_for(|view| position.index <= view.commit || !is_in_history(view));
        let survived = match tokio::time::timeout_at(deadline.into(), decided).await {
            Ok(Ok(view)) => is_in_history(&view),
            Ok(Err(_)) | Err(_) => false,
        };
        let (applied, acked) = self.confirmed(AckLevel::Quorum, position.index);
        if survived {
            Ok(acked.max(acked_by))
        } else {
            Err(WriteError::Indeterminate { position: Some(position), applied, acked: acked_by })
        }
    }

    /// Confirms the leadership after rejecting a write that a newer primary might accept.
    /// Nothing was written, so on `NoPrimary` the handler can forward the request.
    async fn confirm_rejection(&self, ack: AckLevel, deadline: Instant) -> Result<(), WriteError> {
        let is_leader = match ack {
            AckLevel::Async | AckLevel::Semi => self.has_no_successor(),
            AckLevel::Quorum | AckLevel::All => !self.may_have_successor(&self.view()),
        };
        if is_leader {
            return Ok(());
        }
        Box::pin(self.check_leadership(deadline)).await.map(drop).map_err(|_| WriteError::NoPrimary)
    }

    /// Returns whether this node may acknowledge a write without a quorum.
    pub(crate) fn may_ack_without_quorum(&self) -> bool {
        let lease = self.shared.lease.as_ref();
        lease.is_none_or(|lease| lease.valid_for(self.shared.clock.now()).is_some())
    }

    /// Returns whether this primary can rule out a successor without contacting the members.
    pub(crate) fn has_no_successor(&self) -> bool {
        match &self.shared.lease {
            Some(_) => self.may_ack_without_quorum(),
            None => !self.shared.promotion.elects(),
        }
    }

    /// Returns whether an entry is durable here, and the number of members that have it.
    fn confirmed(&self, ack: AckLevel, index: Index) -> (bool, u32) {
        let view = self.view();
        let own = view.visible.index;
        (index <= own, count(ack, index, own, &view.confirmed()))
    }
}

//! Acquires a lock or wins an election by waiting in its FIFO wait queue.
//!
//! One [`Enqueue`] command creates the waiter's key. The waiter then watches only its immediate
//! predecessor, until none is left. If the request ends for any reason before that, the waiter is
//! removed.

use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use bytes::Bytes;
use chassis::deadline::Deadline;
use chassis::long_poll;
use chassis::problem::Problem;
use runtime::Spawn as _;
use telemetry::trace::WithContext as _;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cluster::stalls::StallSignal;
use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure, ToProblem as _};
use crate::metrics::WaitingGauge;
use crate::store::{
    Enqueue, EnqueueError, KeyRange, LeaseId, MAX_TTL_SECONDS, Record, Request, Revision, Subject,
    Waiter,
};
use crate::subscriptions::RangeWaiter;

/// The longest wait of a request without a deadline for the removal of its waiter.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// An unlimited wait fails after this time without a leader, which is enough for several elections.
const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RENEW_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Attempts to remove a waiter. If all fail, it expires with its lease.
const LEAVE_ATTEMPTS: u32 = 5;
const LEAVE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Enqueues a waiter for a client and waits until it is the head of the queue.
///
/// Only the enqueue is authorized as the client. Renewals and the removal run as the node, because
/// the client's token may expire during the wait.
#[derive(Clone, Debug)]
pub(crate) struct WaitQueue {
    coordinator: Coordinator,
    tasks: TaskTracker,
    draining: CancellationToken,
    /// Limits the number of waiting clients on this node.
    permits: Arc<Semaphore>,
    /// Fails a wait when this node stalls.
    stall: StallSignal,
}

/// The time limit of a client's wait.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitLimit {
    /// Until it acquires the lock or disconnects. The server does not renew the lease.
    Unlimited,
    /// At most `wait`. Meanwhile the server renews a lease that it granted for the waiter.
    Bounded { wait: Duration, deadline: Option<Deadline> },
}

/// A waiter that has reached the head of its queue.
#[derive(Clone, Debug)]
pub(crate) struct Acquired {
    pub(crate) waiter: Waiter,
    /// The revision at which that was observed.
    pub(crate) revision: Revision,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AcquireError {
    #[error("{0}")]
    Refused(EnqueueError),
    #[error("{0}")]
    Failed(#[from] Failure),
    #[error("held by another client; retry later or raise wait_seconds")]
    Held { holder: Option<Arc<Record>> },
    #[error("the lease expired or was revoked while waiting; retry with a new lease")]
    Ended(LeaseId),
}

/// Removes the waiter when it is dropped.
#[derive(Debug)]
struct WaiterGuard {
    queue: WaitQueue,
    request: Option<Bytes>,
    /// `None` once the guard is disarmed.
    waiter: Option<Waiter>,
}

impl WaitQueue {
    pub(crate) fn new(
        coordinator: Coordinator,
        tasks: TaskTracker,
        draining: CancellationToken,
        permits: Arc<Semaphore>,
        stall: StallSignal,
    ) -> Self {
        Self { coordinator, tasks, draining, permits, stall }
    }

    /// Enqueues a waiter and waits until it is the head of the queue.
    pub(crate) async fn acquire(
        &self,
        request: Option<Request>,
        params: Enqueue,
        limit: WaitLimit,
    ) -> Result<Acquired, AcquireError> {
        let mut span = crate::trace::acquire(&params.name);
        let result = span.instrument(self.enqueue_and_wait(request, params, limit)).await;
        if let (Some(span), Ok(result)) = (span.recorded(), &result) {
            span.set("quartet.lease.id", result.waiter.lease.to_string());
            span.set("quartet.fencing_token", result.waiter.token.0);
        }
        match &result {
            Ok(_) => span.succeed(),
            Err(error) => span.fail(error.code(), error),
        }
        result
    }

    async fn enqueue_and_wait(
        &self,
        request: Option<Request>,
        params: Enqueue,
        limit: WaitLimit,
    ) -> Result<Acquired, AcquireError> {
        let mut last_ended_token = None;
        loop {
            let mut guard = self.enqueue(request.clone(), params.clone()).await?;
            let waiter = guard.waiter().clone();
            if waiter.first && request.is_none() {
                guard.disarm();
                return Ok(Acquired { revision: waiter.revision, waiter });
            }
            match self.wait(&params, &waiter, limit).await {
                Ok(revision) => {
                    guard.disarm();
                    return Ok(Acquired { waiter, revision });
                }
                // A concurrent call with the same idempotency key may have removed the waiter, so
                // enqueue again. Getting the same waiter back means that its lease has ended.
                Err(AcquireError::Ended(lease)) => {
                    guard.disarm();
                    if request.is_none() || last_ended_token == Some(waiter.token) {
                        return Err(AcquireError::Ended(lease));
                    }
                    last_ended_token = Some(waiter.token);
                }
                Err(error) => {
                    let is_partitioned = matches!(error, AcquireError::Failed(Failure::NoLeader));
                    if is_partitioned && params.lease != LeaseId::NONE {
                        // The client may acquire the lock with this lease through another node
                        // before the removal is committed. A removal that names a request, even an
                        // empty one, never releases a held lock.
                        guard.request.get_or_insert_default();
                    }
                    let leaving = guard.leave();
                    // With a deadline, respond in time and let the removal finish in the
                    // background.
                    if !limit.has_deadline() {
                        let _elapsed = tokio::time::timeout(LEAVE_TIMEOUT, leaving).await;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Enqueues on a separate task, so that a cancelled request cannot leak a waiter.
    async fn enqueue(
        &self,
        request: Option<Request>,
        params: Enqueue,
    ) -> Result<WaiterGuard, AcquireError> {
        let (reply, enqueued) = oneshot::channel();
        let queue = self.clone();
        let enqueue = async move {
            let key = request.as_ref().map(|request| request.key.clone());
            let waiter = queue.coordinator.once(request).enqueue(params).await;
            let guarded =
                waiter.map(|waiter| WaiterGuard { queue, request: key, waiter: Some(waiter) });
            let _ = reply.send(guarded);
        };
        self.tasks.spawn_for_request("enqueue_waiter", enqueue.with_current_context());
        match enqueued.await {
            Ok(Ok(guard)) => Ok(guard),
            Ok(Err(CommandError::Refused(error))) => Err(AcquireError::Refused(error)),
            Ok(Err(CommandError::Failed(failure))) => Err(failure.into()),
            Err(_ended) => Err(Failure::Indeterminate.into()),
        }
    }

    async fn wait(
        &self,
        params: &Enqueue,
        waiter: &Waiter,
        limit: WaitLimit,
    ) -> Result<Revision, AcquireError> {
        let renews_lease =
            params.lease == LeaseId::NONE && matches!(limit, WaitLimit::Bounded { .. });
        // Check once even if the wait is zero.
        if let Some(revision) = self.check_head(&params.name, waiter).await? {
            if renews_lease {
                self.renew(waiter.lease, params.ttl_seconds).await?;
            }
            return Ok(revision);
        }
        let _permit = match limit {
            WaitLimit::Bounded { wait: Duration::ZERO, .. } => None,
            _ => Some(self.permits.try_acquire().map_err(|_full| Failure::Overloaded)?),
        };
        let _waiting = WaitingGauge::new(&self.coordinator.metrics().waiters);
        let reached_head = async {
            tokio::select! {
                biased;
                outcome = self.until_first(&params.name, waiter) => outcome,
                () = self.stall.clone().raised() => Err(Failure::NoLeader.into()),
            }
        };
        let outcome = match limit {
            WaitLimit::Unlimited => tokio::select! {
                biased;
                outcome = long_poll::mark(reached_head) => Some(outcome),
                () = self.draining.cancelled() => None,
                () = self.leaderless() => Some(Err(Failure::NoLeader.into())),
            },
            WaitLimit::Bounded { wait, deadline } => {
                let event = async {
                    let revision = tokio::select! {
                        outcome = reached_head => outcome?,
                        error = self.keep_renewing(waiter.lease, params.ttl_seconds), if renews_lease => return Err(error),
                    };
                    if renews_lease {
                        // Give the client the full TTL from now on.
                        self.renew(waiter.lease, params.ttl_seconds).await?;
                    }
                    Ok(revision)
                };
                long_poll::wait(event, wait, deadline, &self.draining).await
            }
        };
        match outcome {
            Some(outcome) => outcome,
            None if self.draining.is_cancelled() => Err(Failure::Stopped.into()),
            None => {
                // Use the local state, because no time is left for a linearizable read.
                let store = self.coordinator.recent().await;
                let holds = store.mvcc.holds(&waiter.key, waiter.token);
                if holds && store.mvcc.ahead(&params.name, waiter.token).is_none() {
                    return Ok(store.revision());
                }
                Err(AcquireError::Held {
                    holder: store.mvcc.wait_queue(&params.name).first().cloned(),
                })
            }
        }
    }

    /// Returns the revision if a linearizable read finds the waiter at the head of the queue.
    async fn check_head(
        &self,
        name: &Bytes,
        waiter: &Waiter,
    ) -> Result<Option<Revision>, AcquireError> {
        let store = self.coordinator.snapshot().await?;
        if !store.mvcc.holds(&waiter.key, waiter.token) {
            return Err(AcquireError::Ended(waiter.lease));
        }
        let is_first = store.mvcc.ahead(name, waiter.token).is_none();
        Ok(is_first.then(|| store.revision()))
    }

    async fn until_first(&self, name: &[u8], waiter: &Waiter) -> Result<Revision, AcquireError> {
        let mut changes = RangeWaiter::new(self.coordinator.subscriber());
        let mut ahead: Option<Arc<Record>> = None;
        loop {
            // The published snapshot may predate the waiter, but the local state does not.
            let store = self.coordinator.recent().await;
            if !store.mvcc.holds(&waiter.key, waiter.token) {
                return Err(AcquireError::Ended(waiter.lease));
            }
            let exists = |ahead: &Arc<Record>| store.mvcc.holds(&ahead.key, ahead.create_revision);
            ahead = ahead.filter(exists).or_else(|| store.mvcc.ahead(name, waiter.token));
            let Some(predecessor) = &ahead else { return Ok(store.revision()) };
            // The clone would keep compacted history in memory.
            drop(store);
            let own_key = KeyRange::One(waiter.key.clone());
            let predecessor_key = KeyRange::One(predecessor.key.to_bytes());
            if !changes.set_ranges(vec![own_key, predecessor_key]) {
                changes.changed().await.ok_or(Failure::Stopped)?;
            }
        }
    }

    /// Resolves when this node has had no leader for [`NO_LEADER_TIMEOUT`]. It would then not learn
    /// that the lock was acquired or that the lease has expired.
    async fn leaderless(&self) {
        let mut leadership = self.coordinator.leadership();
        loop {
            let lost = leadership.wait_for(|state| state.leader.is_none()).await.is_ok();
            let elected = leadership.wait_for(|state| state.leader.is_some());
            if !lost || tokio::time::timeout(NO_LEADER_TIMEOUT, elected).await.is_err() {
                return;
            }
        }
    }

    /// Renews the lease every third of its TTL, and returns only when that fails.
    async fn keep_renewing(&self, lease: LeaseId, ttl_seconds: u64) -> AcquireError {
        let period = Duration::from_millis(ttl_seconds.saturating_mul(1000) / 3);
        loop {
            tokio::time::sleep(period).await;
            if let Err(error) = self.renew(lease, ttl_seconds).await {
                return error;
            }
        }
    }

    /// Renews a lease. A lease does not expire while the cluster is unavailable, so this retries
    /// for up to one TTL.
    async fn renew(&self, lease: LeaseId, ttl_seconds: u64) -> Result<(), AcquireError> {
        let renewing = async {
            loop {
                match self.renew_once(lease).await {
                    Err(AcquireError::Failed(failure)) if failure != Failure::Stopped => {
                        tracing::debug!(%failure, %lease, "cannot renew the lease of a waiter");
                        tokio::time::sleep(RENEW_RETRY_INTERVAL).await;
                    }
                    outcome => return outcome,
                }
            }
        };
        let ttl = Duration::from_secs(ttl_seconds.min(MAX_TTL_SECONDS));
        tokio::time::timeout(ttl, renewing).await.unwrap_or(Err(Failure::Indeterminate.into()))
    }

    fn as_node(&self) -> Coordinator {
        self.coordinator.with_subject(Subject::Node)
    }

    async fn renew_once(&self, lease: LeaseId) -> Result<(), AcquireError> {
        match self.as_node().keep_alive(lease).await {
            Ok(_) => Ok(()),
            Err(CommandError::Refused(_not_found)) => Err(AcquireError::Ended(lease)),
            Err(CommandError::Failed(failure)) => Err(failure.into()),
        }
    }
}

impl AcquireError {
    /// Returns the problem code, for the span.
    fn code(&self) -> Code {
        match self {
            Self::Refused(error) => error.problem().code(),
            Self::Failed(failure) => Problem::from(*failure).code(),
            Self::Held { .. } => Code::Held,
            Self::Ended(_) => Code::LeaseNotFound,
        }
    }
}

impl WaitLimit {
    const fn has_deadline(self) -> bool {
        matches!(self, Self::Bounded { deadline: Some(_), .. })
    }
}

impl WaiterGuard {
    fn waiter(&self) -> &Waiter {
        self.waiter
            .as_ref()
            .expect("only `disarm` and `leave` take the waiter, and both consume the guard")
    }

    /// Keeps the waiter in the queue.
    fn disarm(mut self) {
        self.waiter = None;
    }

    /// Starts removing the waiter. The removal continues if the returned future is dropped.
    fn leave(mut self) -> impl Future<Output = ()> {
        let leaving = self.spawn_leave();
        async move {
            if let Some(leaving) = leaving {
                let _ended = leaving.await;
            }
        }
    }

    fn spawn_leave(&mut self) -> Option<JoinHandle<()>> {
        let waiter = self.waiter.take()?;
        let coordinator = self.queue.as_node();
        let request = self.request.take();
        let leave = async move { leave(&coordinator, waiter, request).await };
        Some(self.queue.tasks.spawn_for_request("remove_waiter", leave.with_current_context()))
    }
}

impl Drop for WaiterGuard {
    fn drop(&mut self) {
        let _detached = self.spawn_leave();
    }
}

async fn leave(coordinator: &Coordinator, waiter: Waiter, request: Option<Bytes>) {
    for _ in 0..LEAVE_ATTEMPTS {
        match coordinator.leave(&waiter, request.clone()).await {
            Ok(()) => return,
            Err(Failure::Stopped) => break,
            Err(_) => tokio::time::sleep(LEAVE_RETRY_INTERVAL).await,
        }
    }
    tracing::warn!(lease = %waiter.lease, "cannot remove a waiter; it expires with its lease");
}

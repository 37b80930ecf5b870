//! The attempts to execute one operation: the choice of a replica, and the retry policies.

use std::sync::Arc;
use std::time::Duration;

use consensus::NodeId;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use super::boxed_op::{BoxedOp, Outcome};
use super::served_by::Recorder;
use super::{GroupHandle, OpContext, OpKind, ROUTE_BACKOFF, ROUTE_TIMEOUT, Router, RunsOn};
use crate::directory::RouteTarget;
use crate::error::{LogError, MessageError};
use crate::retry::{Backoff, Failure, Limit, Retry};

/// Delay between the rounds of [`Router::run_until_available`].
const UNAVAILABLE_BACKOFF: Backoff = Backoff::constant_ms(250);
/// Lag at which a follower abandons the reads that it has started. It starts none while it lags.
const MAX_READ_LAG: Duration = Duration::from_millis(100);

/// An operation with its target. Each method that consumes it implements one method of [`Router`].
pub(super) struct Attempts<'a, H: GroupHandle> {
    pub(super) router: &'a Arc<Router>,
    pub(super) on: &'a Arc<H>,
    pub(super) op: BoxedOp<H>,
    pub(super) recorder: Box<dyn Recorder + 'a>,
}

impl<'a, H: GroupHandle> Attempts<'a, H> {
    pub(super) fn until_timeout(mut self) -> BoxFuture<'a, Outcome> {
        async move { self.retry_until_timeout().await }.boxed()
    }

    pub(super) fn until_available(mut self) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let Self { router, on, .. } = self;
            let mut retry =
                Retry::new(UNAVAILABLE_BACKOFF, Limit::Never).unless_stopped(&router.node.stop);
            loop {
                let error = match self.retry_until_timeout().await {
                    Err(error) if !on.route().deleted.is_cancelled() => error,
                    outcome => return outcome,
                };
                tracing::debug!(%error, "a live reader cannot read its group");
                let failure = Failure::of(&error);
                tokio::time::sleep(retry.next(error, failure)?).await;
            }
        })
    }

    pub(super) fn once_per_replica(mut self) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let route = self.on.route();
            let is_remote = || matches!(route.resolve(), Ok(RouteTarget::Remote));
            let mut attempt = 0;
            loop {
                let outcome = self.attempt(attempt).await;
                attempt += 1;
                match outcome {
                    Err(error)
                        if error.is_retryable()
                            && is_remote()
                            && attempt < route.candidates().len() => {}
                    outcome => return outcome.map_err(|error| error.in_group(|| route.title())),
                }
            }
        })
    }

    pub(super) fn once(mut self, attempt: usize) -> BoxFuture<'a, Outcome> {
        async move { self.attempt(attempt).await }.boxed()
    }

    pub(super) fn on_local_leader(self) -> BoxFuture<'a, Outcome> {
        let Self { router, on, op, .. } = self;
        Box::pin(async move {
            let node = &router.node;
            let mut retry = node.retry_for(ROUTE_BACKOFF, ROUTE_TIMEOUT);
            let route = on.route();
            loop {
                if let RouteTarget::Leader { group, led } = route.resolve()? {
                    if op.runs_on() == RunsOn::CaughtUpLeader {
                        group.catch_up_with_followers().await?;
                    }
                    return op.run(OpContext::new(router, on, group, Some(led), ())).await;
                }
                let hint = route.leader(node.id());
                let is_elected = hint == Some(node.id());
                let delay =
                    retry.next(LogError::NoLeader { hint }, Failure::transient_if(is_elected))?;
                Box::pin(route.wait_for_leader_change(delay)).await;
            }
        })
    }

    async fn retry_until_timeout(&mut self) -> Outcome {
        let mut retry = self.router.node.retry_for(ROUTE_BACKOFF, ROUTE_TIMEOUT);
        let route = self.on.route();
        let mut attempt = 0;
        loop {
            let error = match self.attempt(attempt).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let failure = Failure::of(&error);
            if failure == Failure::Transient && route.deleted.is_cancelled() {
                return Err(self.on.not_found());
            }
            let delay =
                retry.next(error, failure).map_err(|error| error.in_group(|| route.title()))?;
            attempt += 1;
            Box::pin(route.wait_for_leader_change(delay)).await;
        }
    }

    /// Makes one attempt. `attempt` counts the earlier attempts.
    async fn attempt(&mut self, attempt: usize) -> Outcome {
        let Router { node, peers, .. } = &**self.router;
        let route = self.on.route();
        let to = match route.resolve()? {
            RouteTarget::Leader { group, led } => {
                self.recorder.record(&node.name);
                let ctx = OpContext::new(self.router, self.on, group, Some(led), ());
                return run_here(self.op.boxed_clone(), ctx).await;
            }
            RouteTarget::Follower { group, .. } if self.op.runs_on() == RunsOn::AnyReplica => {
                let ctx = OpContext::new(self.router, self.on, group, None, ());
                let outcome = run_on_follower(self.op.boxed_clone(), ctx).await;
                // After a retryable error, another broker may serve the request.
                if !outcome.as_ref().is_err_and(MessageError::is_retryable) {
                    self.recorder.record(&node.name);
                }
                return outcome;
            }
            RouteTarget::Follower { leader: Some(leader), .. } if leader != node.id() => leader,
            RouteTarget::Follower { .. } => return Err(LogError::NoLeader { hint: None }.into()),
            RouteTarget::Remote => {
                self.router.check_not_lost(&route.placement())?;
                let mut others = route.candidates();
                self.router.departures.avoid_stopping(&mut others);
                peers.move_unresponsive_last(&mut others);
                *others.get(attempt % others.len().max(1)).ok_or(LogError::NoLocalReplica)?
            }
        };
        let options = self.op.options();
        let body = self.op.encode(&peers.header(node, to, route.id, options.kind));
        let router = self.router;
        let on = self.on;
        let call = peers.call(node, to, options, body, Box::new(&mut *self.recorder));
        // Kafka clients retry after an unknown outcome, so they need not wait for the call's timeout.
        let reply = if matches!(options.kind, OpKind::TransactionCall | OpKind::GroupCall) {
            tokio::select! {
                biased;
                reply = call => reply,
                () = Box::pin(deposed(router, on, to)) => {
                    Err(MessageError::from(LogError::Indeterminate))
                }
            }
        } else {
            call.await
        };
        let outcome = reply.and_then(|body| self.op.decode_outcome(&body));
        match &outcome {
            Ok(_) => route.set_leader_hint(Some(to)),
            Err(MessageError::Log(LogError::NoLeader { hint }, _)) => route.set_leader_hint(*hint),
            Err(_) => (),
        }
        outcome
    }
}

/// Resolves when `leader` does not respond, and is no longer known to lead the group.
async fn deposed<H: GroupHandle>(router: &Router, on: &Arc<H>, leader: NodeId) {
    loop {
        tokio::time::sleep(router.election_timeout).await;
        if router.is_suspected(leader) && on.route().leader(router.node.id()) != Some(leader) {
            return;
        }
    }
}

/// Executes an operation on the local replica. A long poll ends early if the replica is removed.
pub(super) async fn run_here<H: GroupHandle>(op: BoxedOp<H>, ctx: OpContext<H>) -> Outcome {
    if op.runs_on() == RunsOn::CaughtUpLeader {
        ctx.group.catch_up_with_followers().await?;
    }
    if !op.options().is_long_poll() {
        return op.run(ctx).await;
    }
    let handle = ctx.handle.clone();
    tokio::select! {
        outcome = op.run(ctx) => outcome,
        () = handle.route().replica_removed() => Err(LogError::NoLocalReplica.into()),
    }
}

/// Like [`run_here`]. An idempotent operation fails with a retryable error if the replica starts to
/// lag, as it does when it hears from its leader after an outage.
pub(super) async fn run_on_follower<H: GroupHandle>(op: BoxedOp<H>, ctx: OpContext<H>) -> Outcome {
    if !op.options().is_idempotent {
        return op.run(ctx).await;
    }
    let group = ctx.group.clone();
    // Boxed, so that the future of an operation on the leader stays small.
    tokio::select! {
        biased;
        outcome = Box::pin(run_here(op, ctx)) => outcome,
        () = Box::pin(group.lagged_for(MAX_READ_LAG)) => {
            let hint = group.leadership().borrow().leader;
            Err(LogError::NoLeader { hint }.into())
        }
    }
}

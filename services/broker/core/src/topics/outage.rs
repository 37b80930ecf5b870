//! A circuit breaker per partition, so that one that is down does not delay the others.
//!
//! A partition is marked down when a request finds it without a reachable leader. A background task
//! then probes it until it serves a linearizable read. A request that spans partitions waits for it
//! only during a [`Grace`] period, which counts from the start of the outage.

use std::sync::Arc;
use std::time::Duration;

use mutex::MutexGuard;
use runtime::Spawn as _;
use tokio::time::{Instant, sleep};

use super::read::Locate;
use crate::directory::{PartitionHandle, RouteTarget};
use crate::error::{LogError, MessageError};
use crate::route::served_by::RequestScope;
use crate::route::{Op, Router};

/// Interval at which a waiting request checks its partition.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Interval between the probes of a partition that is down.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Duration of [`Grace::Transfer`].
const TRANSFER_GRACE: Duration = Duration::from_millis(250);
/// Duration of [`Grace::Failover`], in election timeouts.
const FAILOVER_ELECTIONS: u32 = 3;

/// The longest outage that a request waits out.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Grace {
    /// A leadership transfer, for requests that any partition can serve.
    Transfer,
    /// An election, for requests whose result is incomplete without the partition.
    Failover,
}

fn down_since(partition: &PartitionHandle) -> MutexGuard<'_, Option<Instant>> {
    partition.down_since.lock()
}

/// Waits until the partition is not marked down.
pub(crate) async fn recovered(partition: &PartitionHandle) {
    while down_since(partition).is_some() {
        sleep(CHECK_INTERVAL).await;
    }
}

impl Router {
    /// Like [`Self::run`], but abandons the idempotent `op` if the partition is down beyond `grace`.
    pub(crate) async fn run_unless_down<O: Op<On = PartitionHandle>>(
        self: &Arc<Self>,
        partition: &Arc<PartitionHandle>,
        op: O,
        grace: Grace,
    ) -> Result<O::Reply, MessageError> {
        const { assert!(O::IDEMPOTENT) };
        self.check_grace(partition, grace)?;
        let expired = async {
            loop {
                sleep(CHECK_INTERVAL).await;
                self.is_down(partition);
                if let Err(error) = self.check_grace(partition, grace) {
                    return error;
                }
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = self.run(partition, op) => outcome,
            error = expired => Err(error),
        };
        if outcome.as_ref().is_err_and(MessageError::is_outage) {
            self.mark_down(partition);
        }
        outcome
    }

    /// Waits out a failover before a write, which cannot be abandoned once it has started.
    pub(crate) async fn wait_until_up(
        self: &Arc<Self>,
        partition: &Arc<PartitionHandle>,
    ) -> Result<(), MessageError> {
        while self.is_down(partition) {
            self.check_grace(partition, Grace::Failover)?;
            sleep(CHECK_INTERVAL).await;
        }
        Ok(())
    }

    /// Marks the partition down if it has no reachable leader. Returns true if it is marked.
    pub(crate) fn is_down(self: &Arc<Self>, partition: &Arc<PartitionHandle>) -> bool {
        if down_since(partition).is_some() {
            return true;
        }
        if !self.lacks_leader(partition) {
            return false;
        }
        self.mark_down(partition);
        // Partitions that fail together share one grace period.
        if let Some(topic) = partition.topic_in(&self.node.directory()) {
            for other in &topic.partitions {
                if self.lacks_leader(other) {
                    self.mark_down(other);
                }
            }
        }
        true
    }

    /// Marks the partition down until a probe succeeds or it is deleted.
    pub(super) fn mark_down(self: &Arc<Self>, partition: &Arc<PartitionHandle>) {
        match &mut *down_since(partition) {
            Some(_) => return,
            since => *since = Some(Instant::now()),
        }
        let router = self.clone();
        let partition = partition.clone();
        let probe = async move {
            let read = Locate::LATEST;
            while !partition.route.deleted.is_cancelled()
                && (router.try_replicas(&partition, &read, RequestScope).await.is_err()
                    || router.lacks_leader(&partition))
            {
                sleep(PROBE_INTERVAL).await;
            }
            *down_since(&partition) = None;
        };
        self.node.tasks.spawn_until("probe_partition", self.node.stop.clone(), probe);
    }

    /// Fails if the partition has been marked down for longer than `grace`.
    fn check_grace(&self, partition: &PartitionHandle, grace: Grace) -> Result<(), MessageError> {
        let Some(since) = *down_since(partition) else { return Ok(()) };
        let grace = match grace {
            Grace::Transfer => TRANSFER_GRACE,
            // No election can succeed, but the liveness probes may be outdated.
            Grace::Failover if self.lacks_quorum(partition) => self.election_timeout,
            Grace::Failover => self.election_timeout * FAILOVER_ELECTIONS,
        };
        if since.elapsed() < grace {
            return Ok(());
        }
        let route = &partition.route;
        let permanent = route.resolve().and_then(|_| self.check_not_lost(&route.placement()));
        let error = permanent.err().unwrap_or(LogError::NoLeader { hint: None });
        Err(MessageError::from(error).in_group(|| route.title()))
    }

    /// Returns true if the partition's only replica is on a peer that has a bad disk or a broken link.
    /// It still serves reads, so it is not down, and no other broker can take it over.
    pub(super) fn is_impaired(&self, partition: &PartitionHandle) -> bool {
        let placement = partition.route.placement();
        placement.replicas.len() == 1 && self.peers.is_impaired(placement.replicas[0].node)
    }

    fn lacks_leader(&self, partition: &PartitionHandle) -> bool {
        match partition.route.resolve() {
            Ok(RouteTarget::Leader { .. }) => false,
            Ok(RouteTarget::Follower { leader: Some(leader), .. }) => {
                self.peers.is_unresponsive(leader)
            }
            // A sole replica is about to elect itself.
            Ok(RouteTarget::Follower { .. }) => partition.route.placement().replicas.len() > 1,
            Ok(RouteTarget::Remote) => self.lacks_quorum(partition),
            Err(_) => true,
        }
    }

    fn lacks_quorum(&self, partition: &PartitionHandle) -> bool {
        let placement = partition.route.placement();
        let failed = placement.nodes().filter(|node| self.peers.is_unresponsive(*node));
        2 * failed.count() >= placement.replicas.len()
    }
}

//! The readiness check `caught_up`: a returning broker is ready once its replicas have applied what
//! their groups committed during its absence.
//!
//! The check passes once and never fails again, so load cannot make it flap. Replication does not
//! depend on it, so a cold start cannot deadlock. Replicas that are being moved here do not count.

use std::sync::Arc;

use api::copy_progress::CopyProgress;
use chassis::health::{Check, Health};
use futures_util::{StreamExt as _, stream};
use raft_node::StateMachine;
use runtime::Spawn as _;
use tokio::time::{Duration, Instant};

use crate::directory::{AnyGroup, GroupRoute, with_handle};
use crate::route::Router;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of concurrent read barriers.
const CONCURRENCY: usize = 256;
/// A group without a leader is down for other reasons after this many election timeouts, or at once
/// if its brokers that respond are no majority. It must not keep clients from the other groups.
const LEADERLESS_ELECTIONS: u32 = 20;

/// A replica that has not caught up yet.
struct PendingReplica {
    handle: AnyGroup,
    /// The last time that it had a leader or was copying messages.
    active_at: Instant,
}

enum ReplicaProgress {
    /// It has caught up, or it is removed or corrupt and never will.
    Done,
    Behind,
    Leaderless,
}

/// Registers the check.
pub(crate) fn watch(router: Arc<Router>, health: &Health) {
    let check = health.check("caught_up", "waiting for the catalog");
    let tasks = router.node.tasks.clone();
    let stop = router.node.stop.clone();
    tasks.spawn_until("watch_catch_up", stop, run(router, check));
}

async fn run(router: Arc<Router>, check: Check) {
    let node = &router.node;
    while node.complete_directory().is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    node.groups.members(node.catalog.id()).await_own_promotion().await;
    let directory = node.directory();
    let active_at = Instant::now();
    let local = directory.groups.values().filter(|handle| handle.is_on(node.id()));
    let mut pending: Vec<_> =
        local.cloned().map(|handle| PendingReplica { handle, active_at }).collect();
    let total = pending.len();
    while let Some(first) = pending.first() {
        let count = pending.len();
        let title = first.handle.title();
        let mut reason = format!("{count} of {total} replicas are catching up, including {title}");
        let copies = node.groups.local_copies();
        if !copies.is_empty() {
            let progress = CopyProgress::total(copies.iter().map(|copy| copy.progress));
            reason = format!("{reason}; {progress}");
        }
        check.fail(reason);
        let polls = stream::iter(pending).map(|replica| replica.poll(router.clone()));
        pending =
            polls.buffer_unordered(CONCURRENCY).filter_map(std::future::ready).collect().await;
        if !pending.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    check.pass();
}

impl PendingReplica {
    /// Returns the replica if readiness must still wait for it.
    async fn poll(mut self, router: Arc<Router>) -> Option<Self> {
        let placement = self.handle.placement();
        let up = placement.nodes().filter(|node| !router.peers.is_unresponsive(*node)).count();
        match with_handle!(&self.handle, |handle| progress(&handle.route).await) {
            ReplicaProgress::Done => return None,
            _ if up <= placement.replicas.len() / 2 && !self.has_leader() => return None,
            ReplicaProgress::Behind => self.active_at = Instant::now(),
            ReplicaProgress::Leaderless => (),
        }
        let is_down = self.active_at.elapsed() >= router.election_timeout * LEADERLESS_ELECTIONS;
        if is_down { None } else { Some(self) }
    }

    fn has_leader(&self) -> bool {
        with_handle!(&self.handle, |handle| has_leader(&handle.route))
    }
}

fn has_leader<M: StateMachine>(route: &GroupRoute<M>) -> bool {
    route.group().is_some_and(|group| group.leadership().borrow().leader.is_some())
}

async fn progress<M: StateMachine>(route: &GroupRoute<M>) -> ReplicaProgress {
    let group = match route.group() {
        Some(group) if !route.deleted.is_cancelled() => group,
        None if route.is_start_pending() => return ReplicaProgress::Behind,
        _ => return ReplicaProgress::Done,
    };
    let has_leader = group.leadership().borrow().leader.is_some();
    if group.is_filling() || group.lag().is_some() {
        ReplicaProgress::Behind
    } else if !has_leader {
        ReplicaProgress::Leaderless
    } else {
        group.barrier().await.map_or(ReplicaProgress::Behind, |()| ReplicaProgress::Done)
    }
}

//! The broker's part of a graceful shutdown.
//!
//! 1. While it still serves, the broker hands over every group that has a successor.
//! 2. During the drain it is a follower, so the last requests of its clients finish. The other brokers
//!    stop calling it, and it passes on any leadership that it gains. The drain also waits for webhook
//!    requests and captured messages.
//! 3. It stores the last settlements, logs the deliveries of the groups that it still leads, finishes
//!    the calls of its peers, and disconnects.

use std::sync::Arc;
use std::time::Duration;

use chassis::Context;
use consensus::NodeId;
use futures_util::future::join;
use futures_util::{StreamExt as _, stream};
use raft_node::{Group, LocalMember, StateMachine};
use runtime::Spawn as _;
use tokio::time::{sleep, timeout};
use tokio_util::task::TaskTracker;

use super::{handover, quorum_loss};
use crate::config::Settings;
use crate::consumers::Consumers;
use crate::directory::{AnyGroup, GroupRoute, with_handle};
use crate::live::Links;
use crate::live::capture::Captures;
use crate::node::Activity;
use crate::route::Router;

/// The number of groups that are paused together. They share their syncs, and each pause stays short.
const CONCURRENCY: usize = 64;
/// Interval at which a draining broker checks whether it leads again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time for each step after the drain.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// The parts of a broker that its shutdown needs.
pub(crate) struct Shutdown {
    pub(crate) router: Arc<Router>,
    pub(crate) local: LocalMember,
    pub(crate) consumers: Consumers,
    pub(crate) captures: Arc<Captures>,
    pub(crate) webhook_pushers: TaskTracker,
}

impl Shutdown {
    /// Adds the steps to this broker's shutdown, and follows the shutdowns of its peers.
    pub(crate) fn register(self, context: &Context<Settings>, links: &Links) {
        let router = self.router.clone();
        context.before_drain(Box::pin(async move {
            hand_over_all(&router).await;
            router.departures.handed_over.cancel();
        }));
        self.extend_drain(context);

        let router = self.router.clone();
        context.tasks.spawn_until("step_down", context.stop.clone(), async move {
            router.node.draining.cancelled().await;
            loop {
                sleep(POLL_INTERVAL).await;
                hand_over_all(&router).await;
            }
        });

        let router = self.router.clone();
        let mut peers = links.peers();
        context.tasks.spawn_until("watch_stopping_peers", context.stop.clone(), async move {
            while peers.changed().await.is_ok() {
                let peers = peers.borrow_and_update();
                let stopping = peers.iter().filter(|peer| peer.is_draining);
                router.departures.set_stopping(stopping.map(|peer| peer.node).collect());
            }
        });
        context.after_drain(Box::pin(self.leave()));
    }

    /// Makes the drain wait for the work that has no client connection, unless this broker is stalled.
    fn extend_drain(&self, context: &Context<Settings>) {
        let node = self.router.node.clone();
        let captures = self.captures.clone();
        let pushers = self.webhook_pushers.clone();
        let finished = async move {
            node.draining.cancelled().await;
            pushers.close();
            tokio::select! {
                _ = join(captures.drained(), pushers.wait()) => (),
                _ = node.progress.stalled() => (),
            }
        };
        let node = self.router.node.clone();
        let drain = Arc::clone(context.drain_period());
        context.before_drain(Box::pin(async move {
            let hold = drain.hold();
            node.tasks.spawn_until("extend_drain", node.stop.clone(), async move {
                finished.await;
                drop(hold);
            });
        }));
    }

    /// After a timeout, the other brokers recover as they do from a crash.
    async fn leave(self) {
        let Self { router, local, consumers, captures, .. } = self;
        let settling = async {
            tokio::join!(consumers.flush(), captures.flush());
            // A poll that was in flight has returned its messages meanwhile.
            consumers.flush().await;
        };
        let _ = timeout(STEP_TIMEOUT, settling).await;
        let _ = timeout(STEP_TIMEOUT, hand_over_all(&router)).await;
        if matches!(router.node.activity, Activity::Normal) {
            let announcing = timeout(STEP_TIMEOUT, announce_quorum_losses(&router));
            let _ = join(end_deliveries(&router), announcing).await;
        }
        local.groups.linger().await;
        let calls = &router.departures.peer_calls;
        calls.close();
        let _ = timeout(STEP_TIMEOUT, calls.wait()).await;
        local.disconnect();
    }
}

/// Returns the local replica if it leads, even if it does not serve yet.
fn elected<M: StateMachine>(route: &GroupRoute<M>) -> Option<Group<M>> {
    route.group().filter(|group| group.leadership().borrow().is_here)
}

fn elected_groups(router: &Router) -> Vec<AnyGroup> {
    let is_elected =
        |group: &&AnyGroup| with_handle!(group, |handle| elected(&handle.route).is_some());
    router.node.directory().groups.values().filter(is_elected).cloned().collect()
}

async fn hand_over_all(router: &Router) {
    router.node.catalog.hand_over(&router.departures.stopping(), &[]).await;
    let transfer = |group: AnyGroup| async move {
        with_handle!(&group, |handle| hand_over(router, &handle.route).await);
    };
    stream::iter(elected_groups(router)).for_each_concurrent(CONCURRENCY, transfer).await;
}

async fn hand_over<M: StateMachine>(router: &Router, route: &GroupRoute<M>) {
    let Some(group) = elected(route) else { return };
    // A group without a successor delivers until the end of the drain.
    if group.successor(&router.departures.stopping(), &[]).await.is_none() {
        return;
    }
    let _pause = handover::pause(route, &group).await;
    let is_impaired = |node: &NodeId| router.peers.is_impaired(*node);
    let impaired: Vec<NodeId> = route.placement().nodes().filter(is_impaired).collect();
    group.hand_over(&router.departures.stopping(), &impaired).await;
}

async fn announce_quorum_losses(router: &Router) {
    let groups: Vec<AnyGroup> = router.node.directory().groups.values().cloned().collect();
    let announce = |group: AnyGroup| async move {
        if let AnyGroup::Queue(queue) = group {
            quorum_loss::announce(router, &queue).await;
        }
    };
    stream::iter(groups).for_each_concurrent(CONCURRENCY, announce).await;
}

/// Logs the deliveries of the groups that this broker still leads, and pauses them until it exits.
async fn end_deliveries(router: &Router) {
    let pauses = elected_groups(router).into_iter().map(|group| async move {
        with_handle!(&group, |handle| {
            let group = elected(&handle.route)?;
            Some(handover::pause(&handle.route, &group).await)
        })
    });
    let pauses = erased::join_all(pauses).await;
    let stop = router.node.stop.clone();
    router.node.tasks.spawn_essential("paused_deliveries", async move {
        stop.cancelled().await;
        drop(pauses);
    });
}

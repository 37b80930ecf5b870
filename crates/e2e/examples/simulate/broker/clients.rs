//! The state that all clients of a run share, and the functions that run them concurrently.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use sim::{Check, Rng};
use simulator::{Machine, World};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::Cluster;
use crate::progress::Progress;

/// The simulated time within which a healed cluster delivers its backlog, and ends its drains and copies.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(60);
/// After this long, the outcome of a request is unknown.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A client or a workload. An error is a violation.
pub(super) type Task<'a> = LocalBoxFuture<'a, Check>;

pub(super) struct Clients {
    pub(super) world: World,
    pub(super) machines: Vec<Machine>,
    pub(super) progress: Progress,
    before_fault: Arc<Notify>,
    stop: CancellationToken,
}

impl Clients {
    pub(super) fn new(cluster: &Cluster) -> Self {
        Self {
            world: cluster.world.clone(),
            machines: cluster.machines.clone(),
            progress: Progress::new(&cluster.world),
            before_fault: cluster.before_fault.clone(),
            stop: CancellationToken::new(),
        }
    }

    /// Returns two different nodes. With clients on both, a workload continues when one node fails.
    pub(super) fn two_nodes(&self) -> [usize; 2] {
        let mut nodes: Vec<_> = (0..self.machines.len()).collect();
        self.world.rng().shuffle(&mut nodes);
        [nodes[0], nodes[1]]
    }

    /// Sleeps for a random time, or until just before a fault, which then strikes the caller's next request.
    pub(super) async fn pause(&self, rng: &mut Rng, milliseconds: Range<u64>) {
        let duration = Duration::from_millis(rng.range(milliseconds));
        let _ = timeout(duration, self.before_fault.notified()).await;
    }

    pub(super) fn stop_producers(&self) {
        self.stop.cancel();
    }

    pub(super) fn are_producing(&self) -> bool {
        !self.stop.is_cancelled()
    }

    pub(super) async fn until_producers_stop(&self) {
        self.stop.cancelled().await;
    }

    /// Polls `probe` until it succeeds, for at most [`RECOVERY_LIMIT`].
    pub(super) async fn until<T>(
        &self,
        condition: &str,
        probe: impl AsyncFn() -> Result<T, String>,
    ) -> Result<T, String> {
        let deadline = self.world.now() + RECOVERY_LIMIT;
        loop {
            match probe().await {
                Ok(value) => return Ok(value),
                Err(state) if self.world.now() > deadline => {
                    return Err(format!("waited {RECOVERY_LIMIT:?} until {condition}: {state}"));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Runs the tasks until all have ended, or one has failed.
pub(super) async fn all(tasks: Vec<Task<'_>>) -> Check {
    FuturesUnordered::from_iter(tasks).try_collect().await
}

/// Runs `main` beside endless tasks, until it ends or one of them fails.
pub(super) async fn beside(endless: Vec<Task<'_>>, main: impl Future<Output = Check>) -> Check {
    let endless = all(endless);
    tokio::select! {
        biased;
        failure = endless => failure,
        outcome = main => outcome,
    }
}

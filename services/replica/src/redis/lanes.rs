//! Serves many connections in one task.
//!
//! A command takes a few microseconds, which is less than waking another thread for it. The lanes
//! use half of the threads, and leave the others to the driver, replication and HTTP.

use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _};
use runtime::Spawn as _;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::TaskTracker;

/// The number of new connections that wait for a lane to start them.
const QUEUE_MAX: usize = 64;

/// The tasks end when this value is dropped and their connections have closed.
pub(super) struct Lanes {
    senders: Vec<mpsc::Sender<BoxFuture<'static, ()>>>,
    next: AtomicUsize,
}

impl Lanes {
    pub(super) fn start(tasks: &TaskTracker) -> Self {
        let start = |_| {
            let (sender, connections) = mpsc::channel::<BoxFuture<'static, ()>>(QUEUE_MAX);
            let serving =
                ReceiverStream::new(connections).for_each_concurrent(None, |connection| connection);
            // In an essential task, the panic of a command's blocking work would stop the node.
            tasks.spawn_for_request("redis_lane", serving);
            sender
        };
        let threads = tokio::runtime::Handle::current().metrics().num_workers();
        Self {
            senders: (0..threads.div_ceil(2)).map(start).collect(),
            next: AtomicUsize::default(),
        }
    }

    /// Runs `connection` in a lane. Dropping the returned future cancels it.
    pub(super) fn run(&self, connection: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let lane = self.senders[self.next.fetch_add(1, Relaxed) % self.senders.len()].clone();
        let (mut running, ended) = oneshot::channel::<()>();
        let guarded = async move {
            tokio::select! {
                biased;
                // A panic must not close the other connections of the lane.
                _ = AssertUnwindSafe(connection).catch_unwind() => (),
                () = running.closed() => (),
            }
        };
        Box::pin(async move {
            let _ = lane.send(Box::pin(guarded)).await;
            let _ = ended.await;
        })
    }
}

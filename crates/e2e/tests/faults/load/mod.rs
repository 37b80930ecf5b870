//! The coordinator workload: clients that keep working through faults and record their history.

mod coverage;
pub(crate) mod endpoint;
mod etcd;
mod etcd_kv;
mod grpc_stream;
pub(crate) mod grpc_watch;
pub(crate) mod http;
mod keepalive;
pub(crate) mod leases;
pub(crate) mod locks;
mod native;
mod observers;
mod readers;
mod registers;
mod streams;
mod wait_queues;
pub(crate) mod watchers;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use sim::Rng;
use sim::watch::Watched;
use testkit::{TIMEOUT, eventually};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::record::{Completion, Recorder};
use coverage::GrpcCoverage;
use endpoint::Endpoint;
use etcd::Transport;

/// Clients of registers and transactions.
const WRITERS: u64 = 8;
/// Clients of locks and elections. Their process numbers follow those of the writers.
const LOCKERS: u64 = 4;
/// Clients that make serializable reads.
const READERS: u64 = 2;
/// Clients of leases, by their transport.
const LEASE_CLIENTS: [Transport; 2] = [Transport::Json, Transport::Grpc];
const FIRST_LEASE_CLIENT: u64 = WRITERS + LOCKERS + READERS;
/// The prefixes watched over `/v1`. Every run ends with a write under all of them.
const WATCHED: [&str; 2] = ["r/", ""];
/// The prefixes watched over `/v3`.
const STREAMED: [&str; 2] = ["", "r/"];
/// The prefixes watched over gRPC. The second changes rarely, so it relies on progress responses.
const GRPC_WATCHED: [&str; 2] = ["", locks::FENCE];

/// Waits between two requests of a client. The argument is the pause at the full rate.
pub(crate) type Pace =
    Box<dyn Fn(Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// The request rate of a run's clients.
#[derive(Clone, Copy)]
pub(crate) enum Intensity {
    Full,
    /// A small fraction of the full rate, so that several clusters can share a small machine.
    Light,
}

impl Intensity {
    /// Scales the pause between two requests of one client.
    pub(crate) fn pause(self, full: Duration) -> Duration {
        match self {
            Self::Full => full,
            Self::Light => 10 * full,
        }
    }

    pub(crate) fn pace(self) -> Pace {
        Box::new(move |full| Box::pin(sleep(self.pause(full))))
    }
}

/// All clients of a run. Dropping it cancels them.
pub(crate) struct Load {
    workers: JoinSet<()>,
    watchers: JoinSet<Watched>,
    shared: Arc<Shared>,
    goal: watch::Sender<Option<u64>>,
}

/// State shared by all clients.
pub(crate) struct Shared {
    endpoints: Vec<Endpoint>,
    recorder: Arc<Recorder>,
    pace: Pace,
    stop: AtomicBool,
    /// The number of acknowledged writes.
    done: AtomicU64,
    /// The number of invoked register operations.
    invoked: AtomicU64,
    coverage: GrpcCoverage,
}

impl Load {
    pub(crate) fn start(
        endpoints: Vec<Endpoint>,
        recorder: Arc<Recorder>,
        pace: Pace,
        rng: &mut Rng,
    ) -> Self {
        let shared = Arc::new(Shared {
            endpoints,
            recorder,
            pace,
            stop: AtomicBool::new(false),
            done: AtomicU64::new(0),
            invoked: AtomicU64::new(0),
            coverage: GrpcCoverage::new(),
        });
        let goal = watch::Sender::new(None);
        let mut workers = JoinSet::new();
        for process in 0..WRITERS {
            workers.spawn(registers::Writer::new(process, Arc::clone(&shared), rng.fork()).run());
        }
        for process in WRITERS..WRITERS + LOCKERS {
            workers.spawn(locks::Locker::new(process, Arc::clone(&shared), rng.fork()).run());
        }
        for process in WRITERS + LOCKERS..WRITERS + LOCKERS + READERS {
            workers.spawn(readers::Reader::new(process, Arc::clone(&shared), rng.fork()).run());
        }
        for (process, transport) in (FIRST_LEASE_CLIENT..).zip(LEASE_CLIENTS) {
            let client =
                leases::LeaseClient::new(process, transport, Arc::clone(&shared), rng.fork());
            workers.spawn(client.run());
        }
        for queue in wait_queues::WAIT_QUEUES.iter().filter(|queue| queue.is_election()) {
            let observer = observers::Observer::new(queue.name, Arc::clone(&shared), rng.fork());
            workers.spawn(observer.run());
        }
        Self { workers, watchers: JoinSet::new(), shared, goal }
    }

    /// Starts the watches. They begin at the first revision, so the store must not be compacted.
    pub(crate) fn start_watches(&mut self) {
        let Self { watchers, shared, goal, .. } = self;
        let endpoints_from = |number: usize| {
            let mut endpoints = shared.endpoints.clone();
            let count = endpoints.len();
            endpoints.rotate_left(number % count);
            endpoints
        };
        for (number, prefix) in WATCHED.into_iter().enumerate() {
            let name = format!("watcher {number} of {prefix:?}");
            watchers.spawn(watchers::follow(
                name,
                endpoints_from(number),
                prefix,
                goal.subscribe(),
            ));
        }
        for (number, prefix) in STREAMED.into_iter().enumerate() {
            let name = format!("stream {number} of {prefix:?}");
            let endpoints = endpoints_from(number + 2);
            watchers.spawn(streams::follow(name, endpoints, prefix, goal.subscribe()));
        }
        for prefix in GRPC_WATCHED {
            let name = format!("gRPC watch of {prefix:?}");
            watchers.spawn(grpc_watch::follow(name, Arc::clone(shared), prefix, goal.subscribe()));
        }
    }

    /// Waits for `more` further acknowledged writes.
    pub(crate) async fn progress(&self, more: u64) {
        let goal = self.shared.done.load(Ordering::Relaxed) + more;
        let reached = || {
            let reached = goal <= self.shared.done.load(Ordering::Relaxed);
            async move { reached }
        };
        eventually("writes are acknowledged", reached).await;
    }

    /// Waits until every kind of gRPC call has succeeded once.
    pub(crate) async fn await_grpc_coverage(&self) {
        eventually("the gRPC clients succeed", || async { self.shared.coverage.check() }).await;
    }

    /// Stops the clients and waits for their current operations.
    pub(crate) async fn stop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(ended) = self.workers.join_next().await {
            ended.expect("a client does not panic");
        }
    }

    /// Starts a watch that is a whole run behind when it requests progress.
    pub(crate) fn start_late_watch(&mut self) {
        let name = "late gRPC watch".to_owned();
        let shared = Arc::clone(&self.shared);
        self.watchers.spawn(grpc_watch::follow(name, shared, "", self.goal.subscribe()));
    }

    /// Waits until every watcher has reached the revision `through`, and returns their events.
    pub(crate) async fn watched(mut self, through: u64) -> Vec<Watched> {
        self.goal.send_replace(Some(through));
        let mut all = Vec::new();
        let deadline = Instant::now() + TIMEOUT;
        while let Some(watched) = timeout_at(deadline, self.watchers.join_next())
            .await
            .expect("the watchers reach the final revision")
        {
            all.push(watched.expect("a watcher does not panic"));
        }
        all
    }
}

impl Shared {
    async fn think(&self, full: Duration) {
        (self.pace)(full).await;
    }

    fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn count_invocation(&self) -> u64 {
        self.invoked.fetch_add(1, Ordering::Relaxed)
    }

    fn invoked(&self) -> u64 {
        self.invoked.load(Ordering::Relaxed)
    }

    fn done(&self) {
        self.done.fetch_add(1, Ordering::Relaxed);
    }

    fn any_endpoint(&self, rng: &mut Rng) -> &Endpoint {
        rng.pick(&self.endpoints).expect("there are members")
    }
}

//! Background jobs and the detection of stalled ones.
//!
//! Each job has its own task and its own schedule, so it cannot delay another job. It wraps every
//! pass in [`Job::run`]. A job is *stalled* if its passes have hung or failed for [`STALL_TIMEOUT`]
//! without progress. A job that sleeps after a successful pass is healthy. A panic stops the node.
//!
//! The health check `jobs` and the metrics evaluate this when they are read, so they do not depend
//! on the stalled task. The check is a notice: the cause usually affects all nodes alike.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use mutex::Mutex;
use runtime::Spawn as _;
use telemetry::metrics::{Counter, Family, Registry};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::context::Context;
use crate::health::Health;

/// Time without progress after which a job is stalled. It exceeds the duration of a failover.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of stalled jobs that the health check describes.
const MAX_DESCRIBED: usize = 5;

#[derive(Debug, Default)]
struct JobTable {
    /// The jobs by name. A name stays when its last job has ended, so that its gauge returns to 0.
    jobs: Mutex<BTreeMap<&'static str, Vec<Weak<Mutex<JobState>>>>>,
    /// Work that detects its own stalls. Weak, because a probe may own the service, which owns
    /// this table.
    probes: Mutex<BTreeMap<&'static str, Weak<StallProbe>>>,
}

/// Returns a description of each stalled job. It must not block.
type StallProbe = dyn Fn() -> Vec<String> + Send + Sync;

/// The background jobs of a service. Clones share them.
#[derive(Clone, Debug)]
pub struct Jobs {
    table: Arc<JobTable>,
    runs: Family<Counter>,
    failures: Family<Counter>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// The handle through which a job reports its passes. The job ends with the last clone.
#[derive(Clone, Debug)]
pub struct Job {
    state: Arc<Mutex<JobState>>,
    runs: Counter,
    failures: Counter,
}

#[derive(Debug)]
struct JobState {
    title: String,
    /// The start of the unfinished work, or its last progress. `None` after a successful pass.
    pending_since: Option<Instant>,
    last_error: Option<String>,
}

impl Jobs {
    /// Registers the health check and the metrics. Call it once per service.
    #[must_use]
    pub fn new<C>(context: &Context<C>) -> Self {
        Self::with(&context.health, &context.metrics, context.tasks.clone(), context.stop.clone())
    }

    fn with(
        health: &Health,
        metrics: &Registry,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        // Prometheus reserves the label `job` for the scrape target.
        let runs = metrics.counters(
            "background_job_runs",
            "Finished passes of background jobs, including failed ones.",
            &["name"],
        );
        let failures = metrics.counters(
            "background_job_failures",
            "Failed passes of background jobs.",
            &["name"],
        );
        let stalled = metrics.gauges(
            "background_jobs_stalled",
            "Background jobs that have hung or failed for 30 s without progress.",
            &["name"],
        );
        let table = Arc::<JobTable>::default();
        let checked = Arc::clone(&table);
        let measured = Arc::clone(&table);
        health.notice("jobs", move || check(&checked));
        metrics.before_encoding(move || {
            for (name, reasons) in stalls(&measured) {
                stalled.with(&[name]).set_count(reasons.len() as u64);
            }
        });
        Self { table, runs, failures, tasks, stop }
    }

    /// Runs the loop of the job `name` in an essential task. The loop is dropped when the service stops.
    pub fn spawn<F>(&self, name: &'static str, job_loop: impl FnOnce(Job) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let job = self.register(name);
        let running = job_loop(job.clone()).boxed();
        self.tasks.spawn_until(name, self.stop.clone(), async move {
            running.await;
            drop(job);
        });
    }

    /// Registers a job that has a task or thread already.
    #[must_use]
    pub fn register(&self, name: &'static str) -> Job {
        self.insert(name, name.to_owned())
    }

    /// Registers one of many jobs with the same name, such as one per queue. Only the health check
    /// shows `object`, so the number of metric series is bounded.
    #[must_use]
    pub fn register_for(&self, name: &'static str, object: impl Display) -> Job {
        self.insert(name, format!("{name} of {object}"))
    }

    /// Reports the stalls that `probe` describes as jobs named `name`, until the service stops.
    pub(crate) fn watch(
        &self,
        name: &'static str,
        probe: impl Fn() -> Vec<String> + Send + Sync + 'static,
    ) {
        let probe: Arc<StallProbe> = Arc::new(probe);
        self.table.probes.lock().insert(name, Arc::downgrade(&probe));
        let stop = self.stop.clone();
        self.tasks.spawn_essential("stall_probe", async move {
            stop.cancelled().await;
            drop(probe);
        });
    }

    fn insert(&self, name: &'static str, title: String) -> Job {
        let state = JobState { title, pending_since: None, last_error: None };
        let state = Arc::new(Mutex::new(state));
        let runs = self.runs.with(&[name]);
        let failures = self.failures.with(&[name]);
        let mut table = self.table.jobs.lock();
        let jobs = table.entry(name).or_default();
        if jobs.len() == jobs.capacity() {
            jobs.retain(|job| job.strong_count() > 0);
        }
        jobs.push(Arc::downgrade(&state));
        Job { state, runs, failures }
    }
}

impl Job {
    /// Runs one pass and returns its result. A pass that finds nothing to do must succeed.
    pub async fn run<T, E: Display>(
        &self,
        pass: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.start();
        let result = pass.await;
        self.finish(&result);
        result
    }

    /// Starts a pass that is not a single future.
    pub fn start(&self) {
        self.state.lock().pending_since.get_or_insert_with(Instant::now);
    }

    /// Reports that a long pass has advanced, which restarts the stall timeout.
    pub fn progress(&self) {
        if let Some(since) = &mut self.state.lock().pending_since {
            *since = Instant::now();
        }
    }

    /// Ends the pass that [`start`](Self::start) started.
    pub fn finish<T, E: Display>(&self, result: &Result<T, E>) {
        self.runs.inc();
        let mut state = self.state.lock();
        state.last_error = result.as_ref().err().map(ToString::to_string);
        if result.is_ok() {
            state.pending_since = None;
        } else {
            self.failures.inc();
        }
    }
}

impl JobState {
    /// Describes the stall, if the job is stalled.
    fn stall(&self) -> Option<String> {
        let title = &self.title;
        let pending = self.pending_since?.elapsed();
        let cause = self.last_error.as_deref().unwrap_or("its current pass has not finished");
        (pending >= STALL_TIMEOUT)
            .then(|| format!("{title} has been stalled for {} s: {cause}", pending.as_secs()))
    }
}

/// Returns every name with the descriptions of its stalled jobs.
fn stalls(table: &JobTable) -> Vec<(&'static str, Vec<String>)> {
    let stall = |job: &Weak<Mutex<JobState>>| job.upgrade().and_then(|state| state.lock().stall());
    let mut stalls: Vec<_> = table
        .jobs
        .lock()
        .iter()
        .map(|(name, jobs)| (*name, jobs.iter().filter_map(stall).collect()))
        .collect();
    let probes = table.probes.lock().clone();
    for (name, probe) in probes {
        stalls.push((name, probe.upgrade().map(|probe| probe()).unwrap_or_default()));
    }
    stalls
}

fn check(table: &JobTable) -> Result<(), String> {
    let mut reasons: Vec<_> = stalls(table).into_iter().flat_map(|(_, reasons)| reasons).collect();
    if reasons.len() > MAX_DESCRIBED {
        let more = reasons.split_off(MAX_DESCRIBED).len();
        reasons.push(format!("and {more} more"));
    }
    if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
}

#[cfg(test)]
mod tests {
    use telemetry::metrics::Format;
    use tokio::time::sleep;

    use super::*;

    const OK: Result<(), &str> = Ok(());

    fn jobs() -> (Jobs, Health, Registry) {
        let health = Health::default();
        let metrics = Registry::default();
        let jobs = Jobs::with(&health, &metrics, TaskTracker::new(), CancellationToken::new());
        (jobs, health, metrics)
    }

    fn notice(health: &Health) -> Option<String> {
        assert!(health.is_ready());
        health.findings().remove(0).failure
    }

    fn stalled(metrics: &Registry, name: &str) -> Option<f64> {
        let series = format!("background_jobs_stalled{{name=\"{name}\"}} ");
        let text = metrics.encode(Format::for_accept(""));
        text.lines().find_map(|line| line.split_once(&series)?.1.parse().ok())
    }

    #[tokio::test(start_paused = true)]
    async fn hung_job_is_reported_and_does_not_delay_shutdown() {
        let (jobs, health, metrics) = jobs();
        jobs.spawn("hung", |job| async move {
            job.run(std::future::pending::<Result<(), String>>()).await.unwrap();
        });
        let idle = jobs.register("idle");
        idle.run(async { OK }).await.unwrap();
        sleep(STALL_TIMEOUT * 2).await;
        let counts = ["hung", "idle"].map(|name| stalled(&metrics, name));
        assert_eq!(counts, [Some(1.0), Some(0.0)]);
        assert!(notice(&health).unwrap().contains("hung has been stalled for 60 s"));
        jobs.stop.cancel();
        jobs.tasks.close();
        jobs.tasks.wait().await;
        assert_eq!((notice(&health), stalled(&metrics, "hung")), (None, Some(0.0)));
    }

    #[tokio::test]
    async fn panic_of_job_fails_node_and_names_job() {
        let (jobs, ..) = jobs();
        let owner = runtime::Owner::new(jobs.tasks.clone(), jobs.stop.clone());
        owner.scope(async { jobs.spawn("buggy", |_| async { panic!("injected") }) }).await;
        assert_eq!(owner.failed().await, "the task `buggy` panicked: injected");
    }

    #[tokio::test(start_paused = true)]
    async fn failing_job_is_stalled_until_progress_or_success() {
        let (jobs, health, _) = jobs();
        let job = jobs.register_for("expiry", "queue a");
        for _ in 0..2 {
            assert_eq!(notice(&health), None);
            job.run(async { Err::<(), _>("disk full") }).await.unwrap_err();
            sleep(STALL_TIMEOUT / 2).await;
        }
        let expected = "expiry of queue a has been stalled for 30 s: disk full";
        assert_eq!(notice(&health).as_deref(), Some(expected));
        job.progress();
        assert_eq!(notice(&health), None);
        job.run(async { OK }).await.unwrap();
        sleep(STALL_TIMEOUT).await;
        assert_eq!((notice(&health), job.runs.get(), job.failures.get()), (None, 3, 2));
    }
}

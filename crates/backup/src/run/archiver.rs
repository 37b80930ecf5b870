//! The archiver's loop, which follows the changes and schedules bases and retention.
//!
//! The archive is its only state, so a restart continues wherever a crash has left it.
//!
//! A base starts a new set. Until that set has caught up, the archiver also extends the set before it,
//! so the two overlap and the newest recoverable point keeps advancing.

#![expect(clippy::disallowed_methods, reason = "the jobs end with the archiver")]

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use archive::lag::Omissions;
use futures_util::FutureExt as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::base::BaseJob;
use super::chain::{Chain, Polled};
use super::lag_watch::LagWatch;
use super::lineage::Admission;
use super::maintenance::{Maintenance, Outcome, report_retention};
use super::metrics::Metrics;
use super::source::{ServiceError, Source, identify};
use super::takeover::TakeoverGuard;
use crate::catalog::Set;
use crate::clock;
use crate::format::layout;
use crate::repository::{Repository, separate_bad_file};
use crate::retention::{self, Mode, Pruned};
use crate::storage::{Creation, Misconfigured, is_full};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before another endpoint is tried, and between checks of a running first base.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
/// The limit of each of the two steps of a shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which the archiver looks for a set of another archiver.
const REFRESH_INTERVAL_MS: u64 = 10_000;
const MAX_MAINTENANCE_INTERVAL: Duration = Duration::from_secs(3600);
/// The longest interval after a failed run. Operators see the failure until a run succeeds.
const MAX_MAINTENANCE_RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// The longest delays between attempts to take a base, with and without a set that can be extended.
const MAX_SCHEDULED_BASE_DELAY_MS: u64 = 300_000;
const MAX_URGENT_BASE_DELAY_MS: u64 = 15_000;
/// The number of batches after which a set ends, which bounds the memory of its listing.
const MAX_BATCHES: u64 = 200_000;
/// A set also ends when its stored changes exceed this multiple of its base, which bounds a restore.
const MAX_CHANGES_PER_BASE: u64 = 4;
/// Each earlier set delays such an end by this time, so a busy service has at most 150 sets in a week.
const DELAY_PER_SET_MS: u64 = 30_000;
/// The longest interval between runs of retention while the storage is full.
const MAX_RECLAIM_INTERVAL: Duration = Duration::from_secs(30);
/// While failures continue, only the first few and then one in this many are logged.
const FAILURE_LOG_INTERVAL: usize = 30;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) changes_interval: Duration,
    pub(crate) base_interval: Duration,
    /// The uncompressed size of the changes below which their size starts no base.
    pub(crate) min_change_bytes: u64,
    pub(crate) keep: Duration,
    pub(crate) admission: Admission,
}

pub(crate) struct Archiver {
    repository: Repository,
    source: Arc<dyn Source>,
    settings: Settings,
    metrics: Metrics,
    stop: CancellationToken,
    guard: TakeoverGuard,
    /// The cluster at the endpoints is known to be one that may change the archive.
    is_admitted: bool,
    is_storage_checked: bool,
    is_storage_full: bool,
    reclaimed_ms: Option<u64>,
    /// The number of sets in the archive.
    set_count: u64,
    /// The newest set in the archive, and the time at which that was last checked.
    newest_set: Option<u64>,
    refreshed_ms: Option<u64>,
    /// The newest set, unless it cannot be continued.
    current: Option<Chain>,
    previous: Option<Chain>,
    lag_watch: LagWatch,
    /// The reason why there is no current set.
    end_reason: String,
    base: JoinSet<Result<()>>,
    /// The number of bases that were started since the archiver last needed none.
    base_attempts: u32,
    base_finished_ms: u64,
    /// The number of consecutive bases that have failed.
    base_failures: usize,
    maintenance: JoinSet<Outcome>,
    /// The steps that have failed in the last maintenance job.
    failed_steps: Vec<&'static str>,
    needs_maintenance_retry: bool,
    maintained_ms: Option<u64>,
    /// The value of `consecutive_failures` when the first endpoint lacked the next changes.
    failures_before_gap: Option<usize>,
    consecutive_failures: usize,
    consecutive_rejections: usize,
}

impl Archiver {
    pub(crate) fn new(
        repository: Repository,
        source: Arc<dyn Source>,
        settings: Settings,
        metrics: Metrics,
        stop: CancellationToken,
    ) -> Self {
        Self {
            guard: TakeoverGuard::new(repository.clone(), Arc::clone(&source)),
            repository,
            source,
            settings,
            metrics,
            stop,
            is_admitted: false,
            is_storage_checked: false,
            is_storage_full: false,
            reclaimed_ms: None,
            set_count: 0,
            newest_set: None,
            refreshed_ms: None,
            current: None,
            previous: None,
            lag_watch: LagWatch::default(),
            end_reason: String::new(),
            base: JoinSet::new(),
            base_attempts: 0,
            base_finished_ms: 0,
            base_failures: 0,
            maintenance: JoinSet::new(),
            failed_steps: Vec::new(),
            needs_maintenance_retry: false,
            maintained_ms: None,
            failures_before_gap: None,
            consecutive_failures: 0,
            consecutive_rejections: 0,
        }
    }

    /// Archives until it is stopped. Fails only if a retry cannot help.
    pub(crate) async fn run(mut self) -> Result<()> {
        let stop = self.stop.clone();
        let steps = async {
            loop {
                let started = Instant::now();
                match self.step(clock::now_ms()).await {
                    Ok(interval) => sleep_until(started + interval).await,
                    Err(error) => return error,
                }
            }
        };
        // A step can be cancelled anywhere, because it must also survive a crash there.
        if let Some(error) = stop.run_until_cancelled(steps.boxed()).await {
            return Err(error);
        }
        match timeout(SHUTDOWN_TIMEOUT, self.store_last_changes()).await {
            Ok(Ok(())) => (),
            Ok(Err(error)) => tracing::warn!(error = format!("{error:#}"), "the last poll failed"),
            Err(_elapsed) => tracing::warn!("the last poll timed out"),
        }
        if timeout(SHUTDOWN_TIMEOUT, self.base.join_next()).await.is_err() {
            tracing::warn!("an incomplete base backup stays until retention removes it");
        }
        let newest_point = self.metrics.newest_point_ms().map(clock::format_time);
        tracing::info!(newest_point, "stopped");
        Ok(())
    }

    /// Does the work that is due, and returns the interval from this step to the next.
    pub(crate) async fn step(&mut self, now_ms: u64) -> Result<Duration> {
        match Box::pin(self.try_step(now_ms)).await {
            Ok(interval) => Ok(interval),
            Err(error) => {
                if is_full(&error) {
                    self.handle_full_storage(now_ms).await;
                }
                self.handle_failure(error)
            }
        }
    }

    /// Waits until the background jobs have ended, and leaves their results to the next step.
    #[cfg(test)]
    pub(crate) async fn settle(&mut self) {
        if let Some(outcome) = self.base.join_next().await {
            self.base.spawn(async { outcome? });
        }
        if let Some(outcome) = self.maintenance.join_next().await {
            self.maintenance.spawn(async { outcome.unwrap() });
        }
        tokio::task::yield_now().await;
    }

    async fn try_step(&mut self, now_ms: u64) -> Result<Duration> {
        if !self.is_storage_checked {
            check_storage(&self.repository).await?;
            self.is_storage_checked = true;
        }
        if let Some(outcome) = self.base.try_join_next() {
            self.base_finished_ms = now_ms;
            self.refreshed_ms = None;
            self.base_failures += 1;
            outcome??;
            self.base_failures = 0;
        }
        if self.refreshed_ms.is_none() {
            self.refresh(now_ms).await?;
        }
        let is_behind = self.poll(now_ms).await?;
        if self.refreshed_ms.is_none_or(|last| now_ms.abs_diff(last) >= REFRESH_INTERVAL_MS) {
            self.refresh(now_ms).await?;
        }
        self.maintain(now_ms);
        self.start_base_if_due(now_ms);
        Ok(match self.current {
            Some(_) if is_behind => Duration::ZERO,
            // A service soon drops the pin of a new base, unless the archiver starts to follow it.
            Some(_) if !self.base.is_empty() => self.settings.changes_interval.min(RETRY_INTERVAL),
            Some(_) => self.settings.changes_interval,
            None => SHORT_INTERVAL,
        })
    }

    /// Switches to the newest set of the archive, if that has changed.
    async fn refresh(&mut self, now_ms: u64) -> Result<()> {
        let sets = self.repository.set_numbers().await?;
        if sets.last().copied() != self.newest_set {
            self.switch_to_newest(&sets, now_ms).await?;
        }
        self.set_count = sets.len() as u64;
        self.refreshed_ms = Some(now_ms);
        Ok(())
    }

    async fn switch_to_newest(&mut self, sets: &[u64], now_ms: u64) -> Result<()> {
        let mut newest_first = sets.iter().rev().copied();
        let mut newest = None;
        if let Some(set) = newest_first.next() {
            match separate_bad_file(self.resume(set, now_ms).await)? {
                Ok(chain) => {
                    tracing::info!(set, cluster = chain.manifest.history, "archiving changes");
                    newest = Some(chain);
                }
                Err(bad_file) => self.end_current(bad_file.to_string()),
            }
        }
        // After a restart, the set before the newest may not have reached the newest base yet.
        if let Some(set) = newest_first.next()
            && self.newest_set.is_none()
        {
            self.current = separate_bad_file(self.resume(set, now_ms).await)?.ok();
        }
        let history = newest.as_ref().map(|chain| &chain.manifest.history);
        self.previous =
            self.current.take().filter(|chain| Some(&chain.manifest.history) == history);
        self.current = newest;
        self.newest_set = sets.last().copied();
        Ok(())
    }

    async fn resume(&self, set: u64, now_ms: u64) -> Result<Chain> {
        let set = Set::load(&self.repository, self.repository.manifest(set).await?).await?;
        let interval_ms = clock::millis(self.settings.changes_interval);
        let chain =
            Chain::resume(&self.repository, &self.metrics, set, interval_ms, now_ms).await?;
        self.metrics.observe_point(chain.end.time_ms);
        Ok(chain)
    }

    /// Stores the next changes, and returns true if more are waiting.
    async fn poll(&mut self, now_ms: u64) -> Result<bool> {
        let failure = self.describe_failure();
        let Some(current) = &mut self.current else { return Ok(false) };
        let polled = current.poll(&*self.source, failure.clone(), now_ms).await?;
        self.metrics.observe_point(current.end.time_ms);
        self.metrics.observe_lag(current.end.lag.clone());
        self.lag_watch.observe(current.end.lag.as_ref(), &*self.source, now_ms);
        let base_ms = current.manifest.point.time_ms;
        let is_behind = match polled {
            Polled::CaughtUp => false,
            Polled::Behind => true,
            Polled::Ended(reason) => {
                self.end_current(reason);
                return Ok(false);
            }
            Polled::NeedsBase(reason) => {
                // A node that has restarted has lost its pin, but another one may have the changes.
                let first = *self.failures_before_gap.get_or_insert(self.consecutive_failures);
                if self.consecutive_failures - first + 1 < self.source.endpoint_count() {
                    return Err(ServiceError::Failed(reason).into());
                }
                self.end_current(reason);
                return Ok(false);
            }
            Polled::OtherCluster(start) => {
                self.is_admitted = false;
                let manifests = self.repository.manifests().await?;
                self.guard.admit(&start, &manifests, self.settings.admission, now_ms).await?;
                self.end_current("the endpoint is another cluster".to_owned());
                return Ok(false);
            }
        };
        self.handle_success();

        let is_needed = |previous: &Chain| is_behind || previous.end.newest_ms() < base_ms;
        self.previous = self.previous.take().filter(is_needed);
        let Some(previous) = &mut self.previous else { return Ok(is_behind) };
        previous.expire_head();
        let polled = previous.poll(&*self.source, failure, now_ms).await?;
        self.metrics.observe_point(previous.end.time_ms);
        match polled {
            Polled::Behind => return Ok(true),
            Polled::CaughtUp => (),
            Polled::Ended(_) | Polled::NeedsBase(_) | Polled::OtherCluster(_) => {
                self.previous = None
            }
        }
        Ok(is_behind)
    }

    /// Names the jobs that fail while the changes continue, or returns an empty text. It omits their
    /// errors, because the service shows the text without a token.
    fn describe_failure(&self) -> String {
        let mut steps = self.failed_steps.clone();
        // One attempt per endpoint may fail merely because a node is down.
        if self.base_failures > self.source.endpoint_count() {
            steps.push("take a base backup");
        }
        if self.is_storage_full {
            steps.push("write to the full storage");
        }
        if self.lag_watch.is_reported {
            steps.push("archive some groups, which `quartet backup list` names");
        }
        if steps.is_empty() { String::new() } else { format!("cannot {}", steps.join(" or ")) }
    }

    async fn store_last_changes(&mut self) -> Result<()> {
        while let Some(current) = &mut self.current {
            current.expire_head();
            if !self.poll(clock::now_ms()).await? {
                break;
            }
        }
        Ok(())
    }

    fn end_current(&mut self, reason: String) {
        tracing::warn!(
            reason,
            "cannot continue the changes; the archive has a gap until a new base"
        );
        self.metrics.gaps.inc();
        self.end_reason = reason;
        self.failures_before_gap = None;
        self.current = None;
        self.previous = None;
    }

    fn start_base_if_due(&mut self, now_ms: u64) {
        if !self.base.is_empty() {
            return;
        }
        let interval_ms = clock::millis(self.settings.base_interval);
        let (reason, max_delay_ms) = match &self.current {
            None => (self.end_reason.as_str(), MAX_URGENT_BASE_DELAY_MS),
            Some(_) if self.previous.is_some() => return,
            Some(current) if current.end.lag.as_ref().is_some_and(|lag| lag.needs_base) => {
                ("the last base lacked an unavailable group", MAX_SCHEDULED_BASE_DELAY_MS)
            }
            // A new base would lack the data that this set has of the lagging groups.
            Some(current) if current.end.lag.is_some() => return,
            Some(current)
                if now_ms.abs_diff(current.manifest.created_ms) >= interval_ms
                    || current.batch_count() >= MAX_BATCHES =>
            {
                ("a scheduled base was due", MAX_SCHEDULED_BASE_DELAY_MS)
            }
            Some(current) if self.has_outgrown_base(current, now_ms) => {
                ("the changes had outgrown the last base", MAX_SCHEDULED_BASE_DELAY_MS)
            }
            Some(_) => {
                self.base_attempts = 0;
                self.base_failures = 0;
                return;
            }
        };
        // Each endpoint gets one attempt before the exponential backoff starts.
        let rounds = self.base_attempts / self.source.endpoint_count() as u32;
        let delay_ms = (500 * ((1_u64 << rounds.min(16)) - 1)).min(max_delay_ms);
        if now_ms.abs_diff(self.base_finished_ms) < delay_ms {
            return;
        }
        let job = BaseJob {
            repository: self.repository.clone(),
            source: Arc::clone(&self.source),
            metrics: self.metrics.clone(),
            admission: self.settings.admission,
            guard: self.guard.clone(),
            interval_ms: clock::millis(self.settings.changes_interval),
            reason: reason.to_owned(),
            omissions: self.omissions(),
            newest_set: self.newest_set,
            now_ms,
            stop: self.stop.clone(),
        };
        self.base_attempts = self.base_attempts.saturating_add(1);
        self.base.spawn(job.run().boxed());
    }

    fn omissions(&self) -> Omissions {
        match &self.current {
            Some(current) if current.end.has_omitted_group() => Omissions::AsAt(current.cursor()),
            None if self.base_failures > 0 => Omissions::Any,
            Some(_) | None => Omissions::None,
        }
    }

    fn has_outgrown_base(&self, chain: &Chain, now_ms: u64) -> bool {
        let min_age_ms = self.set_count.saturating_sub(1) * DELAY_PER_SET_MS;
        chain.totals.body_bytes >= self.settings.min_change_bytes
            && chain.totals.stored_bytes / MAX_CHANGES_PER_BASE >= chain.base_bytes
            && now_ms.abs_diff(chain.manifest.created_ms) >= min_age_ms
    }

    /// Handles the result of the last maintenance job, and starts the next one if it is due.
    fn maintain(&mut self, now_ms: u64) {
        if !self.is_admitted {
            return;
        }
        let Some(set) = self.current.as_ref().map(|current| current.manifest.set) else { return };
        if let Some(Ok(outcome)) = self.maintenance.try_join_next() {
            self.failed_steps = outcome.failed_steps;
            self.needs_maintenance_retry = outcome.needs_retry;
            if let Some(defect) = outcome.defect.filter(|defect| defect.set == set) {
                self.end_current(defect.bad_file.to_string());
                return;
            }
        }
        let max_interval = if self.needs_maintenance_retry {
            MAX_MAINTENANCE_RETRY_INTERVAL
        } else {
            MAX_MAINTENANCE_INTERVAL
        };
        let Settings { base_interval, keep, .. } = self.settings;
        let interval_ms = clock::millis(base_interval.min(keep).min(max_interval));
        let is_due = self.maintained_ms.is_none_or(|last| now_ms.abs_diff(last) >= interval_ms);
        if is_due && self.previous.is_none() && self.maintenance.is_empty() {
            self.maintained_ms = Some(now_ms);
            let job = Maintenance {
                repository: self.repository.clone(),
                metrics: self.metrics.clone(),
                set,
                keep,
                now_ms,
            };
            self.maintenance.spawn(job.run().boxed());
        }
    }

    /// Applies retention, which otherwise runs only after a successful write.
    async fn handle_full_storage(&mut self, now_ms: u64) {
        self.is_storage_full = true;
        let interval_ms = clock::millis(self.settings.keep.min(MAX_RECLAIM_INTERVAL));
        if self.reclaimed_ms.is_none_or(|last| now_ms.abs_diff(last) >= interval_ms) {
            self.reclaimed_ms = Some(now_ms);
            let pruned = Box::pin(self.reclaim(now_ms)).await;
            report_retention(&pruned, &self.metrics);
        }
    }

    async fn reclaim(&mut self, now_ms: u64) -> Result<Pruned> {
        // The archiver of a restored copy must not apply its `--keep` to the archive of the original.
        if !self.is_admitted {
            let start = identify(&*self.source).await;
            let start = start.inspect_err(|_| self.source.fail_over())?;
            let manifests = self.repository.manifests().await?;
            self.guard.admit(&start, &manifests, self.settings.admission, now_ms).await?;
            self.is_admitted = true;
        }
        retention::prune(&self.repository, self.settings.keep, now_ms, Mode::Reclaim).await
    }

    fn handle_success(&mut self) {
        if self.consecutive_failures > 0 {
            tracing::info!(failures = self.consecutive_failures, "archiving has resumed");
        }
        self.consecutive_failures = 0;
        self.consecutive_rejections = 0;
        self.failures_before_gap = None;
        self.is_storage_full = false;
        self.is_admitted = true;
        self.guard.reset();
        // The operator has admitted one cluster, not every one that appears at the endpoint later.
        self.settings.admission = Admission::Related;
    }

    /// Returns the delay before a retry, or the error if no endpoint and no retry can help.
    fn handle_failure(&mut self, error: anyhow::Error) -> Result<Duration> {
        let service_error = error.downcast_ref::<ServiceError>();
        self.consecutive_rejections = match service_error {
            Some(ServiceError::Rejected(_)) => self.consecutive_rejections + 1,
            _ => 0,
        };
        let endpoints = self.source.endpoint_count();
        let is_misconfigured = !self.is_storage_checked && error.is::<Misconfigured>();
        if is_misconfigured || self.consecutive_rejections >= endpoints {
            return Err(error);
        }
        if service_error.is_some() {
            self.metrics.service_failures.inc();
            self.source.fail_over();
        } else {
            self.metrics.storage_failures.inc();
        }
        self.consecutive_failures += 1;
        let failures = self.consecutive_failures;
        if failures <= endpoints || failures.is_multiple_of(FAILURE_LOG_INTERVAL) {
            tracing::warn!(error = format!("{error:#}"), failures, "archiving failed; retrying");
        }
        let has_untried_endpoint = service_error.is_some() && !failures.is_multiple_of(endpoints);
        Ok(if has_untried_endpoint { SHORT_INTERVAL } else { RETRY_INTERVAL })
    }
}

/// Marks the location as an archive, and checks that the storage honors conditional writes.
async fn check_storage(repository: &Repository) -> Result<()> {
    const TEXT: &str = "This is an archive of `quartet backup`. Do not change its files.\n";
    for _ in 0..2 {
        if repository.storage().create(layout::MARKER, TEXT.into()).await?
            == Creation::AlreadyExists
        {
            return Ok(());
        }
    }
    Err(Misconfigured(format!(
        "{repository} ignores conditional writes (If-None-Match), so a retried write could corrupt \
         the archive; upgrade the server, or use another storage"
    ))
    .into())
}

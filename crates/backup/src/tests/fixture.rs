//! An archiver between the model of a service and a storage in memory, with a manual clock.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use archive::{BaseItem, Change, Replay, Target};
use telemetry::metrics::Registry;
use tokio_util::sync::CancellationToken;

use super::model_service::{Entry, ModelService};
use crate::catalog::{Catalog, Depth, Set};
use crate::clock;
use crate::commands::list::Listing;
use crate::progress::Progress;
use crate::repository::Repository;
use crate::restore::feed::Feed;
use crate::restore::selection::Selection;
use crate::run::archiver::{Archiver, Settings};
use crate::run::lineage::Admission;
use crate::run::metrics::Metrics;
use crate::storage::memory::Memory;

pub(super) const DAY: Duration = Duration::from_secs(86_400);

pub(super) struct Fixture {
    pub(super) service: Arc<ModelService>,
    pub(super) storage: Arc<Memory>,
    pub(super) repository: Repository,
    pub(super) settings: Settings,
    pub(super) metrics: Metrics,
    pub(super) archiver: Archiver,
}

impl Fixture {
    pub(super) fn new(base_interval: Duration, keep: Duration) -> Self {
        let service = Arc::new(ModelService::default());
        let mut state = service.state();
        state.service = "replica".to_owned();
        state.history = "a".to_owned();
        state.endpoint = "http://original".to_owned();
        // Leases expire by the real clock, which this one therefore stays behind.
        state.now_ms = clock::now_ms() - 30 * clock::millis(DAY);
        drop(state);
        let storage = Arc::new(Memory::default());
        let repository = Repository::new(storage.clone());
        let settings = Settings {
            changes_interval: Duration::from_secs(1),
            base_interval,
            min_change_bytes: u64::MAX,
            keep,
            admission: Admission::Related,
        };
        let metrics = Metrics::register(&Registry::default());
        let stop = CancellationToken::new();
        let archiver =
            Archiver::new(repository.clone(), service.clone(), settings, metrics.clone(), stop);
        Self { service, storage, repository, settings, metrics, archiver }
    }

    /// Returns an archiver that has a base of 5 entries and follows the changes.
    pub(super) async fn running() -> Self {
        let mut fixture = Self::new(DAY, 7 * DAY);
        for _ in 0..5 {
            fixture.write("initial");
        }
        fixture.steps(2).await;
        fixture
    }

    pub(super) fn another_archiver(&self) -> Archiver {
        let Self { repository, service, settings, metrics, .. } = self;
        let stop = CancellationToken::new();
        Archiver::new(repository.clone(), service.clone(), *settings, metrics.clone(), stop)
    }

    /// Replaces the archiver without a shutdown, as a crash does.
    pub(super) fn restart(&mut self) {
        self.archiver = self.another_archiver();
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.service.state().now_ms
    }

    pub(super) fn pass(&self, duration: Duration) {
        self.service.state().now_ms += clock::millis(duration);
    }

    /// Writes an entry, and returns its time.
    pub(super) fn write(&self, text: &str) -> u64 {
        self.service.state().write(text);
        self.now_ms()
    }

    /// Lets a second pass, and runs one step with the jobs that it starts.
    pub(super) async fn try_step(&mut self) -> Result<()> {
        self.pass(Duration::from_secs(1));
        let now_ms = self.now_ms();
        self.archiver.step(now_ms).await?;
        self.archiver.settle().await;
        Ok(())
    }

    pub(super) async fn steps(&mut self, count: usize) {
        for _ in 0..count {
            self.try_step().await.unwrap();
        }
    }

    /// Archives one batch for each text.
    pub(super) async fn archive(&mut self, texts: &[&str]) {
        for text in texts {
            self.write(text);
            self.steps(1).await;
        }
    }

    /// Lets the base interval pass, and archives until the new set has caught up.
    pub(super) async fn next_set(&mut self) {
        self.pass(self.settings.base_interval);
        self.steps(3).await;
    }

    pub(super) async fn catalog(&self) -> Catalog {
        Catalog::load(&self.repository, Depth::Complete).await.unwrap()
    }

    pub(super) async fn listing(&self) -> Listing {
        Listing::of(&self.catalog().await)
    }

    pub(super) async fn restore(&self, target: Target) -> Result<Vec<Entry>> {
        self.restore_selected(&Selection::of(target)).await
    }

    pub(super) async fn restore_selected(&self, selection: &Selection) -> Result<Vec<Entry>> {
        let mut selection = selection.clone();
        let catalog = selection.resolve(&self.repository, Depth::Summary).await?;
        self.restore_set(selection.choose(&catalog)?, &selection.until).await
    }

    pub(super) async fn restore_set(&self, set: &Set, target: &Target) -> Result<Vec<Entry>> {
        let mut input = Vec::new();
        let progress = &mut Progress::new("restoring", 0);
        let feed = Feed { repository: &self.repository, set, output: &mut input, progress };
        if let Err(error) = feed.write_all(target, None).await {
            assert!(replay(&input, &Target::Latest).is_err(), "a service would accept the input");
            return Err(error);
        }
        Ok(replay(&input, target).expect("the service accepts every complete input"))
    }

    /// Returns the text of the error with which a restore fails.
    pub(super) async fn restore_error(&self, target: Target) -> String {
        format!("{:#}", self.restore(target).await.unwrap_err())
    }

    pub(super) fn entries_until(&self, time_ms: u64) -> Vec<Entry> {
        let mut entries = self.service.state().entries.clone();
        entries.retain(|entry| entry.time_ms <= time_ms);
        entries
    }

    /// Restores the ends of every listed range and the times around each entry in it.
    pub(super) async fn assert_ranges_are_recoverable(&self) {
        let catalog = self.catalog().await;
        assert_eq!(catalog.defects().next(), None);
        let entries = self.entries_until(u64::MAX);
        for range in catalog.ranges() {
            let times = range.start.time_ms..=range.end.time_ms;
            let around = entries.iter().flat_map(|entry| [entry.time_ms - 1, entry.time_ms]);
            let inside = around.filter(|time_ms| times.contains(time_ms));
            for time_ms in inside.chain([*times.start(), *times.end()]) {
                let target = Target::Time(time_ms);
                let set = Selection::of(target.clone()).choose(&catalog).unwrap();
                assert_eq!(
                    self.restore_set(set, &target).await.unwrap(),
                    self.entries_until(time_ms)
                );
            }
        }
    }
}

/// Restores as a service does, and checks that the entries are consecutive.
fn replay(input: &[u8], target: &Target) -> Result<Vec<Entry>> {
    let mut replay = Replay::open(input, "replica", target.clone())?;
    let mut entries: Vec<Entry> = Vec::new();
    while let Some(item) = replay.next_base()? {
        if let BaseItem::Data(data) = item {
            entries.push(archive::read(&mut &data[..])?);
        }
    }
    let base_entries = entries.len();
    while let Some(change) = replay.next_change()? {
        if let Change::Data(data) = change {
            entries.push(archive::read(&mut &data[..])?);
        }
    }
    assert!(entries.iter().map(|entry| entry.position).eq(1..=entries.len()));
    if let Some(position) = target.position() {
        let position = position.parse()?;
        assert!((base_entries..=entries.len()).contains(&position));
        entries.truncate(position);
    }
    entries.retain(|entry| !target.excludes_time(entry.time_ms));
    Ok(entries)
}

//! Availability statistics of each upstream, as this gateway observes them: uptime ratio, MTBF,
//! MTTR and recent outages.
//!
//! An upstream is available while at least one endpoint is healthy, not ejected, and has a closed
//! or recovering circuit breaker. The state is sampled every second. Time during which this gateway
//! was not running is not counted.
//!
//! - MTBF, mean time between failures: uptime divided by the number of outages.
//! - MTTR, mean time to repair: downtime divided by the number of outages.
//! - Availability: MTBF / (MTBF + MTTR), which equals uptime divided by the observed time.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::gateway::{AvailabilityView, OutageView};
use chassis::clock::Clock;
use mutex::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::gateway::Gateway;
use crate::routing::table::route_of_upstream;
use crate::state_file::store;
use crate::timestamp::rfc3339;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between two samples is not counted if they are further apart than this.
const MAX_GAP_MS: u64 = 5_000;
/// Interval between writes of the records while no state changes.
const SAVE_INTERVAL_MS: u64 = 60_000;
/// Number of recent outages that are kept per service.
const MAX_OUTAGES: usize = 100;
/// Maximum number of records. Beyond it, those with the longest ongoing outage are removed.
const MAX_RECORDS: usize = 1_000;

/// The statistics of one service, as stored in `availability.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    up_ms: u64,
    down_ms: u64,
    /// Total number of outages, including those no longer in `last`.
    outages: u64,
    last: VecDeque<Outage>,
    seen_ms: u64,
}

/// The start and end of an outage, in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Outage {
    from_ms: u64,
    until_ms: Option<u64>,
}

impl Record {
    fn is_down(&self) -> bool {
        self.last.back().is_some_and(|outage| outage.until_ms.is_none())
    }

    fn last_available_ms(&self) -> u64 {
        let ongoing = self.last.back().filter(|outage| outage.until_ms.is_none());
        ongoing.map_or(self.seen_ms, |outage| outage.from_ms)
    }

    /// Adds a sample. Returns true if the state changed.
    fn sample(&mut self, is_up: bool, now_ms: u64) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.seen_ms);
        let was_down = self.is_down();
        if elapsed_ms <= MAX_GAP_MS {
            *(if was_down { &mut self.down_ms } else { &mut self.up_ms }) += elapsed_ms;
        }
        self.seen_ms = now_ms;
        if is_up != was_down {
            return false;
        }
        if is_up {
            if let Some(outage) = self.last.back_mut() {
                outage.until_ms = Some(now_ms);
            }
        } else {
            self.outages += 1;
            self.last.push_back(Outage { from_ms: now_ms, until_ms: None });
            if self.last.len() > MAX_OUTAGES {
                self.last.pop_front();
            }
        }
        true
    }

    fn view(&self, service: &str) -> AvailabilityView {
        let seconds = |ms: u64| ms as f64 / 1000.0;
        let per_outage = |ms: u64| (self.outages > 0).then(|| seconds(ms) / self.outages as f64);
        let observed_ms = self.up_ms + self.down_ms;

        let outage = |outage: &Outage| OutageView {
            from: rfc3339(outage.from_ms),
            until: outage.until_ms.map(rfc3339),
        };
        AvailabilityView {
            service: service.to_owned(),
            available: !self.is_down(),
            availability: (observed_ms > 0).then(|| self.up_ms as f64 / observed_ms as f64),
            mtbf_seconds: per_outage(self.up_ms),
            mttr_seconds: per_outage(self.down_ms),
            observed_seconds: seconds(observed_ms),
            outages: self.outages,
            last_outages: self.last.iter().rev().map(outage).collect(),
        }
    }
}

/// The records of all services. Clones share them.
#[derive(Clone)]
pub(crate) struct Availability {
    records: Arc<Mutex<BTreeMap<String, Record>>>,
    /// The file that persists the records across restarts.
    file: Option<PathBuf>,
}

impl Availability {
    /// Loads the records from `directory`. With an empty path, they are not persisted.
    pub(crate) fn open(directory: &Path) -> Self {
        let has_directory = !directory.as_os_str().is_empty();
        let file = has_directory.then(|| directory.join("availability.json"));
        let read = file.as_ref().and_then(|file| std::fs::read(file).ok());
        let records = read.and_then(|text| match serde_json::from_slice(&text) {
            Ok(records) => Some(records),
            Err(error) => {
                tracing::warn!(?file, %error, "cannot read the availability history; starting a new one");
                None
            }
        });
        Self { records: Arc::new(Mutex::new(records.unwrap_or_default())), file }
    }

    /// Samples all upstreams until `stop` is cancelled.
    pub(crate) async fn run(self, gateway: Gateway, clock: Clock, stop: CancellationToken) {
        let mut interval = tokio::time::interval(SAMPLE_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut saved_ms = clock.unix_ms();
        loop {
            tokio::select! {
                () = stop.cancelled() => return self.save().await,
                _ = interval.tick() => (),
            }
            let now_ms = clock.unix_ms();
            if self.sample(&gateway, now_ms) || now_ms >= saved_ms + SAVE_INTERVAL_MS {
                saved_ms = now_ms;
                self.save().await;
            }
        }
    }

    /// Returns the statistics for `/v1/availability`, sorted by service name.
    pub(crate) fn view(&self) -> Vec<AvailabilityView> {
        self.records.lock().iter().map(|(service, record)| record.view(service)).collect()
    }

    /// Samples every upstream. Returns true if the state of any changed.
    fn sample(&self, gateway: &Gateway, now_ms: u64) -> bool {
        let is_loading = gateway.shared.table.load().is_loading;
        let mut records = self.records.lock();
        let mut changed = false;
        if !is_loading {
            let is_present = |name: &str| gateway.upstreams().get(name).is_some();
            changed |= sample_absent(&mut records, is_present, now_ms);
        }
        for upstream in gateway.upstreams().all() {
            let is_up = upstream.is_available();
            // Its endpoints are unknown until the coordinator has responded.
            if is_loading && is_up.is_none() {
                continue;
            }
            let has_record = records.contains_key(upstream.name());
            // A service that has never had an endpoint gets no record.
            if is_up.is_some() || has_record {
                let record = records.entry(upstream.name().to_owned()).or_default();
                changed |= record.sample(is_up == Some(true), now_ms);
            }
        }
        while records.len() > MAX_RECORDS {
            let oldest = records.iter().min_by_key(|(_, record)| record.last_available_ms());
            let Some(name) = oldest.map(|(name, _)| name.clone()) else { break };
            records.remove(&name);
        }
        changed
    }

    async fn save(&self) {
        let Some(file) = &self.file else { return };
        let text = serde_json::to_vec(&*self.records.lock())
            .expect("availability records serialize to JSON");
        store(file, text).await;
    }
}

/// Samples the records that have no upstream, and returns true if one changed. A service whose last
/// instance has left the registry is unavailable. The record of a deleted route is removed.
fn sample_absent(
    records: &mut BTreeMap<String, Record>,
    is_present: impl Fn(&str) -> bool,
    now_ms: u64,
) -> bool {
    let before = records.len();
    records.retain(|name, _| is_present(name) || route_of_upstream(name).is_none());
    let mut changed = records.len() != before;
    // This gateway is running, whether or not it is registered.
    let absent = records.iter_mut().filter(|(name, _)| !is_present(name) && *name != "gateway");
    for (_, record) in absent {
        changed |= record.sample(false, now_ms);
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_700_000_000_000;

    /// Builds a record from periods, each given as its state and its length in seconds.
    fn record(periods: &[(bool, u64)]) -> Record {
        let mut record = Record { seen_ms: START_MS, ..Record::default() };
        let mut now_ms = START_MS;
        for (is_up, seconds) in periods {
            record.sample(*is_up, now_ms);
            for _ in 0..*seconds {
                now_ms += 1_000;
                record.sample(*is_up, now_ms);
            }
        }
        record
    }

    #[test]
    fn mtbf_and_mttr_follow_from_outages() {
        let view = record(&[(true, 90), (false, 4), (true, 100), (false, 6)]).view("shop");
        assert_eq!((view.outages, view.available), (2, false));
        assert_eq!((view.mtbf_seconds, view.mttr_seconds), (Some(95.0), Some(5.0)));
        assert_eq!(view.availability, Some(0.95));
        assert_eq!(view.last_outages[1].from, "2023-11-14T22:14:50.000Z");
        assert_eq!(view.last_outages[1].until.as_deref(), Some("2023-11-14T22:14:54.000Z"));
        assert_eq!(view.last_outages[0].until, None);
    }

    #[test]
    fn deregistered_service_is_unavailable_and_deleted_route_is_dropped() {
        let names = ["present", "route:deleted", "shop"];
        let mut records: BTreeMap<_, _> =
            names.map(|name| (name.to_owned(), record(&[(true, 10)]))).into();
        assert!(sample_absent(&mut records, |name| name == "present", START_MS + 11_000));
        let states: Vec<_> =
            records.iter().map(|(name, record)| (&**name, record.is_down())).collect();
        assert_eq!(states, [("present", false), ("shop", true)]);
    }

    #[test]
    fn service_without_outage_has_no_mtbf_or_mttr() {
        let view = record(&[(true, 10)]).view("shop");
        assert_eq!(
            (view.availability, view.mtbf_seconds, view.mttr_seconds),
            (Some(1.0), None, None)
        );
    }

    #[test]
    fn gap_between_samples_is_not_counted() {
        let mut record = record(&[(true, 10)]);
        record.sample(true, START_MS + 3_600_000);
        assert_eq!(record.up_ms, 10_000);
        record.sample(true, START_MS + 3_601_000);
        assert_eq!(record.up_ms, 11_000);
    }

    #[test]
    fn old_outages_are_dropped_but_still_counted() {
        let periods: Vec<_> = (0..300).map(|span| (span % 2 == 1, 1)).collect();
        let record = record(&periods);
        assert_eq!((record.outages, record.last.len()), (150, MAX_OUTAGES));
    }
}

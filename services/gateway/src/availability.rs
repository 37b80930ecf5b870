//! How reliable services were, as seen from here: availability, MTBF and MTTR, and the outages behind
//! them.
//!
//! A service is available while at least one of its endpoints is well: known, not ejected, its breaker
//! not open. That is looked at every second. Time in which this gateway did not run counts for nothing.
//!
//! - MTBF, mean time between failures: time available, by the number of outages.
//! - MTTR, mean time to repair: time not available, by the number of outages.
//! - availability: MTBF / (MTBF + MTTR), which is the share of the time in which it was available.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::gateway::{AvailabilityView, OutageView};
use chassis::clock::Clock;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::discovery::disk_cache::store;
use crate::gateway::Gateway;
use crate::routing::table::owner_of;

const EVERY: Duration = Duration::from_secs(1);
/// Two looks that are further apart say nothing about the time between them.
const GAP_MS: u64 = 5_000;
/// How often the records are written without a change of anybody's state.
const SAVE_EVERY_MS: u64 = 60_000;
/// The last outages that are kept of each service.
const OUTAGES: usize = 100;
/// Maximum number of records. Beyond it, those with the longest ongoing outage are removed.
const SERVICES: usize = 1_000;

/// What is known of one service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    up_ms: u64,
    down_ms: u64,
    /// All there ever were, also those that are forgotten.
    outages: u64,
    last: VecDeque<Outage>,
    seen_ms: u64,
}

/// From when to when, in milliseconds since 1970.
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

    /// Takes one look. Whether the state changed.
    fn look(&mut self, is_up: bool, now_ms: u64) -> bool {
        let passed = now_ms.saturating_sub(self.seen_ms);
        let was_down = self.is_down();
        if passed <= GAP_MS {
            *(if was_down { &mut self.down_ms } else { &mut self.up_ms }) += passed;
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
            if self.last.len() > OUTAGES {
                self.last.pop_front();
            }
        }
        true
    }

    fn view(&self, service: &str) -> AvailabilityView {
        let seconds = |ms: u64| ms as f64 / 1000.0;
        let each = |ms: u64| (self.outages > 0).then(|| seconds(ms) / self.outages as f64);
        let observed_ms = self.up_ms + self.down_ms;
        let time = |ms: u64| crate::rpc::timestamp(ms);
        let outage = |outage: &Outage| OutageView {
            from: time(outage.from_ms),
            until: outage.until_ms.map(time),
        };
        AvailabilityView {
            service: service.to_owned(),
            available: !self.is_down(),
            availability: (observed_ms > 0).then(|| self.up_ms as f64 / observed_ms as f64),
            mtbf_seconds: each(self.up_ms),
            mttr_seconds: each(self.down_ms),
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
    /// Where they outlive this process.
    file: Option<PathBuf>,
}

impl Availability {
    /// Goes on with what is kept in `directory`, or begins anew. Without a directory nothing is kept.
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

    /// Looks at all services until `stop`.
    pub(crate) async fn run(self, gateway: Gateway, clock: Clock, stop: CancellationToken) {
        let mut every = tokio::time::interval(EVERY);
        every.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut saved_ms = clock.unix_ms();
        loop {
            tokio::select! {
                () = stop.cancelled() => return self.save().await,
                _ = every.tick() => (),
            }
            let now_ms = clock.unix_ms();
            if self.look(&gateway, now_ms) || saved_ms + SAVE_EVERY_MS <= now_ms {
                saved_ms = now_ms;
                self.save().await;
            }
        }
    }

    /// For `/v1/availability`, by name.
    pub(crate) fn view(&self) -> Vec<AvailabilityView> {
        self.lock().iter().map(|(service, record)| record.view(service)).collect()
    }

    /// Whether the state of some service changed.
    fn look(&self, gateway: &Gateway, now_ms: u64) -> bool {
        let is_partial = gateway.shared.table.load().is_partial;
        let mut records = self.lock();
        let mut changed = false;
        if !is_partial {
            let is_present = |name: &str| gateway.upstreams().get(name).is_some();
            changed |= sample_absent(&mut records, is_present, now_ms);
        }
        for upstream in gateway.upstreams().all() {
            let (has_endpoints, is_up) = upstream.is_available();
            // Before the coordinator has answered nobody knows whether it has any.
            if is_partial && !has_endpoints {
                continue;
            }
            let known = records.contains_key(upstream.name());
            // Of a service that never had an endpoint there is nothing to tell.
            if has_endpoints || known {
                let record = records.entry(upstream.name().to_owned()).or_default();
                changed |= record.look(is_up, now_ms);
            }
        }
        while records.len() > SERVICES {
            let oldest = records.iter().min_by_key(|(_, record)| record.last_available_ms());
            let Some(name) = oldest.map(|(name, _)| name.clone()) else { break };
            records.remove(&name);
        }
        changed
    }

    async fn save(&self) {
        let Some(file) = &self.file else { return };
        let text =
            serde_json::to_vec(&*self.lock()).expect("availability records serialize to JSON");
        store(file, text).await;
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Record>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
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
    records.retain(|name, _| is_present(name) || owner_of(name).is_none());
    let mut changed = records.len() != before;
    // This gateway is running, whether or not it is registered.
    let absent = records.iter_mut().filter(|(name, _)| !is_present(name) && *name != "gateway");
    for (_, record) in absent {
        changed |= record.look(false, now_ms);
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_MS: u64 = 1_700_000_000_000;

    /// So many seconds, up or down.
    fn record(spans: &[(bool, u64)]) -> Record {
        let (mut record, mut now_ms) =
            (Record { seen_ms: START_MS, ..Record::default() }, START_MS);
        for (is_up, seconds) in spans {
            record.look(*is_up, now_ms);
            for _ in 0..*seconds {
                now_ms += 1_000;
                record.look(*is_up, now_ms);
            }
        }
        record
    }

    #[test]
    fn times_between_and_to_repair_follow_from_the_outages() {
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
        let states: Vec<_> = records.iter().map(|(name, it)| (&**name, it.is_down())).collect();
        assert_eq!(states, [("present", false), ("shop", true)]);
    }

    #[test]
    fn a_service_that_never_failed_has_no_times() {
        let view = record(&[(true, 10)]).view("shop");
        assert_eq!(
            (view.availability, view.mtbf_seconds, view.mttr_seconds),
            (Some(1.0), None, None)
        );
    }

    #[test]
    fn what_nobody_saw_counts_for_nothing() {
        let mut record = record(&[(true, 10)]);
        record.look(true, START_MS + 3_600_000);
        assert_eq!(record.up_ms, 10_000);
        record.look(true, START_MS + 3_601_000);
        assert_eq!(record.up_ms, 11_000);
    }

    #[test]
    fn only_the_last_outages_are_kept_and_all_are_counted() {
        let spans: Vec<_> = (0..300).map(|span| (span % 2 == 1, 1)).collect();
        let record = record(&spans);
        assert_eq!((record.outages, record.last.len()), (150, OUTAGES));
    }
}

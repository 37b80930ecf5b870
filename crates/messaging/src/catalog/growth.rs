//! The former partition counts of a topic.
//!
//! Added partitions change the partition of most messages, so the retry of a publish can map to other
//! partitions than its first attempt. The broker therefore looks its idempotency key up under each count
//! that was in effect within the key's window.

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::dedup::IDEMPOTENCY_WINDOW_MS;
use crate::ids::{Millis, Name};

/// The cluster version from which the catalog records former counts.
const VERSION: u32 = 15;
/// The time for which a broker whose catalog lags may still publish under a former count.
const LAG_MS: u64 = 60_000;
/// Separates a key from the partition count of its publish. No HTTP header can contain it.
const SEPARATOR: char = '\x04';

/// The former partition counts of one topic. The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicGrowth {
    /// The count before the first recorded change.
    original: Option<u32>,
    /// Oldest first.
    recent: Vec<FormerCount>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FormerCount {
    partitions: u32,
    /// The time at which the last key that was stored under it has expired.
    until_ms: Millis,
}

impl TopicGrowth {
    /// Iterates over the former counts whose keys may not have expired at `now`, oldest first.
    pub fn former_counts(&self, now: Millis) -> impl Iterator<Item = u32> + '_ {
        self.recent
            .iter()
            .filter(move |former| former.until_ms > now)
            .map(|former| former.partitions)
    }

    /// Returns the form in which a publish that was split over `partitions` stores its idempotency key.
    ///
    /// A partition can get a part of the same request under two counts, so the key names the count.
    #[must_use]
    pub fn stored_key(&self, key: String, partitions: u32) -> String {
        if self.original.is_none_or(|original| original == partitions) {
            return key;
        }
        format!("{key}{SEPARATOR}{partitions}")
    }
}

impl Catalog {
    /// Returns the former partition counts of a topic.
    #[must_use]
    pub fn topic_growth(&self, name: &Name) -> TopicGrowth {
        self.topic_growth.get(name).cloned().unwrap_or_default()
    }

    /// Records that a topic with this many `partitions` gains more.
    pub(super) fn record_growth(&mut self, name: &Name, partitions: u32) {
        if self.state.min_version < VERSION {
            return;
        }
        let now = self.state.now;
        let growth = self.topic_growth.entry(name.clone()).or_default();
        growth.original.get_or_insert(partitions);
        growth.recent.retain(|former| former.until_ms > now);
        let until_ms = now.saturating_add(IDEMPOTENCY_WINDOW_MS + LAG_MS);
        growth.recent.push(FormerCount { partitions, until_ms });
    }
}

//! Checks for unlimited data that has grown large, and for storage limits that are nearly reached.

use std::cmp::Reverse;

use api::broker::{QueueView, StorageLimitList, StorageLimitView, TopicView};
use api::coordinator::ClusterResponse;
use erased::SortErased as _;

use super::bounded;
use crate::Finding;
use crate::text::{percent, size};

/// Share of the smallest broker disk from which one kind of unlimited data is reported.
const DISK_PERCENT: u64 = 10;
/// The assumed size of a disk if no broker has reported one.
const DEFAULT_DISK_BYTES: u64 = 100 << 30;
/// Share of the coordinator's quota from which an unlimited history is reported.
const QUOTA_PERCENT: u64 = 50;
/// Capacity from which a queue counts as unlimited. Every queue has a capacity.
const UNLIMITED_CAPACITY_BYTES: u64 = 100 << 30;
/// Maximum number of names in one finding.
const MAX_NAMES: usize = 10;

/// The responses that the checks read. A part is empty if its query failed.
#[derive(Debug, Default)]
pub(crate) struct StoredData<'a> {
    pub(crate) topics: &'a [TopicView],
    pub(crate) queues: &'a [QueueView],
    /// `None` for a broker of a release without storage limits.
    pub(crate) limits: Option<&'a StorageLimitList>,
    pub(crate) coordinator: Option<&'a ClusterResponse>,
    /// The size of the smallest disk of a broker.
    pub(crate) disk_bytes: Option<u64>,
}

/// A warning about data that grows, and the current size of that data.
struct Growth {
    bytes: u64,
    finding: Finding,
}

/// A topic or queue.
struct NamedSize<'a> {
    name: &'a str,
    bytes: u64,
}

/// Returns the storage limits that need attention, and then the unlimited data, largest first.
pub(crate) fn check_growth(data: &StoredData<'_>) -> Vec<Finding> {
    let mut growths = data.broker_growths();
    let disk_bytes = data.disk_bytes.unwrap_or(DEFAULT_DISK_BYTES);
    growths.retain(|growth| percent(growth.bytes, disk_bytes) >= DISK_PERCENT);
    if let Some(growth) = data.coordinator.and_then(history_growth) {
        growths.push(growth);
    }
    growths.sort_erased_by_key(|growth| Reverse(growth.bytes));

    let limits = data.storage_limits().iter().filter_map(check_limit).collect();
    let mut findings = bounded(limits, "storage limits are reached or nearly reached");
    findings.extend(growths.into_iter().map(|growth| growth.finding));
    findings
}

impl StoredData<'_> {
    fn storage_limits(&self) -> &[StorageLimitView] {
        self.limits.map(|list| list.storage_limits.as_slice()).unwrap_or_default()
    }

    fn has_storage_limit(&self, name: &str) -> bool {
        self.storage_limits().iter().any(|limit| limit.covers(name))
    }

    fn broker_growths(&self) -> Vec<Growth> {
        let mut plain_topics = Vec::new();
        let mut compacted_topics = Vec::new();
        for topic in self.topics {
            if !topic.retention.is_unlimited() || self.has_storage_limit(&topic.name) {
                continue;
            }
            let size = NamedSize { name: &topic.name, bytes: topic.bytes };
            if topic.compact_by_key {
                compacted_topics.push(size);
            } else {
                plain_topics.push(size);
            }
        }
        let mut queues = Vec::new();
        for QueueView { name, config, stats, .. } in self.queues {
            let has_huge_capacity = config.capacity.bytes >= Some(UNLIMITED_CAPACITY_BYTES);
            let has_ttl = config.message_ttl_seconds.is_some();
            if has_huge_capacity && !has_ttl && !self.has_storage_limit(name) {
                queues.push(NamedSize { name, bytes: stats.bytes });
            }
        }
        let growths = [
            list_growth(
                "topics without a retention limit",
                plain_topics,
                "Set one with `quartet topic create TOPIC --retention-seconds N`, and \
                 broker.default_retention for new topics.",
            ),
            list_growth(
                "large compacted topics that grow with every new key",
                compacted_topics,
                "Delete unused keys with tombstones, or run `quartet storage-limit set PREFIX SIZE`.",
            ),
            list_growth(
                "queues with a capacity of 100 GiB or more and no message TTL",
                queues,
                "Consume their messages, set message_ttl_seconds, or run `quartet storage-limit set \
                 PREFIX SIZE`.",
            ),
            self.limits.and_then(stream_growth),
        ];
        growths.into_iter().flatten().collect()
    }
}

fn check_limit(limit: &StorageLimitView) -> Option<Finding> {
    let remedy = "Consume or purge its messages, or raise it with `quartet storage-limit set`.";
    let prefix = &limit.prefix;
    let usage = format!("{} of {}", size(limit.used_bytes), size(limit.bytes));
    if limit.is_reached() {
        let problem = format!("storage limit {prefix} is reached and rejects writes: {usage}");
        return Some(Finding::error(problem, remedy));
    }
    let problem = format!("storage limit {prefix} is {}% used: {usage}", limit.used_percent());
    limit.is_nearly_reached().then(|| Finding::warning(problem, remedy))
}

/// Names the largest of `items`.
fn list_growth(title: &str, mut items: Vec<NamedSize<'_>>, remedy: &str) -> Option<Growth> {
    items.retain(|item| item.bytes > 0);
    if items.is_empty() {
        return None;
    }
    items.sort_erased_by_key(|item| Reverse(item.bytes));
    let largest = items.iter().take(MAX_NAMES);
    let names: Vec<_> =
        largest.map(|item| format!("{} ({})", item.name, size(item.bytes))).collect();
    let mut problem = format!("{title}: {}", names.join(", "));
    if items.len() > MAX_NAMES {
        problem = format!("{problem} and {} more", items.len() - MAX_NAMES);
    }
    let bytes = items.iter().map(|item| item.bytes).sum();
    Some(Growth { bytes, finding: Finding::warning(problem, remedy) })
}

fn stream_growth(limits: &StorageLimitList) -> Option<Growth> {
    let bytes = limits.unlimited_stream_bytes;
    let finding = Finding::warning(
        format!("streams without an expiry or a storage limit hold {}", size(bytes)),
        "Create streams with Stream-TTL, or run `quartet storage-limit set PREFIX SIZE`.",
    );
    (bytes > 0).then_some(Growth { bytes, finding })
}

fn history_growth(coordinator: &ClusterResponse) -> Option<Growth> {
    let bytes = coordinator.cluster.store_bytes;
    let finding = Finding::warning(
        format!(
            "the coordinator compacts its history only near its quota: it holds {}",
            size(bytes)
        ),
        "Set history_revisions or history_seconds, unless a client compacts the history.",
    );
    let is_large = percent(bytes, coordinator.cluster.quota_bytes) >= QUOTA_PERCENT;
    (coordinator.unlimited_history && is_large).then_some(Growth { bytes, finding })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::fixtures::warnings;

    fn topic(name: &str, bytes: u64, retention: &Value, is_compacted: bool) -> TopicView {
        let view = json!({ "name": name, "partitions": 1, "replicas": 1, "retention": retention,
            "compact_by_key": is_compacted, "created_at": "", "subscriptions": [], "messages": 0,
            "bytes": bytes, "partition_stats": [] });
        from_value(view).unwrap()
    }

    fn queue(name: &str, config: &Value) -> QueueView {
        let stats = api::broker::QueueStats { bytes: 4_096, ..Default::default() };
        from_value(json!({ "name": name, "config": config, "created_at": "", "stats": stats }))
            .unwrap()
    }

    fn problems(data: &StoredData<'_>) -> Vec<(bool, String)> {
        check_growth(data).into_iter().map(|finding| (finding.grave, finding.what)).collect()
    }

    #[test]
    fn unlimited_data_is_reported_only_above_share_of_disk_or_quota() {
        let unlimited = json!({});
        let topics = [
            topic("empty", 0, &unlimited, false),
            topic("small", 5, &unlimited, false),
            topic("large", 3 << 20, &unlimited, false),
            topic("retained", 9 << 30, &json!({ "seconds": 5 }), false),
            topic("many-keys", 4 << 20, &unlimited, true),
        ];
        let huge = json!({ "bytes": u64::MAX });
        let queues = [
            queue("huge", &json!({ "capacity": huge })),
            queue("expiring", &json!({ "capacity": huge, "message_ttl_seconds": 5 })),
            queue("default", &json!({ "capacity": { "bytes": 1 << 30 } })),
        ];
        let limits =
            from_value(json!({ "storage_limits": [], "unlimited_stream_bytes": 42 })).unwrap();
        let found = |disk_bytes: Option<u64>, quota_bytes: u64| {
            let coordinator = from_value(json!({ "cluster_id": "1", "term": 1, "revision": 1,
                "compact_revision": 0, "keys": 0, "leases": 0, "store_bytes": 8_192,
                "quota_bytes": quota_bytes, "members": [], "unlimited_history": true }))
            .unwrap();
            warnings(check_growth(&StoredData {
                topics: &topics,
                queues: &queues,
                limits: Some(&limits),
                coordinator: Some(&coordinator),
                disk_bytes,
            }))
        };
        let expected = [
            "large compacted topics that grow with every new key: many-keys (4.0 MiB)",
            "topics without a retention limit: large (3.0 MiB), small (5 B)",
            "the coordinator compacts its history only near its quota: it holds 8.0 KiB",
            "queues with a capacity of 100 GiB or more and no message TTL: huge (4.0 KiB)",
            "streams without an expiry or a storage limit hold 42 B",
        ];
        assert_eq!(found(Some(420), 16_384), expected);
        assert_eq!(found(Some(40 << 20), 16_385), expected[..1]);
        assert_eq!(found(Some(1 << 30), 1 << 30), [""; 0]);
        assert_eq!(found(None, 1 << 30), [""; 0]);
    }

    #[test]
    fn topic_under_storage_limit_is_reported_only_through_usage_of_limit() {
        let topics = [topic("a.t", 79, &json!({}), false)];
        let mut limits = StorageLimitList::default();
        for (prefix, used_bytes) in [("a.", 79), ("b.", 80), ("c.", 100)] {
            limits.storage_limits.push(StorageLimitView::new(prefix.to_owned(), 100, used_bytes));
        }
        let data = StoredData {
            topics: &topics,
            limits: Some(&limits),
            disk_bytes: Some(100),
            ..StoredData::default()
        };
        let expected = [
            (false, "storage limit b. is 80% used: 80 B of 100 B".to_owned()),
            (true, "storage limit c. is reached and rejects writes: 100 B of 100 B".to_owned()),
        ];
        assert_eq!(problems(&data), expected);
    }

    #[test]
    fn long_list_is_cut_after_largest_names() {
        let topics: Vec<_> = (1..=12)
            .map(|number| topic(&format!("t{number}"), number, &json!({}), false))
            .collect();
        let findings = problems(&StoredData {
            topics: &topics,
            disk_bytes: Some(100),
            ..StoredData::default()
        });
        assert!(findings[0].1.ends_with("t4 (4 B), t3 (3 B) and 2 more"), "{findings:?}");
    }
}

//! Checks for data that grows without a limit, and for storage limits that are nearly reached.

use std::cmp::Reverse;

use api::broker::{QueueView, StorageLimitList, StorageLimitView, TopicView};
use api::coordinator::ClusterResponse;

use crate::Finding;

/// Size from which a compacted topic, or a broker without any storage limit, is reported.
const LARGE_BYTES: u64 = 1 << 30;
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
    let missing_limit = data.missing_limit(&growths);
    if let Some(growth) = data.coordinator.and_then(history_growth) {
        growths.push(growth);
    }
    growths.sort_by_key(|growth| Reverse(growth.bytes));

    let mut findings: Vec<_> = data.storage_limits().iter().filter_map(check_limit).collect();
    findings.extend(growths.into_iter().map(|growth| growth.finding));
    if let Some(finding) = missing_limit {
        findings.push(finding);
    }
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
            if !topic.compact_by_key {
                plain_topics.push(size);
            } else if topic.bytes >= LARGE_BYTES {
                compacted_topics.push(size);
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
                "Lower capacity.bytes or set message_ttl_seconds with `quartet queue create`.",
            ),
            self.limits.and_then(stream_growth),
        ];
        growths.into_iter().flatten().collect()
    }

    /// Reports a broker without any storage limit, unless its data is small and bounded.
    fn missing_limit(&self, growths: &[Growth]) -> Option<Finding> {
        let topic_bytes: u64 = self.topics.iter().map(|topic| topic.bytes).sum();
        let queue_bytes: u64 = self.queues.iter().map(|queue| queue.stats.bytes).sum();
        let is_harmless = growths.is_empty() && topic_bytes + queue_bytes < LARGE_BYTES;
        if is_harmless || !self.limits?.storage_limits.is_empty() {
            return None;
        }
        Some(Finding::warning(
            "the broker has no storage limit, so one client can fill its disks",
            "Set one per application with `quartet storage-limit set PREFIX SIZE`.",
        ))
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
    if items.is_empty() {
        return None;
    }
    items.sort_by_key(|item| Reverse(item.bytes));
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
    coordinator.unlimited_history.then_some(Growth { bytes, finding })
}

/// Formats a size, such as `3.4 MiB`.
fn size(bytes: u64) -> String {
    for (unit, shift) in [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)] {
        let unit_bytes = 1_u64 << shift;
        if bytes >= unit_bytes {
            return format!("{:.1} {unit}", bytes as f64 / unit_bytes as f64);
        }
    }
    format!("{bytes} B")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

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
    fn unlimited_data_is_listed_largest_first_as_warnings() {
        let unlimited = json!({});
        let topics = [
            topic("small", 5, &unlimited, false),
            topic("large", 3 << 20, &unlimited, false),
            topic("retained", 9 << 30, &json!({ "seconds": 5 }), false),
            topic("few-keys", 1 << 20, &unlimited, true),
            topic("many-keys", 2 << 30, &unlimited, true),
        ];
        let huge = json!({ "bytes": u64::MAX });
        let queues = [
            queue("huge", &json!({ "capacity": huge })),
            queue("expiring", &json!({ "capacity": huge, "message_ttl_seconds": 5 })),
            queue("default", &json!({ "capacity": { "bytes": 1 << 30 } })),
        ];
        let limits =
            from_value(json!({ "storage_limits": [], "unlimited_stream_bytes": 7 })).unwrap();
        let coordinator = from_value(json!({ "cluster_id": "1", "term": 1, "revision": 1,
            "compact_revision": 0, "keys": 0, "leases": 0, "store_bytes": 8_192,
            "quota_bytes": 1 << 30, "members": [], "unlimited_history": true }))
        .unwrap();
        let data = StoredData {
            topics: &topics,
            queues: &queues,
            limits: Some(&limits),
            coordinator: Some(&coordinator),
        };
        let expected = [
            "large compacted topics that grow with every new key: many-keys (2.0 GiB)",
            "topics without a retention limit: large (3.0 MiB), small (5 B)",
            "the coordinator compacts its history only near its quota: it holds 8.0 KiB",
            "queues with a capacity of 100 GiB or more and no message TTL: huge (4.0 KiB)",
            "streams without an expiry or a storage limit hold 7 B",
            "the broker has no storage limit, so one client can fill its disks",
        ];
        assert_eq!(problems(&data), expected.map(|problem| (false, problem.to_owned())));
    }

    #[test]
    fn topic_under_storage_limit_is_reported_only_through_usage_of_limit() {
        let topics = [topic("a.t", 79, &json!({}), false)];
        let mut limits = StorageLimitList::default();
        for (prefix, used_bytes) in [("a.", 79), ("b.", 80), ("c.", 100)] {
            limits.storage_limits.push(StorageLimitView::new(prefix.to_owned(), 100, used_bytes));
        }
        let data = StoredData { topics: &topics, limits: Some(&limits), ..StoredData::default() };
        let expected = [
            (false, "storage limit b. is 80% used: 80 B of 100 B".to_owned()),
            (true, "storage limit c. is reached and rejects writes: 100 B of 100 B".to_owned()),
        ];
        assert_eq!(problems(&data), expected);
    }

    #[test]
    fn small_bounded_data_needs_no_storage_limit() {
        let topics = [topic("t", 5, &json!({ "bytes": 9 }), false)];
        let limits = StorageLimitList::default();
        let data = StoredData { topics: &topics, limits: Some(&limits), ..StoredData::default() };
        assert!(problems(&data).is_empty());
    }

    #[test]
    fn long_list_is_cut_after_largest_names() {
        let topics: Vec<_> = (1..=12)
            .map(|number| topic(&format!("t{number}"), number, &json!({}), false))
            .collect();
        let findings = problems(&StoredData { topics: &topics, ..StoredData::default() });
        assert!(findings[0].1.ends_with("t4 (4 B), t3 (3 B) and 2 more"), "{findings:?}");
    }
}

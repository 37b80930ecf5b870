//! Topic settings while a broker of 0.2.0 is a member of the cluster.
//!
//! That release stores only the compaction and the retention of a topic. It accepts some other
//! settings without storing them, and applications that send those must keep working during an upgrade.

use messaging::catalog::TopicSettings;
use messaging::partition::keyed::{SUPERSEDED_MS, TOMBSTONE_MS};

/// The settings that 0.2.0 stores, or accepts with any value.
const ACCEPTED: [&str; 16] = [
    "cleanup.policy",
    "compression.type",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "min.cleanable.dirty.ratio",
    "min.insync.replicas",
    "preallocate",
    "retention.bytes",
    "retention.ms",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
    "unclean.leader.election.enable",
];

/// Returns what 0.2.0 would store of `settings`. If it would reject them, they are returned unchanged,
/// so that the request fails with the name of an outdated broker.
pub(super) fn reduce(settings: TopicSettings, max_message_bytes: u64) -> TopicSettings {
    let is_accepted = |(name, value): (&str, &str)| {
        let is_at_most = |max: u64| value.parse::<u64>().is_ok_and(|number| number <= max);
        match name {
            "delete.retention.ms" => is_at_most(TOMBSTONE_MS),
            "max.message.bytes" => is_at_most(max_message_bytes),
            "message.timestamp.type" => value == "CreateTime",
            "min.compaction.lag.ms" => is_at_most(SUPERSEDED_MS),
            _ => ACCEPTED.contains(&name),
        }
    };
    if settings.iter().all(is_accepted) {
        TopicSettings::implied(settings.cleanup_policy().compact, settings.retention())
    } else {
        settings
    }
}

#[cfg(test)]
mod tests {
    use messaging::catalog::SettingChange::Set;
    use messaging::config::Retention;

    use super::*;

    #[test]
    fn only_settings_that_earlier_release_accepts_are_reduced() {
        let base = TopicSettings::with_kafka_rules(Retention::default());
        let base = base.changed(&[("retention.ms", Set("5"))]).unwrap();
        let stored = TopicSettings::implied(false, Retention { age_ms: Some(5), bytes: None });
        for (name, value, is_reduced) in [
            ("segment.bytes", "52428800", true),
            ("message.timestamp.type", "CreateTime", true),
            ("message.timestamp.type", "LogAppendTime", false),
            ("min.compaction.lag.ms", "87000000", false),
            ("max.compaction.lag.ms", "1", false),
        ] {
            let settings = base.changed(&[(name, Set(value))]).unwrap();
            let expected = if is_reduced { &stored } else { &settings };
            assert_eq!(&reduce(settings.clone(), 1_000), expected, "{name}={value}");
        }
    }
}

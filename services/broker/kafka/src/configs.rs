//! Maps Kafka's settings of a topic to its retention and compaction.

use broker_core::config::Limits;
use kafka::messages::{ConfigChange, ConfigEntry};
use kafka::{Error, ErrorCode};
use messaging::catalog::Topic;
use messaging::config::Retention;
use messaging::partition::keyed::{SUPERSEDED_MS, TOMBSTONE_MS};

use super::KafkaSettings;

const POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";

/// The settings that tune Kafka's files and cleaner, or ask for less than the broker always
/// guarantees. They are accepted with any value.
const WITHOUT_EFFECT: [&str; 15] = [
    "compression.type",
    "file.delete.delay.ms",
    "flush.messages",
    "flush.ms",
    "index.interval.bytes",
    "message.downconversion.enable",
    "message.format.version",
    "min.cleanable.dirty.ratio",
    "min.insync.replicas",
    "preallocate",
    "segment.bytes",
    "segment.index.bytes",
    "segment.jitter.ms",
    "segment.ms",
    "unclean.leader.election.enable",
];

/// The settings that a topic stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicConfig {
    pub(crate) is_compacted: bool,
    pub(crate) retention: Retention,
}

fn invalid(message: impl std::fmt::Display) -> Error {
    ErrorCode::InvalidConfig.with(message)
}

/// Parses a limit, of which -1 and the default are unlimited.
fn limit(name: &str, value: Option<&str>) -> Result<Option<u64>, Error> {
    match value.map_or(Ok(-1), str::parse::<i64>) {
        Ok(-1 | i64::MAX) => Ok(None),
        Ok(limit @ 0..) => Ok(Some(limit.cast_unsigned().max(1))),
        _ => Err(invalid(format_args!("{name} must be -1 or a number that is not negative"))),
    }
}

/// Accepts a setting that a topic does not store if the broker's behavior satisfies it.
fn check_fixed(name: &str, value: &str, max_message_bytes: u64) -> Result<(), Error> {
    let at_most = |max: u64| match value.parse::<u64>().is_ok_and(|number| number <= max) {
        true => Ok(()),
        false => Err(invalid(format_args!("{name} must be at most {max}"))),
    };
    match name {
        _ if WITHOUT_EFFECT.contains(&name) => Ok(()),
        "message.timestamp.type" if value == "CreateTime" => Ok(()),
        "message.timestamp.type" => Err(invalid("message.timestamp.type must be CreateTime")),
        // Kafka's default allows 12 bytes more than 1 MiB, for the framing of a batch.
        "max.message.bytes" => at_most(max_message_bytes + 12),
        "delete.retention.ms" => at_most(TOMBSTONE_MS),
        "min.compaction.lag.ms" => at_most(SUPERSEDED_MS),
        _ => Err(invalid(format_args!("the setting {name} is not supported"))),
    }
}

impl TopicConfig {
    pub(crate) fn of(topic: &Topic) -> Self {
        Self { is_compacted: topic.compacted, retention: topic.retention }
    }

    /// The topic gets the default retention if the client sets neither limit, and the cleanup policy
    /// includes `delete`.
    pub(crate) fn create(settings: &[ConfigChange], limits: &Limits) -> Result<Self, Error> {
        let sets_retention = settings.iter().any(|setting| {
            matches!(setting, ConfigChange::Set(name, Some(_))
                if name == RETENTION_MS || name == RETENTION_BYTES)
        });
        let mut initial = Self::default();
        if !sets_retention {
            initial.retention = limits.default_retention.limits();
        }
        // A setting without a value selects the default.
        let mut settings = settings.to_vec();
        settings.retain(|setting| !matches!(setting, ConfigChange::Set(_, None)));
        let (config, _) = initial.apply(&settings, limits.max_message_bytes)?;
        Ok(config)
    }

    pub(crate) fn alter(
        self,
        changes: &[ConfigChange],
        replaces_all: bool,
        max_message_bytes: u64,
    ) -> Result<Self, Error> {
        let start =
            if replaces_all { Self { retention: Retention::default(), ..self } } else { self };
        match start.apply(changes, max_message_bytes)? {
            (new, _) if new.is_compacted != self.is_compacted => {
                Err(invalid("compaction is fixed when a topic is created"))
            }
            (_, true) => {
                Err(invalid("to limit a compacted topic, also set cleanup.policy=compact,delete"))
            }
            (new, false) => Ok(new),
        }
    }

    /// Also returns true if a new limit has no effect, because the policy lacks `delete`.
    fn apply(
        mut self,
        changes: &[ConfigChange],
        max_message_bytes: u64,
    ) -> Result<(Self, bool), Error> {
        let (mut deletes, before) = (self.policy().contains("delete"), self.retention);
        for change in changes {
            let (name, value, is_added) = match change {
                ConfigChange::Set(name, value) => (name, value.as_deref().map(str::trim), None),
                ConfigChange::Append(name, value) if name == POLICY => {
                    (name, Some(&**value), Some(true))
                }
                ConfigChange::Subtract(name, value) if name == POLICY => {
                    (name, Some(&**value), Some(false))
                }
                _ => return Err(invalid("only cleanup.policy is a list")),
            };
            match name.as_str() {
                RETENTION_MS => self.retention.age_ms = limit(name, value)?,
                RETENTION_BYTES => self.retention.bytes = limit(name, value)?,
                POLICY => {
                    if is_added.is_none() {
                        (self.is_compacted, deletes) = (false, false);
                    }
                    for policy in value.unwrap_or("delete").split(',').map(str::trim) {
                        *match policy {
                            "compact" => &mut self.is_compacted,
                            "delete" => &mut deletes,
                            _ => return Err(invalid("cleanup.policy must list compact or delete")),
                        } = is_added.unwrap_or(true);
                    }
                }
                _ => value.map_or(Ok(()), |value| check_fixed(name, value, max_message_bytes))?,
            }
        }
        let is_ineffective = !deletes && ![before, Retention::default()].contains(&self.retention);
        Ok((
            if deletes { self } else { Self { retention: Retention::default(), ..self } },
            is_ineffective,
        ))
    }

    fn policy(self) -> &'static str {
        match (self.is_compacted, self.retention == Retention::default()) {
            (false, _) => "delete",
            (true, true) => "compact",
            (true, false) => "compact,delete",
        }
    }

    pub(crate) fn entries(self, max_message_bytes: u64) -> Vec<ConfigEntry> {
        let limit = |name, limit: Option<u64>| {
            ConfigEntry::new(name, limit.map_or(-1, u64::cast_signed).to_string(), limit.is_none())
        };
        let fixed = |name, value: &dyn ToString| ConfigEntry::new(name, value.to_string(), true);
        vec![
            ConfigEntry::new(POLICY, self.policy().to_owned(), !self.is_compacted),
            limit(RETENTION_MS, self.retention.age_ms),
            limit(RETENTION_BYTES, self.retention.bytes),
            fixed("compression.type", &"uncompressed"),
            fixed("delete.retention.ms", &TOMBSTONE_MS),
            fixed("max.message.bytes", &max_message_bytes),
            fixed("message.timestamp.type", &"CreateTime"),
            fixed("min.compaction.lag.ms", &SUPERSEDED_MS),
        ]
    }
}

pub(crate) fn broker_entries(settings: &KafkaSettings, limits: &Limits) -> Vec<ConfigEntry> {
    let entry = |name, value: &dyn ToString| ConfigEntry::new(name, value.to_string(), false);
    vec![
        entry("auto.create.topics.enable", &settings.auto_create_topics),
        entry("default.replication.factor", &limits.default_replicas),
        entry("group.initial.rebalance.delay.ms", &settings.initial_rebalance_delay_ms),
        entry("message.max.bytes", &limits.max_message_bytes),
        entry("num.partitions", &settings.default_partitions),
        entry("offsets.retention.minutes", &(settings.offsets_retention_seconds / 60)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(settings: &str) -> Vec<ConfigChange> {
        let pairs = settings.split(' ').filter_map(|setting| setting.split_once('='));
        pairs.map(|(name, value)| ConfigChange::Set(name.into(), Some(value.into()))).collect()
    }

    #[test]
    fn setting_is_honored_or_rejected() {
        let (both, compact) =
            ("cleanup.policy=compact,delete retention.ms=5", "cleanup.policy=compact");
        for (created, altered, expected) in [
            ("retention.ms=5 segment.bytes=9", "retention.bytes=7", Some(("delete", Some(5)))),
            ("retention.ms=5", "retention.ms=-1", Some(("delete", None))),
            ("cleanup.policy=compact retention.ms=5", "", Some(("compact", None))),
            (compact, both, Some(("compact,delete", Some(5)))),
            (both, compact, Some(("compact", None))),
            (compact, "retention.ms=5", None),
            ("", compact, None),
            ("", "retention.ms=soon", None),
            ("", "message.timestamp.type=LogAppendTime", None),
            ("", "max.message.bytes=2000", None),
            ("", "retention.minutes=1", None),
        ] {
            let config = TopicConfig::create(&changes(created), &Limits::default()).unwrap();
            let actual = config.alter(&changes(altered), false, 1000).ok();
            assert_eq!(
                actual.map(|it| (it.policy(), it.retention.age_ms)),
                expected,
                "{created} {altered}"
            );
        }
    }
}

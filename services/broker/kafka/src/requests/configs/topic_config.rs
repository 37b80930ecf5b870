//! Maps Kafka's settings of a topic to its retention and compaction.

use broker_core::config::Limits;
use kafka::protocol::apis::create_topics::CreatableTopicConfig;
use kafka::protocol::apis::describe_configs::{DescribeConfigsResourceResult, config_source};
use kafka::{Error, ErrorCode};
use messaging::catalog::Topic;
use messaging::config::Retention;
use messaging::partition::keyed::{SUPERSEDED_MS, TOMBSTONE_MS};

const POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
/// Kafka's default of `max.message.bytes` exceeds 1 MiB by this much, for the framing of a batch.
const BATCH_FRAMING_BYTES: u64 = 12;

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

/// A change of the named setting.
#[derive(Clone, Copy)]
pub(super) struct Change<'a> {
    pub(super) name: &'a str,
    pub(super) operation: Operation<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Operation<'a> {
    /// `None` selects the default.
    Set(Option<&'a str>),
    /// Adds elements to a list.
    Append(&'a str),
    /// Removes elements from a list.
    Subtract(&'a str),
}

/// The treatment of the settings that a request does not name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Omitted {
    Keep,
    Reset,
}

/// A topic's settings in Kafka's terms, where limits can exist that the policy does not enforce.
struct KafkaView {
    /// The elements `compact` and `delete` of `cleanup.policy`.
    compacts: bool,
    deletes: bool,
    retention: Retention,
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
    let at_most = |max: u64| match value.parse::<u64>() {
        Ok(number) if number <= max => Ok(()),
        _ => Err(invalid(format_args!("{name} must be at most {max}"))),
    };
    match name {
        _ if WITHOUT_EFFECT.contains(&name) => Ok(()),
        "message.timestamp.type" if value == "CreateTime" => Ok(()),
        "message.timestamp.type" => Err(invalid("message.timestamp.type must be CreateTime")),
        "max.message.bytes" => at_most(max_message_bytes + BATCH_FRAMING_BYTES),
        "delete.retention.ms" => at_most(TOMBSTONE_MS),
        "min.compaction.lag.ms" => at_most(SUPERSEDED_MS),
        _ => Err(invalid(format_args!("the setting {name} is not supported"))),
    }
}

impl KafkaView {
    fn of(config: TopicConfig) -> Self {
        Self {
            compacts: config.is_compacted,
            deletes: !config.is_compacted || config.retention != Retention::default(),
            retention: config.retention,
        }
    }

    fn apply(&mut self, change: Change<'_>, max_message_bytes: u64) -> Result<(), Error> {
        let Change { name, operation } = change;
        if name == POLICY {
            return self.change_policy(operation);
        }
        let Operation::Set(value) = operation else {
            return Err(invalid("only cleanup.policy is a list"));
        };
        match (name, value.map(str::trim)) {
            (RETENTION_MS, value) => self.retention.age_ms = limit(name, value)?,
            (RETENTION_BYTES, value) => self.retention.bytes = limit(name, value)?,
            (_, Some(value)) => check_fixed(name, value, max_message_bytes)?,
            (_, None) => {}
        }
        Ok(())
    }

    fn change_policy(&mut self, operation: Operation<'_>) -> Result<(), Error> {
        let elements = match operation {
            Operation::Set(elements) => {
                self.compacts = false;
                self.deletes = false;
                elements.unwrap_or("delete")
            }
            Operation::Append(elements) | Operation::Subtract(elements) => elements,
        };
        let is_included = !matches!(operation, Operation::Subtract(_));
        for element in elements.split(',') {
            match element.trim() {
                "compact" => self.compacts = is_included,
                "delete" => self.deletes = is_included,
                _ => return Err(invalid("cleanup.policy must list compact or delete")),
            }
        }
        Ok(())
    }

    /// The broker enforces every stored limit, so a policy without `delete` stores none.
    fn stored(&self) -> TopicConfig {
        let retention = if self.deletes { self.retention } else { Retention::default() };
        TopicConfig { is_compacted: self.compacts, retention }
    }
}

impl TopicConfig {
    pub(super) fn of(topic: &Topic) -> Self {
        Self { is_compacted: topic.compacted, retention: topic.retention }
    }

    /// Returns the settings of a new topic. It gets the default retention if the client sets neither
    /// limit, and the cleanup policy includes `delete`.
    pub(crate) fn create(configs: &[CreatableTopicConfig], limits: &Limits) -> Result<Self, Error> {
        // A setting without a value selects the default.
        let with_values = || configs.iter().filter(|config| config.value.is_some());
        let mut view = KafkaView::of(Self::default());
        if !with_values().any(|config| [RETENTION_MS, RETENTION_BYTES].contains(&&*config.name)) {
            view.retention = limits.default_retention.limits();
        }
        for config in with_values() {
            let operation = Operation::Set(config.value.as_deref());
            view.apply(Change { name: &config.name, operation }, limits.max_message_bytes)?;
        }
        Ok(view.stored())
    }

    /// Returns the settings of an existing topic after `changes`.
    pub(super) fn alter(
        mut self,
        changes: &[Change<'_>],
        omitted: Omitted,
        max_message_bytes: u64,
    ) -> Result<Self, Error> {
        if omitted == Omitted::Reset {
            self.retention = Retention::default();
        }
        let mut view = KafkaView::of(self);
        for change in changes {
            view.apply(*change, max_message_bytes)?;
        }
        if view.compacts != self.is_compacted {
            return Err(invalid("compaction is fixed when a topic is created"));
        }
        // Kafka would keep such a limit for a later change of the policy, and this broker cannot.
        let has_new_limit = ![self.retention, Retention::default()].contains(&view.retention);
        if has_new_limit && !view.deletes {
            return Err(invalid(
                "to limit a compacted topic, also set cleanup.policy=compact,delete",
            ));
        }
        Ok(view.stored())
    }

    fn policy(self) -> &'static str {
        match (self.is_compacted, self.retention == Retention::default()) {
            (false, _) => "delete",
            (true, true) => "compact",
            (true, false) => "compact,delete",
        }
    }

    /// Returns the settings as `DescribeConfigs` shows them.
    pub(super) fn entries(self, max_message_bytes: u64) -> Vec<DescribeConfigsResourceResult> {
        let entry = |name: &str, value: &dyn ToString, source: i8| {
            DescribeConfigsResourceResult::default()
                .name(name.to_owned())
                .value(Some(value.to_string()))
                .config_source(source)
        };
        let fixed = |name, value: &dyn ToString| entry(name, value, config_source::DEFAULT_CONFIG);
        let chosen =
            |name, value: &dyn ToString| entry(name, value, config_source::DYNAMIC_TOPIC_CONFIG);
        let limit = |name, limit: Option<u64>| match limit {
            Some(limit) => chosen(name, &limit.cast_signed()),
            None => fixed(name, &-1),
        };
        let policy = self.policy();
        vec![
            if self.is_compacted { chosen(POLICY, &policy) } else { fixed(POLICY, &policy) },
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

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(settings: &str) -> impl Iterator<Item = (&str, &str)> {
        settings.split(' ').filter_map(|setting| setting.split_once('='))
    }

    fn configs(settings: &str) -> Vec<CreatableTopicConfig> {
        let config = |(name, value): (&str, &str)| {
            CreatableTopicConfig::default().name(name.into()).value(Some(value.into()))
        };
        pairs(settings).map(config).collect()
    }

    fn changes(settings: &str) -> Vec<Change<'_>> {
        let change = |(name, value)| Change { name, operation: Operation::Set(Some(value)) };
        pairs(settings).map(change).collect()
    }

    #[test]
    fn setting_is_honored_or_rejected() {
        let both = "cleanup.policy=compact,delete retention.ms=5";
        let compact = "cleanup.policy=compact";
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
            let config = TopicConfig::create(&configs(created), &Limits::default()).unwrap();
            let actual = config.alter(&changes(altered), Omitted::Keep, 1000).ok();
            assert_eq!(
                actual.map(|config| (config.policy(), config.retention.age_ms)),
                expected,
                "{created} {altered}"
            );
        }
    }
}

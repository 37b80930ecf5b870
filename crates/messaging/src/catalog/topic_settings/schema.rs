//! The names, types, ranges and defaults of the topic settings of Kafka 4.4.

/// The type of a setting, with the values that it admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingType {
    Boolean,
    /// A 32-bit integer from `min` to `max`.
    Int {
        min: i32,
        max: i32,
    },
    /// A 64-bit integer of at least `min`.
    Long {
        min: i64,
    },
    /// A number from 0 to 1.
    Ratio,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A comma-separated list of these words, which may be empty.
    List(&'static [&'static str]),
    /// `*`, or a comma-separated list of `PARTITION:BROKER` pairs.
    ReplicaList,
}

/// The description of one topic setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SettingSchema {
    pub name: &'static str,
    pub value_type: SettingType,
    /// The value of a topic that does not set it. A setting without one is listed only if it is set.
    pub default: Option<&'static str>,
    /// The name of the broker setting that has the default in Kafka.
    pub broker_name: Option<&'static str>,
    /// The effect of the setting in this broker.
    pub documentation: &'static str,
}

/// A change of the settings is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SettingError {
    #[error("Unknown topic config name: {0}")]
    Unknown(String),
    #[error("Invalid value {value} for configuration {name}: it must be {expected}")]
    Value { name: &'static str, value: String, expected: String },
    #[error("cannot append to or subtract from {0}: it is not a list")]
    NotList(String),
    #[error("min.compaction.lag.ms ({min}) must not exceed max.compaction.lag.ms ({max})")]
    CompactionLags { min: u64, max: u64 },
    #[error("remote.storage.enable must be false: the broker has no tiered storage")]
    RemoteStorage,
}

/// Maximum length of the input that an error repeats.
const MAX_EXCERPT_CHARS: usize = 64;
/// Maximum length of a value. It suffices for a list of three replicas of each partition.
const MAX_VALUE_BYTES: usize = 30_000;

const NEVER: &str = "9223372036854775807";
const GZIP_LEVEL: &str = "compression.gzip.level";
const FILES: &str = "No effect: all partitions of a broker share one log.";
const FLUSH: &str = "No effect: the broker syncs every record before it acknowledges it.";
const THROTTLE: &str = "No effect: the cluster's copy limit applies to all replicas.";
const TIERED: &str = "No effect: the broker has no tiered storage.";

const fn int(min: i32) -> SettingType {
    SettingType::Int { min, max: i32::MAX }
}

const fn long(min: i64) -> SettingType {
    SettingType::Long { min }
}

const fn setting(
    name: &'static str,
    value_type: SettingType,
    documentation: &'static str,
) -> SettingSchema {
    SettingSchema { name, value_type, default: None, broker_name: None, documentation }
}

/// All settings, ordered by name. The defaults are Kafka's, except that of `retention.ms`. Two limits
/// have other defaults in a topic that does not follow Kafka's rules.
pub const TOPIC_SETTINGS: &[SettingSchema] = &[
    setting(
        "cleanup.policy",
        SettingType::List(&["compact", "delete"]),
        "`delete` applies the retention limits, and `compact` keeps the latest record of each key.",
    )
    .or("delete")
    .inherits("log.cleanup.policy"),
    setting(
        GZIP_LEVEL,
        SettingType::Int { min: -1, max: 9 },
        "The level if `compression.type` is gzip.",
    )
    .or("-1")
    .inherits(GZIP_LEVEL),
    setting(
        "compression.lz4.level",
        SettingType::Int { min: 1, max: 17 },
        "No effect: the broker's LZ4 encoder has only one level.",
    )
    .or("9")
    .inherits("compression.lz4.level"),
    setting(
        "compression.type",
        SettingType::Choice(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]),
        "The codec of stored batches. `producer` keeps the codec that the producer chose.",
    )
    .or("producer")
    .inherits("compression.type"),
    setting(
        "compression.zstd.level",
        SettingType::Int { min: -131_072, max: 22 },
        "The level if `compression.type` is zstd.",
    )
    .or("3")
    .inherits("compression.zstd.level"),
    setting("delete.retention.ms", long(0), "The time for which compaction keeps a tombstone.")
        .or("86400000")
        .inherits("log.cleaner.delete.retention.ms"),
    setting(
        "errors.deadletterqueue.group.enable",
        SettingType::Boolean,
        "No effect: the broker has no share groups.",
    )
    .or("false"),
    setting("file.delete.delay.ms", long(0), FILES)
        .or("60000")
        .inherits("log.segment.delete.delay.ms"),
    setting("flush.messages", long(1), FLUSH).or(NEVER).inherits("log.flush.interval.messages"),
    setting("flush.ms", long(0), FLUSH).or(NEVER).inherits("log.flush.interval.ms"),
    setting("follower.replication.throttled.replicas", SettingType::ReplicaList, THROTTLE).or(""),
    setting("index.interval.bytes", int(0), FILES).or("4096").inherits("log.index.interval.bytes"),
    setting("internal.segment.bytes", int(i32::MIN), FILES),
    setting("leader.replication.throttled.replicas", SettingType::ReplicaList, THROTTLE).or(""),
    setting("local.retention.bytes", long(-2), TIERED)
        .or("-2")
        .inherits("log.local.retention.bytes"),
    setting("local.retention.ms", long(-2), TIERED).or("-2").inherits("log.local.retention.ms"),
    setting(
        "max.compaction.lag.ms",
        long(1),
        "The age of a record at which compaction starts, whatever the share of new records is.",
    )
    .or(NEVER)
    .inherits("log.cleaner.max.compaction.lag.ms"),
    setting(
        "max.decompressed.message.bytes",
        SettingType::Int { min: 1, max: i32::MAX - 8 },
        "The maximum size of one record of a compressed batch, after decompression.",
    )
    .or("2147483639")
    .inherits("max.decompressed.message.bytes"),
    setting(
        "max.message.bytes",
        int(0),
        "The maximum size of a batch, after compression. No batch can exceed 12 MiB.",
    )
    .or("1048588")
    .inherits("message.max.bytes"),
    setting(
        "message.timestamp.after.max.ms",
        long(0),
        "The maximum time by which a producer's timestamp is ahead of the broker's clock.",
    )
    .or("3600000")
    .inherits("log.message.timestamp.after.max.ms"),
    setting(
        "message.timestamp.before.max.ms",
        long(0),
        "The maximum time by which a producer's timestamp is behind the broker's clock.",
    )
    .or(NEVER)
    .inherits("log.message.timestamp.before.max.ms"),
    setting(
        "message.timestamp.type",
        SettingType::Choice(&["CreateTime", "LogAppendTime"]),
        "Selects the producer's or the broker's time as the timestamp of a record.",
    )
    .or("CreateTime")
    .inherits("log.message.timestamp.type"),
    setting(
        "min.cleanable.dirty.ratio",
        SettingType::Ratio,
        "The share of new records in a partition at which compaction starts.",
    )
    .or("0.5")
    .inherits("log.cleaner.min.cleanable.ratio"),
    setting("min.compaction.lag.ms", long(0), "The age below which compaction keeps every record.")
        .or("0")
        .inherits("log.cleaner.min.compaction.lag.ms"),
    setting(
        "min.insync.replicas",
        int(1),
        "The number of replicas that must have a write with acks=all. A majority always must.",
    )
    .or("1")
    .inherits("min.insync.replicas"),
    setting("preallocate", SettingType::Boolean, FILES).or("false").inherits("log.preallocate"),
    setting("remote.copy.lag.bytes", long(-1), TIERED)
        .or("-1")
        .inherits("log.remote.copy.lag.bytes"),
    setting("remote.copy.lag.ms", long(-1), TIERED).or("0").inherits("log.remote.copy.lag.ms"),
    setting("remote.log.copy.disable", SettingType::Boolean, TIERED).or("false"),
    setting("remote.log.delete.on.disable", SettingType::Boolean, TIERED).or("false"),
    setting(
        "remote.storage.enable",
        SettingType::Boolean,
        "Must be false: the broker has no tiered storage.",
    )
    .or("false"),
    setting("retention.bytes", long(i64::MIN), "The size limit of a partition. -1 is unlimited.")
        .or("-1")
        .inherits("log.retention.bytes"),
    setting("retention.ms", long(-1), "The age limit of a record. -1 is unlimited.")
        .or("-1")
        .inherits("log.retention.ms"),
    setting(
        "segment.bytes",
        // The minimum is that of Kafka 3, whose topics must be able to move here. Kafka 4 demands 1 MiB.
        int(14),
        "The amount of new data after which compaction considers a partition's newest records.",
    )
    .or("1073741824")
    .inherits("log.segment.bytes"),
    setting("segment.index.bytes", int(4), FILES)
        .or("10485760")
        .inherits("log.index.size.max.bytes"),
    setting("segment.jitter.ms", long(0), FILES).or("0").inherits("log.roll.jitter.ms"),
    setting(
        "segment.ms",
        long(1),
        "The time after which compaction considers a partition's newest records.",
    )
    .or("604800000")
    .inherits("log.roll.ms"),
    setting(
        "unclean.leader.election.enable",
        SettingType::Boolean,
        "No effect: only a replica with every acknowledged record becomes the leader.",
    )
    .or("false")
    .inherits("unclean.leader.election.enable"),
];

impl SettingSchema {
    const fn or(mut self, default: &'static str) -> Self {
        self.default = Some(default);
        self
    }

    const fn inherits(mut self, broker_name: &'static str) -> Self {
        self.broker_name = Some(broker_name);
        self
    }

    /// Returns the setting of this name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        let position = TOPIC_SETTINGS.binary_search_by(|schema| schema.name.cmp(name)).ok()?;
        Some(&TOPIC_SETTINGS[position])
    }

    /// Validates a value, and returns it in the form in which Kafka reads it back.
    pub(super) fn normalize(&self, value: &str) -> Result<String, SettingError> {
        let invalid =
            |expected| SettingError::Value { name: self.name, value: excerpt(value), expected };
        if value.len() > MAX_VALUE_BYTES {
            return Err(invalid(format!("at most {MAX_VALUE_BYTES} bytes long")));
        }
        let normalized = self.value_type.normalize(value.trim());
        if self.name == GZIP_LEVEL {
            let level = normalized.filter(|level| level != "0");
            return level.ok_or_else(|| invalid("-1, or an integer from 1 to 9".to_owned()));
        }
        normalized.ok_or_else(|| invalid(self.value_type.expected()))
    }
}

impl SettingType {
    /// Returns true for the types whose values have elements.
    #[must_use]
    pub const fn is_list(self) -> bool {
        matches!(self, Self::List(_) | Self::ReplicaList)
    }

    fn normalize(self, value: &str) -> Option<String> {
        match self {
            Self::Boolean => {
                value.to_ascii_lowercase().parse::<bool>().ok().map(|flag| flag.to_string())
            }
            Self::Int { min, max } => {
                let number: i32 = value.parse().ok()?;
                (min..=max).contains(&number).then(|| number.to_string())
            }
            Self::Long { min } => {
                let number: i64 = value.parse().ok()?;
                (number >= min).then(|| number.to_string())
            }
            Self::Ratio => {
                let ratio: f64 = value.parse().ok()?;
                (0.0..=1.0).contains(&ratio).then(|| java_double(ratio))
            }
            Self::Choice(words) => words.contains(&value).then(|| value.to_owned()),
            Self::List(words) => {
                let mut distinct = Vec::new();
                for element in elements(value) {
                    if !words.contains(&element) {
                        return None;
                    }
                    if !distinct.contains(&element) {
                        distinct.push(element);
                    }
                }
                Some(distinct.join(","))
            }
            Self::ReplicaList => {
                let pairs: Vec<_> = elements(value).collect();
                let is_valid = value == "*" || pairs.iter().all(|pair| is_replica(pair));
                is_valid.then(|| pairs.join(","))
            }
        }
    }

    fn expected(self) -> String {
        match self {
            Self::Boolean => "true or false".to_owned(),
            Self::Int { min, max } => format!("an integer from {min} to {max}"),
            Self::Long { min: i64::MIN } => "a 64-bit integer".to_owned(),
            Self::Long { min } => format!("a 64-bit integer of at least {min}"),
            Self::Ratio => "a number from 0 to 1".to_owned(),
            Self::Choice(words) => format!("one of {}", words.join(", ")),
            Self::List(words) => format!("a comma-separated list of {}", words.join(" and ")),
            Self::ReplicaList => "* or a comma-separated list of PARTITION:BROKER".to_owned(),
        }
    }
}

/// Splits a list. Blank text is the empty list.
pub(super) fn elements(list: &str) -> impl Iterator<Item = &str> {
    let list = Some(list).filter(|list| !list.trim().is_empty());
    list.into_iter().flat_map(|list| list.split(',')).map(str::trim)
}

/// Shortens a client's text for an error message.
pub(super) fn excerpt(text: &str) -> String {
    text.chars().take(MAX_EXCERPT_CHARS).collect()
}

/// Kafka also admits empty elements in a list of replicas.
fn is_replica(pair: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match pair.split_once(':') {
        Some((partition, broker)) => is_number(partition) && is_number(broker),
        None => pair.is_empty(),
    }
}

/// Formats a number from 0 to 1 as Java does: with a fraction, and below 0.001 with an exponent.
fn java_double(ratio: f64) -> String {
    if ratio == 0.0 || ratio >= 0.001 {
        return format!("{ratio:?}");
    }
    let scientific = format!("{ratio:E}");
    if scientific.contains('.') { scientific } else { scientific.replace('E', ".0E") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_found_and_has_normalized_default() {
        for schema in TOPIC_SETTINGS {
            assert_eq!(SettingSchema::find(schema.name), Some(schema));
            if let Some(default) = schema.default {
                assert_eq!(schema.normalize(default).as_deref(), Ok(default));
            }
        }
    }

    #[test]
    fn value_is_normalized_or_rejected_as_in_kafka() {
        for (name, value, expected) in [
            ("cleanup.policy", " delete , compact ", Some("delete,compact")),
            ("cleanup.policy", "compact,compact", Some("compact")),
            ("cleanup.policy", " ", Some("")),
            ("cleanup.policy", "compact,", None),
            ("cleanup.policy", "Compact", None),
            ("compression.gzip.level", "0", None),
            ("compression.type", "none", None),
            ("leader.replication.throttled.replicas", "0:1, 1:2", Some("0:1,1:2")),
            ("leader.replication.throttled.replicas", "*,0:1", None),
            ("max.message.bytes", "2147483648", None),
            ("min.cleanable.dirty.ratio", "1", Some("1.0")),
            ("min.cleanable.dirty.ratio", ".010", Some("0.01")),
            ("min.cleanable.dirty.ratio", "0.0001", Some("1.0E-4")),
            ("min.cleanable.dirty.ratio", "1.1", None),
            ("preallocate", "TRUE", Some("true")),
            ("retention.bytes", "-5", Some("-5")),
            ("retention.ms", " +060 ", Some("60")),
            ("retention.ms", "-2", None),
            ("retention.ms", "", None),
            ("segment.bytes", "13", None),
        ] {
            let normalized = SettingSchema::find(name).unwrap().normalize(value).ok();
            assert_eq!(normalized.as_deref(), expected, "{name}={value}");
        }
    }
}

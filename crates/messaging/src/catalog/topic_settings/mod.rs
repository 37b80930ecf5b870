//! The settings of a topic in Kafka's terms.
//!
//! A broker validates a change before it proposes the result. The catalog stores the values as text
//! and does not validate them, so a later release can add a setting without a new entry version.

mod properties;
mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::config::Retention;
use properties::is_property;
pub use schema::{SettingError, SettingSchema, SettingType, TOPIC_SETTINGS};
use schema::{elements, excerpt};

/// The settings of Kafka 3 that Kafka 4 has removed. They are accepted and not stored.
const OBSOLETE: [&str; 2] = ["message.downconversion.enable", "message.format.version"];

/// The settings of one topic. Clones share their memory. The order of the fields is part of the format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSettings {
    /// The normalized values that were set for this topic, and its [`properties`].
    values: Arc<BTreeMap<String, String>>,
    /// The limits that apply where `values` has none.
    default_retention: Retention,
    follows_kafka_rules: bool,
    has_kafka_settings: bool,
}

/// The elements of `cleanup.policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CleanupPolicy {
    /// Compaction keeps the latest record of each key.
    pub compact: bool,
    /// The retention limits apply.
    pub delete: bool,
}

/// The value of `compression.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TopicCompression {
    /// Batches keep the codec that their producer chose.
    Producer,
    Uncompressed,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

/// The value of `message.timestamp.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimestampType {
    /// A record has its producer's timestamp.
    CreateTime,
    /// A record has the time at which the leader accepted it.
    LogAppendTime,
}

/// A change of one setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SettingChange<'a> {
    Set(&'a str),
    /// Returns the setting to its default.
    Delete,
    /// Adds the missing ones of these elements to a list.
    Append(&'a str),
    /// Removes these elements from a list.
    Subtract(&'a str),
}

impl TopicSettings {
    pub const CLEANUP_POLICY: &str = "cleanup.policy";
    pub const RETENTION_MS: &str = "retention.ms";
    pub const RETENTION_BYTES: &str = "retention.bytes";
    pub const TIMESTAMP_AFTER_MAX_MS: &str = "message.timestamp.after.max.ms";

    /// Returns the settings of a topic that has only these two properties, as every topic of 0.2.0.
    #[must_use]
    pub fn implied(is_compacted: bool, retention: Retention) -> Self {
        let mut settings = Self::default();
        if is_compacted {
            settings.insert(Self::CLEANUP_POLICY, "compact".to_owned());
        }
        settings.with_retention(retention)
    }

    /// Returns the initial settings of a topic that a Kafka client creates.
    #[must_use]
    pub fn with_kafka_rules(default_retention: Retention) -> Self {
        let values = Arc::default();
        Self { values, default_retention, follows_kafka_rules: true, has_kafka_settings: true }
    }

    /// Returns the value of a setting, if it was set for this topic.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// Iterates over the names and values that were set for this topic, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let settings = self.values.iter().filter(|(name, _)| !is_property(name));
        settings.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns these settings with every value at its default.
    #[must_use]
    pub fn cleared(&self) -> Self {
        let mut settings = self.clone();
        Arc::make_mut(&mut settings.values).retain(|name, _| is_property(name));
        settings
    }

    /// Returns the settings after the changes, each of which has the name of its setting.
    ///
    /// # Errors
    ///
    /// Fails where Kafka does, and if the result needs tiered storage.
    pub fn changed(&self, changes: &[(&str, SettingChange<'_>)]) -> Result<Self, SettingError> {
        let mut settings = self.clone();
        for (name, change) in changes {
            settings.change(name, *change)?;
        }
        let min = settings.min_compaction_lag_ms();
        let max = settings.max_compaction_lag_ms();
        if min > max {
            return Err(SettingError::CompactionLags { min, max });
        }
        if settings.get("remote.storage.enable") == Some("true") {
            return Err(SettingError::RemoteStorage);
        }
        Ok(settings)
    }

    fn change(&mut self, name: &str, change: SettingChange<'_>) -> Result<(), SettingError> {
        let find = || SettingSchema::find(name).ok_or_else(|| SettingError::Unknown(excerpt(name)));
        let value = match change {
            SettingChange::Delete if is_property(name) => return Ok(()),
            SettingChange::Delete => {
                Arc::make_mut(&mut self.values).remove(name);
                return Ok(());
            }
            SettingChange::Set(_) if OBSOLETE.contains(&name) => return Ok(()),
            SettingChange::Set(value) => value.to_owned(),
            SettingChange::Append(operand) | SettingChange::Subtract(operand) => {
                let schema = find()?;
                if !schema.value_type.is_list() {
                    return Err(SettingError::NotList(name.to_owned()));
                }
                let current = self.get(name).or(schema.default).unwrap_or_default();
                let mut list: Vec<_> = elements(current).collect();
                if let SettingChange::Append(_) = change {
                    // The validation limits the length, and therefore the time of the search.
                    schema.normalize(operand)?;
                    for element in elements(operand) {
                        if !list.contains(&element) {
                            list.push(element);
                        }
                    }
                } else {
                    let removed: BTreeSet<_> = elements(operand).collect();
                    list.retain(|element| !removed.contains(element));
                }
                list.join(",")
            }
        };
        let normalized = find()?.normalize(&value)?;
        self.insert(name, normalized);
        Ok(())
    }

    fn insert(&mut self, name: &str, value: String) {
        Arc::make_mut(&mut self.values).insert(name.to_owned(), value);
    }

    /// Returns settings whose effective [retention](Self::retention) is `retention`. A limit adds
    /// `delete` to the cleanup policy.
    #[must_use]
    pub fn with_retention(&self, retention: Retention) -> Self {
        let mut settings = self.clone();
        if retention == self.retention() {
            return settings;
        }
        let policy = self.cleanup_policy();
        if !policy.delete {
            let list = if policy.compact { "compact,delete" } else { "delete" };
            settings.insert(Self::CLEANUP_POLICY, list.to_owned());
        }
        let defaults = self.default_retention;
        settings.set_limit(Self::RETENTION_MS, defaults.age_ms, retention.age_ms);
        settings.set_limit(Self::RETENTION_BYTES, defaults.bytes, retention.bytes);
        settings
    }

    fn set_limit(&mut self, name: &str, default: Option<u64>, limit: Option<u64>) {
        match limit {
            _ if limit == self.limit(name, default) => {}
            Some(limit) => self.insert(name, limit.to_string()),
            None if default.is_some() => self.insert(name, "-1".to_owned()),
            None => drop(Arc::make_mut(&mut self.values).remove(name)),
        }
    }

    /// A negative value and the largest value are unlimited. A partition has no limit of 0.
    fn limit(&self, name: &str, default: Option<u64>) -> Option<u64> {
        let Some(value) = self.get(name) else { return default };
        let limit: u64 = value.parse().ok()?;
        (limit != i64::MAX.cast_unsigned()).then_some(limit.max(1))
    }

    /// Returns the limits that apply, which are none unless the cleanup policy has `delete`.
    #[must_use]
    pub fn retention(&self) -> Retention {
        if !self.cleanup_policy().delete {
            return Retention::default();
        }
        Retention {
            age_ms: self.limit(Self::RETENTION_MS, self.default_retention.age_ms),
            bytes: self.limit(Self::RETENTION_BYTES, self.default_retention.bytes),
        }
    }

    /// Returns the broker's default retention, if the topic inherited it at its creation.
    #[must_use]
    pub const fn default_retention(&self) -> Retention {
        self.default_retention
    }

    /// Returns true if a Kafka client created the topic with entry version 11. Its retention then
    /// uses the producer's time, and keeps at least `retention.bytes`.
    #[must_use]
    pub const fn follows_kafka_rules(&self) -> bool {
        self.follows_kafka_rules
    }

    /// Returns true if the topic follows Kafka's rules, has ever switched its compaction, or has ever
    /// had a setting other than its cleanup policy and retention limits.
    #[must_use]
    pub const fn has_kafka_settings(&self) -> bool {
        self.has_kafka_settings
    }

    /// Completes the settings that replace `previous`, which a new topic lacks.
    pub(super) fn succeeding(mut self, previous: Option<&Self>) -> Self {
        let native = [Self::CLEANUP_POLICY, Self::RETENTION_MS, Self::RETENTION_BYTES];
        self.has_kafka_settings |= self.values.keys().any(|name| !native.contains(&name.as_str()));
        if let Some(previous) = previous {
            let is_switched = previous.cleanup_policy().compact != self.cleanup_policy().compact;
            self.has_kafka_settings |= previous.has_kafka_settings || is_switched;
            self.follows_kafka_rules = previous.follows_kafka_rules;
        }
        self
    }

    fn parsed<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse().ok()
    }

    fn parsed_or_default<T: FromStr>(&self, name: &str) -> T {
        let default = || SettingSchema::find(name)?.default?.parse().ok();
        self.parsed(name).or_else(default).expect("the setting has a default of this type")
    }

    #[must_use]
    pub fn cleanup_policy(&self) -> CleanupPolicy {
        let list = self.get(Self::CLEANUP_POLICY).unwrap_or("delete");
        CleanupPolicy { compact: list.contains("compact"), delete: list.contains("delete") }
    }

    #[must_use]
    pub fn min_compaction_lag_ms(&self) -> u64 {
        self.parsed_or_default("min.compaction.lag.ms")
    }

    #[must_use]
    pub fn max_compaction_lag_ms(&self) -> u64 {
        self.parsed_or_default("max.compaction.lag.ms")
    }

    #[must_use]
    pub fn delete_retention_ms(&self) -> u64 {
        self.parsed_or_default("delete.retention.ms")
    }

    #[must_use]
    pub fn min_cleanable_dirty_ratio(&self) -> f64 {
        self.parsed_or_default("min.cleanable.dirty.ratio")
    }

    #[must_use]
    pub fn segment_ms(&self) -> u64 {
        self.parsed_or_default("segment.ms")
    }

    #[must_use]
    pub fn segment_bytes(&self) -> u64 {
        self.parsed_or_default("segment.bytes")
    }

    #[must_use]
    pub fn compression(&self) -> TopicCompression {
        match self.get("compression.type") {
            Some("uncompressed") => TopicCompression::Uncompressed,
            Some("gzip") => TopicCompression::Gzip,
            Some("snappy") => TopicCompression::Snappy,
            Some("lz4") => TopicCompression::Lz4,
            Some("zstd") => TopicCompression::Zstd,
            _ => TopicCompression::Producer,
        }
    }

    /// Returns the level of the topic's [codec](Self::compression), unless it has the default. The
    /// encoders of Snappy and LZ4 have only one level.
    #[must_use]
    pub fn compression_level(&self) -> Option<i32> {
        match self.compression() {
            TopicCompression::Gzip => {
                self.parsed("compression.gzip.level").filter(|level: &i32| *level > 0)
            }
            TopicCompression::Zstd => self.parsed("compression.zstd.level"),
            _ => None,
        }
    }

    /// Returns the maximum size of a stored batch, or `None` if the broker's limit applies.
    #[must_use]
    pub fn max_message_bytes(&self) -> Option<u64> {
        self.parsed("max.message.bytes")
    }

    /// Returns the maximum size of one record of a compressed batch, if the topic has one.
    #[must_use]
    pub fn max_decompressed_message_bytes(&self) -> Option<u64> {
        self.parsed("max.decompressed.message.bytes")
    }

    #[must_use]
    pub fn timestamp_type(&self) -> TimestampType {
        match self.get("message.timestamp.type") {
            Some("LogAppendTime") => TimestampType::LogAppendTime,
            _ => TimestampType::CreateTime,
        }
    }

    #[must_use]
    pub fn timestamp_before_max_ms(&self) -> u64 {
        self.parsed_or_default("message.timestamp.before.max.ms")
    }

    /// Kafka's default applies only under [Kafka's rules](Self::follows_kafka_rules). Other topics have
    /// always accepted any timestamp, so it would stop their producers.
    #[must_use]
    pub fn timestamp_after_max_ms(&self) -> u64 {
        if self.follows_kafka_rules {
            return self.parsed_or_default(Self::TIMESTAMP_AFTER_MAX_MS);
        }
        self.parsed(Self::TIMESTAMP_AFTER_MAX_MS).unwrap_or(i64::MAX.cast_unsigned())
    }

    #[must_use]
    pub fn min_insync_replicas(&self) -> u32 {
        self.parsed("min.insync.replicas").unwrap_or(1)
    }
}

#[cfg(test)]
mod tests {
    use super::SettingChange::{Append, Delete, Set, Subtract};
    use super::*;

    const POLICY: &str = TopicSettings::CLEANUP_POLICY;
    const AGE: &str = TopicSettings::RETENTION_MS;

    fn retention(age_ms: Option<u64>, bytes: Option<u64>) -> Retention {
        Retention { age_ms, bytes }
    }

    #[test]
    fn getters_return_kafka_defaults() {
        let settings = TopicSettings::with_kafka_rules(Retention::default());
        let never = i64::MAX.cast_unsigned();
        assert_eq!(settings.cleanup_policy(), CleanupPolicy { compact: false, delete: true });
        assert_eq!(settings.min_compaction_lag_ms(), 0);
        assert_eq!(settings.max_compaction_lag_ms(), never);
        assert_eq!(settings.delete_retention_ms(), 86_400_000);
        assert_eq!(settings.min_cleanable_dirty_ratio().to_string(), "0.5");
        assert_eq!(settings.segment_ms(), 604_800_000);
        assert_eq!(settings.segment_bytes(), 1 << 30);
        assert_eq!(settings.timestamp_before_max_ms(), never);
        assert_eq!(settings.timestamp_after_max_ms(), 3_600_000);
    }

    #[test]
    fn topic_without_kafka_rules_limits_timestamps_only_on_request() {
        let settings = TopicSettings::default();
        assert_eq!(settings.timestamp_after_max_ms(), i64::MAX.cast_unsigned());
        let limited = settings.changed(&[(TopicSettings::TIMESTAMP_AFTER_MAX_MS, Set("5"))]);
        assert_eq!(limited.unwrap().timestamp_after_max_ms(), 5);
    }

    #[test]
    fn limit_is_kept_without_effect_while_policy_lacks_delete() {
        let mut settings = TopicSettings::default().changed(&[(AGE, Set("5"))]).unwrap();
        for (change, policy, age_ms) in [
            (Append(" compact"), Some("delete,compact"), Some(5)),
            (Subtract("delete"), Some("compact"), None),
            (Subtract("compact,other"), Some(""), None),
            (Append("compact,delete"), Some("compact,delete"), Some(5)),
            (Set("compact"), Some("compact"), None),
            (Delete, None, Some(5)),
        ] {
            settings = settings.changed(&[(POLICY, change)]).unwrap();
            assert_eq!(settings.get(POLICY), policy, "{change:?}");
            assert_eq!(settings.get(AGE), Some("5"));
            assert_eq!(settings.retention(), retention(age_ms, None), "{change:?}");
        }
    }

    #[test]
    fn invalid_change_is_rejected() {
        let settings = TopicSettings::default();
        let settings = settings.changed(&[("max.compaction.lag.ms", Set("10"))]).unwrap();
        for (name, change, expected) in [
            ("retention.hours", Set("1"), "Unknown topic config name: retention.hours"),
            (AGE, Append("1"), "not a list"),
            (POLICY, Append("other"), "Invalid value other for configuration cleanup.policy"),
            ("min.compaction.lag.ms", Set("11"), "must not exceed"),
            ("remote.storage.enable", Set("True"), "tiered storage"),
        ] {
            let message = settings.changed(&[(name, change)]).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn new_retention_is_effective_from_every_state() {
        let limits = [None, Some(5), Some(7)];
        let all = limits.map(|age_ms| limits.map(|bytes| retention(age_ms, bytes))).concat();
        for default in &all {
            for policy in ["", "compact", "delete", "compact,delete"] {
                let changes = [(POLICY, Set(policy)), (AGE, Set("5"))];
                let before = TopicSettings::with_kafka_rules(*default).changed(&changes).unwrap();
                for wanted in &all {
                    let after = before.with_retention(*wanted);
                    assert_eq!(after.retention(), *wanted, "{before:?}");
                    assert_eq!(after.cleanup_policy().compact, policy.contains("compact"));
                }
            }
        }
    }

    #[test]
    fn deleted_limit_returns_to_inherited_default() {
        let inherited = retention(Some(9), None);
        let settings = TopicSettings::with_kafka_rules(inherited);
        let unlimited = settings.changed(&[(AGE, Set("-1"))]).unwrap();
        assert_eq!(unlimited.retention(), Retention::default());
        assert_eq!(unlimited.changed(&[(AGE, Delete)]).unwrap().retention(), inherited);
    }
}

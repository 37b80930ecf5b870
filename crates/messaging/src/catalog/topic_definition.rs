//! The command of entry version 11, which creates a topic or replaces all of its properties.
//!
//! The command is a compare-and-set. A broker reads the definition of a topic, edits it and proposes
//! it. If another change was applied in between, the command has no effect and the broker starts again.

use bytes::Bytes;
use consensus::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

use super::apply::TopicState;
use super::{
    Catalog, CatalogRejection, CatalogReply, Changed, KeyHash, MAX_PARTITIONS,
    MAX_PARTITIONS_BEFORE_V11, ReplicationFactor, Topic, TopicSettings,
};
use crate::frame::{self, Decoded, Records};
use crate::ids::{Millis, Name};

/// Takes the place of the variant index in an entry, so that no other command decodes from it.
const TAG: u8 = 117;

/// The desired state of a topic. The order of the fields is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicDefinition {
    pub name: Name,
    /// The version of the topic that it replaces. `None` expects that the topic does not exist.
    expected: Option<TopicVersion>,
    pub partitions: u32,
    pub copies: ReplicationFactor,
    /// An existing topic keeps its own.
    pub key_hash: KeyHash,
    pub settings: TopicSettings,
    /// The brokers on which each added partition starts, with its preferred leader first. The catalog
    /// chooses the remaining ones, and all of them if this list is empty.
    pub assignments: Vec<Vec<NodeId>>,
}

/// Group ids are never reused, so the first partition identifies the topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TopicVersion {
    first_partition: GroupId,
    version: u64,
}

impl TopicVersion {
    fn of(topic: &Topic) -> Self {
        Self { first_partition: topic.partitions[0], version: topic.version }
    }
}

/// A definition as the log stores it, after [`TAG`].
#[derive(Serialize, Deserialize)]
struct Tagged<D> {
    tag: u8,
    definition: D,
}

impl frame::Command for Tagged<&TopicDefinition> {
    fn since(&self) -> u8 {
        TopicDefinition::VERSION
    }
}

impl TopicDefinition {
    /// The entry version that introduced this command.
    pub const VERSION: u8 = 11;

    /// Returns the definition of a new topic with one partition and default settings.
    #[must_use]
    pub fn new(name: Name, copies: ReplicationFactor) -> Self {
        Self {
            name,
            expected: None,
            partitions: 1,
            copies,
            key_hash: KeyHash::default(),
            settings: TopicSettings::default(),
            assignments: Vec::new(),
        }
    }

    /// Returns true if the definition creates its topic.
    #[must_use]
    pub const fn is_new(&self) -> bool {
        self.expected.is_none()
    }

    /// Encodes the log entry. The reply to a stale one is [`Changed::Unchanged`].
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        frame::encode(stamp, &Tagged { tag: TAG, definition: self }, &Records::default())
    }

    /// Returns true if the commands of earlier entry versions can make the same change to `catalog`.
    #[must_use]
    pub fn fits_earlier_commands(&self, catalog: &Catalog) -> bool {
        let is_compacted = self.settings.cleanup_policy().compact;
        let keeps_keys_in_place = catalog.topics().get(&self.name).is_none_or(|current| {
            let grows = self.partitions > current.partition_count();
            current.compacted == is_compacted && !(is_compacted && grows)
        });
        keeps_keys_in_place
            && self.partitions <= MAX_PARTITIONS_BEFORE_V11
            && self.assignments.is_empty()
            && self.settings == TopicSettings::implied(is_compacted, self.settings.retention())
    }
}

impl Catalog {
    /// Returns the settings of a topic, or the defaults if it does not exist.
    #[must_use]
    pub fn topic_settings(&self, name: &Name) -> TopicSettings {
        if let Some(settings) = self.topic_settings.get(name) {
            return settings.clone();
        }
        let implied = |topic: &Topic| TopicSettings::implied(topic.compacted, topic.retention);
        self.state.topics.get(name).map(|topic| implied(topic)).unwrap_or_default()
    }

    /// Returns the current definition of a topic. An edited copy applies only while the topic is
    /// otherwise unchanged.
    #[must_use]
    pub fn topic_definition(&self, name: &Name) -> Option<TopicDefinition> {
        let topic = self.state.topics.get(name)?;
        Some(TopicDefinition {
            name: name.clone(),
            expected: Some(TopicVersion::of(topic)),
            partitions: topic.partition_count(),
            copies: ReplicationFactor { asked: None, default: topic.replicas },
            key_hash: self.key_hash(name),
            settings: self.topic_settings(name),
            assignments: Vec::new(),
        })
    }

    /// Applies a [`TopicDefinition`]. Returns `None` for any other entry.
    pub(super) fn apply_topic_definition(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let Ok(Decoded { stamp, command: Tagged { tag: TAG, definition }, .. }) =
            frame::decode(payload)
        else {
            return None;
        };
        self.state.now = self.state.now.max(stamp);
        Some(self.define_topic(definition))
    }

    fn define_topic(&mut self, definition: TopicDefinition) -> CatalogReply {
        let TopicDefinition { name, expected, partitions, copies, key_hash, settings, assignments } =
            definition;
        if self.state.topics.get(&name).map(|topic| TopicVersion::of(topic)) != expected {
            return Ok(Changed::Unchanged);
        }
        if !(1..=MAX_PARTITIONS).contains(&partitions) {
            return Err(CatalogRejection::Partitions);
        }
        for nodes in &assignments {
            self.check_assignment(nodes)?;
        }
        let previous = expected.map(|_| self.topic_settings(&name));
        let settings = settings.succeeding(previous.as_ref());
        let retention = settings.retention();
        let state = TopicState { partitions, copies, retention, settings, assignments };
        let changed = self.store_topic(name.clone(), state)?;
        if changed == Changed::Created && key_hash == KeyHash::Murmur2 {
            self.kafka.murmur2_topics.insert(name);
        }
        Ok(changed)
    }

    fn check_assignment(&self, nodes: &[NodeId]) -> Result<(), CatalogRejection> {
        let mut has_leader = false;
        for node in nodes {
            let broker = self.state.brokers.get(node).ok_or(CatalogRejection::NoBroker(*node))?;
            has_leader |= broker.up;
        }
        if has_leader { Ok(()) } else { Err(CatalogRejection::NoBrokers) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::apply::testing::{apply, name, put_topic, with_brokers};
    use super::super::{CatalogCommand, SettingChange};
    use super::*;
    use crate::config::Retention;

    fn set(definition: &mut TopicDefinition, setting: &str, value: &str) {
        let changes = [(setting, SettingChange::Set(value))];
        definition.settings = definition.settings.changed(&changes).unwrap();
    }

    fn alter(catalog: &mut Catalog, setting: &str, value: &str) -> CatalogReply {
        let mut definition = catalog.topic_definition(&name("t")).unwrap();
        set(&mut definition, setting, value);
        catalog.apply(&definition.payload(5))
    }

    fn kafka_topic() -> TopicDefinition {
        let mut definition = TopicDefinition::new(name("t"), ReplicationFactor::default());
        definition.key_hash = KeyHash::Murmur2;
        definition.settings = TopicSettings::with_kafka_rules(Retention::default());
        set(&mut definition, "cleanup.policy", "compact");
        set(&mut definition, "retention.ms", "7");
        definition
    }

    /// Existing logs and snapshots contain these bytes.
    #[test]
    fn entry_and_snapshot_section_of_version_11_are_stable() {
        let settings = b"\x02\x0ecleanup.policy\x07compact\x0cretention.ms\x017\0\0\x01\x01";
        let header = [11, 5, 0, 0, 0, 0, 0, 0, 0, TAG, 1, b't', 0, 1, 0, 3, 1];
        let mut definition = kafka_topic();
        definition.assignments = vec![vec![NodeId(2)]];
        let entry = definition.payload(5);
        assert_eq!(entry, [&header[..], settings, &[1, 1, 2]].concat());
        let mut catalog = with_brokers(2);
        assert_eq!(catalog.apply(&entry), Ok(Changed::Created));
        assert!(catalog.snapshot()().starts_with(&[&[11, 1, 1, b't'][..], settings].concat()));
    }

    #[test]
    fn stale_definition_changes_nothing() {
        let mut catalog = with_brokers(1);
        assert_eq!(catalog.apply(&kafka_topic().payload(5)), Ok(Changed::Created));
        assert_eq!(catalog.apply(&kafka_topic().payload(5)), Ok(Changed::Unchanged));
        let mut stale = catalog.topic_definition(&name("t")).unwrap();
        set(&mut stale, "segment.ms", "1");
        assert_eq!(alter(&mut catalog, "compression.type", "zstd"), Ok(Changed::Updated));
        assert_eq!(catalog.apply(&stale.payload(5)), Ok(Changed::Unchanged));

        // The new topic has the version that the stale definition expects.
        apply(&mut catalog, &CatalogCommand::DeleteTopic { name: name("t") }).unwrap();
        apply(&mut catalog, &put_topic("t", None)).unwrap();
        assert_eq!(catalog.apply(&stale.payload(5)), Ok(Changed::Unchanged));
        assert_eq!(catalog.topic_settings(&name("t")), TopicSettings::default());
    }

    #[test]
    fn policy_determines_compaction_and_retention_of_topic() {
        let mut catalog = with_brokers(1);
        apply(&mut catalog, &put_topic("t", None)).unwrap();
        alter(&mut catalog, "retention.ms", "7").unwrap();
        assert!(!catalog.topic_settings(&name("t")).has_kafka_settings());
        for (policy, compacted, age_ms) in [
            ("compact", true, None),
            ("delete,compact", true, Some(7)),
            ("", false, None),
            ("delete", false, Some(7)),
        ] {
            assert_eq!(alter(&mut catalog, "cleanup.policy", policy), Ok(Changed::Updated));
            let topic = &catalog.topics()["t"];
            assert_eq!((topic.compacted, topic.retention.age_ms), (compacted, age_ms), "{policy}");
            let settings = catalog.topic_settings(&name("t"));
            assert!(settings.has_kafka_settings() && !settings.follows_kafka_rules());
        }
    }

    #[test]
    fn earlier_command_changes_retention_and_keeps_other_settings() {
        let mut catalog = with_brokers(1);
        catalog.apply(&kafka_topic().payload(5)).unwrap();
        alter(&mut catalog, "compression.type", "zstd").unwrap();
        assert_eq!(apply(&mut catalog, &put_topic("t", None)), Ok(Changed::Unchanged));
        let put = CatalogCommand::PutTopic {
            name: name("t"),
            partitions: None,
            retention: Retention { age_ms: None, bytes: Some(9) },
            copies: ReplicationFactor::default(),
        };
        assert_eq!(apply(&mut catalog, &put), Ok(Changed::Updated));
        let expected = [
            ("cleanup.policy", "compact,delete"),
            ("compression.type", "zstd"),
            ("retention.bytes", "9"),
        ];
        assert!(catalog.topic_settings(&name("t")).iter().eq(expected));
    }

    #[test]
    fn snapshot_and_backup_keep_settings() {
        let mut catalog = with_brokers(1);
        catalog.apply(&kafka_topic().payload(5)).unwrap();
        let mut restored = Catalog::default();
        restored.restore(&catalog.snapshot()()).unwrap();
        assert_eq!(restored, catalog);
        restored.restore(&catalog.into_restored(NodeId(9), 10).snapshot).unwrap();
        assert_eq!(restored.topic_settings(&name("t")), kafka_topic().settings);
    }

    #[test]
    fn only_definition_exceeds_64_partitions() {
        let mut catalog = with_brokers(1);
        apply(&mut catalog, &put_topic("t", None)).unwrap();
        let mut definition = catalog.topic_definition(&name("t")).unwrap();
        definition.partitions = MAX_PARTITIONS + 1;
        assert_eq!(catalog.apply(&definition.payload(5)), Err(CatalogRejection::Partitions));
        definition.partitions = MAX_PARTITIONS;
        assert!(!definition.fits_earlier_commands(&catalog));
        assert_eq!(catalog.apply(&definition.payload(5)), Ok(Changed::Updated));
        assert_eq!(apply(&mut catalog, &put_topic("t", None)), Ok(Changed::Unchanged));
    }

    #[test]
    fn partition_starts_on_assigned_brokers() {
        let mut catalog = with_brokers(5);
        let mut definition = kafka_topic();
        definition.assignments = vec![vec![NodeId(5), NodeId(4)]];
        catalog.apply(&definition.payload(5)).unwrap();
        let placement = &catalog.groups()[&catalog.topics()["t"].partitions[0]];
        assert_eq!(placement.founders, [NodeId(5), NodeId(4), NodeId(1)]);
        assert_eq!(placement.preferred, NodeId(5));
    }
}

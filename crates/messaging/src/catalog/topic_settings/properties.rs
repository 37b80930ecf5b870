//! The properties that a topic gets at its creation, and that no client can read or change.
//!
//! They are stored among the settings, under names that are not valid for a setting.

use super::TopicSettings;
use crate::catalog::Catalog;
use crate::ids::Name;

/// The entry version that every broker must support before a topic gets these properties.
const VERSION: u32 = 14;
const HAS_SEGMENTS: &str = "#segments";
const REUSES_OFFSETS: &str = "#reuses-offsets";

pub(super) fn is_property(name: &str) -> bool {
    name.starts_with('#')
}

impl TopicSettings {
    /// Adds the properties of a topic that a Kafka client creates in `catalog`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn for_new_kafka_topic(mut self, catalog: &Catalog, name: &Name) -> Self {
        if catalog.brokers().values().any(|broker| broker.announced.version < VERSION) {
            return self;
        }
        self.insert(HAS_SEGMENTS, String::new());
        if catalog.was_topic_deleted(name) || Catalog::follows_lost_history(catalog.next_group()) {
            self.insert(REUSES_OFFSETS, String::new());
        }
        self
    }

    /// Returns true if retention and compaction wait for whole segments, as they do in Kafka.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn has_segments(&self) -> bool {
        self.values.contains_key(HAS_SEGMENTS)
    }

    /// Returns true if the topic starts at offset 0, although an earlier topic may have had its name.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn reuses_offsets(&self) -> bool {
        self.values.contains_key(REUSES_OFFSETS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::SettingChange;

    #[test]
    fn clients_neither_see_nor_change_properties() {
        let name = "t".parse().unwrap();
        let settings = TopicSettings::default().for_new_kafka_topic(&Catalog::default(), &name);
        assert!(settings.has_segments() && !settings.reuses_offsets());
        assert_eq!(settings.iter().count(), 0);
        assert_eq!(settings.cleared(), settings);
        assert_eq!(settings.changed(&[("#segments", SettingChange::Delete)]).unwrap(), settings);
        settings.changed(&[("#reuses-offsets", SettingChange::Set(""))]).unwrap_err();
    }
}

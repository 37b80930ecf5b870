//! The partitions and consumer groups that a transaction changes.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The memory of a topic or a group besides its name.
const NAME_ENTRY_BYTES: usize = 128;
/// The memory of a partition number.
const PARTITION_BYTES: usize = 8;

/// A topic, as distinct from an earlier or later one of the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicRef {
    pub name: String,
    pub created_ms: u64,
}

impl TopicRef {
    #[must_use]
    pub const fn new(name: String, created_ms: u64) -> Self {
        Self { name, created_ms }
    }
}

/// A set of participants. It stores the name of each topic once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Participants {
    pub topics: BTreeMap<TopicRef, BTreeSet<u32>>,
    pub groups: BTreeSet<String>,
}

impl Participants {
    pub(super) fn merge(&mut self, other: &Self) {
        for (topic, numbers) in &other.topics {
            self.topics.entry(topic.clone()).or_default().extend(numbers);
        }
        self.groups.extend(other.groups.iter().cloned());
    }

    /// Returns the estimated memory, which is also an upper bound of the stored size.
    pub(super) fn size(&self) -> usize {
        let mut size = 0;
        for (topic, numbers) in &self.topics {
            size += NAME_ENTRY_BYTES + topic.name.len() + numbers.len() * PARTITION_BYTES;
        }
        for group in &self.groups {
            size += NAME_ENTRY_BYTES + group.len();
        }
        size
    }
}

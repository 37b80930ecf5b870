//! The topics that a member subscribes to, by name and by pattern.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::NamePattern;
use crate::group::topics::{Topic, Topics};

/// The memory of a string besides its text.
const STRING_BYTES: usize = 32;

/// A set of names that knows its memory, which the coordinator adds up for every request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub(super) struct Names {
    sorted: Vec<String>,
    bytes: usize,
}

impl From<Vec<String>> for Names {
    fn from(mut names: Vec<String>) -> Self {
        names.sort_unstable();
        names.dedup();
        names.shrink_to_fit();
        let bytes = names.iter().map(|name| STRING_BYTES + name.len()).sum();
        Self { sorted: names, bytes }
    }
}

impl From<Names> for Vec<String> {
    fn from(names: Names) -> Self {
        names.sorted
    }
}

/// Its encoding is part of the stored format.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Subscription {
    pub(super) names: Names,
    /// Empty if the member has none.
    pub(super) pattern: String,
    /// The prefixes of the member's token. Without any, it may read all topics.
    pub(super) prefixes: Names,
}

impl Subscription {
    pub(super) const fn size(&self) -> usize {
        self.names.bytes + self.pattern.len() + self.prefixes.bytes
    }

    /// Returns the subscribed topics that exist, and that the member may read.
    pub(super) fn resolve<'a>(&self, topics: &'a dyn Topics) -> Vec<Topic<'a>> {
        let mut resolved: Vec<_> =
            self.names.sorted.iter().filter_map(|name| topics.by_name(name)).collect();
        // A pattern is validated before it reaches the coordinator.
        if !self.pattern.is_empty()
            && let Ok(pattern) = NamePattern::compile(&self.pattern)
        {
            let named: BTreeSet<_> = resolved.iter().map(|topic| topic.id).collect();
            let others = topics.all().into_iter().filter(|topic| !named.contains(&topic.id));
            resolved.extend(others.filter(|topic| pattern.is_match(topic.name)));
        }
        resolved.retain(|topic| self.may_read(topic.name));
        resolved
    }

    fn may_read(&self, topic: &str) -> bool {
        let prefixes = &self.prefixes.sorted;
        prefixes.is_empty() || prefixes.iter().any(|prefix| topic.starts_with(prefix))
    }
}

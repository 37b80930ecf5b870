//! Storage limits per name prefix, which have entry and snapshot version 10.
//!
//! The catalog stores only the limits. Each broker measures the usage and enforces them.

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{CATALOG, Catalog, CatalogRejection, CatalogReply, Changed, ChangedItem};
use crate::frame::{self, Decoded, Records};
use crate::ids::Millis;

/// Takes the place of the variant index in an entry, so that no other command decodes from it. It
/// also marks the limits in a snapshot.
pub(super) const TAG: u8 = 121;

/// Maximum number of storage limits.
pub const MAX_STORAGE_LIMITS: usize = 1_000;

/// The maximum number of stored bytes, by the prefix of topic names, queue names and stream paths.
/// Cloning is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageLimits(OrdMap<String, u64>);

impl StorageLimits {
    /// Returns true if no limit is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the limit of exactly this prefix.
    #[must_use]
    pub fn get(&self, prefix: &str) -> Option<u64> {
        self.0.get(prefix).copied()
    }

    /// Iterates over the prefixes and their limits, ordered by prefix.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(prefix, bytes)| (prefix.as_str(), *bytes))
    }

    /// Iterates over the limits that apply to `name`, from the longest prefix to the shortest.
    pub fn covering<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
        // Every limit that is still to be returned is a prefix of `remaining`.
        let mut remaining = Some(name);
        std::iter::from_fn(move || {
            loop {
                let searched = remaining?;
                let (prefix, bytes) = self.0.get_prev(searched)?;
                if searched.starts_with(prefix.as_str()) {
                    let last_character = prefix.char_indices().next_back();
                    remaining = last_character.map(|(start, _)| &searched[..start]);
                    return Some((prefix.as_str(), *bytes));
                }
                remaining = Some(common_prefix(searched, prefix));
            }
        })
    }
}

fn common_prefix<'a>(text: &'a str, other: &str) -> &'a str {
    let pairs = text.chars().zip(other.chars());
    let equal_pairs = pairs.take_while(|(left, right)| left == right);
    let len: usize = equal_pairs.map(|(character, _)| character.len_utf8()).sum();
    &text[..len]
}

/// A change of the storage limits. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StorageLimitCommand {
    /// Creates or replaces the limit of a prefix. The empty prefix covers all names.
    Put { prefix: String, bytes: u64 },
    /// Deletes a limit. The reply for a missing one is [`Changed::Unchanged`].
    Delete { prefix: String },
}

/// A command as the log stores it, after [`TAG`].
#[derive(Serialize, Deserialize)]
struct Tagged<C> {
    tag: u8,
    command: C,
}

impl frame::Command for Tagged<&StorageLimitCommand> {
    fn since(&self) -> u8 {
        StorageLimitCommand::VERSION
    }
}

impl StorageLimitCommand {
    /// The entry version that introduced these commands.
    pub const VERSION: u8 = 10;

    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        frame::encode(stamp, &Tagged { tag: TAG, command: self }, &Records::default())
    }
}

impl Catalog {
    /// Returns the storage limits.
    #[must_use]
    pub fn storage_limits(&self) -> &StorageLimits {
        &self.storage_limits
    }

    /// Applies a [`StorageLimitCommand`]. Returns `None` for any other entry.
    pub(super) fn apply_storage_limit(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let Ok(Decoded { stamp, command: Tagged { tag: TAG, command }, .. }) =
            frame::decode(payload)
        else {
            return None;
        };
        self.state.now = self.state.now.max(stamp);
        let limits = &mut self.storage_limits.0;
        let changed = match command {
            StorageLimitCommand::Put { prefix, bytes } => {
                if limits.len() >= MAX_STORAGE_LIMITS && !limits.contains_key(&prefix) {
                    let what = "storage limits";
                    return Some(Err(CatalogRejection::Limit { what, max: MAX_STORAGE_LIMITS }));
                }
                match limits.insert(prefix, bytes) {
                    None => Changed::Created,
                    Some(previous) if previous == bytes => Changed::Unchanged,
                    Some(_) => Changed::Updated,
                }
            }
            StorageLimitCommand::Delete { prefix } => match limits.remove(&prefix) {
                Some(_) => Changed::Deleted,
                None => Changed::Unchanged,
            },
        };
        if changed != Changed::Unchanged {
            // The catalog's own group stands for the settings of the whole cluster.
            self.touch(ChangedItem::Group(CATALOG));
        }
        Some(Ok(changed))
    }
}

#[cfg(test)]
mod tests {
    use consensus::NodeId;

    use super::super::apply::testing::with_brokers;
    use super::*;

    fn put(prefix: &str, bytes: u64) -> Bytes {
        StorageLimitCommand::Put { prefix: prefix.to_owned(), bytes }.payload(5)
    }

    fn delete(prefix: &str) -> Bytes {
        StorageLimitCommand::Delete { prefix: prefix.to_owned() }.payload(5)
    }

    /// Existing logs and snapshots contain the bytes of these fixtures.
    #[test]
    fn entries_and_snapshot_of_version_10_are_stable() {
        let entries = [put("", 1 << 40), put("a.", 7), put("b.", 8), delete("b.")];
        let mut catalog = with_brokers(1);
        for entry in &entries {
            catalog.apply(entry).unwrap();
        }
        let stored_entries = include_bytes!("../../tests/fixtures/storage-limit-entries-v10.bin");
        assert_eq!(entries.concat(), stored_entries);

        let snapshot = include_bytes!("../../tests/fixtures/storage-limit-snapshot-v10.bin");
        assert_eq!(snapshot[0], 10);
        let mut restored = Catalog::default();
        restored.restore(snapshot).unwrap();
        let limits: Vec<_> = restored.storage_limits().iter().collect();
        assert_eq!(limits, [("", 1 << 40), ("a.", 7)]);
    }

    #[test]
    fn snapshot_has_version_10_only_while_limit_exists() {
        let mut catalog = with_brokers(1);
        assert_eq!(catalog.apply(&put("a.", 7)), Ok(Changed::Created));
        assert_eq!(catalog.snapshot()()[0], 10);
        assert_eq!(catalog.apply(&delete("a.")), Ok(Changed::Deleted));
        assert_eq!(catalog.snapshot()()[0], 4);
    }

    #[test]
    fn restored_cluster_keeps_limits() {
        let mut catalog = with_brokers(1);
        catalog.apply(&put("a.", 7)).unwrap();
        let mut restored = Catalog::default();
        restored.restore(&catalog.into_restored(NodeId(9), 10).snapshot).unwrap();
        assert_eq!(restored.storage_limits().get("a."), Some(7));
    }

    #[test]
    fn full_table_rejects_new_limit_and_accepts_change() {
        let mut catalog = Catalog::default();
        for number in 0..MAX_STORAGE_LIMITS {
            catalog.apply(&put(&number.to_string(), 1)).unwrap();
        }
        assert!(matches!(catalog.apply(&put("new", 1)), Err(CatalogRejection::Limit { .. })));
        assert_eq!(catalog.apply(&put("0", 2)), Ok(Changed::Updated));
        assert_eq!(catalog.apply(&put("0", 2)), Ok(Changed::Unchanged));
    }

    #[test]
    fn covering_matches_linear_search_for_every_set_of_prefixes() {
        let words = ["", "a", "aa", "ab", "aba", "abb", "aä", "aöa", "b", "ba"];
        for selection in 0..1_u32 << words.len() {
            let selected = words.iter().zip(0..).filter(|(_, bit)| selection & (1 << bit) != 0);
            let limits = selected.map(|(word, _)| ((*word).to_owned(), 1_u64));
            let limits = StorageLimits(limits.collect());
            for name in ["a", "abab", "abc", "aö", "aöab", "bb", "c"] {
                let mut expected: Vec<_> =
                    limits.iter().filter(|(prefix, _)| name.starts_with(prefix)).collect();
                expected.reverse();
                assert_eq!(limits.covering(name).collect::<Vec<_>>(), expected, "{name}");
            }
        }
    }
}

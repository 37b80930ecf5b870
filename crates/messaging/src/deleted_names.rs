//! The names of deleted topics or streams, whose offsets a successor must not reuse.
//!
//! The set follows the last field of a snapshot, where 0.1.0 ignores it. Replicas of different
//! releases may therefore disagree on it, so it only decides whether a broker proposes
//! [`SkipIds`](crate::skip::SkipIds), and never how a command is applied.

use imbl::OrdSet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::stable_hash;

/// Maximum number of names. A full set contains every name, so it has no false negatives.
const MAX_NAMES: usize = 16_384;
/// Precedes the set. A new version of the whole snapshot would prevent a rollback to 0.1.0.
const FORMAT_VERSION: u8 = 1;

/// A bounded set of name hashes.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeletedNames(OrdSet<u64>);

impl DeletedNames {
    pub(crate) fn insert(&mut self, name: &str) {
        if self.0.len() < MAX_NAMES {
            self.0.insert(stable_hash(name.as_bytes()));
        }
    }

    pub(crate) fn may_contain(&self, name: &str) -> bool {
        self.0.len() >= MAX_NAMES || self.0.contains(&stable_hash(name.as_bytes()))
    }
}

/// An empty set takes no bytes.
impl Serialize for DeletedNames {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0.is_empty() {
            serializer.serialize_unit()
        } else {
            (FORMAT_VERSION, &self.0).serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for DeletedNames {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match <(u8, OrdSet<u64>)>::deserialize(deserializer) {
            Ok((FORMAT_VERSION, hashes)) => Ok(Self(hashes)),
            // The snapshot ends here, or a later release wrote it.
            _ => Ok(Self::default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{VERSION, decode, encode};

    /// The set of the name `a`.
    const VERSION_1: [u8; 12] = [1, 1, 205, 196, 230, 200, 225, 155, 220, 192, 237, 1];

    #[test]
    fn snapshot_is_compatible_with_release_without_deleted_names() {
        let released = encode(VERSION, &7_u8);
        let (state, mut names): (u8, DeletedNames) = decode(&released).unwrap();
        assert_eq!(encode(VERSION, &(state, &names)), released);

        names.insert("a");
        let snapshot = encode(VERSION, &(state, names));
        assert_eq!(snapshot[released.len()..], VERSION_1);
        assert_eq!(decode::<u8>(&snapshot).unwrap(), 7);
        let (_, names): (u8, DeletedNames) = decode(&snapshot).unwrap();
        assert!(names.may_contain("a") && !names.may_contain("b"));
    }

    #[test]
    fn full_set_stops_growing_and_contains_every_name() {
        let mut names = DeletedNames::default();
        for number in 0..=MAX_NAMES {
            names.insert(&number.to_string());
        }
        assert_eq!(names.0.len(), MAX_NAMES);
        assert!(names.may_contain(&MAX_NAMES.to_string()));
    }
}

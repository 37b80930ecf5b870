//! The recovery points of a service whose groups are not all available.
//!
//! This module is internal to Quartet, so any release may change its items. Archives store them, so the
//! order and the names of the fields are fixed.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::format_time;

/// Maximum number of groups that a checkpoint names. A restore names all of them.
const MAX_NAMED_GROUPS: usize = 20;

/// The groups whose recovery points are older than that of the others.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lag {
    /// The recovery point of the other groups, as a Unix time.
    pub newest_ms: u64,
    /// The number of groups that lag.
    pub count: u64,
    /// The groups that lag most. Those that the base lacks come first.
    pub groups: Vec<LaggingGroup>,
    /// A new base would add a group that this one lacks, and would lose none.
    pub needs_base: bool,
}

impl Lag {
    /// Returns `None` if no group lags.
    pub fn new(newest_ms: u64, mut groups: Vec<LaggingGroup>) -> Option<Self> {
        let count = groups.len() as u64;
        groups.sort_by_key(|group| group.time_ms);
        groups.truncate(MAX_NAMED_GROUPS);
        (count > 0).then_some(Self { newest_ms, count, groups, needs_base: false })
    }

    /// Returns true if the base lacks a group.
    pub fn has_omitted_group(&self) -> bool {
        self.groups.iter().any(|group| group.time_ms.is_none())
    }
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let groups: Vec<String> = self.groups.iter().map(ToString::to_string).collect();
        f.write_str(&groups.join("; "))?;
        match self.count.saturating_sub(groups.len() as u64) {
            0 => Ok(()),
            unnamed => write!(f, "; and {unnamed} more"),
        }
    }
}

/// A group with its own recovery point.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LaggingGroup {
    /// Describes the group to operators. It contains the user's text.
    pub name: String,
    /// The Unix time up to which the group is archived, or `None` if the base lacks it.
    pub time_ms: Option<u64>,
}

impl LaggingGroup {
    /// Describes a group.
    pub const fn new(name: String, time_ms: Option<u64>) -> Self {
        Self { name, time_ms }
    }
}

impl fmt::Display for LaggingGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name.escape_debug();
        match self.time_ms {
            Some(time_ms) => write!(f, "{name} is archived only until {}", format_time(time_ms)),
            None => {
                write!(f, "{name} has no data, because it was unavailable during the base backup")
            }
        }
    }
}

/// The groups that a base may lack if they are unavailable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Omissions {
    /// The base is complete, or it fails.
    #[default]
    None,
    /// Those that the set with this cursor lacks too.
    AsAt(Bytes),
    /// All of them, because the archive has no set that it can extend.
    Any,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BaseRequest, ChangesRequest, Checkpoint};

    #[test]
    fn checkpoint_has_stable_encoding_with_and_without_lag() {
        let plain = Checkpoint::new(1, String::new(), "c".into());
        let lag = Lag::new(9, vec![LaggingGroup::new("g".to_owned(), Some(1))]);
        let lagging = Checkpoint { lag, ..plain.clone() };
        for (checkpoint, bytes) in [
            (plain, &[1, 0, 1, b'c'][..]),
            (lagging, &[1, 0, 1, b'c', 1, 9, 1, 1, 1, b'g', 1, 1, 0][..]),
        ] {
            assert_eq!(postcard::to_extend(&checkpoint, Vec::<u8>::new()).unwrap(), bytes);
            assert_eq!(postcard::from_bytes::<Checkpoint>(bytes).unwrap(), checkpoint);
        }
    }

    #[test]
    fn requests_of_0_3_0_accept_no_lag() {
        assert_eq!(postcard::from_bytes::<BaseRequest>(&[0, 0]).unwrap(), BaseRequest::default());
        assert!(!postcard::from_bytes::<ChangesRequest>(&[0, 0, 0]).unwrap().accepts_lag);
    }

    #[test]
    fn long_list_keeps_omitted_group_and_counts_the_rest() {
        let mut groups = vec![LaggingGroup::new("late".to_owned(), Some(1)); 30];
        groups.push(LaggingGroup::new("a\nb".to_owned(), None));
        let text = Lag::new(9, groups).unwrap().to_string();
        assert!(text.starts_with("a\\nb has no data") && text.ends_with("and 11 more"), "{text}");
    }
}

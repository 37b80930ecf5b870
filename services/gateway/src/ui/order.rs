//! The orders of the lists of queues, topics and consumer groups.

use erased::SortErased as _;
use serde::Deserialize;

use super::format::natural_order;

/// The value of the query parameter `sort`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Order {
    /// The most messages or the largest lag first.
    #[default]
    Depth,
    /// The most consumers first.
    Consumers,
    Name,
}

/// The values by which a row is sorted. An unknown number comes last.
pub(super) struct SortKey<'a> {
    pub(super) name: &'a str,
    pub(super) depth: Option<u64>,
    pub(super) consumers: Option<u64>,
}

impl Order {
    /// Links omit the parameter for the default.
    pub(super) const fn parameter(self) -> &'static str {
        match self {
            Self::Depth => "",
            Self::Consumers => "consumers",
            Self::Name => "name",
        }
    }

    /// `Queues by depth`. `depth` is the list's own word for it.
    pub(super) fn title(self, rows: &str, depth: &str) -> String {
        format!("{rows} by {}", if self == Self::Depth { depth } else { self.parameter() })
    }

    /// Returns the rows in this order. Equal numbers are ordered by name, so that pages do not overlap.
    pub(super) fn sorted<'a, T>(
        self,
        rows: &'a [T],
        key: impl Fn(&'a T) -> SortKey<'a>,
    ) -> Vec<&'a T> {
        let keys: Vec<_> = rows.iter().map(key).collect();
        self.positions(&keys).into_iter().map(|position| &rows[position]).collect()
    }

    /// The part of [`Self::sorted`] that is compiled only once.
    fn positions(self, keys: &[SortKey<'_>]) -> Vec<usize> {
        let number = |key: &SortKey<'_>| match self {
            Self::Depth => key.depth,
            Self::Consumers => key.consumers,
            Self::Name => None,
        };
        let mut positions: Vec<usize> = (0..keys.len()).collect();
        positions.sort_erased_by(|a, b| {
            let [a, b] = [&keys[*a], &keys[*b]];
            number(b).cmp(&number(a)).then_with(|| natural_order(a.name, b.name))
        });
        positions
    }
}

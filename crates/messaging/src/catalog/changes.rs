//! A bounded history of catalog changes, which lets a broker reconcile incrementally.

use std::collections::BTreeSet;

use consensus::{GroupId, NodeId};
use imbl::Vector;

use crate::ids::Name;

/// Length of the history. A reader that is further behind must resynchronize everything.
pub const MAX_CHANGES: usize = 4_096;

/// An item of the catalog that was created, updated or deleted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangedItem {
    /// A broker.
    Broker(NodeId),
    /// A topic or one of its subscriptions.
    Topic(Name),
    /// A queue.
    Queue(Name),
    /// The stream groups.
    Streams,
    /// The placement of a group, or its replicas awaiting removal.
    Group(GroupId),
}

/// Recent changes, oldest first. They are not replicated, and restoring a snapshot clears them.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes(Vector<ChangedItem>);

impl Changes {
    pub(super) fn push(&mut self, touched: ChangedItem) {
        self.0.push_back(touched);
        if self.0.len() > MAX_CHANGES {
            self.0.pop_front();
        }
    }

    /// Returns the distinct items of the last `count` changes, or `None` if the history is shorter.
    pub(super) fn last(&self, count: u64) -> Option<Vec<ChangedItem>> {
        let count = usize::try_from(count).ok().filter(|count| *count <= self.0.len())?;
        let distinct: BTreeSet<_> = self.0.iter().rev().take(count).collect();
        Some(distinct.into_iter().cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_is_bounded_and_deduplicated() {
        let mut changes = Changes::default();
        for group in 0..MAX_CHANGES as u64 + 10 {
            changes.push(ChangedItem::Group(GroupId(group / 2)));
        }
        assert_eq!(changes.last(0), Some(Vec::new()));
        assert_eq!(changes.last(4).map(|touched| touched.len()), Some(2));
        assert!(changes.last(MAX_CHANGES as u64).is_some());
        assert_eq!(changes.last(MAX_CHANGES as u64 + 1), None);
    }
}

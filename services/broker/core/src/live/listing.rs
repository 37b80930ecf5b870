//! The list of the live subscriptions of all linked brokers.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use api::auth::Role;
use chassis::Caller;
use consensus::NodeId;
use messaging::live::{is_inbox, literal_prefix};

use super::Hub;

/// The pattern under which all inboxes are listed, because their IDs are secret.
const ALL_INBOXES: &str = "_INBOX.>";

/// The subscriptions of one broker that have the same pattern and queue group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListEntry {
    pub pattern: String,
    pub group: Option<String>,
    pub broker: NodeId,
    pub members: u32,
}

impl ListEntry {
    fn position(&self) -> (&str, Option<&str>, NodeId) {
        (&self.pattern, self.group.as_deref(), self.broker)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// Sorted by pattern, group and broker.
    pub entries: Vec<ListEntry>,
    /// True if more entries follow.
    pub truncated: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    pattern: String,
    group: Option<String>,
    broker: NodeId,
}

impl Hub {
    /// Returns the first `limit` entries whose pattern starts with `prefix` and may be read by
    /// `caller`, starting after the entry `after`.
    pub fn list(
        &self,
        caller: &Caller,
        prefix: &str,
        after: Option<&ListEntry>,
        limit: usize,
    ) -> Listing {
        if !caller.has(Role::Read) {
            return Listing::default();
        }
        // It holds one entry more than the limit, to detect a truncation.
        let mut first: BTreeMap<Key, u32> = BTreeMap::new();
        let table = self.table();
        table.index().for_each_interest(|entry| {
            let (pattern, group) = if is_inbox(entry.pattern.as_bytes()) {
                (ALL_INBOXES, None)
            } else {
                (entry.pattern, entry.group)
            };
            let is_beyond_limit = first.len() > limit
                && first.last_key_value().is_some_and(|(last, _)| pattern > last.pattern.as_str());
            let Some(broker) = entry.peer.map_or(Some(self.node), |peer| table.broker_of(peer))
            else {
                return ControlFlow::Continue(());
            };
            let is_listed = !is_beyond_limit
                && after.is_none_or(|after| (pattern, group, broker) > after.position())
                && pattern.starts_with(prefix)
                && caller.knows(literal_prefix(pattern));
            if is_listed {
                let key = Key { pattern: pattern.into(), group: group.map(String::from), broker };
                let members = first.entry(key).or_default();
                *members = members.saturating_add(entry.members);
                if first.len() - 1 > limit {
                    first.pop_last();
                }
            }
            ControlFlow::Continue(())
        });
        drop(table);
        let truncated = first.len() > limit;
        let entries = first.into_iter().take(limit).map(|(key, members)| {
            let Key { pattern, group, broker } = key;
            ListEntry { pattern, group, broker, members }
        });
        Listing { entries: entries.collect(), truncated }
    }
}

//! Remembers the recent catalog entries that have destroyed data, for the archiver's list of operations.
//!
//! An entry alone does not show that: it may have been rejected, and new settings do not name the old ones.

use std::collections::VecDeque;
use std::sync::Arc;

use consensus::Index;
use messaging::catalog::{
    Catalog, CatalogCommand, CatalogReply, Changed, ChangedItem, QueueChange, QueueEntry, Topic,
};
use messaging::frame;
use messaging::ids::Name;
use messaging::queue::{LengthOverflow, QueueOptions};
use messaging::routing::RoutingCommand;
use raft_node::Entry;

/// Maximum number of remembered removals.
const MAX_REMOVALS: usize = 4_096;

/// A change that destroys data. The fields are those of [`archive::Operation`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Removal {
    pub(crate) kind: &'static str,
    pub(crate) target: String,
}

impl Removal {
    pub(crate) fn new(kind: &'static str, target: &(impl ToString + ?Sized)) -> Self {
        Self { kind, target: target.to_string() }
    }

    fn of_subscription(topic: &Name, name: &Name) -> Self {
        Self::new("delete-subscription", &format_args!("{topic}/{name}"))
    }
}

/// The removals since the catalog was last loaded from a snapshot. It is not replicated.
#[derive(Clone, Debug, Default)]
pub(crate) struct RemovalJournal {
    /// The journal is complete from this entry on.
    first: Option<Index>,
    removals: Arc<VecDeque<(Index, Removal)>>,
}

impl RemovalJournal {
    /// Applies an entry to the catalog, and records what it removes.
    pub(crate) fn apply(&mut self, catalog: &mut Catalog, entry: &Entry) -> CatalogReply {
        self.first.get_or_insert(entry.index);
        let revision = catalog.revision();
        let earlier = catalog.clone();
        let reply = catalog.apply(&entry.payload);
        if reply == Ok(Changed::Deleted) {
            self.record(entry.index, exchange_deletion_in(&entry.payload));
        }
        // An entry that changes more items than the catalog remembers can only be a deletion.
        let Some(changes) = catalog.since(revision) else {
            self.record(entry.index, deletions_in(&entry.payload));
            return reply;
        };
        for item in changes {
            match &item {
                ChangedItem::Topic(name) => {
                    let Some(before) = earlier.topics().get(name) else { continue };
                    let after = catalog.topics().get(name).map(Arc::as_ref);
                    self.record(entry.index, topic_removals(name, before, after));
                }
                ChangedItem::Queue(name) => {
                    let Some(before) = earlier.queues().get(name) else { continue };
                    // The deletion of a retired queue was recorded when it lost its name.
                    if earlier.former_name(before.group).is_some() {
                        continue;
                    }
                    let after = catalog.queues().get(name).map(Arc::as_ref);
                    let options = earlier.queue_options().get(name).map(Arc::as_ref);
                    // An exclusive queue cannot be restored, and its routine deletion would bury the others.
                    if after.is_none() && options.is_some_and(|options| options.owner.is_some()) {
                        continue;
                    }
                    let options_after = catalog.queue_options().get(name).map(Arc::as_ref);
                    let removal = queue_removal(name, before, after)
                        .or_else(|| length_removal(name, options, options_after));
                    self.record(entry.index, removal);
                }
                ChangedItem::Broker(_) | ChangedItem::Streams | ChangedItem::Group(_) => {}
            }
        }
        reply
    }

    /// Returns the removals of an applied entry. For one that precedes the journal, that is the deletion
    /// which it has requested.
    pub(crate) fn of_entry(&self, index: Index, payload: &[u8]) -> Vec<Removal> {
        if self.first.is_none_or(|first| index < first) {
            return deletions_in(payload)
                .into_iter()
                .chain(exchange_deletion_in(payload))
                .collect();
        }
        let start = self.removals.partition_point(|(at, _)| *at < index);
        let of_entry = self.removals.range(start..).take_while(|(at, _)| *at == index);
        of_entry.map(|(_, removal)| removal.clone()).collect()
    }

    fn record(&mut self, index: Index, new: impl IntoIterator<Item = Removal>) {
        for removal in new {
            let removals = Arc::make_mut(&mut self.removals);
            removals.push_back((index, removal));
            if removals.len() > MAX_REMOVALS {
                self.first = removals.pop_front().map(|(evicted, _)| evicted.next());
            }
        }
    }
}

fn topic_removals(name: &Name, before: &Topic, after: Option<&Topic>) -> Vec<Removal> {
    let Some(after) = after else { return vec![Removal::new("delete-topic", name)] };
    let mut removals = Vec::new();
    if is_lowered(before.retention.age_ms, after.retention.age_ms)
        || is_lowered(before.retention.bytes, after.retention.bytes)
    {
        removals.push(Removal::new("lower-topic-retention", name));
    }
    if after.compacted && !before.compacted {
        removals.push(Removal::new("enable-compaction", name));
    }
    for subscription in before.subscriptions.keys() {
        if !after.subscriptions.contains_key(subscription) {
            removals.push(Removal::of_subscription(name, subscription));
        }
    }
    removals
}

fn queue_removal(name: &Name, before: &QueueEntry, after: Option<&QueueEntry>) -> Option<Removal> {
    let Some(after) = after else { return Some(Removal::new("delete-queue", name)) };
    let is_lowered = is_lowered(before.config.ttl_ms, after.config.ttl_ms);
    is_lowered.then(|| Removal::new("lower-queue-retention", name))
}

/// A lower length limit drops the head of the queue.
fn length_removal(
    name: &Name,
    before: Option<&QueueOptions>,
    after: Option<&QueueOptions>,
) -> Option<Removal> {
    let dropping_limit = |options: Option<&QueueOptions>| {
        options?.length_limit.filter(|limit| limit.overflow == LengthOverflow::DropHead)
    };
    let after = dropping_limit(after)?;
    let before = dropping_limit(before).unwrap_or_default();
    let is_lowered =
        is_lowered(before.messages, after.messages) || is_lowered(before.bytes, after.bytes);
    is_lowered.then(|| Removal::new("lower-queue-retention", name))
}

/// Compares two limits, of which `None` is the highest.
fn is_lowered(before: Option<u64>, after: Option<u64>) -> bool {
    after.is_some_and(|after| before.is_none_or(|before| after < before))
}

fn exchange_deletion_in(payload: &[u8]) -> Option<Removal> {
    match RoutingCommand::decode(payload)? {
        RoutingCommand::Delete { name, .. } => Some(Removal::new("delete-exchange", &name)),
        _ => None,
    }
}

fn deletions_in(payload: &[u8]) -> Vec<Removal> {
    match QueueChange::decode(payload) {
        Some(QueueChange::Delete { queues }) => {
            queues.iter().map(|(name, _)| Removal::new("delete-queue", name)).collect()
        }
        _ => Vec::from_iter(deletion_in(payload)),
    }
}

fn deletion_in(payload: &[u8]) -> Option<Removal> {
    match frame::decode(payload).ok()?.command {
        CatalogCommand::DeleteTopic { name } => Some(Removal::new("delete-topic", &name)),
        CatalogCommand::DeleteQueue { name } => Some(Removal::new("delete-queue", &name)),
        CatalogCommand::DeleteSubscription { topic, name } => {
            Some(Removal::of_subscription(&topic, &name))
        }
        _ => None,
    }
}

//! The [options](QueueOptions) of queues, and the commands of entry version 12 that change them.

use std::sync::Arc;

use bytes::Bytes;
use consensus::{GroupId, NodeId};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{Catalog, CatalogReply, Changed, ChangedItem, ReplicationFactor};
use crate::config::QueueConfig;
use crate::entry_tag::EntryTag;
use crate::frame::Decoded;
use crate::ids::{Millis, Name};
use crate::queue::{OutboxCommand, QueueOptions};

/// Marks the entries, and the section of a snapshot.
pub(super) const TAG: EntryTag = EntryTag { tag: 113, version: QueueOptions::VERSION };
/// Marks the entries whose deletions retire queues.
const RETIRING_TAG: EntryTag = EntryTag { version: OutboxCommand::VERSION, ..TAG };

/// Deletes or retires one queue.
type RemoveQueue = fn(&mut Catalog, Name) -> CatalogReply;

/// The replicated state. The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueueOptionsTable {
    /// Every queue with an [extended name](Name::is_extended) has an entry.
    pub(super) by_queue: OrdMap<Name, Arc<QueueOptions>>,
    /// The `before` of the latest [`QueueChange::Evict`] of each broker.
    evictions: OrdMap<NodeId, GroupId>,
}

/// A change of queues in the catalog. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueueChange {
    /// Like [`PutQueueAs`](super::CatalogCommand::PutQueueAs), with options.
    Put {
        name: Name,
        seen: Option<(GroupId, u64)>,
        config: Box<QueueConfig>,
        options: Arc<QueueOptions>,
        notes: String,
        copies: ReplicationFactor,
    },
    /// Deletes the queues that still have these groups, so that a late command never deletes a
    /// re-created queue. Fails for a dead-letter queue, after it has deleted the others.
    Delete { queues: Vec<(Name, GroupId)> },
    /// Deletes the exclusive queues of a broker that is down, up to the group `before`. A dead-letter
    /// queue is skipped.
    Evict { broker: NodeId, before: GroupId },
}

impl QueueChange {
    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis) -> Bytes {
        TAG.encode(stamp, self, &[])
    }

    /// Encodes the change as an entry of version 14. Instead of deleting a queue that has a destination
    /// for dead letters, that entry [retires](Catalog::former_name) it.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn retiring_payload(&self, stamp: Millis) -> Bytes {
        RETIRING_TAG.encode(stamp, self, &[])
    }

    /// Returns `None` for any other entry.
    #[must_use]
    pub fn decode(payload: &[u8]) -> Option<Self> {
        Some(TAG.decode(payload)?.command)
    }
}

impl Catalog {
    /// The options of the queues that have any, by name.
    #[must_use]
    pub fn queue_options(&self) -> &OrdMap<Name, Arc<QueueOptions>> {
        &self.queue_options.by_queue
    }

    /// Returns true if an eviction of `broker` has covered the queue with this group.
    #[must_use]
    pub fn was_evicted(&self, broker: NodeId, group: GroupId) -> bool {
        self.queue_options.evictions.get(&broker).is_some_and(|before| group < *before)
    }

    /// Applies a [`QueueChange`]. Returns `None` for any other entry.
    pub(super) fn apply_queue_change(&mut self, payload: &[u8]) -> Option<CatalogReply> {
        let Decoded { stamp, command, .. } = TAG.decode(payload)?;
        self.state.now = self.state.now.max(stamp);
        let remove: RemoveQueue =
            if RETIRING_TAG.is_in(payload) { Self::retire_queue } else { Self::delete_queue };
        Some(match command {
            QueueChange::Put { name, seen, config, options, notes, copies } => self
                .put_queue_as(name.clone(), seen, *config, notes, copies)
                .map(|changed| self.set_queue_options(name, options, changed)),
            QueueChange::Delete { queues } => self.delete_queues(queues, remove),
            QueueChange::Evict { broker, before } => Ok(self.evict(broker, before, remove)),
        })
    }

    /// Stores the options of a queue whose other settings were just written with the effect `changed`.
    fn set_queue_options(
        &mut self,
        name: Name,
        options: Arc<QueueOptions>,
        changed: Changed,
    ) -> Changed {
        let previous = self.queue_options.by_queue.insert(name.clone(), options.clone());
        if changed != Changed::Unchanged || previous.unwrap_or_default() == options {
            return changed;
        }
        if let Some(queue) = self.state.queues.get_mut(&name) {
            Arc::make_mut(queue).version += 1;
        }
        self.touch(ChangedItem::Queue(name));
        Changed::Updated
    }

    fn delete_queues(&mut self, queues: Vec<(Name, GroupId)>, remove: RemoveQueue) -> CatalogReply {
        let mut reply = Ok(Changed::Unchanged);
        for (name, group) in queues {
            if self.state.queues.get(&name).is_some_and(|queue| queue.group == group) {
                let deleted = remove(self, name);
                reply = reply.and(deleted);
            }
        }
        reply
    }

    fn evict(&mut self, broker: NodeId, before: GroupId, remove: RemoveQueue) -> Changed {
        let mut owned = Vec::new();
        for (name, options) in &self.queue_options.by_queue {
            let is_owned = options.owner.is_some_and(|owner| owner.broker() == broker);
            if is_owned && self.state.queues.get(name).is_some_and(|queue| queue.group < before) {
                owned.push(name.clone());
            }
        }
        let mut changed = Changed::Unchanged;
        for name in owned {
            changed = remove(self, name).unwrap_or(changed);
        }
        let evictions = &mut self.queue_options.evictions;
        let latest = evictions.entry(broker).or_insert(before);
        *latest = before.max(*latest);
        // A removed broker has no sessions to notify.
        let brokers = &self.state.brokers;
        let removed: Vec<NodeId> =
            evictions.keys().copied().filter(|node| !brokers.contains_key(node)).collect();
        for node in removed {
            evictions.remove(&node);
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::super::apply::testing::{apply, name, put_queue, with_brokers};
    use super::super::{CatalogCommand, CatalogRejection};
    use super::*;
    use crate::ids::SessionId;

    fn change(catalog: &mut Catalog, change: &QueueChange) -> CatalogReply {
        catalog.apply(&change.payload(1))
    }

    fn put(catalog: &mut Catalog, name: &str, options: QueueOptions) -> CatalogReply {
        let seen = catalog.queues().get(name).map(|queue| (queue.group, queue.version));
        let put = QueueChange::Put {
            name: Name::extended(name).unwrap(),
            seen,
            config: Box::default(),
            options: Arc::new(options),
            notes: String::new(),
            copies: ReplicationFactor::default(),
        };
        change(catalog, &put)
    }

    fn owned_by(broker: u64) -> QueueOptions {
        QueueOptions {
            owner: Some(SessionId::new(NodeId(broker), 1, 1)),
            ..QueueOptions::default()
        }
    }

    #[test]
    fn change_of_options_raises_version_and_other_commands_keep_them() {
        let mut catalog = with_brokers(1);
        let options = QueueOptions { auto_delete: true, ..QueueOptions::default() };
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        assert_eq!(put(&mut catalog, "q", options.clone()), Ok(Changed::Updated));
        assert_eq!(put(&mut catalog, "q", options.clone()), Ok(Changed::Unchanged));
        assert_eq!(catalog.queues()["q"].version, 2);
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        assert_eq!(*catalog.queue_options()["q"], options);
        apply(&mut catalog, &CatalogCommand::DeleteQueue { name: name("q") }).unwrap();
        assert!(catalog.queue_options().is_empty());
    }

    #[test]
    fn snapshot_keeps_extended_names_and_options() {
        let mut catalog = with_brokers(1);
        put(&mut catalog, "wörker@host/1", owned_by(1)).unwrap();
        let snapshot = catalog.snapshot()();
        assert_eq!(snapshot[0], QueueOptions::VERSION);
        let mut restored = Catalog::default();
        restored.restore(&snapshot).unwrap();
        assert_eq!(restored, catalog);
        assert_eq!(*restored.queue_options()["wörker@host/1"], owned_by(1));
    }

    #[test]
    fn late_deletion_spares_recreated_queue() {
        let mut catalog = with_brokers(1);
        put(&mut catalog, "q", owned_by(1)).unwrap();
        let delete = QueueChange::Delete { queues: vec![(name("q"), catalog.queues()["q"].group)] };
        assert_eq!(change(&mut catalog, &delete), Ok(Changed::Deleted));
        put(&mut catalog, "q", owned_by(1)).unwrap();
        assert_eq!(change(&mut catalog, &delete), Ok(Changed::Unchanged));

        apply(&mut catalog, &put_queue("source", Some("q"))).unwrap();
        let delete = QueueChange::Delete { queues: vec![(name("q"), catalog.queues()["q"].group)] };
        assert!(matches!(change(&mut catalog, &delete), Err(CatalogRejection::InUse { .. })));
    }

    #[test]
    fn eviction_deletes_only_earlier_queues_of_its_broker() {
        let mut catalog = with_brokers(2);
        put(&mut catalog, "earlier", owned_by(1)).unwrap();
        put(&mut catalog, "other", owned_by(2)).unwrap();
        let earlier = catalog.queues()["earlier"].group;
        let evict = QueueChange::Evict { broker: NodeId(1), before: catalog.next_group() };
        put(&mut catalog, "later", owned_by(1)).unwrap();
        assert_eq!(change(&mut catalog, &evict), Ok(Changed::Deleted));
        assert_eq!(Vec::from_iter(catalog.queues().keys().map(Name::as_str)), ["later", "other"]);
        assert!(catalog.was_evicted(NodeId(1), earlier));
        assert!(!catalog.was_evicted(NodeId(1), catalog.queues()["later"].group));
        assert!(!catalog.was_evicted(NodeId(2), earlier));
    }
}

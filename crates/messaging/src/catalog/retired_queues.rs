//! Retired queues: deleted queues whose groups remain until their dead letters have moved.
//!
//! A retired queue gives up its name, its bindings, its capture and its owner. It stays in the catalog
//! under a generated name, so that it is replicated, backed up and measured like any other queue.

use std::sync::Arc;

use consensus::GroupId;

use super::{Catalog, CatalogReply, Changed, ChangedItem, Kind};
use crate::ids::Name;

/// Marks the section of a snapshot.
pub(super) const TAG: u8 = 108;

impl Catalog {
    /// Returns the name that a retired queue had before its deletion.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn former_name(&self, group: GroupId) -> Option<&Name> {
        self.retired_queues.get(&group)
    }

    /// Retires a queue that has a destination for dead letters, and deletes any other.
    pub(super) fn retire_queue(&mut self, name: Name) -> CatalogReply {
        let mut options = self.queue_options.by_queue.get(&name).cloned().unwrap_or_default();
        let Some(queue) = self.state.queues.get(&name) else { return Ok(Changed::Unchanged) };
        if self.retired_queues.contains_key(&queue.group) {
            return Ok(Changed::Unchanged);
        }
        if queue.config.dead_letter.is_none() && options.dead_letter_exchange.is_none() {
            return self.delete_queue(name);
        }
        let queue = self.release_queue_name(name.clone())?;
        let group = queue.group;
        let retired = self.unused_name(&name, group);
        Arc::make_mut(&mut options).owner = None;
        self.state.queues.insert(retired.clone(), queue);
        self.queue_options.by_queue.insert(retired.clone(), options);
        self.retired_queues.insert(group, name);
        self.change_group(group, |placement| {
            placement.kind = Kind::Queue { name: retired.clone() }
        });
        self.touch(ChangedItem::Queue(retired));
        Ok(Changed::Deleted)
    }

    /// Returns `NAME@deleted-N`. It starts like `name`, so the same tokens and storage limits apply.
    fn unused_name(&self, name: &Name, group: GroupId) -> Name {
        let candidate = |number: u64| {
            let suffix = format!("@deleted-{number}");
            let end = name.as_str().floor_char_boundary(Name::MAX_EXTENDED_BYTES - suffix.len());
            Name::extended(format!("{}{suffix}", &name.as_str()[..end])).ok()
        };
        let mut candidates = (group.0..).filter_map(candidate);
        let unused = candidates.find(|candidate| !self.state.queues.contains_key(candidate));
        unused.expect("the number of queues is limited")
    }
}

#[cfg(test)]
mod tests {
    use super::super::apply::testing::{apply, name, put_queue, with_brokers};
    use super::super::{CatalogCommand, QueueChange};
    use super::*;

    fn with_retired_queue() -> (Catalog, GroupId) {
        let mut catalog = with_brokers(1);
        apply(&mut catalog, &put_queue("dead", None)).unwrap();
        apply(&mut catalog, &put_queue("q", Some("dead"))).unwrap();
        let group = catalog.queues()["q"].group;
        let delete = QueueChange::Delete { queues: vec![(name("q"), group)] };
        assert_eq!(catalog.apply(&delete.retiring_payload(1)), Ok(Changed::Deleted));
        (catalog, group)
    }

    #[test]
    fn retired_queue_frees_its_name_and_its_dead_letter_queue() {
        let (mut catalog, group) = with_retired_queue();
        assert_eq!(apply(&mut catalog, &put_queue("q", None)), Ok(Changed::Created));
        apply(&mut catalog, &CatalogCommand::DeleteQueue { name: name("dead") }).unwrap();

        let retired = Name::extended(format!("q@deleted-{}", group.0)).unwrap();
        let delete = QueueChange::Delete { queues: vec![(retired, group)] };
        assert_eq!(catalog.apply(&delete.retiring_payload(1)), Ok(Changed::Unchanged));
        assert_eq!(catalog.apply(&delete.payload(1)), Ok(Changed::Deleted));
        assert_eq!(catalog.former_name(group), None);
        assert!(!catalog.groups().contains_key(&group));
    }

    #[test]
    fn snapshot_keeps_retired_queue() {
        let (catalog, group) = with_retired_queue();
        let mut restored = Catalog::default();
        restored.restore(&catalog.snapshot()()).unwrap();
        assert_eq!(restored.former_name(group), Some(&name("q")));
        assert_eq!(restored, catalog);
    }
}

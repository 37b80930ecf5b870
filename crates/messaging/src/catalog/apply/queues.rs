//! Creates, updates and deletes queues.

use std::sync::Arc;

use consensus::GroupId;

use super::{CatalogRejection, CatalogReply, Changed};
use crate::capture::CaptureTarget;
use crate::catalog::{
    Catalog, ChangedItem, Kind, MAX_NOTES, MAX_QUEUES, QueueEntry, ReplicationFactor,
};
use crate::config::QueueConfig;
use crate::ids::Name;
use crate::routing::Destination;

impl Catalog {
    pub(super) fn put_queue(
        &mut self,
        name: Name,
        config: QueueConfig,
        copies: ReplicationFactor,
    ) -> CatalogReply {
        let notes = self.state.queues.get(&name).map(|existing| existing.notes.clone());
        self.write_queue(name, config, notes.unwrap_or_default(), copies)
    }

    pub(in crate::catalog) fn put_queue_as(
        &mut self,
        name: Name,
        seen: Option<(GroupId, u64)>,
        config: QueueConfig,
        notes: String,
        copies: ReplicationFactor,
    ) -> CatalogReply {
        let existing =
            self.state.queues.get(&name).map(|existing| (existing.group, existing.version));
        if existing != seen {
            return Err(CatalogRejection::QueueChanged(name));
        }
        if notes.len() > MAX_NOTES {
            return Err(CatalogRejection::Notes);
        }
        self.write_queue(name, config, notes.into(), copies)
    }

    fn write_queue(
        &mut self,
        name: Name,
        config: QueueConfig,
        notes: Arc<str>,
        copies: ReplicationFactor,
    ) -> CatalogReply {
        if config.dead_letter.as_ref() == Some(&name) {
            return Err(CatalogRejection::OwnDeadLetterQueue(name));
        }
        self.check_dead_letter(config.dead_letter.as_ref())?;
        let existing = self.state.queues.get(&name).map(Arc::clone);
        let replicas =
            self.replication_factor(copies, existing.as_ref().map(|queue| queue.replicas))?;
        let Some(existing) = existing else {
            if self.state.queues.len() >= MAX_QUEUES {
                return Err(CatalogRejection::Limit { what: "queues", max: MAX_QUEUES });
            }
            self.check_groups(1, replicas)?;
            let group = self.create_group(Kind::Queue { name: name.clone() }, replicas);
            let created_ms = self.state.now;
            let queue = QueueEntry { group, version: 1, replicas, config, notes, created_ms };
            self.state.queues.insert(name.clone(), Arc::new(queue));
            self.touch(ChangedItem::Queue(name));
            return Ok(Changed::Created);
        };
        if existing.config == config && existing.replicas == replicas && existing.notes == notes {
            return Ok(Changed::Unchanged);
        }
        if existing.replicas != replicas {
            self.set_replication_factor(existing.group, replicas);
        }
        let version = existing.version + 1;
        let queue = QueueEntry { version, replicas, config, notes, ..*existing };
        self.state.queues.insert(name.clone(), Arc::new(queue));
        self.touch(ChangedItem::Queue(name));
        Ok(Changed::Updated)
    }

    pub(in crate::catalog) fn delete_queue(&mut self, name: Name) -> CatalogReply {
        let queue = self.release_queue_name(name)?;
        self.retired_queues.remove(&queue.group);
        self.delete_group(queue.group);
        Ok(Changed::Deleted)
    }

    /// Removes a queue and everything that refers to its name, but not its group.
    pub(in crate::catalog) fn release_queue_name(
        &mut self,
        name: Name,
    ) -> Result<Arc<QueueEntry>, CatalogRejection> {
        let Some(queue) = self.state.queues.get(&name).map(Arc::clone) else {
            return Err(CatalogRejection::NoQueue(name));
        };
        let users = self.dead_letter_users(&name);
        if !users.is_empty() {
            return Err(CatalogRejection::InUse { name, users: users.join(", ") });
        }
        self.state.queues.remove(&name);
        self.queue_options.by_queue.remove(&name);
        self.remove_bindings_to(&Destination::Queue(name.clone()));
        self.remove_capture(&CaptureTarget::Queue(name.clone()));
        self.touch(ChangedItem::Queue(name));
        Ok(queue)
    }

    /// Lists the other queues and the subscriptions whose dead-letter queue is `queue`.
    fn dead_letter_users(&self, queue: &Name) -> Vec<String> {
        let mut users = Vec::new();
        for (name, entry) in &self.state.queues {
            if name != queue
                && entry.config.dead_letter.as_ref() == Some(queue)
                && !self.retired_queues.contains_key(&entry.group)
            {
                users.push(format!("queue/{name}"));
            }
        }
        for (topic, entry) in &self.state.topics {
            for (name, subscription) in &entry.subscriptions {
                if subscription.config.dead_letter.as_ref() == Some(queue) {
                    users.push(format!("topic/{topic}/subscription/{name}"));
                }
            }
        }
        users
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{apply, confirm_all_removals, name, put_queue, with_brokers};
    use super::*;
    use crate::catalog::{CATALOG, CatalogCommand};

    #[test]
    fn recreated_queue_gets_new_group() {
        let mut catalog = with_brokers(1);
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        let first = catalog.queues()["q"].group;
        apply(&mut catalog, &CatalogCommand::DeleteQueue { name: name("q") }).unwrap();
        assert!(catalog.leaving().contains_key(&first) && !catalog.groups().contains_key(&first));
        confirm_all_removals(&mut catalog);
        assert!(catalog.leaving().is_empty());
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        let second = catalog.queues()["q"].group;
        assert!(first > CATALOG && second > first);
    }

    #[test]
    fn conditional_put_requires_current_version() {
        let mut catalog = with_brokers(1);
        let put = |seen, notes: &str| CatalogCommand::PutQueueAs {
            name: name("q"),
            seen,
            config: QueueConfig::default(),
            notes: notes.to_owned(),
            copies: ReplicationFactor::default(),
        };
        assert_eq!(apply(&mut catalog, &put(None, "a")), Ok(Changed::Created));
        let rejected = Err(CatalogRejection::QueueChanged(name("q")));
        assert_eq!(apply(&mut catalog, &put(None, "b")), rejected);
        let seen = Some((catalog.queues()["q"].group, 1));
        assert_eq!(apply(&mut catalog, &put(seen, "b")), Ok(Changed::Updated));
        assert_eq!(apply(&mut catalog, &put(seen, "c")), rejected);
        assert_eq!(&*catalog.queues()["q"].notes, "b");
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        assert_eq!(&*catalog.queues()["q"].notes, "b", "others leave the notes alone");
        let long = "x".repeat(MAX_NOTES + 1);
        let seen = Some((catalog.queues()["q"].group, catalog.queues()["q"].version));
        assert_eq!(apply(&mut catalog, &put(seen, &long)), Err(CatalogRejection::Notes));
    }

    #[test]
    fn dead_letter_queue_must_exist_while_referenced() {
        let mut catalog = with_brokers(1);
        let rejected = apply(&mut catalog, &put_queue("q", Some("dead")));
        assert_eq!(rejected, Err(CatalogRejection::NoDeadLetterQueue(name("dead"))));
        let rejected = apply(&mut catalog, &put_queue("q", Some("q")));
        assert_eq!(rejected, Err(CatalogRejection::OwnDeadLetterQueue(name("q"))));
        apply(&mut catalog, &put_queue("dead", None)).unwrap();
        apply(&mut catalog, &put_queue("q", Some("dead"))).unwrap();
        let rejected = apply(&mut catalog, &CatalogCommand::DeleteQueue { name: name("dead") });
        assert!(
            matches!(rejected, Err(CatalogRejection::InUse { users, .. }) if users == "queue/q")
        );
    }
}

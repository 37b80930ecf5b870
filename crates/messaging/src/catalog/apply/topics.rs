//! Creates, updates and deletes topics and subscriptions.

use std::sync::Arc;

use consensus::NodeId;

use super::{CatalogRejection, CatalogReply, Changed, effect};
use crate::capture::CaptureTarget;
use crate::catalog::{
    Catalog, ChangedItem, Kind, NewPush, Push, ReplicationFactor, SubscriptionEntry, Topic,
};
use crate::catalog::{MAX_PARTITIONS_BEFORE_V11, MAX_SUBSCRIPTIONS, MAX_TOPICS, TopicSettings};
use crate::config::{Retention, Start, SubscriptionConfig};
use crate::ids::{Name, SubscriptionId};
use crate::routing::Destination;

/// The state that a command gives a topic.
pub(in crate::catalog) struct TopicState {
    pub(in crate::catalog) partitions: u32,
    pub(in crate::catalog) copies: ReplicationFactor,
    pub(in crate::catalog) retention: Retention,
    pub(in crate::catalog) settings: TopicSettings,
    /// See [`TopicDefinition::assignments`](crate::catalog::TopicDefinition).
    pub(in crate::catalog) assignments: Vec<Vec<NodeId>>,
}

impl Catalog {
    /// Creates or updates a topic. `compacted: None` keeps the current setting.
    pub(in crate::catalog) fn put_topic(
        &mut self,
        name: Name,
        partitions: Option<u32>,
        retention: Retention,
        compacted: Option<bool>,
        copies: ReplicationFactor,
    ) -> CatalogReply {
        let existing = self.state.topics.get(&name);
        let current = existing.map_or(0, |topic| topic.partition_count());
        let is_compacted = existing.map(|topic| topic.compacted);
        if is_compacted.zip(compacted).is_some_and(|(current, requested)| current != requested) {
            return Err(CatalogRejection::Compaction(name));
        }
        let partitions = partitions.unwrap_or(current.max(1));
        if !(1..=current.max(MAX_PARTITIONS_BEFORE_V11)).contains(&partitions) {
            return Err(CatalogRejection::Partitions);
        }
        if is_compacted == Some(true) && partitions > current {
            return Err(CatalogRejection::KeysWouldMove { name, has: current });
        }
        let settings = match self.topic_settings.get(&name) {
            Some(settings) => settings.with_retention(retention),
            None => TopicSettings::implied(is_compacted.or(compacted) == Some(true), retention),
        };
        let assignments = Vec::new();
        self.store_topic(name, TopicState { partitions, copies, retention, settings, assignments })
    }

    /// Gives a new or existing topic this state.
    pub(in crate::catalog) fn store_topic(
        &mut self,
        name: Name,
        state: TopicState,
    ) -> CatalogReply {
        let TopicState { partitions, copies, retention, settings, assignments } = state;
        let existing = self.state.topics.get(&name).map(Arc::clone);
        let current = existing.as_ref().map_or(0, |topic| topic.partition_count());
        if partitions < current {
            return Err(CatalogRejection::FewerPartitions { name, has: current });
        }
        if existing.is_none() && self.state.topics.len() >= MAX_TOPICS {
            return Err(CatalogRejection::Limit { what: "topics", max: MAX_TOPICS });
        }
        let replicas =
            self.replication_factor(copies, existing.as_ref().map(|topic| topic.replicas))?;
        self.check_groups((partitions - current) as usize, replicas)?;
        let differs = existing.as_ref().is_some_and(|topic| {
            partitions != current
                || topic.retention != retention
                || topic.replicas != replicas
                || settings != self.topic_settings(&name)
        });
        let changed = effect(existing.is_none(), differs);
        if changed == Changed::Unchanged {
            return Ok(changed);
        }
        let compacted = settings.cleanup_policy().compact;
        let new = || Topic {
            version: 0,
            partitions: Vec::new(),
            replicas: 0,
            retention,
            created_ms: self.state.now,
            subscriptions: Default::default(),
            compacted,
        };
        let mut topic = existing.map_or_else(new, Arc::unwrap_or_clone);
        if topic.replicas != replicas {
            for group in &topic.partitions {
                self.set_replication_factor(*group, replicas);
            }
        }
        if current > 0 && partitions > current {
            self.record_growth(&name, current);
        }
        let mut assignments = assignments.into_iter();
        for number in current..partitions {
            let kind = Kind::Partition { topic: name.clone(), number };
            let assigned = assignments.next().unwrap_or_default();
            topic.partitions.push(self.create_group_on(assigned, kind, replicas));
        }
        topic.version += 1;
        topic.replicas = replicas;
        topic.retention = retention;
        topic.compacted = compacted;
        if settings == TopicSettings::implied(compacted, retention) {
            self.topic_settings.remove(&name);
        } else {
            self.topic_settings.insert(name.clone(), settings);
        }
        self.state.topics.insert(name.clone(), Arc::new(topic));
        self.touch(ChangedItem::Topic(name));
        Ok(changed)
    }

    pub(super) fn delete_topic(&mut self, name: Name) -> CatalogReply {
        let Some(topic) = self.state.topics.remove(&name) else {
            return Err(CatalogRejection::NoTopic(name));
        };
        for group in &topic.partitions {
            self.delete_group(*group);
        }
        self.deleted_topics.insert(name.as_str());
        self.kafka.murmur2_topics.remove(&name);
        self.topic_growth.remove(&name);
        self.topic_settings.remove(&name);
        self.remove_bindings_to(&Destination::Topic(name.clone()));
        self.remove_capture(&CaptureTarget::Topic(name.clone()));
        for subscription in topic.subscriptions.values() {
            self.routing.remove_forward(subscription.id);
        }
        self.touch(ChangedItem::Topic(name));
        Ok(Changed::Deleted)
    }

    pub(super) fn put_subscription(
        &mut self,
        topic_name: Name,
        name: Name,
        config: SubscriptionConfig,
        push: Option<NewPush>,
        start: Start,
    ) -> CatalogReply {
        self.check_dead_letter(config.dead_letter.as_ref())?;
        let id = SubscriptionId(self.state.next_subscription);
        let created_ms = self.state.now;
        let Some(topic) = self.state.topics.get_mut(&topic_name) else {
            return Err(CatalogRejection::NoTopic(topic_name));
        };
        let existing = topic.subscriptions.get(&name);
        let before = existing.and_then(|entry| entry.push.as_ref());
        let push = push.map(|new| Push::updated(before, new));
        let differs = existing.is_some_and(|entry| entry.config != config || entry.push != push);
        let changed = effect(existing.is_none(), differs);
        if changed == Changed::Unchanged {
            return Ok(changed);
        }
        if existing.is_none() {
            if topic.subscriptions.len() >= MAX_SUBSCRIPTIONS {
                let what = "subscriptions per topic";
                return Err(CatalogRejection::Limit { what, max: MAX_SUBSCRIPTIONS });
            }
            self.state.next_subscription += 1;
        }
        let topic = Arc::make_mut(topic);
        let partitions = topic.partition_count();
        let entry = topic.subscriptions.entry(name).or_insert_with(|| SubscriptionEntry {
            id,
            version: 0,
            config: config.clone(),
            start,
            partitions,
            created_ms,
            push: None,
        });
        // The version tells partitions to reconfigure, which a webhook change does not require.
        if entry.version == 0 || entry.config != config {
            entry.version += 1;
        }
        entry.config = config;
        entry.push = push;
        self.touch(ChangedItem::Topic(topic_name));
        Ok(changed)
    }

    /// Modifies a webhook. `change` returns true if it changed anything.
    pub(super) fn change_push(
        &mut self,
        topic_name: Name,
        name: Name,
        change: impl FnOnce(&mut Push) -> bool,
    ) -> CatalogReply {
        let Some(topic) = self.state.topics.get(&topic_name) else {
            return Err(CatalogRejection::NoTopic(topic_name));
        };
        let mut changed = Topic::clone(topic);
        let Some(entry) = changed.subscriptions.get_mut(&name) else {
            return Err(CatalogRejection::NoSubscription { topic: topic_name, name });
        };
        let Some(push) = &mut entry.push else {
            return Err(CatalogRejection::NoPush { topic: topic_name, name });
        };
        if !change(push) {
            return Ok(Changed::Unchanged);
        }
        self.state.topics.insert(topic_name.clone(), Arc::new(changed));
        self.touch(ChangedItem::Topic(topic_name));
        Ok(Changed::Updated)
    }

    pub(super) fn delete_subscription(&mut self, topic: Name, name: Name) -> CatalogReply {
        let Some(entry) = self.state.topics.get_mut(&topic) else {
            return Err(CatalogRejection::NoTopic(topic));
        };
        let Some(subscription) = entry.subscriptions.get(&name) else {
            return Err(CatalogRejection::NoSubscription { topic, name });
        };
        self.routing.remove_forward(subscription.id);
        Arc::make_mut(entry).subscriptions.remove(&name);
        self.touch(ChangedItem::Topic(topic));
        Ok(Changed::Deleted)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{apply, name, put_topic, with_brokers};
    use super::*;
    use crate::catalog::CatalogCommand;

    #[test]
    fn partitions_grow_and_never_shrink() {
        let mut catalog = with_brokers(1);
        assert_eq!(apply(&mut catalog, &put_topic("t", None)), Ok(Changed::Created));
        assert_eq!(apply(&mut catalog, &put_topic("t", Some(3))), Ok(Changed::Updated));
        assert_eq!(apply(&mut catalog, &put_topic("t", None)), Ok(Changed::Unchanged));
        assert_eq!(catalog.topics()["t"].partitions.len(), 3);
        let rejected = apply(&mut catalog, &put_topic("t", Some(2)));
        assert_eq!(rejected, Err(CatalogRejection::FewerPartitions { name: name("t"), has: 3 }));
        let rejected = apply(&mut catalog, &put_topic("t", Some(65)));
        assert_eq!(rejected, Err(CatalogRejection::Partitions));
        assert_eq!(
            apply(&mut catalog, &put_topic("t", Some(0))),
            Err(CatalogRejection::Partitions)
        );
    }

    #[test]
    fn compacted_topic_keeps_setting_and_partition_count() {
        let put = |text: &str, partitions, compacted| {
            let retention = Retention::default();
            let copies = ReplicationFactor::default();
            CatalogCommand::PutTopicAs {
                name: name(text),
                partitions,
                retention,
                copies,
                compacted,
            }
        };
        let mut catalog = with_brokers(1);
        assert_eq!(apply(&mut catalog, &put("keyed", Some(2), true)), Ok(Changed::Created));
        assert_eq!(apply(&mut catalog, &put("plain", None, false)), Ok(Changed::Created));
        let mut restored = Catalog::default();
        restored.restore(&catalog.snapshot()()).unwrap();
        assert_eq!(restored, catalog);
        assert!(restored.topics()["keyed"].compacted && !restored.topics()["plain"].compacted);
        for catalog in [&mut catalog, &mut restored] {
            for (text, is) in [("keyed", true), ("plain", false)] {
                assert_eq!(apply(catalog, &put(text, None, is)), Ok(Changed::Unchanged));
                assert_eq!(apply(catalog, &put_topic(text, None)), Ok(Changed::Unchanged));
                let rejected = Err(CatalogRejection::Compaction(name(text)));
                assert_eq!(apply(catalog, &put(text, None, !is)), rejected);
            }
            let rejected = Err(CatalogRejection::KeysWouldMove { name: name("keyed"), has: 2 });
            assert_eq!(apply(catalog, &put_topic("keyed", Some(3))), rejected);
        }
    }
}

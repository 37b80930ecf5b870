//! Broker registration, liveness, draining and removal.

use consensus::NodeId;

use super::{CatalogRejection, CatalogReply, Changed};
use crate::catalog::{BrokerEntry, BrokerRegistration, Catalog, ChangedItem, Drain};
use crate::catalog::{MAX_BROKER_TEXT, MAX_BROKERS, MAX_FORGOTTEN};

impl Catalog {
    /// Registers a broker, which also marks it as up.
    pub(super) fn register(&mut self, node: NodeId, announced: BrokerRegistration) -> CatalogReply {
        let existing = self.state.brokers.get(&node);
        self.check_registration(node, &announced)?;
        let changed = match existing {
            None if self.state.brokers.len() >= MAX_BROKERS => {
                return Err(CatalogRejection::Limit { what: "brokers", max: MAX_BROKERS });
            }
            None => Changed::Created,
            Some(existing) if existing.up && existing.announced == announced => Changed::Unchanged,
            Some(_) => Changed::Updated,
        };
        if changed != Changed::Unchanged {
            let was_up = existing.filter(|existing| existing.up);
            let since_ms = was_up.map_or(self.state.now, |existing| existing.since_ms);
            let draining = existing.is_some_and(|existing| existing.draining);
            let entry = BrokerEntry { announced, up: true, since_ms, draining };
            self.state.brokers.insert(node, entry);
            self.raise_version();
            if !self.kafka.brokers.is_empty() {
                self.assign_kafka_ids();
            }
            self.touch(ChangedItem::Broker(node));
        }
        Ok(changed)
    }

    fn check_registration(
        &self,
        node: NodeId,
        announced: &BrokerRegistration,
    ) -> Result<(), CatalogRejection> {
        let BrokerRegistration { name, client_url, peer_url, zone, version } = announced;
        let fits = |text: &String| (1..=MAX_BROKER_TEXT).contains(&text.len());
        if ![name, client_url, peer_url].into_iter().all(fits) || zone.len() > MAX_BROKER_TEXT {
            return Err(CatalogRejection::BrokerText);
        }
        if self.state.forgotten.contains(&node) {
            return Err(CatalogRejection::Forgotten(node));
        }
        let version = *version;
        let min = self.state.min_version;
        if version < min {
            return Err(CatalogRejection::TooOld { version, min });
        }
        let mut others = self.state.brokers.iter().filter(|(other, _)| **other != node);
        match others.find(|(_, other)| other.announced.name == *name) {
            Some((other, _)) => {
                Err(CatalogRejection::NameTaken { name: name.clone(), node: *other })
            }
            None => Ok(()),
        }
    }

    /// Raises the cluster version to the newest one that all brokers support. It never decreases,
    /// because commands of that version may already be in the log.
    fn raise_version(&mut self) {
        let lowest = self.state.brokers.values().map(|broker| broker.announced.version).min();
        self.state.min_version = self.state.min_version.max(lowest.unwrap_or(0));
    }

    pub(super) fn set_up(&mut self, node: NodeId, up: bool) -> CatalogReply {
        let now = self.state.now;
        self.change_broker(node, |broker| {
            let differs = broker.up != up;
            if differs {
                broker.up = up;
                broker.since_ms = now;
            }
            differs
        })
    }

    pub(super) fn set_drain(&mut self, node: NodeId, drain: Option<Drain>) -> CatalogReply {
        let reduces = drain == Some(Drain::Reducing);
        let did_reduce = self.reduces_replicas(node);
        let changed = self.change_broker(node, |broker| {
            let differs = broker.draining != drain.is_some() || reduces != did_reduce;
            broker.draining = drain.is_some();
            differs
        })?;
        if reduces {
            self.reducing_drains.insert(node);
        } else {
            self.reducing_drains.remove(&node);
        }
        Ok(changed)
    }

    /// Modifies a broker. `change` returns true if it changed anything.
    fn change_broker(
        &mut self,
        node: NodeId,
        change: impl FnOnce(&mut BrokerEntry) -> bool,
    ) -> CatalogReply {
        let broker = self.state.brokers.get_mut(&node).ok_or(CatalogRejection::NoBroker(node))?;
        if !change(broker) {
            return Ok(Changed::Unchanged);
        }
        self.touch(ChangedItem::Broker(node));
        Ok(Changed::Updated)
    }

    pub(super) fn forget(&mut self, node: NodeId) -> CatalogReply {
        if self.state.forgotten.contains(&node) {
            return Ok(Changed::Unchanged);
        }
        if !self.state.brokers.contains_key(&node) {
            return Err(CatalogRejection::NoBroker(node));
        }
        let moving = self.moving.iter().filter_map(|group| self.state.groups.get(group)?.move_);
        let moving = moving.filter(|moving| [moving.add, moving.remove].contains(&Some(node)));
        // `load` counts neither the target of a cancelled move nor the source of a running one.
        let moving = u32::try_from(moving.count()).unwrap_or(u32::MAX);
        let copies = self.load.of(node).replicas.max(moving);
        if copies > 0 {
            return Err(CatalogRejection::StillNeeded { node, copies });
        }
        self.abandon_removals(node);
        self.state.brokers.remove(&node);
        self.kafka.brokers.remove(&node);
        self.reducing_drains.remove(&node);
        self.state.forgotten.push_back(node);
        if self.state.forgotten.len() > MAX_FORGOTTEN {
            self.state.forgotten.pop_front();
        }
        self.raise_version();
        self.touch(ChangedItem::Broker(node));
        Ok(Changed::Deleted)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{announce, apply, apply_at, name, put_queue, with_brokers};
    use super::*;
    use crate::catalog::{CatalogCommand, ReplicationFactor};
    use crate::config::QueueConfig;

    fn with_version(node: u64, version: u32) -> CatalogCommand {
        match announce(node) {
            CatalogCommand::Announce { node, announced } => CatalogCommand::Announce {
                node,
                announced: BrokerRegistration { version, ..announced },
            },
            other => other,
        }
    }

    #[test]
    fn broker_below_cluster_version_is_rejected() {
        let mut catalog = Catalog::default();
        apply(&mut catalog, &with_version(1, 2)).unwrap();
        assert_eq!(catalog.min_version(), 2);
        let rejected = apply(&mut catalog, &with_version(2, 1));
        assert_eq!(rejected, Err(CatalogRejection::TooOld { version: 1, min: 2 }));
        apply(&mut catalog, &with_version(2, 3)).unwrap();
        assert_eq!(catalog.min_version(), 2);
        apply(&mut catalog, &with_version(1, 3)).unwrap();
        assert_eq!(catalog.min_version(), 3);
    }

    #[test]
    fn registration_marks_broker_up() {
        let mut catalog = with_brokers(1);
        let node = NodeId(1);
        assert_eq!(apply(&mut catalog, &announce(1)), Ok(Changed::Unchanged));
        apply_at(&mut catalog, 7, &CatalogCommand::SetUp { node, up: false }).unwrap();
        assert_eq!(catalog.brokers()[&node].down_for(10), Some(3));
        assert_eq!(apply_at(&mut catalog, 9, &announce(1)), Ok(Changed::Updated));
        assert_eq!((catalog.brokers()[&node].up, catalog.brokers()[&node].since_ms), (true, 9));
    }

    #[test]
    fn duplicate_broker_name_is_rejected() {
        let mut catalog = with_brokers(1);
        let CatalogCommand::Announce { announced, .. } = announce(1) else { unreachable!() };
        let rejected =
            apply(&mut catalog, &CatalogCommand::Announce { node: NodeId(2), announced });
        assert!(matches!(rejected, Err(CatalogRejection::NameTaken { node: NodeId(1), .. })));
    }

    #[test]
    fn broker_is_removed_only_without_replicas_and_cannot_rejoin() {
        let mut catalog = with_brokers(1);
        let node = NodeId(1);
        let forget = CatalogCommand::Forget { node };
        apply(&mut catalog, &put_queue("q", None)).unwrap();
        let rejected = apply(&mut catalog, &forget);
        assert_eq!(rejected, Err(CatalogRejection::StillNeeded { node, copies: 1 }));
        apply(&mut catalog, &CatalogCommand::DeleteQueue { name: name("q") }).unwrap();
        assert!(!catalog.leaving().is_empty());
        assert_eq!(apply(&mut catalog, &forget), Ok(Changed::Deleted));
        assert!(catalog.leaving().is_empty(), "a removed broker cannot confirm removals");
        assert_eq!(apply(&mut catalog, &forget), Ok(Changed::Unchanged));
        let rejected = apply(&mut catalog, &announce(1));
        assert_eq!(rejected, Err(CatalogRejection::Forgotten(node)));
    }

    #[test]
    fn too_few_brokers_reject_explicit_but_not_default_replica_count() {
        let mut catalog = Catalog::default();
        assert_eq!(apply(&mut catalog, &put_queue("q", None)), Err(CatalogRejection::NoBrokers));
        apply(&mut catalog, &announce(1)).unwrap();
        let put = |asked| CatalogCommand::PutQueue {
            name: name("q"),
            config: QueueConfig::default(),
            copies: ReplicationFactor { asked, default: 3 },
        };
        let rejected = apply(&mut catalog, &put(Some(2)));
        assert_eq!(rejected, Err(CatalogRejection::TooFewBrokers { asked: 2, has: 1 }));
        assert_eq!(apply(&mut catalog, &put(Some(8))), Err(CatalogRejection::Replicas));
        assert_eq!(apply(&mut catalog, &put(None)), Ok(Changed::Created));
        let placement = catalog.groups().values().next().unwrap();
        assert_eq!((placement.replicas.len(), placement.wanted), (1, 3));
        assert_eq!(apply(&mut catalog, &put(Some(1))), Ok(Changed::Updated));
        assert_eq!(apply(&mut catalog, &put(Some(1))), Ok(Changed::Unchanged));
    }
}

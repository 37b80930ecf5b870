//! Finds the log entries that rely on a write to another group.
//!
//! | Entry | Relies on |
//! | --- | --- |
//! | The removal of a dead letter, a forwarded or a redriven message | Its copies in the destinations |
//! | The decision to commit a transaction | The records in its participants |
//! | A commit marker | The decision |
//! | The coordinator's next record of that transactional ID | The markers |
//!
//! A removal does not name its destinations, so it relies on every group that the catalog allows.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use consensus::GroupId;
use kafka::group::{Marker, resolved_producer};
use kafka::transaction::{Description, State, describe_record};
use messaging::catalog::{Catalog, Kind};
use messaging::frame::{self, Decoded};
use messaging::ids::{Name, SubscriptionId, stable_hash};
use messaging::partition::{AppendBatch, BatchOrigin, PartitionCommand, TransactionOutcome};
use messaging::queue::{self, OutboxCommand, QueueCommand};
use messaging::routing::{Arguments, Destination, RoutingTable};
use messaging::subscription;

use crate::directory::{GROUPS_TOPIC, TRANSACTIONS_TOPIC};

/// Maximum number of producers whose coordinator is remembered. Any other relies on all coordinators.
const MAX_PRODUCERS: usize = 100_000;

/// Describes the groups on which an entry relies. They are looked up only while a group lags.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Dependency {
    Group(GroupId),
    Partition { topic: String, number: u32 },
    ConsumerGroup { name_hash: u64 },
    Coordinator { producer_id: i64 },
    QueueDeadLetters(GroupId),
    SubscriptionDeadLetters { topic: Name, id: SubscriptionId },
    Forwards(SubscriptionId),
    Redrives,
}

/// Examines the entries of each group in the order of its log.
#[derive(Default)]
pub(super) struct DependencyFinder {
    /// The participants of each transactional ID whose latest record is the decision to commit.
    committing: BTreeMap<String, Vec<Dependency>>,
    /// By producer ID.
    coordinators: BTreeMap<i64, GroupId>,
}

impl DependencyFinder {
    pub(super) fn find(&mut self, group: GroupId, kind: &Kind, payload: &Bytes) -> Vec<Dependency> {
        let mut found = Vec::new();
        match kind {
            Kind::Partition { topic, .. } if topic.as_str() == TRANSACTIONS_TOPIC => {
                for (key, value) in keyed_records(payload).unwrap_or_default() {
                    if let Some(transaction) = describe_record(&key, &value) {
                        found.extend(self.of_transaction(group, transaction));
                    }
                }
            }
            Kind::Partition { topic, .. } if topic.as_str() == GROUPS_TOPIC => {
                for (key, value) in keyed_records(payload).unwrap_or_default() {
                    if let Some(producer_id) = resolved_producer(&key, &value) {
                        found.push(Dependency::Coordinator { producer_id });
                    }
                }
            }
            Kind::Partition { topic, .. } => found.extend(of_partition(topic, payload)),
            Kind::Queue { .. } => return of_queue(group, payload),
            Kind::Streams { .. } => {}
        }
        found
    }

    fn of_transaction(
        &mut self,
        coordinator: GroupId,
        transaction: Description,
    ) -> Vec<Dependency> {
        if self.coordinators.len() >= MAX_PRODUCERS {
            self.coordinators.clear();
        }
        self.coordinators.insert(transaction.producer.id, coordinator);
        let mut found = self.committing.remove(&transaction.id).unwrap_or_default();
        if transaction.state != State::Prepare(Marker::Commit) {
            return found;
        }
        let mut participants = Vec::new();
        for (topic, numbers) in transaction.participants.topics {
            for number in numbers {
                participants.push(Dependency::Partition { topic: topic.name.clone(), number });
            }
        }
        for name in transaction.participants.groups {
            participants
                .push(Dependency::ConsumerGroup { name_hash: stable_hash(name.as_bytes()) });
        }
        found.extend_from_slice(&participants);
        self.committing.insert(transaction.id, participants);
        found
    }

    /// Returns `None` if the catalog has no such groups.
    pub(super) fn resolve(
        &self,
        dependency: &Dependency,
        catalog: &Catalog,
    ) -> Option<Vec<GroupId>> {
        Some(match dependency {
            Dependency::Group(group) => vec![*group],
            Dependency::Partition { topic, number } => {
                vec![*partitions(catalog, topic).get(*number as usize)?]
            }
            Dependency::ConsumerGroup { name_hash } => {
                let shards = partitions(catalog, GROUPS_TOPIC);
                vec![shards[name_hash.checked_rem(shards.len() as u64)? as usize]]
            }
            Dependency::Coordinator { producer_id } => match self.coordinators.get(producer_id) {
                Some(group) => vec![*group],
                None => partitions(catalog, TRANSACTIONS_TOPIC).to_vec(),
            },
            Dependency::QueueDeadLetters(source) => dead_letter_groups(catalog, *source)?,
            Dependency::SubscriptionDeadLetters { topic, id } => {
                let mut subscriptions = catalog.topics().get(topic)?.subscriptions.values();
                let config = &subscriptions.find(|entry| entry.id == *id)?.config;
                vec![queue_group(catalog, config.dead_letter.as_ref()?.as_str())?]
            }
            Dependency::Forwards(id) => {
                let forward = catalog.routing().forward(*id)?;
                routed_groups(catalog, &forward.exchange, forward.routing_key.as_deref())
            }
            Dependency::Redrives => {
                let mut groups = all_queues(catalog);
                for topic in
                    catalog.topics().values().filter(|topic| !topic.subscriptions.is_empty())
                {
                    groups.extend_from_slice(&topic.partitions);
                }
                groups
            }
        })
    }
}

fn of_partition(topic: &Name, payload: &[u8]) -> Option<Dependency> {
    if let Some(batch) = AppendBatch::decode(payload) {
        let BatchOrigin::Marker(marker) = batch.command.origin else { return None };
        let producer_id = marker.transaction.producer_id.cast_signed();
        let is_commit = marker.outcome == TransactionOutcome::Commit;
        return is_commit.then_some(Dependency::Coordinator { producer_id });
    }
    let command = frame::decode::<PartitionCommand>(payload).ok()?.command;
    let PartitionCommand::Settle { id, settle } = command else { return None };
    match settle.why {
        subscription::SettleReason::Acked => Some(Dependency::Forwards(id)),
        subscription::SettleReason::DeadLettered => {
            Some(Dependency::SubscriptionDeadLetters { topic: topic.clone(), id })
        }
        subscription::SettleReason::Discarded => None,
    }
}

fn of_queue(group: GroupId, payload: &[u8]) -> Vec<Dependency> {
    if let Some(OutboxCommand::Block(messages)) = OutboxCommand::decode(payload) {
        return messages
            .into_iter()
            .flat_map(|(_, copies)| copies)
            .map(Dependency::Group)
            .collect();
    }
    match frame::decode::<QueueCommand>(payload).map(|decoded| decoded.command) {
        Ok(QueueCommand::Settle { why: queue::SettleReason::DeadLettered, .. }) => {
            vec![Dependency::QueueDeadLetters(group)]
        }
        Ok(
            QueueCommand::Settle { why: queue::SettleReason::Redriven, items: moved }
            | QueueCommand::AdvanceMove(queue::MoveStep { moved, .. }),
        ) if !moved.is_empty() => vec![Dependency::Redrives],
        _ => Vec::new(),
    }
}

/// Returns the keys and values in an entry of a coordinator.
fn keyed_records(payload: &Bytes) -> Option<Vec<(String, Bytes)>> {
    let Decoded { command, records: mut at, .. } =
        frame::decode::<PartitionCommand>(payload).ok()?;
    let PartitionCommand::PublishKeyed { records, .. } = command else { return None };
    let mut found = Vec::new();
    for keyed in records {
        let record = frame::record(payload, at, keyed.size)?;
        at += keyed.size.total() as usize;
        found.push((record.envelope.key?, record.body));
    }
    Some(found)
}

fn partitions<'a>(catalog: &'a Catalog, topic: &str) -> &'a [GroupId] {
    catalog.topics().get(topic).map(|topic| topic.partitions.as_slice()).unwrap_or_default()
}

fn queue_group(catalog: &Catalog, name: &str) -> Option<GroupId> {
    catalog.queues().get(name).map(|queue| queue.group)
}

fn all_queues(catalog: &Catalog) -> Vec<GroupId> {
    catalog.queues().values().map(|queue| queue.group).collect()
}

fn dead_letter_groups(catalog: &Catalog, source: GroupId) -> Option<Vec<GroupId>> {
    let Kind::Queue { name } = &catalog.groups().get(&source)?.kind else { return None };
    let options = catalog.queue_options().get(name).cloned().unwrap_or_default();
    let Some(setting) = &options.dead_letter_exchange else {
        let target = catalog.queues().get(name)?.config.dead_letter.as_ref()?;
        return Some(vec![queue_group(catalog, target.as_str())?]);
    };
    let namespace = &options.namespace;
    Some(match (setting.exchange.as_str(), setting.routing_key.as_deref()) {
        ("", Some(key)) => vec![queue_group(catalog, &format!("{namespace}{key}"))?],
        ("", None) => all_queues(catalog),
        (exchange, key) => {
            routed_groups(catalog, &Name::extended(format!("{namespace}{exchange}")).ok()?, key)
        }
    })
}

/// Returns the groups that a message can reach through an exchange, with this routing key or with any.
fn routed_groups(catalog: &Catalog, exchange: &Name, key: Option<&str>) -> Vec<GroupId> {
    let uses_headers = Cell::new(false);
    let headers = || {
        uses_headers.set(true);
        Arguments::default()
    };
    let routing = catalog.routing();
    let routed = key.map(|key| routing.route(exchange, &[key.to_owned()], &headers));
    let routed = routed.filter(|_| !uses_headers.get());
    let mut groups = Vec::new();
    for destination in routed.unwrap_or_else(|| reachable(routing, exchange)) {
        match destination {
            Destination::Queue(name) => groups.extend(queue_group(catalog, name.as_str())),
            Destination::Topic(name) => {
                groups.extend_from_slice(partitions(catalog, name.as_str()))
            }
            _ => {}
        }
    }
    groups
}

fn reachable(routing: &RoutingTable, exchange: &Name) -> Vec<Destination> {
    let mut visited = BTreeSet::new();
    let mut pending = vec![Destination::Exchange(exchange.clone())];
    while let Some(destination) = pending.pop() {
        if visited.insert(destination.clone())
            && let Destination::Exchange(name) = &destination
        {
            pending.extend(routing.bindings_from(name).map(|binding| binding.destination.clone()));
            let alternate = routing.exchange(name).and_then(|found| found.spec.alternate.clone());
            pending.extend(alternate.map(Destination::Exchange));
        }
    }
    visited.into_iter().collect()
}

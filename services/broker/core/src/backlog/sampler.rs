//! Reads the backlog of the queues and partitions that this broker leads.
//!
//! The counts come from the local state machines, without a message to another broker. Only the publish
//! time of a subscription's oldest message needs the log, and it is cached until that message is settled.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use consensus::GroupId;
use futures_util::{StreamExt as _, stream};
use messaging::dispatch::Depth;
use messaging::ids::{Millis, Name, Offset, SubscriptionId};
use messaging::relocation::MessageStore;
use raft_node::{Group, StateMachine};
use tokio::time::{Instant, timeout_at};

use crate::directory::{AnyGroup, GroupRoute, PartitionHandle, QueueHandle, RouteTarget};
use crate::node::Node;
use crate::route::ROUTE_BACKOFF;
use crate::storage::log::{self, Locations};
use crate::storage::state_machine::{PartitionMachine, QueueMachine};

/// Maximum time that a scrape waits for busy groups. It omits a group that has not responded by
/// then.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Groups that are read concurrently.
const CONCURRENCY: usize = 64;

/// The unsettled messages of a queue or subscription.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backlog {
    pub(super) messages: u64,
    /// Size of the messages of a queue. It is 0 for a subscription.
    pub(super) bytes: u64,
    pub(super) depth: Depth,
    /// Age of the oldest message, or 0 without messages.
    pub(super) age_ms: u64,
    /// Totals of dropped messages, in the order of [`QUEUE_DROP_REASONS`] or
    /// [`SUBSCRIPTION_DROP_REASONS`].
    pub(super) dropped: [u64; 4],
    /// The log bytes that a queue retains. It is 0 for a subscription.
    pub(super) pinned_bytes: u64,
}

/// The `reason` labels of a queue's dropped messages.
pub(super) const QUEUE_DROP_REASONS: [&str; 4] = ["expired", "max_deliveries", "overflow", "purge"];
/// The `reason` labels of a subscription's dropped messages.
pub(super) const SUBSCRIPTION_DROP_REASONS: [&str; 4] =
    ["retention", "max_deliveries", "compaction", "seek"];

/// This broker's part of the backlog.
#[derive(Debug, Default)]
pub(super) struct Sample {
    pub(super) queues: BTreeMap<Name, Backlog>,
    /// The log bytes that each topic retains in the partitions that this broker leads.
    pub(super) topic_pinned_bytes: BTreeMap<Name, u64>,
    /// The queues that a queue or subscription names as its dead-letter queue.
    pub(super) dead_letter_queues: BTreeSet<Name>,
    /// By topic and subscription, over the partitions that this broker leads.
    pub(super) subscriptions: BTreeMap<(Name, Name), Backlog>,
    /// The size of each topic, over the partitions that this broker leads.
    pub(super) topic_bytes: BTreeMap<Name, u64>,
    /// The open transactions of each topic that has any in the partitions that this broker leads.
    pub(super) transactions: BTreeMap<Name, OpenTransactions>,
}

/// The open Kafka transactions of a partition, or of several. Each partition counts a transaction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OpenTransactions {
    pub(super) count: usize,
    /// Age of the oldest one.
    pub(super) age_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// Publish times of the messages that were a subscription's oldest in the last sample.
    publish_times: PublishTimes,
}

type PublishTimes = BTreeMap<(GroupId, Offset), Millis>;

/// One subscription in one partition.
struct Position {
    id: SubscriptionId,
    backlog: Backlog,
    /// The oldest unsettled message.
    floor: Offset,
    /// Upper bound of that message's publish time.
    published_by: Option<Millis>,
    /// Redrive time of the oldest unsettled redriven message.
    redriven_ms: Option<Millis>,
}

#[derive(Default)]
struct PartitionSample {
    bytes: u64,
    backlogs: BTreeMap<SubscriptionId, Backlog>,
    publish_times: PublishTimes,
    pinned_bytes: u64,
    transactions: OpenTransactions,
}

impl Sampler {
    pub(super) async fn sample(&mut self, node: &Node) -> Sample {
        let directory = node.directory();
        let deadline = Instant::now() + TIMEOUT;
        let mut queues = Vec::new();
        let mut partitions = Vec::new();
        for handle in directory.groups.values() {
            match handle {
                AnyGroup::Queue(queue) if queue.route.is_here() => {
                    queues.push(read_queue(node, Arc::clone(queue), deadline));
                }
                AnyGroup::Partition(partition) if partition.route.is_here() => {
                    partitions.push(self.read_partition(node, Arc::clone(partition), deadline));
                }
                AnyGroup::Queue(_) | AnyGroup::Partition(_) | AnyGroup::Streams(_) => (),
            }
        }
        let queues = stream::iter(queues).buffer_unordered(CONCURRENCY).collect::<Vec<_>>();
        let partitions = stream::iter(partitions).buffer_unordered(CONCURRENCY).collect::<Vec<_>>();
        let (queues, partitions) = tokio::join!(queues, partitions);

        let mut sample = Sample {
            topic_pinned_bytes: BTreeMap::new(),
            queues: queues.into_iter().flatten().collect(),
            dead_letter_queues: directory.dead_letter_queues().cloned().collect(),
            subscriptions: BTreeMap::new(),
            topic_bytes: BTreeMap::new(),
            transactions: BTreeMap::new(),
        };
        self.publish_times.clear();
        for (topic, partition) in partitions.into_iter().flatten() {
            self.publish_times.extend(partition.publish_times);
            let Ok(topic) = directory.topic(&topic) else { continue };
            *sample.topic_bytes.entry(topic.name.clone()).or_default() += partition.bytes;
            *sample.topic_pinned_bytes.entry(topic.name.clone()).or_default() +=
                partition.pinned_bytes;
            if partition.transactions.count > 0 {
                let open = sample.transactions.entry(topic.name.clone()).or_default();
                open.count += partition.transactions.count;
                open.age_ms = open.age_ms.max(partition.transactions.age_ms);
            }
            for (name, subscription) in &topic.subscriptions {
                let key = (topic.name.clone(), name.clone());
                let backlog = partition.backlogs.get(&subscription.entry.id).copied();
                sample.subscriptions.entry(key).or_default().add(backlog.unwrap_or_default());
            }
        }
        sample
    }

    /// Returns the partition's topic and its sample, if this broker leads it.
    async fn read_partition(
        &self,
        node: &Node,
        partition: Arc<PartitionHandle>,
        deadline: Instant,
    ) -> Option<(Name, PartitionSample)> {
        let Ok(Some(group)) = timeout_at(deadline, led_group(node, &partition.route)).await else {
            return None;
        };
        let now = node.now_ms();
        let read = group.local(move |machine| {
            let bytes = machine.state.bytes();
            let pinned_bytes = MessageStore::Partition(&machine.state).pinned_bytes();
            let transactions = OpenTransactions {
                count: machine.state.open_transactions().count(),
                age_ms: age_ms(now, machine.state.oldest_transaction_ms()),
            };
            let sample =
                PartitionSample { bytes, pinned_bytes, transactions, ..PartitionSample::default() };
            (positions(machine, now), sample)
        });
        // The scrape omits a group that is busy or has stopped.
        let Ok(Ok((positions, mut sample))) = timeout_at(deadline, read).await else { return None };
        for Position { id, mut backlog, floor, published_by, redriven_ms } in positions {
            if backlog.messages > 0 {
                let key = (group.id(), floor);
                let cached = self.publish_times.get(&key).or(sample.publish_times.get(&key));
                let exact = match cached.copied() {
                    Some(cached) => Some(cached),
                    None => timeout_at(deadline, publish_time(&group, floor)).await.ok().flatten(),
                };
                if let Some(exact) = exact {
                    sample.publish_times.insert(key, exact);
                }
                backlog.age_ms = age_ms(now, exact.or(published_by)).max(age_ms(now, redriven_ms));
            }
            sample.backlogs.insert(id, backlog);
        }
        Some((partition.topic.clone(), sample))
    }
}

/// Returns the queue's name and its backlog, if this broker leads it.
async fn read_queue(
    node: &Node,
    queue: Arc<QueueHandle>,
    deadline: Instant,
) -> Option<(Name, Backlog)> {
    let Ok(Some(group)) = timeout_at(deadline, led_group(node, &queue.route)).await else {
        return None;
    };
    let now = node.now_ms();
    let read = group.local(move |machine: &mut QueueMachine| {
        let queue = &mut machine.state;
        queue.advance(now);
        let messages = queue.len();
        let depth = queue.dispatcher().depth();
        let counters = queue.counters();
        let dropped = [counters.expired, counters.discarded, counters.dropped, counters.purged];
        Backlog {
            messages,
            bytes: queue.bytes(),
            depth,
            age_ms: age_ms(now, queue.oldest_ms()),
            dropped,
            pinned_bytes: MessageStore::Queue(queue).pinned_bytes(),
        }
    });
    // The scrape omits a group that is busy or has stopped.
    let Ok(Ok(backlog)) = timeout_at(deadline, read).await else { return None };
    Some((queue.name.clone(), backlog))
}

/// Returns the group if this broker leads it. Waits while this broker is about to lead, as after a
/// restart or an election, because no other broker reports the group then.
async fn led_group<M: StateMachine>(node: &Node, route: &GroupRoute<M>) -> Option<Group<M>> {
    loop {
        match route.resolve().ok()? {
            RouteTarget::Leader { group, .. } => return Some(group),
            RouteTarget::Follower { leader, .. }
                if leader == Some(node.id()) || route.placement().replicas.len() == 1 => {}
            RouteTarget::Follower { .. } | RouteTarget::Remote => return None,
        }
        route.wait_for_leader_change(ROUTE_BACKOFF.delay(0)).await;
    }
}

fn positions(machine: &mut PartitionMachine, now: Millis) -> Vec<Position> {
    let partition = &mut machine.state;
    let ids: Vec<_> = partition.subscriptions().map(|(id, _)| id).collect();
    let position = |id| {
        partition.subscription_mut(id)?.advance(now);
        let subscription = partition.subscription(id)?;
        let depth = subscription.dispatcher().depth();
        let floor = Offset(subscription.floor());
        let drops = subscription.drops();
        let discarded = subscription.counters().discarded;
        let dropped = [drops.retention, discarded, drops.compaction, drops.seek];
        let backlog =
            Backlog { messages: partition.lag(id)?, depth, dropped, ..Backlog::default() };
        let published_by = partition.published_by(floor);
        let redriven_ms = subscription.oldest_redriven_ms();
        Some(Position { id, backlog, floor, published_by, redriven_ms })
    };
    ids.into_iter().filter_map(position).collect()
}

async fn publish_time(group: &Group<PartitionMachine>, offset: Offset) -> Option<Millis> {
    let page = group.local(move |machine| Locations::page(machine, offset.0, 1)).await.ok()?;
    log::published_at(group, &page.locations, offset.0).await.ok()?
}

fn age_ms(now: Millis, since: Option<Millis>) -> u64 {
    since.map_or(0, |since| now.saturating_sub(since))
}

impl Backlog {
    /// Adds the backlog in another partition.
    fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.depth.ready += other.depth.ready;
        self.depth.in_flight += other.depth.in_flight;
        self.depth.delayed += other.depth.delayed;
        self.depth.doomed += other.depth.doomed;
        self.age_ms = self.age_ms.max(other.age_ms);
        for (total, dropped) in self.dropped.iter_mut().zip(other.dropped) {
            *total += dropped;
        }
    }
}

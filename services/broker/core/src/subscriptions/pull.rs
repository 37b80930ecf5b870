//! Pull: leases messages of a subscription from the leaders of all its partitions.
//!
//! A pull queries the partitions in rotating order. If all are empty, it long-polls them for a
//! change. That long poll leases nothing, so cancelling it is harmless. Partitions that are down
//! are skipped, so a pull fails only if none responds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use erased::boxed;
use messaging::ack::AckId;
use messaging::dispatch::{LeasedMessage, NotLeading, PerGroup};
use messaging::frame::Record;
use messaging::ids::{Millis, Name, SubscriptionId, stable_hash};
use messaging::subscription::{Pulled, ScannedMessage};
use serde::{Deserialize, Serialize};

use super::Subscriptions;
use super::probe::ProbeSubscription;
use crate::delivery::guard::DeliveryGuard;
use crate::delivery::long_poll::{
    self, MessageSource, POLL_TIMEOUT_MS, PollResult, ReceiveOptions,
};
use crate::directory::{
    DeliveryScope, GroupVersion, PartitionHandle, SubscriptionHandle, TopicHandle,
};
use crate::error::{LogError, MessageError, NotFound};
use crate::route::scatter::{PartitionCall, is_wide};
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};
use crate::storage::log::{
    self, Locations, MAX_RESPONSE_BYTES, PartitionMessage, RedrivenMessages, Selection,
    record_bytes,
};
use crate::storage::partition_waiters::Audience;
use crate::storage::state_machine::PartitionMachine;
use crate::topics::all_partitions::EMPTY_BEFORE_PROBE;
use crate::topics::outage::Grace;
use crate::trace::{Destination, PendingReceive};

/// A message of a subscription that is leased to a consumer.
#[derive(Debug, Serialize, Deserialize)]
pub struct PulledMessage {
    pub ack_id: AckId,
    pub partition: u32,
    /// The offset, the number of the delivery and its deadline. A redriven message has its original
    /// offset here, and its own id in `ack_id`.
    pub taken: LeasedMessage,
    /// The time at which it was published or redriven.
    pub at_ms: Millis,
    #[serde(deserialize_with = "crate::memory::shared::record")]
    pub record: Record,
}

impl Subscriptions {
    /// Leases up to `max` messages. Returns none if the wait limit passes first.
    #[boxed]
    pub async fn pull(
        &self,
        topic: &Name,
        subscription: &Name,
        options: ReceiveOptions,
    ) -> Result<Vec<PulledMessage>, MessageError> {
        let topic = self.node.directory().topic(topic)?;
        let subscription = topic.subscription(subscription)?;
        let from = Destination::subscription(&topic.name, &subscription.name);
        let span = PendingReceive::start(&self.node.tracer, from);
        let source = SubscriptionSource {
            router: self.router.clone(),
            topic: topic.clone(),
            subscription: subscription.clone(),
            seen: vec![GroupVersion::default(); topic.partitions.len()],
            options,
        };
        let wait = long_poll::poll_local(
            &self.router,
            &subscription.wait_queue,
            source,
            options.wait_limit,
        );
        let mut pulled: Result<Vec<PulledMessage>, _> = wait.await;
        if matches!(pulled, Err(MessageError::Log(..)))
            && let Err(deleted) = self.node.directory().topic(&topic.name)
        {
            // The topic was deleted during the wait, so a retry would not help.
            pulled = Err(deleted.into());
        }
        match &pulled {
            Ok(messages) => span.succeed(
                &mut messages.iter().map(|message| (&message.ack_id, &message.record.envelope)),
            ),
            Err(error) => span.fail(error),
        }
        pulled
    }
}

struct SubscriptionSource {
    router: Arc<Router>,
    topic: Arc<TopicHandle>,
    subscription: Arc<SubscriptionHandle>,
    /// The version of each partition at its last poll.
    seen: Vec<GroupVersion>,
    options: ReceiveOptions,
}

impl MessageSource for SubscriptionSource {
    type Message = PulledMessage;

    async fn poll(&mut self) -> Result<PollResult<PulledMessage>, MessageError> {
        let start = self.router.node.clock.now();
        let mut result = PollResult::default();
        let mut bytes = 0;
        let mut skipped = 0;
        let mut empty = 0;
        let mut probed = BTreeMap::new();
        for number in self.subscription.order(self.topic.partition_count()) {
            let remaining = self.options.max - result.messages.len();
            if remaining == 0 || bytes > MAX_RESPONSE_BYTES / 2 {
                break;
            }
            let partition = self.topic.partition(number)?;
            let subscription = self.subscription.entry.id;
            let ack_timeout_ms = self.options.ack_timeout_ms;
            let per_group = PerGroup::Many;
            let pull = PullPartition { subscription, max: remaining, ack_timeout_ms, per_group };
            let may_skip = skipped + 1 < self.topic.partitions.len();
            let reply = if let Some(reply) = probed.remove(&number) {
                Ok(Some(reply))
            } else if may_skip {
                self.router.run_unless_down(partition, pull, Grace::Transfer).await
            } else {
                self.router.run(partition, pull).await
            };
            match reply {
                Ok(None) => return Err(self.not_found().into()),
                Ok(Some(reply)) => {
                    self.seen[number as usize] = reply.seen;
                    if reply.messages.is_empty() {
                        empty += 1;
                        if empty == EMPTY_BEFORE_PROBE && is_wide(self.seen.len()) {
                            probed = Box::pin(self.drained_partitions()).await;
                        }
                    }
                    for message in &reply.messages {
                        bytes += record_bytes(&message.record);
                    }
                    result.messages.extend(reply.messages);
                    let due =
                        reply.due_in_ms.map(|due| self.router.node.now_ms().saturating_add(due));
                    result.next_due = result.next_due.into_iter().chain(due).min();
                }
                Err(error) if may_skip && error.is_outage() => skipped += 1,
                // The messages of the other partitions are delivered, and the next pull gets the
                // error.
                Err(_) if !result.messages.is_empty() => break,
                // A long poll also waits for a new leader.
                Err(error) if self.may_wait(partition, &error) => (),
                Err(error) => return Err(error),
            }
        }
        let count = result.messages.len() as u64;
        if count > 0 {
            let elapsed = self.router.node.clock.now() - start;
            self.subscription.metrics.consumed(count, elapsed);
        }
        Ok(result)
    }

    async fn changed(&mut self) {
        let subscription = Some(self.subscription.entry.id);
        let mut calls = Vec::new();
        for (partition, seen) in self.topic.partitions.iter().zip(&self.seen) {
            let op = WaitForMessages { seen: *seen, wait_ms: POLL_TIMEOUT_MS, subscription };
            calls.push(PartitionCall { partition, op });
        }
        self.router.wait_for_any(&calls).await;
    }
}

impl SubscriptionSource {
    /// Returns the empty reply of each partition that has nothing to deliver.
    async fn drained_partitions(&self) -> BTreeMap<u32, PullReply> {
        let op = ProbeSubscription { id: self.subscription.entry.id };
        let mut calls = Vec::new();
        for partition in &self.topic.partitions {
            calls.push(PartitionCall { partition, op });
        }
        let outcomes = self.router.query_each(&self.topic, &calls, Grace::Transfer).await;
        let mut drained = BTreeMap::new();
        for (number, outcome) in (0..).zip(outcomes) {
            if let Ok(Some(reply)) = outcome {
                drained.insert(number, reply);
            }
        }
        drained
    }

    fn not_found(&self) -> NotFound {
        let topic = self.topic.name.clone();
        let name = self.subscription.name.clone();
        NotFound::Subscription { topic, name }
    }

    fn may_wait(&self, partition: &PartitionHandle, error: &MessageError) -> bool {
        let is_long_poll = !self.options.wait_limit.wait.is_zero();
        is_long_poll && error.is_retryable() && !partition.route.deleted.is_cancelled()
    }
}

/// Leases messages of a subscription on the leader of one partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PullPartition {
    pub(crate) subscription: SubscriptionId,
    pub(crate) max: usize,
    pub(crate) ack_timeout_ms: Option<u64>,
    /// Not sent to peers: only webhook pushers set it, and they run on the leader.
    #[serde(skip)]
    pub(crate) per_group: PerGroup,
}

/// The messages that were leased in one partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PullReply {
    pub(crate) messages: Vec<PulledMessage>,
    /// Time until a delay or lease next ends.
    pub(crate) due_in_ms: Option<u64>,
    /// The partition's version before the pull.
    pub(crate) seen: GroupVersion,
}

impl Op for PullPartition {
    const KIND: OpKind = OpKind::Take;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    /// `None` if the subscription does not exist.
    type Reply = Option<PullReply>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Option<PullReply>, MessageError> {
        let seen = ctx.handle.route.version(&ctx.group);
        let Some(result) = (PartitionSource { ctx: &ctx, options: self }).pull().await? else {
            return Ok(None);
        };
        ctx.node().tracer.found(result.messages.len());
        let now = ctx.node().now_ms();
        let due_in_ms = result.next_due.map(|due| due.saturating_sub(now));
        Ok(Some(PullReply { messages: result.messages, due_in_ms, seen }))
    }
}

/// Long-polls the leader of a partition until it may have new messages. The caller usually cancels
/// it, so it runs untraced.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WaitForMessages {
    seen: GroupVersion,
    wait_ms: u64,
    /// Must stay last: 0.2.0 does not have it.
    #[serde(deserialize_with = "crate::route::wire::default_if_absent")]
    subscription: Option<SubscriptionId>,
}

impl Op for WaitForMessages {
    const KIND: OpKind = OpKind::Ready;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        let audience = self.subscription.map(Audience::Subscription);
        long_poll::wait_for_change(&ctx, audience, self.seen, self.wait_ms).await;
        Ok(())
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

/// One pull on the local replica of a partition.
struct PartitionSource<'a> {
    ctx: &'a OpContext<PartitionHandle>,
    options: PullPartition,
}

/// Leased messages and their locations in the log.
struct LeasedBatch {
    pulled: Pulled,
    locations: Locations,
    redriven: RedrivenMessages,
    guard: DeliveryGuard<DeliveryScope, PartitionMachine>,
    generation: u32,
}

impl PartitionSource<'_> {
    /// Returns `None` if the subscription does not exist.
    async fn pull(&self) -> Result<Option<PollResult<PulledMessage>>, MessageError> {
        loop {
            let _admitted = self.ctx.handle.route.deliveries.enter()?;
            let Some(leased) = self.lease().await? else { return Ok(None) };
            match leased.pulled.feed.clone() {
                // More messages must be scanned before any can be delivered.
                Some(range) if leased.pulled.taken.is_empty() => {
                    scan(self.ctx, self.options.subscription, range, leased.locations).await?
                }
                _ => return Ok(Some(self.read(leased).await?)),
            }
        }
    }

    /// Leases messages. If the consumer disconnects, dropping the guard releases them.
    async fn lease(&self) -> Result<Option<LeasedBatch>, LogError> {
        let now = self.ctx.node().now_ms();
        let id = self.options.subscription;
        let PullPartition { max, ack_timeout_ms, per_group, .. } = self.options;
        let returned = self.ctx.handle.returned.clone();
        let route = self.ctx.handle.route.clone();
        let pull = move |machine: &mut PartitionMachine| {
            let Some(mut leader) = machine.state.subscription_mut(id) else { return Ok(None) };
            let pulled = leader.pull(now, max, per_group, ack_timeout_ms)?;
            let generation = leader.get().generation();
            let mut offsets: Vec<_> = pulled.taken.iter().map(|taken| taken.id).collect();
            offsets.sort_unstable();
            let redriven = RedrivenMessages::among(machine, id, &offsets);
            let scan_range = pulled.feed.clone().filter(|_| offsets.is_empty());
            let locations = match scan_range {
                Some(range) => Locations::within(machine, &range),
                None => Locations::holding(machine, offsets),
            };
            let taken = pulled.taken.clone();
            let scope = DeliveryScope { subscription: id, generation, epoch: pulled.epoch };
            let guard = DeliveryGuard::new(scope, taken, returned, route);
            let batch = LeasedBatch { pulled, locations, redriven, guard, generation };
            Ok::<_, NotLeading>(Some(batch))
        };
        Ok(self.ctx.group.local(pull).await??)
    }

    async fn read(&self, leased: LeasedBatch) -> Result<PollResult<PulledMessage>, LogError> {
        let LeasedBatch { pulled, locations, redriven, guard, generation } = leased;
        if pulled.taken.is_empty() {
            return Ok(PollResult { messages: Vec::new(), next_due: pulled.next_due });
        }
        let mut offsets: Vec<_> = pulled.taken.iter().map(|taken| taken.id).collect();
        offsets.sort_unstable();
        let last = *offsets.last().expect("at least one message was leased");
        let group = &self.ctx.group;
        let mut select = |offset| match offset {
            offset if offset > last => Selection::Stop,
            offset if offsets.binary_search(&offset).is_ok() => Selection::Take,
            _ => Selection::Skip,
        };
        let batch = log::read_batch(group, &locations, &mut select);
        let (batch, confirmed) = tokio::join!(batch, self.ctx.confirm());
        confirmed?;
        let batch = batch?.with_redriven(group, &redriven).await?.reserve()?;
        let end = batch.truncated_at().unwrap_or(u64::MAX);
        let messages = batch.messages;
        let mut delivered = Vec::with_capacity(messages.len());
        for taken in guard.leased() {
            // A missing message is beyond `end`, or was removed and is therefore settled.
            let found = messages.binary_search_by_key(&taken.id, |message| message.offset);
            let Ok(index) = found else { continue };
            let PartitionMessage { offset, at_ms, record } = messages[index].clone();
            let ack_id = AckId {
                group: group.id().0,
                subscription: self.options.subscription.0,
                generation,
                message: offset,
                delivery: taken.delivery,
                epoch: pulled.epoch,
            };
            let partition = self.ctx.handle.number;
            let taken = LeasedMessage { id: redriven.offset_of(offset), ..*taken };
            delivered.push(PulledMessage { ack_id, partition, taken, at_ms, record });
        }
        guard.deliver_below(end);
        Ok(PollResult { messages: delivered, next_due: None })
    }
}

/// Scans messages and passes their filter results and ordering keys to the subscription.
pub(crate) async fn scan(
    ctx: &OpContext<PartitionHandle>,
    id: SubscriptionId,
    range: Range<u64>,
    locations: Locations,
) -> Result<(), LogError> {
    let group = &ctx.group;
    let scanned = range.clone();
    let mut select = move |offset| match offset {
        offset if offset < scanned.start => Selection::Skip,
        offset if offset < scanned.end => Selection::Take,
        _ => Selection::Stop,
    };
    let batch = log::read_batch(group, &locations, &mut select);
    let batch = batch.await?;
    let range = range.start..batch.truncated_at().unwrap_or(range.end);
    let messages = batch.messages;
    let feed = move |machine: &mut PartitionMachine| {
        let Some(mut leader) = machine.state.subscription_mut(id) else { return };
        let config = leader.get().config();
        let scan = |message: &PartitionMessage| ScannedMessage {
            offset: message.offset,
            wanted: config.filter.matches(&message.record.envelope),
            group: if config.ordered_by_key { group_of(message) } else { None },
        };
        let scanned: Vec<_> = messages.iter().map(scan).collect();
        leader.feed(range, &scanned);
    };
    group.local(feed).await?;
    // Messages that the filter skipped count as progress, which must be logged.
    ctx.handle.route.maintenance.notify_one();
    Ok(())
}

fn group_of(message: &PartitionMessage) -> Option<u64> {
    message.record.envelope.key.as_deref().map(|key| stable_hash(key.as_bytes()))
}

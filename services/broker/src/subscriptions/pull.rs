//! Pull: leases messages of a subscription from the leaders of all its partitions.
//!
//! A pull queries the partitions in rotating order. If all are empty, it long-polls them for a
//! change. That long poll leases nothing, so cancelling it is harmless.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use messaging::ack::AckId;
use messaging::dispatch::{NotLeading, PerGroup, Taken};
use messaging::frame::Record;
use messaging::ids::{Millis, Name, SubscriptionId, stable_hash};
use messaging::subscription::{Fed, Pulled};
use serde::{Deserialize, Serialize};

use super::Subscriptions;
use crate::delivery::guard::DeliveryGuard;
use crate::delivery::long_poll::{self, MessageSource, PollResult, ReceiveOptions};
use crate::directory::{
    DeliveryScope, GroupVersion, PartitionHandle, SubscriptionHandle, TopicHandle,
};
use crate::error::{LogError, MessageError, NotFound};
use crate::route::{Op, OpContext, OpKind, Router, RunsOn};
use crate::storage::log::{
    self, Locations, MAX_RESPONSE_BYTES, PartitionMessage, RedrivenMessages, Selection,
    record_bytes,
};
use crate::storage::state_machine::PartitionMachine;
use crate::trace::{self, Destination};

/// How long a partition is asked to wait at a time.
const READY_MS: u64 = 30_000;
/// Before a partition that cannot be asked is asked again.
const PAUSE: Duration = Duration::from_millis(50);

/// A message of a subscription, handed to a consumer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PulledMessage {
    /// Settles this delivery.
    pub ack_id: AckId,
    /// Where the message is.
    pub partition: u32,
    /// The offset, the number of the delivery and its deadline. A redriven message has its original
    /// offset here, and its own id in `ack_id`.
    pub taken: Taken,
    /// The time at which it was published or redriven.
    pub at_ms: Millis,
    /// The message.
    pub record: Record,
}

impl Subscriptions {
    /// Takes up to `max` messages. None, when there are none until patience ends.
    pub(crate) async fn pull(
        &self,
        topic: &Name,
        subscription: &Name,
        ask: ReceiveOptions,
    ) -> Result<Vec<PulledMessage>, MessageError> {
        let topic = self.node.directory().topic(topic)?;
        let subscription = topic.subscription(subscription)?;
        let from = Destination::subscription(&topic.name, &subscription.name);
        let mut span = trace::receive(from);
        let source = SubscriptionSource {
            router: self.router.clone(),
            topic: topic.clone(),
            subscription: subscription.clone(),
            seen: vec![GroupVersion::default(); topic.partitions.len()],
            ask,
        };
        let wait = long_poll::poll_local(&self.node, &subscription.line, source, ask.wait_limit);
        let mut pulled: Result<Vec<PulledMessage>, _> = span.instrument(wait).await;
        if matches!(pulled, Err(MessageError::Log(..)))
            && let Err(deleted) = self.node.directory().topic(&topic.name)
        {
            // The topic was deleted during the wait, so a retry would not help.
            pulled = Err(deleted.into());
        }
        if let Ok(messages) = &pulled {
            let envelopes = messages.iter().map(|message| &message.record.envelope);
            trace::received(&mut span, self.correlation, from, envelopes);
        }
        trace::finish(span, &pulled);
        pulled
    }
}

struct SubscriptionSource {
    router: Arc<Router>,
    topic: Arc<TopicHandle>,
    subscription: Arc<SubscriptionHandle>,
    /// The moment of each partition when it was last looked at.
    seen: Vec<GroupVersion>,
    ask: ReceiveOptions,
}

impl MessageSource for SubscriptionSource {
    type Message = PulledMessage;

    async fn take(&mut self) -> Result<PollResult<PulledMessage>, MessageError> {
        let begun = self.router.node.clock.now();
        let mut looked = PollResult::default();
        let mut bytes = 0;
        for number in self.subscription.order(self.topic.partition_count()) {
            let left = self.ask.max - looked.messages.len();
            if left == 0 || bytes > MAX_RESPONSE_BYTES / 2 {
                break;
            }
            let partition = self.topic.partition(number)?;
            let (subscription, ack_timeout_ms) =
                (self.subscription.entry.id, self.ask.ack_timeout_ms);
            let per_group = PerGroup::Many;
            let take = PullPartition { subscription, max: left, ack_timeout_ms, per_group };
            match self.router.run(partition, take).await {
                Ok(None) => return Err(self.gone().into()),
                Ok(Some(here)) => {
                    self.seen[number as usize] = here.seen;
                    bytes += here.messages.iter().map(|it| record_bytes(&it.record)).sum::<u64>();
                    looked.messages.extend(here.messages);
                    let due =
                        here.due_in_ms.map(|due| self.router.node.now_ms().saturating_add(due));
                    looked.next_due = looked.next_due.into_iter().chain(due).min();
                }
                // What other partitions gave is delivered; the next pull meets the error again.
                Err(_) if !looked.messages.is_empty() => break,
                // Whoever waits can wait for another leader too.
                Err(error) if self.may_wait(partition, &error) => (),
                Err(error) => return Err(error),
            }
        }
        let count = looked.messages.len() as u64;
        if count > 0 {
            let took = self.router.node.clock.now() - begun;
            self.subscription.metrics.consumed(count, took);
        }
        Ok(looked)
    }

    async fn changed(&mut self) {
        let partitions = self.topic.partitions.iter().zip(&self.seen);
        let changes = partitions.map(|(partition, seen)| {
            let (router, ready) =
                (&self.router, WaitForMessages { seen: *seen, wait_ms: READY_MS });
            Box::pin(async move {
                if router.run(partition, ready).await.is_err() {
                    tokio::time::sleep(PAUSE).await;
                }
            })
        });
        select_all(changes).await;
    }
}

impl SubscriptionSource {
    fn gone(&self) -> NotFound {
        let (topic, name) = (self.topic.name.clone(), self.subscription.name.clone());
        NotFound::Subscription { topic, name }
    }

    fn may_wait(&self, partition: &PartitionHandle, error: &MessageError) -> bool {
        let waits = !self.ask.wait_limit.wait.is_zero();
        waits && error.is_retryable() && !partition.route.gone.is_cancelled()
    }
}

/// Messages of a subscription in one partition, from its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PullPartition {
    pub(crate) subscription: SubscriptionId,
    pub(crate) max: usize,
    pub(crate) ack_timeout_ms: Option<u64>,
    /// Does not travel: only who pushes asks for one, and it asks no other broker.
    #[serde(skip)]
    pub(crate) per_group: PerGroup,
}

/// What was taken of one partition.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PullReply {
    pub(crate) messages: Vec<PulledMessage>,
    /// When there may be more although nothing changes.
    pub(crate) due_in_ms: Option<u64>,
    /// As it was looked at.
    pub(crate) seen: GroupVersion,
}

impl Op for PullPartition {
    const KIND: OpKind = OpKind::Take;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    /// None: there is no such subscription.
    type Reply = Option<PullReply>;

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<Option<PullReply>, MessageError> {
        let seen = at.handle.route.version(&at.group);
        let Some(looked) = (PartitionSource { at: &at, ask: self }).take().await? else {
            return Ok(None);
        };
        let now = at.node().now_ms();
        let due_in_ms = looked.next_due.map(|due| due.saturating_sub(now));
        Ok(Some(PullReply { messages: looked.messages, due_in_ms, seen }))
    }
}

/// Waits until a partition may have more than it had.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WaitForMessages {
    seen: GroupVersion,
    wait_ms: u64,
}

impl Op for WaitForMessages {
    const KIND: OpKind = OpKind::Ready;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = ();

    async fn run(self, at: OpContext<PartitionHandle>) -> Result<(), MessageError> {
        let (wait, draining) = (Duration::from_millis(self.wait_ms), &at.node().draining);
        let change = at.handle.route.changed_since(&at.group, self.seen);
        if chassis::long_poll::wait(change, wait, None, draining).await.is_none() {
            // Another leads soon; until then nobody has to ask without a pause.
            tokio::time::sleep(PAUSE).await;
        }
        Ok(())
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

/// One partition, for one pull.
struct PartitionSource<'a> {
    at: &'a OpContext<PartitionHandle>,
    ask: PullPartition,
}

/// What the machine handed out, and where to read it.
struct LeasedBatch {
    pulled: Pulled,
    places: Locations,
    redriven: RedrivenMessages,
    handed: DeliveryGuard<DeliveryScope, PartitionMachine>,
    generation: u32,
}

impl PartitionSource<'_> {
    /// None: there is no such subscription.
    async fn take(&self) -> Result<Option<PollResult<PulledMessage>>, MessageError> {
        loop {
            let Some(out) = self.hand_out().await? else { return Ok(None) };
            match out.pulled.feed.clone() {
                // Nothing to deliver before more is looked at.
                Some(range) if out.pulled.taken.is_empty() => self.feed(range, out.places).await?,
                _ => return Ok(Some(self.read(out).await?)),
            }
        }
    }

    /// Takes messages, as `receive` does.
    async fn hand_out(&self) -> Result<Option<LeasedBatch>, LogError> {
        let (now, id) = (self.at.node().now_ms(), self.ask.subscription);
        let PullPartition { max, ack_timeout_ms, per_group, .. } = self.ask;
        let (returned, route) = (self.at.handle.returned.clone(), self.at.handle.route.clone());
        let take = move |machine: &mut PartitionMachine| {
            let Some(mut leading) = machine.0.subscription_mut(id) else { return Ok(None) };
            let pulled = leading.pull(now, max, per_group, ack_timeout_ms)?;
            let generation = leading.get().generation();
            let mut offsets: Vec<_> = pulled.taken.iter().map(|taken| taken.id).collect();
            offsets.sort_unstable();
            let redriven = RedrivenMessages::among(machine, id, &offsets);
            let looking = pulled.feed.clone().filter(|_| offsets.is_empty());
            let places = match looking {
                Some(range) => Locations::within(machine, &range),
                None => Locations::holding(machine, offsets),
            };
            let taken = pulled.taken.clone();
            let handed = DeliveryGuard::new((id, generation, pulled.epoch), taken, returned, route);
            Ok::<_, NotLeading>(Some(LeasedBatch { pulled, places, redriven, handed, generation }))
        };
        Ok(self.at.group.local(take).await??)
    }

    /// Looks at messages for the filter and the key order.
    async fn feed(&self, range: Range<u64>, places: Locations) -> Result<(), LogError> {
        let group = &self.at.group;
        let wanted = range.clone();
        let batch = log::read_batch(group, &places, move |offset| match offset {
            offset if offset < wanted.start => Selection::Skip,
            offset if offset < wanted.end => Selection::Take,
            _ => Selection::Stop,
        });
        let batch = batch.await?;
        let range = range.start..batch.truncated_at().unwrap_or(range.end);
        let messages = batch.messages;
        let id = self.ask.subscription;
        let feed = move |machine: &mut PartitionMachine| {
            let Some(mut leading) = machine.0.subscription_mut(id) else { return };
            let config = leading.get().config();
            let fed: Vec<_> = messages
                .iter()
                .map(|message| Fed {
                    offset: message.offset,
                    wanted: config.filter.matches(&message.record.envelope),
                    group: config.ordered_by_key.then(|| group_of(message)).flatten(),
                })
                .collect();
            leading.feed(range, &fed);
        };
        group.local(feed).await?;
        // What the filter passed over is to be reported.
        self.at.handle.route.maintenance.notify_one();
        Ok(())
    }

    async fn read(&self, out: LeasedBatch) -> Result<PollResult<PulledMessage>, LogError> {
        let LeasedBatch { pulled, places, redriven, handed, generation } = out;
        if pulled.taken.is_empty() {
            return Ok(PollResult { messages: Vec::new(), next_due: pulled.next_due });
        }
        let mut offsets: Vec<_> = pulled.taken.iter().map(|taken| taken.id).collect();
        offsets.sort_unstable();
        let last = *offsets.last().expect("at least one message was leased");
        let group = &self.at.group;
        let batch = log::read_batch(group, &places, |offset| match offset {
            offset if last < offset => Selection::Stop,
            offset if offsets.binary_search(&offset).is_ok() => Selection::Take,
            _ => Selection::Skip,
        });
        let (batch, confirmed) = tokio::join!(batch, self.at.confirm());
        confirmed?;
        let batch = batch?.with_redriven(group, &redriven).await?.reserve()?;
        let end = batch.truncated_at().unwrap_or(u64::MAX);
        let messages = batch.messages;
        let mut delivered = Vec::with_capacity(messages.len());
        for taken in handed.taken() {
            // A missing message is beyond `end`, or was removed and is therefore settled.
            let found = messages.binary_search_by_key(&taken.id, |message| message.offset);
            let Ok(at) = found else { continue };
            let PartitionMessage { offset, at_ms, record } = messages[at].clone();
            let ack_id = AckId {
                group: group.id().0,
                subscription: self.ask.subscription.0,
                generation,
                message: offset,
                delivery: taken.delivery,
                epoch: pulled.epoch,
            };
            let partition = self.at.handle.number;
            let taken = Taken { id: redriven.offset_of(offset), ..*taken };
            delivered.push(PulledMessage { ack_id, partition, taken, at_ms, record });
        }
        handed.deliver_below(end);
        Ok(PollResult { messages: delivered, next_due: None })
    }
}

fn group_of(message: &PartitionMessage) -> Option<u64> {
    message.record.envelope.key.as_deref().map(|key| stable_hash(key.as_bytes()))
}

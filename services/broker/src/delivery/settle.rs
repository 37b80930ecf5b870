//! Acks, nacks and extensions, of queues and subscriptions.
//!
//! Who holds what is the leader's own knowledge, so each id is judged there first. An ack that is
//! judged good then goes through the log, where it meets everything that happened before it, and
//! only then is it answered.

use chassis::operation_span::OperationSpan;
use futures_util::future::join_all;
use messaging::ack::AckId;
use messaging::dispatch::{NotLeading, Release, Verdict};
use messaging::ids::{MessageId, Name, SubscriptionId};
use messaging::partition::{PartitionCommand, PartitionReply};
use messaging::queue::{self, QueueCommand, QueueReply};
use messaging::subscription::{self, Settle, SettleReply};
use serde::{Deserialize, Serialize};

use crate::broker::Broker;
use crate::delivery::span_links::{self, LinkLookup};
use crate::directory::{PartitionHandle, QueueHandle};
use crate::error::{LogError, MessageError};
use crate::route::{At, By, Kind, Op, Port, propose_leading};
use crate::storage::state_machine::{PartitionMachine, QueueMachine};
use crate::trace::{self, Destination};

/// How long a message is kept for an ack that is on its way to the disk.
const ACK_GRACE_MS: u64 = 30_000;

/// What to do with deliveries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Act {
    /// They are done.
    Ack,
    /// They are done, also where their time is over, as long as nobody got them again. In a
    /// subscription the same as an ack.
    AckLate,
    /// They are given back.
    Nack(Release),
    /// They are held this long from now, or as the policy says.
    Extend {
        /// Milliseconds.
        ack_timeout_ms: Option<u64>,
    },
}

impl Act {
    const fn is_ack(&self) -> bool {
        matches!(self, Self::Ack | Self::AckLate)
    }

    const fn name(&self) -> &'static str {
        match self {
            Self::Ack | Self::AckLate => "ack",
            Self::Nack(_) => "nack",
            Self::Extend { .. } => "extend",
        }
    }
}

/// What became of one id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// As asked.
    Ok,
    /// Its time was over, or it was delivered again. Nothing was done.
    Late,
    /// Settled already, or never there. Nothing was done.
    Unknown,
}

impl From<SettleReply> for Outcome {
    fn from(reply: SettleReply) -> Self {
        match reply {
            SettleReply::Settled => Self::Ok,
            SettleReply::Late => Self::Late,
            SettleReply::Unknown => Self::Unknown,
        }
    }
}

impl Broker {
    /// Settles, gives back or extends deliveries of a queue. One outcome for each id, in order;
    /// `None` stands for a text that is no ack id.
    pub(crate) async fn settle_jobs(
        &self,
        queue: &Name,
        ids: &[Option<AckId>],
        act: Act,
    ) -> Result<Vec<Outcome>, MessageError> {
        let begun = self.shared.clock.now();
        let queue = self.directory().queue(queue)?;
        let here = |id: &AckId| id.group == queue.port.id.0 && id.subscription == 0;
        let mine: Vec<(usize, AckId)> = selected(ids, here).collect();
        let mut span = trace::settle(act.name(), Destination::named(&queue.name), ids.len());
        let mut settled = Ok(Vec::new());
        if !mine.is_empty() {
            let op = SettleJobs { ids: only_ids(&mine), act: act.clone() };
            let lookup = span.recorded().and_then(|_| op.links(self, &queue));
            let settle = span.instrument(self.run(&queue, op));
            let links;
            (links, settled) = span_links::alongside(Vec::from_iter(lookup), settle).await;
            span_links::link(&mut span, links);
        }
        let outcomes = settled.map(|settled| scatter(ids.len(), [(mine, settled)]));
        let outcomes = finish(span, outcomes)?;
        if act.is_ack() {
            queue.metrics.settled(good(&outcomes), self.shared.clock.now() - begun);
        }
        Ok(outcomes)
    }

    /// The same for a subscription.
    pub(crate) async fn settle_messages(
        &self,
        (topic, subscription): (&Name, &Name),
        ids: &[Option<AckId>],
        act: Act,
    ) -> Result<Vec<Outcome>, MessageError> {
        let begun = self.shared.clock.now();
        let topic = self.directory().topic(topic)?;
        let subscription = topic.subscription(subscription)?;
        let (id, act) = (subscription.entry.id, &act);
        let destination = Destination::subscription(&topic.name, &subscription.name);
        let mut span = trace::settle(act.name(), destination, ids.len());
        let (is_recorded, mut lookups) = (span.recorded().is_some(), Vec::new());
        let settles = topic.partitions.iter().filter_map(|partition| {
            let here = |ack: &AckId| ack.group == partition.port.id.0 && ack.subscription == id.0;
            let mine: Vec<(usize, AckId)> = selected(ids, here).collect();
            if mine.is_empty() {
                return None;
            }
            let op = SettleMessages { subscription: id, ids: only_ids(&mine), act: act.clone() };
            if is_recorded {
                lookups.extend(op.links(self, partition));
            }
            Some(async move { Ok::<_, MessageError>((mine, self.run(partition, op).await?)) })
        });
        // Concurrently, so that all partitions share an fsync.
        let settles = span.instrument(join_all(settles));
        let (links, settled) = span_links::alongside(lookups, settles).await;
        span_links::link(&mut span, links);
        let parts: Result<Vec<_>, _> = settled.into_iter().collect();
        let outcomes = finish(span, parts.map(|parts| scatter(ids.len(), parts)))?;
        if act.is_ack() {
            subscription.metrics.settled(good(&outcomes), self.shared.clock.now() - begun);
        }
        Ok(outcomes)
    }
}

/// Ends a settle span, which counts the ack IDs that had no effect.
fn finish(
    mut span: OperationSpan,
    result: Result<Vec<Outcome>, MessageError>,
) -> Result<Vec<Outcome>, MessageError> {
    if let (Some(span), Ok(outcomes)) = (span.recorded(), &result) {
        let count = |outcome| outcomes.iter().filter(|other| **other == outcome).count();
        span.set("quartet.settle.late", count(Outcome::Late));
        span.set("quartet.settle.unknown", count(Outcome::Unknown));
    }
    trace::finish(span, &result);
    result
}

/// Deliveries of a queue, settled by its leader. One outcome for each.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SettleJobs {
    ids: Vec<AckId>,
    act: Act,
}

impl Op for SettleJobs {
    const KIND: Kind = Kind::SettleJobs;
    const BY: By = By::Leader;
    type On = QueueHandle;
    type Answer = Vec<Outcome>;

    async fn run(self, at: At<QueueHandle>) -> Result<Vec<Outcome>, MessageError> {
        Ok(settle_in_queue(&at, self.ids, self.act).await?)
    }

    fn links(&self, broker: &Broker, queue: &QueueHandle) -> Option<LinkLookup> {
        span_links::in_queue(broker, queue, &self.ids)
    }
}

/// The same in one partition.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SettleMessages {
    pub(crate) subscription: SubscriptionId,
    pub(crate) ids: Vec<AckId>,
    pub(crate) act: Act,
}

impl Op for SettleMessages {
    const KIND: Kind = Kind::SettleMessages;
    const BY: By = By::Leader;
    type On = PartitionHandle;
    type Answer = Vec<Outcome>;

    async fn run(self, at: At<PartitionHandle>) -> Result<Vec<Outcome>, MessageError> {
        Ok(settle_in_partition(&at, (self.subscription, self.ids), self.act).await?)
    }

    fn links(&self, _: &Broker, partition: &PartitionHandle) -> Option<LinkLookup> {
        span_links::in_partition(partition, &self.ids)
    }
}

async fn settle_in_queue(
    at: &At<QueueHandle>,
    mine: Vec<AckId>,
    act: Act,
) -> Result<Vec<Outcome>, LogError> {
    let At { broker, handle: queue, group, .. } = at;
    let term = at.term()?;
    let (now, is_ack) = (broker.now_ms(), act.is_ack());
    let judge = move |machine: &mut QueueMachine| {
        let policy = machine.0.advance(now);
        let judge = |id: &AckId| {
            let message = MessageId(id.message);
            let mut verdict = machine.0.verdict(message, id.delivery, id.epoch)?;
            if verdict == Verdict::Late && act == Act::AckLate && machine.0.was_last(id) {
                verdict = Verdict::Held;
            }
            if verdict == Verdict::Held {
                match &act {
                    Act::Ack | Act::AckLate => machine.0.hold_for_ack(message, now + ACK_GRACE_MS),
                    Act::Nack(how) => machine.0.release(message, how.clone()),
                    Act::Extend { ack_timeout_ms } => {
                        let timeout = ack_timeout_ms.unwrap_or(policy.ack_timeout_ms);
                        machine.0.extend(message, now.saturating_add(timeout));
                    }
                }
            }
            Ok(verdict)
        };
        let verdicts = mine.iter().map(judge).collect::<Result<Vec<_>, NotLeading>>()?;
        Ok::<_, NotLeading>((held(&mine, &verdicts), verdicts))
    };
    let (items, verdicts) = group.local(judge).await??;
    if !is_ack {
        wake(&queue.port);
    }
    if !is_ack || items.is_empty() {
        return Ok(outcomes(&verdicts, None));
    }
    let payload = broker.payload(&QueueCommand::Settle { why: queue::Why::Acked, items });
    match propose_leading(group, term, (payload, true)).await? {
        QueueReply::Settled(replies) => Ok(outcomes(&verdicts, Some(&replies))),
        _ => Err(LogError::Misunderstood),
    }
}

async fn settle_in_partition(
    at: &At<PartitionHandle>,
    (id, mine): (SubscriptionId, Vec<AckId>),
    act: Act,
) -> Result<Vec<Outcome>, LogError> {
    let At { broker, handle: partition, group, .. } = at;
    let term = at.term()?;
    let (now, is_ack) = (broker.now_ms(), act.is_ack());
    let judge = move |machine: &mut PartitionMachine| {
        let Some(mut leading) = machine.0.subscription_mut(id) else {
            return Ok((Vec::new(), vec![Verdict::Unknown; mine.len()], 0));
        };
        leading.advance(now);
        let (policy, generation) = (leading.get().config().policy, leading.get().generation());
        let judge = |id: &AckId| {
            let verdict = leading.verdict(id.generation, id.message, id.delivery, id.epoch)?;
            if verdict == Verdict::Held {
                match &act {
                    Act::Ack | Act::AckLate => leading.hold_for_ack(id.message, now + ACK_GRACE_MS),
                    Act::Nack(how) => leading.release(id.message, how.clone()),
                    Act::Extend { ack_timeout_ms } => {
                        let timeout = ack_timeout_ms.unwrap_or(policy.ack_timeout_ms);
                        leading.extend(id.message, now.saturating_add(timeout));
                    }
                }
            }
            Ok(verdict)
        };
        let verdicts = mine.iter().map(judge).collect::<Result<Vec<_>, NotLeading>>()?;
        Ok::<_, NotLeading>((held(&mine, &verdicts), verdicts, generation))
    };
    let (items, verdicts, generation) = group.local(judge).await??;
    if !is_ack {
        wake(&partition.port);
    }
    if !is_ack || items.is_empty() {
        return Ok(outcomes(&verdicts, None));
    }
    let settle = Settle { generation, why: subscription::Why::Acked, items };
    let payload = broker.payload(&PartitionCommand::Settle { id, settle });
    match propose_leading(group, term, (payload, true)).await? {
        PartitionReply::Settled(replies) => Ok(outcomes(&verdicts, Some(&replies))),
        PartitionReply::NoSubscription => Ok(vec![Outcome::Unknown; verdicts.len()]),
        _ => Err(LogError::Misunderstood),
    }
}

/// A nack may bring a message to whoever waits; nacks and extensions are to be reported.
fn wake<M>(port: &Port<M>) {
    port.keeper.notify_one();
    port.wake();
}

fn selected<'a>(
    ids: &'a [Option<AckId>],
    mine: impl Fn(&AckId) -> bool + 'a,
) -> impl Iterator<Item = (usize, AckId)> + 'a {
    ids.iter().enumerate().filter_map(move |(at, id)| Some((at, id.filter(&mine)?)))
}

fn only_ids(mine: &[(usize, AckId)]) -> Vec<AckId> {
    mine.iter().map(|(_, id)| *id).collect()
}

fn held(mine: &[AckId], verdicts: &[Verdict]) -> Vec<(u64, u32)> {
    let held = mine.iter().zip(verdicts).filter(|(_, verdict)| **verdict == Verdict::Held);
    held.map(|(id, _)| (id.message, id.delivery)).collect()
}

/// The log's word counts for what went through it.
fn outcomes(verdicts: &[Verdict], replies: Option<&[SettleReply]>) -> Vec<Outcome> {
    let mut replies = replies.map(|replies| replies.iter());
    let outcome = |verdict: &Verdict| match verdict {
        Verdict::Late => Outcome::Late,
        Verdict::Unknown => Outcome::Unknown,
        Verdict::Held => match &mut replies {
            None => Outcome::Ok,
            Some(replies) => replies.next().map_or(Outcome::Unknown, |reply| (*reply).into()),
        },
    };
    verdicts.iter().map(outcome).collect()
}

/// Outcomes in the order of the request. What belongs to nobody here is unknown.
fn scatter(
    len: usize,
    parts: impl IntoIterator<Item = (Vec<(usize, AckId)>, Vec<Outcome>)>,
) -> Vec<Outcome> {
    let mut outcomes = vec![Outcome::Unknown; len];
    for ((at, _), outcome) in
        parts.into_iter().flat_map(|(mine, settled)| mine.into_iter().zip(settled))
    {
        outcomes[at] = outcome;
    }
    outcomes
}

fn good(outcomes: &[Outcome]) -> u64 {
    outcomes.iter().filter(|outcome| **outcome == Outcome::Ok).count() as u64
}

//! The links of one queue, and the assignment of messages to their consumers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::history::DeliveryHistory;
use super::link::{Consumer, Link, Turn};
use super::receivers::Receivers;
use super::{
    ConsumerRejection, ConsumerSpec, ConsumerStatus, ConsumerUsage, Credit, LinkError, LinkId,
    MAX_CONSUMERS, MAX_LEASES, Process, TAKEOVER_MS,
};
use crate::ack::AckId;
use crate::config::Policy;
use crate::dispatch::{Dispatcher, LeasedMessage, RECLAIM_MS, Rank, Release};
use crate::ids::{Epoch, Millis};

/// The number of assigned messages and unreported deliveries at which the leader assigns no more.
pub(super) const MAX_UNREPORTED: usize = 8_192;
/// The time for which an acknowledged message is withheld while its removal is being committed.
const ACK_HOLD_MS: Millis = 5_000;

/// A consumer within the registry, or a client that makes single gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ConsumerKey {
    process: Process,
    id: u64,
}

/// The queue's settings that limit an assignment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AssignmentLimits {
    /// The number of messages that `max_in_flight` still allows.
    pub(crate) capacity: u64,
    pub(crate) has_single_active_consumer: bool,
}

/// The consumers of one queue during one term of its leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Registry {
    links: BTreeMap<Process, Link>,
    receivers: Receivers,
    /// The last position in the rotation.
    sequence: u64,
    has_exclusive: bool,
    /// The consumer that would be the single active consumer: by priority, and then by age.
    preferred: Option<ConsumerKey>,
    /// The single active consumer. It yields to `preferred` once it holds no message.
    active: Option<ConsumerKey>,
    /// True if an earlier leader may have had consumers.
    is_successor: bool,
    /// The time of the takeover. Set by the first [`Self::refresh`].
    since_ms: Option<Millis>,
    has_had_consumer: bool,
    /// The last time at which a link expired with consumers.
    pub(crate) consumers_lost_ms: Option<Millis>,
    /// The last time at which a client received, or a consumer was known to exist.
    last_used_ms: Millis,
    pub(crate) history: DeliveryHistory,
}

impl Registry {
    /// Creates the registry of a new leader.
    pub(crate) fn new(is_successor: bool, history: DeliveryHistory) -> Self {
        Self { is_successor, history, ..Self::default() }
    }

    pub(crate) fn is_successor(&self) -> bool {
        self.is_successor
    }

    /// Returns the time by which the consumers of live brokers have returned to this leader.
    fn takeover_end(&self) -> Option<Millis> {
        let wait_ms = if self.is_successor { TAKEOVER_MS } else { 0 };
        Some(self.since_ms?.saturating_add(wait_ms))
    }

    pub(crate) fn usage(&self, now: Millis) -> ConsumerUsage {
        let count = self.len() as u64;
        ConsumerUsage {
            count,
            has_had_consumer: self.has_had_consumer,
            last_used_ms: if count > 0 { now } else { self.last_used_ms },
            complete_at_ms: self.since_ms.unwrap_or(now).saturating_add(RECLAIM_MS),
        }
    }

    pub(crate) fn note_use(&mut self, now: Millis) {
        self.last_used_ms = now;
    }

    /// Records that the queue is in use if it has consumers. Call it before removing any.
    pub(crate) fn note_use_by_consumers(&mut self, now: Millis) {
        if self.len() > 0 {
            self.note_use(now);
        }
    }

    /// Returns the number of consumers.
    fn len(&self) -> usize {
        self.links.values().map(|link| link.consumers.len()).sum()
    }

    pub(crate) fn link_count(&self) -> usize {
        self.links.len()
    }

    /// Frees the credit of the leases that ended in the dispatcher, for example by an ack over REST
    /// or by a purge. Call it before any other method that takes the dispatcher.
    pub(crate) fn refresh(&mut self, dispatcher: &mut Dispatcher, now: Millis) {
        self.since_ms.get_or_insert(now);
        for message in dispatcher.take_ended() {
            for link in self.links.values_mut() {
                if let Some(delivery) = link.remove(message).and_then(|lease| lease.delivery) {
                    link.lost.push((message, delivery));
                }
            }
        }
    }

    /// Replaces the earlier generation of a link with an empty one. Returns the deliveries of that
    /// generation, which await their claims.
    pub(crate) fn attach(
        &mut self,
        id: LinkId,
        dispatcher: &mut Dispatcher,
        now: Millis,
    ) -> Result<Vec<LeasedMessage>, LinkError> {
        if self.links.get(&id.process).is_some_and(|link| link.generation >= id.generation) {
            return Err(LinkError::Detached);
        }
        let earlier = self.links.insert(id.process, Link::new(id.generation, now));
        let until = now.saturating_add(RECLAIM_MS);
        let mut delivered = Vec::new();
        for (message, lease) in earlier.map(|link| link.leases).unwrap_or_default() {
            let Some(delivery) = lease.delivery else {
                dispatcher.unreserve(message);
                continue;
            };
            dispatcher.await_owner(message, until);
            delivered.push(LeasedMessage { id: message, delivery, until });
        }
        self.refresh(dispatcher, now);
        self.review_consumers();
        Ok(delivered)
    }

    /// Fails unless this generation of the link is attached. The methods that take a [`LinkId`]
    /// require that.
    pub(crate) fn check_attached(&self, id: LinkId) -> Result<(), LinkError> {
        match self.links.get(&id.process) {
            Some(link) if link.generation == id.generation => Ok(()),
            _ => Err(LinkError::Detached),
        }
    }

    fn link(&mut self, id: LinkId) -> &mut Link {
        self.links.get_mut(&id.process).expect("the caller has checked that the link is attached")
    }

    /// Records a request of a link, which keeps it alive.
    pub(crate) fn hear(&mut self, id: LinkId, now: Millis) {
        self.link(id).hear(now);
    }

    /// Removes the links whose brokers have stopped sending requests, and returns their messages.
    pub(crate) fn expire(&mut self, dispatcher: &mut Dispatcher, policy: &Policy, now: Millis) {
        let before = self.links.len();
        self.links.retain(|_, link| {
            if link.check(now) {
                return true;
            }
            if !link.consumers.is_empty() {
                self.consumers_lost_ms = Some(now);
            }
            for (message, lease) in &link.leases {
                match lease.delivery {
                    Some(_) => dispatcher.release(*message, Release::Free { delay_ms: 0 }, policy),
                    None => dispatcher.unreserve(*message),
                }
            }
            false
        });
        if self.links.len() < before {
            self.review_consumers();
        }
    }

    /// Returns the time of the next liveness check.
    pub(crate) fn next_check(&self) -> Option<Millis> {
        self.links.values().map(Link::check_due).min()
    }

    /// Returns the next time after `now` at which a withheld message may be assigned.
    pub(crate) fn next_due(&self, now: Millis) -> Option<Millis> {
        let times = self.receivers.set_aside_until().into_iter().chain(self.takeover_end());
        times.filter(|time| *time > now).min()
    }

    /// Adds a consumer at the end of the rotation. Call [`Self::review_consumers`] afterwards.
    pub(crate) fn subscribe(
        &mut self,
        id: LinkId,
        spec: &ConsumerSpec,
    ) -> Result<(), ConsumerRejection> {
        let count = self.len();
        if count > 0 && (self.has_exclusive || spec.is_exclusive) {
            return Err(ConsumerRejection::Exclusive);
        }
        if count >= MAX_CONSUMERS {
            return Err(ConsumerRejection::TooMany);
        }
        self.has_exclusive = spec.is_exclusive;
        self.has_had_consumer = true;
        let sequence = self.next_sequence();
        self.link(id).subscribe(spec.clone(), sequence);
        Ok(())
    }

    /// Removes a consumer. Call [`Self::review_consumers`] afterwards.
    pub(crate) fn cancel(&mut self, id: LinkId, consumer: u64, dispatcher: &mut Dispatcher) {
        self.link(id).cancel(consumer, dispatcher);
    }

    /// Updates the state that depends on the set of consumers. O(consumers).
    pub(crate) fn review_consumers(&mut self) {
        let has_exclusive = self.consumers().any(|(_, consumer)| consumer.spec.is_exclusive);
        let preferred = self.consumers().min_by_key(|(key, consumer)| {
            let is_waiting = Some(*key) != self.active;
            (Reverse(consumer.spec.priority), is_waiting, consumer.spec.created_ms)
        });
        self.preferred = preferred.map(|(key, _)| key);
        self.has_exclusive = has_exclusive;
    }

    pub(crate) fn set_credit(
        &mut self,
        id: LinkId,
        consumer: u64,
        credit: Credit,
        dispatcher: &mut Dispatcher,
    ) {
        self.link(id).set_credit(consumer, credit, dispatcher);
    }

    pub(crate) fn has_credit(&self, id: LinkId, consumer: u64) -> bool {
        let key = ConsumerKey { process: id.process, id: consumer };
        self.consumer(key).is_some_and(Consumer::has_credit)
    }

    /// Returns a lease to a link that attaches, or records that it is lost.
    pub(crate) fn reclaim(
        &mut self,
        id: LinkId,
        lease: &AckId,
        consumer: Option<u64>,
        dispatcher: &mut Dispatcher,
        now: Millis,
    ) {
        let link = self.link(id);
        if dispatcher.reclaim(lease, deadline(link, consumer, now)) {
            link.insert(lease.message, consumer, lease.delivery, 0);
        } else {
            link.lost.push((lease.message, lease.delivery));
        }
    }

    /// Returns true if the link holds a message.
    pub(crate) fn holds(&self, id: LinkId, message: u64) -> bool {
        self.links.get(&id.process).is_some_and(|link| link.leases.contains_key(&message))
    }

    /// Takes a delivery from its link, so that the caller can return or reject the message. Returns
    /// false if the link does not hold it.
    pub(crate) fn disown(&mut self, id: LinkId, lease: &AckId) -> bool {
        let Some(link) = self.links.get_mut(&id.process) else { return false };
        let delivery = link.leases.get(&lease.message).and_then(|held| held.delivery);
        delivery == Some(lease.delivery) && link.remove(lease.message).is_some()
    }

    /// Rolls back a delivery. The later messages of its consumer return too, to keep their order.
    pub(crate) fn roll_back(&mut self, id: LinkId, lease: &AckId, dispatcher: &mut Dispatcher) {
        let consumer = self.link(id).leases.get(&lease.message).and_then(|held| held.consumer);
        if !self.disown(id, lease) {
            return;
        }
        dispatcher.untake(&[LeasedMessage {
            id: lease.message,
            delivery: lease.delivery,
            until: 0,
        }]);
        if dispatcher.attempts(lease.message) == lease.delivery {
            self.history.note_unsent(lease.message, lease.delivery);
        }
        if let Some(consumer) = consumer {
            self.link(id).unassign(consumer, dispatcher);
        }
    }

    /// Withholds an acknowledged message from all consumers, even if its lease has ended. The link
    /// need not be attached.
    pub(crate) fn hold_acked(
        &mut self,
        id: LinkId,
        lease: &AckId,
        dispatcher: &mut Dispatcher,
        now: Millis,
    ) {
        let message = lease.message;
        let until = now.saturating_add(ACK_HOLD_MS);
        if self.disown(id, lease) || self.unassign(message) || dispatcher.reserve(message, until) {
            dispatcher.await_owner(message, until);
        } else {
            dispatcher.hold_for_ack(message, until);
        }
    }

    /// Removes a message from the outbox that has it. Returns false if none has.
    fn unassign(&mut self, message: u64) -> bool {
        self.links.values_mut().any(|link| {
            let is_assigned = link.leases.get(&message).is_some_and(|held| held.delivery.is_none());
            is_assigned && link.remove(message).is_some()
        })
    }

    /// Records a receive of a client that is not a registered consumer.
    pub(crate) fn note_receive(&mut self, now: Millis, messages: usize) {
        self.note_use(now);
        let last = self.next_sequence();
        self.receivers.note_receive(now, messages, last);
    }

    /// Assigns ready messages to the consumers that have credit. Returns their number.
    pub(crate) fn assign(
        &mut self,
        dispatcher: &mut Dispatcher,
        limits: AssignmentLimits,
        now: Millis,
    ) -> u64 {
        self.refresh(dispatcher, now);
        if limits.has_single_active_consumer {
            self.activate(dispatcher, now);
        }
        let outboxes: usize = self.links.values().map(|link| link.outbox.len()).sum();
        let unreported = dispatcher.unreported() + outboxes;
        let capacity = limits.capacity.min(MAX_UNREPORTED.saturating_sub(unreported) as u64);
        if capacity == 0 || self.next_turn(limits, now).is_none() {
            return 0;
        }
        let mut followers = dispatcher.followers().clone();
        let mut assigned = 0;
        while assigned < capacity
            && let Some((key, message)) =
                self.next_assignment(dispatcher, &mut followers, limits, now)
        {
            dispatcher.assign(message);
            let sequence = self.next_sequence();
            let link = self.links.get_mut(&key.process).expect("the link has the consumer");
            link.assign(message, key.id, sequence);
            followers.extend(dispatcher.pipelined_successor(message));
            assigned += 1;
        }
        assigned
    }

    /// Returns the first message that a consumer can receive, and that consumer. It removes the
    /// `followers` that it has examined.
    fn next_assignment(
        &mut self,
        dispatcher: &Dispatcher,
        followers: &mut BTreeSet<Rank>,
        limits: AssignmentLimits,
        now: Millis,
    ) -> Option<(ConsumerKey, u64)> {
        let (process, turn) = self.next_turn(limits, now)?;
        let next = ConsumerKey { process, id: turn.consumer };
        let can_receive = |key: &ConsumerKey| {
            (*key == next || !limits.has_single_active_consumer) && self.can_receive(*key, now)
        };
        let ready = dispatcher.first_ready();
        while let Some(follower) = followers.first().copied()
            && ready.is_none_or(|ready| follower < ready)
        {
            followers.remove(&follower);
            if let Some(holder) = self.group_holder(dispatcher, follower).filter(can_receive) {
                return Some((holder, follower.id));
            }
        }
        // A returned message goes back to the consumer that still has the rest of its group.
        let successor = ready.and_then(|ready| dispatcher.pipelined_successor(ready.id));
        let holder = successor.and_then(|successor| self.holder(successor.id));
        let key = holder.map(|(key, _)| key).filter(can_receive).unwrap_or(next);
        if self.leaves_next_to_receivers(dispatcher, turn, now) {
            return None;
        }
        Some((key, ready?.id))
    }

    /// Returns the holder of a message, and the sequence number of its lease.
    fn holder(&self, message: u64) -> Option<(ConsumerKey, u64)> {
        self.links.iter().find_map(|(process, link)| {
            let lease = link.leases.get(&message)?;
            Some((ConsumerKey { process: *process, id: lease.holder? }, lease.sequence))
        })
    }

    /// Returns the client that may receive a follower, because it has the earlier messages of the group.
    fn group_holder(&self, dispatcher: &Dispatcher, follower: Rank) -> Option<ConsumerKey> {
        let predecessors = dispatcher.predecessors(follower)?;
        let (holder, sequence) = self.holder(predecessors.previous)?;
        let Some(head) = predecessors.head else { return Some(holder) };
        let (head_holder, head_sequence) = self.holder(head)?;
        // After a redelivery of the head, the client may be about to return the other messages too.
        (head_holder == holder && head_sequence <= sequence).then_some(holder)
    }

    fn can_receive(&self, key: ConsumerKey, now: Millis) -> bool {
        self.consumer(key).is_some_and(Consumer::has_credit)
            && self.links[&key.process].has_capacity(now)
    }

    /// Returns the consumer that receives the next message.
    fn next_turn(&self, limits: AssignmentLimits, now: Millis) -> Option<(Process, Turn)> {
        if limits.has_single_active_consumer {
            let key = self.active.filter(|active| Some(*active) == self.preferred)?;
            let consumer = self.consumer(key)?;
            return self.can_receive(key, now).then(|| (key.process, consumer.turn()));
        }
        let links = self.links.iter().filter(|(_, link)| link.has_capacity(now));
        let turns = links.filter_map(|(process, link)| Some((*process, link.next_turn()?)));
        turns.min_by_key(|(_, turn)| *turn)
    }

    /// Returns true if the only ready message is left for ordinary receivers.
    fn leaves_next_to_receivers(
        &mut self,
        dispatcher: &Dispatcher,
        turn: Turn,
        now: Millis,
    ) -> bool {
        if matches!(self.receivers, Receivers::Absent) || self.has_exclusive {
            return false;
        }
        // A message with a TTL of 0 would expire before a receiver could take it.
        dispatcher.count_ready(2) == 1
            && !dispatcher.is_next_expiring(now)
            && self.receivers.claim_one(now, turn.sequence)
    }

    /// Makes the preferred consumer active, once no other consumer can still be processing.
    fn activate(&mut self, dispatcher: &Dispatcher, now: Millis) {
        let active = self.active.and_then(|key| self.consumer(key));
        let is_busy = active.is_some_and(|consumer| consumer.held > 0);
        let is_complete = self.takeover_end().is_some_and(|end| now >= end);
        if is_complete && !is_busy && !dispatcher.awaits_owners() {
            self.active = self.preferred;
        }
    }

    /// Delivers the first message of the link's outbox. Returns its consumer and its lease.
    pub(crate) fn deliver_next(
        &mut self,
        id: LinkId,
        dispatcher: &mut Dispatcher,
        epoch: Epoch,
        now: Millis,
    ) -> Option<(Option<u64>, LeasedMessage)> {
        let link = self.link(id);
        let message = link.outbox.pop_front()?;
        let consumer = link.leases[&message].consumer;
        let taken = dispatcher.deliver(message, deadline(link, consumer, now), epoch);
        link.leases.get_mut(&message)?.delivery = Some(taken.delivery);
        Some((consumer, taken))
    }

    /// Leases the next message to a link, without a consumer. `getter` identifies the client, which
    /// continues the pipelined groups that it holds.
    pub(crate) fn get(
        &mut self,
        id: LinkId,
        getter: Option<u64>,
        dispatcher: &mut Dispatcher,
        epoch: Epoch,
    ) -> Option<LeasedMessage> {
        if self.link(id).leases.len() >= MAX_LEASES {
            return None;
        }
        let ready = dispatcher.first_ready();
        let follower = getter.and_then(|getter| {
            let key = Some(ConsumerKey { process: id.process, id: getter });
            let followers = dispatcher.followers().iter().copied();
            followers
                .take_while(|follower| ready.is_none_or(|ready| *follower < ready))
                .find(|follower| self.group_holder(dispatcher, *follower) == key)
        });
        let message = follower.or(ready)?.id;
        dispatcher.assign(message);
        let taken = dispatcher.deliver(message, Millis::MAX, epoch);
        let sequence = self.next_sequence();
        self.link(id).insert(message, getter, taken.delivery, sequence);
        Some(taken)
    }

    /// Takes the leases that a link has lost.
    pub(crate) fn take_lost(&mut self, id: LinkId) -> Vec<(u64, u32)> {
        std::mem::take(&mut self.link(id).lost)
    }

    /// Describes all consumers.
    pub(crate) fn statuses(&self, has_single_active_consumer: bool) -> Vec<ConsumerStatus> {
        let active = self.active.filter(|key| self.consumer(*key).is_some()).or(self.preferred);
        let statuses = self.consumers().map(|(key, consumer)| ConsumerStatus {
            broker: key.process.broker,
            spec: consumer.spec.clone(),
            in_flight: consumer.held,
            is_active: !has_single_active_consumer || Some(key) == active,
        });
        statuses.collect()
    }

    fn consumer(&self, key: ConsumerKey) -> Option<&Consumer> {
        self.links.get(&key.process)?.consumers.get(&key.id)
    }

    fn consumers(&self) -> impl Iterator<Item = (ConsumerKey, &Consumer)> {
        self.links.iter().flat_map(|(&process, link)| {
            link.consumers
                .iter()
                .map(move |(&id, consumer)| (ConsumerKey { process, id }, consumer))
        })
    }

    fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }
}

/// Returns the deadline of a lease that a consumer receives at `now`.
fn deadline(link: &Link, consumer: Option<u64>, now: Millis) -> Millis {
    let consumer = consumer.and_then(|id| link.consumers.get(&id));
    let lease_ms = consumer.and_then(|consumer| consumer.spec.lease_ms);
    lease_ms.map_or(Millis::MAX, |lease_ms| now.saturating_add(lease_ms))
}

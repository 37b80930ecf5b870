//! The state that an inbox shares with its links: consumers, leases, and the messages that the
//! client has not taken yet.
//!
//! The buffer turns the client's prefetch settings and its own size into one limit per consumer,
//! which the queue's leader enforces. Leaders of different queues can together exceed a shared
//! prefetch, and a lower limit takes time to arrive. The buffer then declines the excess.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use chassis::budget::Charge;
use messaging::ack::AckId;
use messaging::consumers::{Credit, Settlement};
use messaging::ids::Name;
use mutex::Mutex;

use super::buffer_memory::{BufferMemory, size};
use super::mailbox::{Command, Completion, Mailbox};
use super::ops::LeasedJob;
use super::{AckMode, ConsumerId, Delivery, EndReason, Event, Lease};
use crate::memory::BacklogShare;

/// The size at which a buffer pauses its consumers. They resume at half of it.
const PAUSE_BYTES: u64 = 2 << 20;
/// The size at which a buffer also rejects the messages that were in flight when it paused.
const MAX_BYTES: u64 = 16 << 20;
/// The size after which no further message joins an [`Event::Deliveries`].
const EVENT_BYTES: u64 = 256 << 10;

pub(super) type SharedBuffer = Arc<Mutex<Buffer>>;

pub(super) struct Buffer {
    consumers: BTreeMap<ConsumerId, Consumer>,
    leases: BTreeMap<Lease, LeaseState>,
    last_lease: u64,
    /// The messages that the client has not taken, in order.
    deliveries: VecDeque<(ConsumerId, Delivery)>,
    /// The events other than deliveries.
    notices: VecDeque<Event>,
    memory: BufferMemory,
    is_paused: bool,
    shared_prefetch: Option<u32>,
    /// The number of leases that count toward `shared_prefetch`.
    shared_held: u32,
    /// The links that have received settlements. These references do not keep a link running.
    unflushed: Vec<Weak<Mailbox>>,
    has_timed_out: bool,
    is_closed: bool,
    waker: Option<Waker>,
}

struct Consumer {
    link: Arc<Mailbox>,
    ack: AckMode,
    prefetch: Option<u32>,
    /// The number of its leases.
    held: u32,
    /// The number of those that the leader no longer counts, although the client holds them.
    lost: u32,
    /// The credit that the link has last received.
    credit: Credit,
    /// True if the shared prefetch has made it decline a message. It then gets the next credit.
    is_starved: bool,
}

struct LeaseState {
    link: Arc<Mailbox>,
    ack_id: AckId,
    /// `None` for a single get. The consumer may have ended.
    consumer: Option<ConsumerId>,
    counts_as_shared: bool,
    is_buffered: bool,
    is_lost: bool,
}

impl Consumer {
    fn has_prefetch_limits(&self) -> bool {
        self.ack != AckMode::Automatic
    }

    /// Returns the number of messages that its own prefetch still allows.
    fn own_capacity(&self) -> u32 {
        match self.prefetch {
            Some(prefetch) if self.has_prefetch_limits() => prefetch.saturating_sub(self.held),
            _ => u32::MAX - self.held,
        }
    }
}

impl Buffer {
    pub(super) fn new(charge: Charge, backlog: BacklogShare) -> Self {
        Self {
            consumers: BTreeMap::new(),
            leases: BTreeMap::new(),
            last_lease: 0,
            deliveries: VecDeque::new(),
            notices: VecDeque::new(),
            memory: BufferMemory::new(charge, backlog),
            is_paused: false,
            shared_prefetch: None,
            shared_held: 0,
            unflushed: Vec::new(),
            has_timed_out: false,
            is_closed: false,
            waker: None,
        }
    }

    /// Adds a consumer. Returns its first credit, or `None` if the inbox is closed.
    pub(super) fn add_consumer(
        &mut self,
        id: ConsumerId,
        link: Arc<Mailbox>,
        ack: AckMode,
        prefetch: Option<u32>,
    ) -> Option<Credit> {
        if self.is_closed {
            return None;
        }
        let credit = Credit::default();
        let mut consumer =
            Consumer { link, ack, prefetch, held: 0, lost: 0, credit, is_starved: false };
        let credit = self.credit_of(&consumer, self.has_starved());
        consumer.credit = credit;
        self.consumers.insert(id, consumer);
        Some(credit)
    }

    /// Removes a consumer, and returns the messages that its client has not taken.
    pub(super) fn cancel(&mut self, id: ConsumerId, done: Option<Completion>) {
        self.notices
            .retain(|event| !matches!(event, Event::Ended { consumer, .. } if *consumer == id));
        let Some(consumer) = self.consumers.remove(&id) else { return };
        let deliveries = std::mem::take(&mut self.deliveries);
        let (own, others): (VecDeque<_>, _) =
            deliveries.into_iter().partition(|(consumer, _)| *consumer == id);
        self.deliveries = others;
        // Without its credit, the consumer cannot get these messages again before the cancellation.
        let no_credit = Credit::new(consumer.prefetch, 0);
        consumer.link.send(Command::SetCredit { consumer: id, credit: no_credit });
        for (_, delivery) in own {
            self.memory.remove(id, &delivery);
            self.end_lease(delivery.lease, Some(Settlement::Undelivered));
        }
        consumer.link.send(Command::Cancel { consumer: id, done });
        self.mark_unflushed(&consumer.link);
        self.update_pause();
        self.update_credits(None);
    }

    /// Removes a consumer that the queue no longer has, and notifies the client.
    pub(super) fn end_consumer(&mut self, consumer: ConsumerId, reason: EndReason) {
        if self.consumers.contains_key(&consumer) {
            self.cancel(consumer, None);
            self.notify(Event::Ended { consumer, reason });
        }
    }

    /// Cancels all consumers, and ends all leases with `settlement`.
    pub(super) fn close(&mut self, settlement: Settlement) {
        self.is_closed = true;
        for (id, consumer) in std::mem::take(&mut self.consumers) {
            consumer.link.send(Command::Cancel { consumer: id, done: None });
            self.mark_unflushed(&consumer.link);
        }
        while let Some((&lease, state)) = self.leases.first_key_value() {
            let settlement = if state.is_buffered { Settlement::Undelivered } else { settlement };
            self.end_lease(lease, Some(settlement));
        }
        for (id, delivery) in self.deliveries.drain(..) {
            self.memory.remove(id, &delivery);
        }
        self.update_pause();
    }

    pub(super) fn set_prefetch(&mut self, id: ConsumerId, prefetch: Option<u32>) {
        if let Some(consumer) = self.consumers.get_mut(&id) {
            consumer.prefetch = prefetch;
            self.update_credit(id, self.has_starved());
        }
    }

    pub(super) fn set_shared_prefetch(&mut self, prefetch: Option<u32>) {
        self.shared_prefetch = prefetch;
        self.update_all_credits();
    }

    /// Settles a delivery. An unknown lease is ignored.
    pub(super) fn settle(&mut self, lease: Lease, settlement: Settlement) {
        let consumer = self.end_lease(lease, Some(settlement));
        self.update_credits(consumer);
    }

    /// Returns the link that receives the settlement of a lease.
    pub(super) fn link_of(&self, lease: Lease) -> Option<&Arc<Mailbox>> {
        self.leases.get(&lease).map(|state| &state.link)
    }

    /// Returns the links that have received a command whose effect a flush must wait for.
    pub(super) fn unflushed(&self) -> Vec<Arc<Mailbox>> {
        self.unflushed.iter().filter_map(Weak::upgrade).collect()
    }

    /// Accepts a message for a consumer. Returns `None` if the link must return the message.
    pub(super) fn offer(&mut self, id: ConsumerId, leased: LeasedJob) -> Option<Lease> {
        let has_shared_capacity = self.shared_capacity() > 0;
        let consumer = self.consumers.get_mut(&id)?;
        if consumer.own_capacity() == 0 || self.memory.bytes() >= MAX_BYTES {
            return None;
        }
        let counts_as_shared = consumer.has_prefetch_limits();
        consumer.is_starved = counts_as_shared && !has_shared_capacity;
        if consumer.is_starved {
            return None;
        }
        consumer.held += 1;
        self.shared_held += u32::from(counts_as_shared);
        let state = LeaseState {
            link: consumer.link.clone(),
            ack_id: leased.job.ack_id,
            consumer: Some(id),
            counts_as_shared,
            is_buffered: true,
            is_lost: false,
        };
        let delivery = self.insert(state, leased);
        let lease = delivery.lease;
        self.memory.add(id, &delivery);
        self.deliveries.push_back((id, delivery));
        Some(lease)
    }

    /// Ends a series of offers to one consumer.
    pub(super) fn finish_offers(&mut self, id: ConsumerId) {
        self.update_pause();
        self.update_credits(Some(id));
        self.wake();
    }

    /// Accepts the message of a single get, unless the inbox is closed.
    pub(super) fn hold(&mut self, link: &Arc<Mailbox>, leased: LeasedJob) -> Option<Delivery> {
        let state = LeaseState {
            link: link.clone(),
            ack_id: leased.job.ack_id,
            consumer: None,
            counts_as_shared: false,
            is_buffered: false,
            is_lost: false,
        };
        (!self.is_closed).then(|| self.insert(state, leased))
    }

    fn insert(&mut self, state: LeaseState, leased: LeasedJob) -> Delivery {
        self.last_lease += 1;
        let lease = Lease(self.last_lease);
        self.leases.insert(lease, state);
        let LeasedJob { is_redelivered, failures, job, .. } = leased;
        Delivery { lease, is_redelivered, failures, job }
    }

    /// Records that the leader has ended a lease. A client that settles through the inbox can still
    /// acknowledge the message.
    pub(super) fn lose(&mut self, lease: Lease) {
        let Some(state) = self.leases.get_mut(&lease) else { return };
        let id = state.consumer;
        let consumer = id.and_then(|id| self.consumers.get_mut(&id));
        let is_settled_elsewhere = consumer
            .as_ref()
            .is_some_and(|consumer| matches!(consumer.ack, AckMode::ByAckId { .. }));
        if state.is_buffered || is_settled_elsewhere {
            self.end_lease(lease, None);
        } else {
            state.is_lost = true;
            if let Some(consumer) = consumer {
                consumer.lost += 1;
            }
        }
        self.update_credits(id);
    }

    /// Records that a consumer's queue has nothing for it, so that it blocks no other consumer.
    pub(super) fn note_idle(&mut self, id: ConsumerId) {
        if let Some(consumer) = self.consumers.get_mut(&id)
            && std::mem::take(&mut consumer.is_starved)
        {
            self.update_all_credits();
        }
    }

    pub(super) fn note_ack_timeout(&mut self, queue: &Name) {
        if !std::mem::replace(&mut self.has_timed_out, true) {
            self.notify(Event::AckTimeout { queue: queue.clone() });
        }
    }

    pub(super) fn poll_next(&mut self, cx: &Context<'_>) -> Poll<Event> {
        if let Some(notice) = self.notices.pop_front() {
            return Poll::Ready(notice);
        }
        while let Some(&(consumer, _)) = self.deliveries.front() {
            let deliveries = self.take_deliveries(consumer);
            self.update_pause();
            if !deliveries.is_empty() {
                return Poll::Ready(Event::Deliveries { consumer, deliveries });
            }
        }
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Takes the first messages, as long as they are for this consumer.
    fn take_deliveries(&mut self, id: ConsumerId) -> Vec<Delivery> {
        let is_auto_ack =
            self.consumers.get(&id).map(|consumer| consumer.ack) == Some(AckMode::Automatic);
        let mut deliveries = Vec::new();
        let mut bytes = 0;
        while bytes < EVENT_BYTES
            && self.deliveries.front().is_some_and(|(consumer, _)| *consumer == id)
            && let Some((_, delivery)) = self.deliveries.pop_front()
        {
            bytes += size(&delivery);
            self.memory.remove(id, &delivery);
            // A message whose lease was lost in the buffer is redelivered anyway.
            let Some(state) = self.leases.get_mut(&delivery.lease) else { continue };
            state.is_buffered = false;
            if is_auto_ack {
                self.end_lease(delivery.lease, Some(Settlement::Ack));
            }
            deliveries.push(delivery);
        }
        deliveries
    }

    /// Forgets a lease, and sends its settlement to the link. Returns its consumer.
    fn end_lease(&mut self, lease: Lease, settlement: Option<Settlement>) -> Option<ConsumerId> {
        let state = self.leases.remove(&lease)?;
        self.shared_held -= u32::from(state.counts_as_shared);
        if let Some(consumer) = state.consumer.and_then(|id| self.consumers.get_mut(&id)) {
            consumer.held -= 1;
            consumer.lost -= u32::from(state.is_lost);
        }
        if let Some(settlement) = settlement {
            state.link.send(Command::Settle { lease: state.ack_id, settlement });
            self.mark_unflushed(&state.link);
        }
        state.consumer
    }

    fn mark_unflushed(&mut self, link: &Arc<Mailbox>) {
        if !self.unflushed.iter().any(|known| known.as_ptr() == Arc::as_ptr(link)) {
            self.unflushed.retain(|known| known.strong_count() > 0);
            self.unflushed.push(Arc::downgrade(link));
        }
    }

    /// Charges the memory budget, and pauses or resumes all consumers.
    fn update_pause(&mut self) {
        let is_over_budget = !self.memory.charge();
        let threshold = if self.is_paused { PAUSE_BYTES / 2 } else { PAUSE_BYTES };
        let is_paused = is_over_budget || self.memory.bytes() >= threshold;
        if std::mem::replace(&mut self.is_paused, is_paused) != is_paused {
            self.update_all_credits();
        }
    }

    fn shared_capacity(&self) -> u32 {
        self.shared_prefetch.map_or(u32::MAX, |prefetch| prefetch.saturating_sub(self.shared_held))
    }

    fn has_starved(&self) -> bool {
        let can_use_credit =
            |consumer: &Consumer| consumer.is_starved && consumer.own_capacity() > 0;
        self.shared_prefetch.is_some() && self.consumers.values().any(can_use_credit)
    }

    /// Returns the number of messages that the leader may let a consumer hold.
    fn credit_of(&self, consumer: &Consumer, has_starved: bool) -> Credit {
        if !consumer.has_prefetch_limits() {
            return Credit::new(None, if self.is_paused { 0 } else { u32::MAX });
        }
        let shared_limit = match self.shared_prefetch {
            None => u32::MAX,
            Some(_) if has_starved && !consumer.is_starved => consumer.held,
            Some(prefetch) => prefetch.saturating_sub(self.shared_held - consumer.held),
        };
        let limit = consumer.prefetch.unwrap_or(u32::MAX).min(shared_limit);
        let limit = if self.is_paused { 0 } else { limit.saturating_sub(consumer.lost) };
        Credit::new(consumer.prefetch.or(self.shared_prefetch), limit)
    }

    /// Updates the credits that a change of one consumer's leases can affect.
    fn update_credits(&mut self, changed: Option<ConsumerId>) {
        if self.shared_prefetch.is_some() {
            self.update_all_credits();
        } else if let Some(id) = changed {
            self.update_credit(id, false);
        }
    }

    fn update_all_credits(&mut self) {
        let has_starved = self.has_starved();
        let ids: Vec<_> = self.consumers.keys().copied().collect();
        for id in ids {
            self.update_credit(id, has_starved);
        }
    }

    fn update_credit(&mut self, id: ConsumerId, has_starved: bool) {
        let Some(consumer) = self.consumers.get(&id) else { return };
        let credit = self.credit_of(consumer, has_starved);
        if let Some(consumer) = self.consumers.get_mut(&id)
            && std::mem::replace(&mut consumer.credit, credit) != credit
        {
            consumer.link.send(Command::SetCredit { consumer: id, credit });
        }
    }

    fn notify(&mut self, event: Event) {
        self.notices.push_back(event);
        self.wake();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

//! The task that connects this broker's consumers of one queue to the queue's leader.
//!
//! It has at most one request of each kind in flight, so each request carries whatever has
//! accumulated since the last one. If an update or a poll fails, or the leader changes, the link
//! attaches again with its whole state. It first waits briefly for the replies of a leader that is
//! handing over, because the log already counts their messages as delivered.

mod acks;
mod deliveries;
mod updates;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use messaging::ack::AckId;
use messaging::consumers::{LinkId, Settlement, TAKEOVER_MS};
use telemetry::trace::WithContext as _;
use tokio::time::Instant;

use super::buffer::SharedBuffer;
use super::mailbox::{Command, Mailbox, Subscription};
use super::ops::{PollLink, PollReply, UpdateReply};
use super::{ConsumerId, EndReason, Lease, Shared};
use crate::delivery::span_links;
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::retry::Backoff;
use crate::route::Op;
use crate::route::served_by::RequestScope;
use crate::trace::{self, PendingSpan};
use acks::PendingAcks;
use updates::Changes;

/// Delay before the first retries of a failed request.
const FAST_BACKOFF: Backoff = Backoff::constant_ms(20);
/// Delay between retries once a queue has been unavailable for longer than an election takes.
const SLOW_BACKOFF: Backoff = Backoff::constant_ms(150);
/// The number of retries after [`FAST_BACKOFF`].
const FAST_RETRIES: usize = 100;
/// Maximum wait for the other request after a leader has rejected one.
const REJECTION_GRACE: Duration = Duration::from_secs(1);
/// Maximum wait for the replies of a former leader. The link must attach within the takeover.
const LEADER_CHANGE_GRACE: Duration = Duration::from_millis(TAKEOVER_MS / 2);
/// Interval at which a link without work checks whether it is still needed.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

type Request<T> = BoxFuture<'static, Result<T, MessageError>>;

pub(super) struct Link {
    shared: Arc<Shared>,
    queue: Arc<QueueHandle>,
    mailbox: Arc<Mailbox>,
    id: LinkId,
    is_attached: bool,
    /// Set while the link waits for its last replies before it detaches.
    detach_at: Option<Instant>,
    consumers: BTreeMap<ConsumerId, LinkConsumer>,
    /// The unsettled messages, by message ID.
    leases: HashMap<u64, LinkLease>,
    /// No lease reaches its ack timeout before this time.
    next_timeout: Option<Instant>,
    /// The changes for the next update.
    changes: Changes,
    /// The changes of the update in flight.
    sent: Changes,
    acks: PendingAcks,
    backoff: RetryState,
    update: Option<Request<UpdateReply>>,
    poll: Option<Request<PollReply>>,
    store: Option<Request<u64>>,
    /// Resolves when the local replica learns of another leader than that of the attachment.
    leader_change: Option<BoxFuture<'static, ()>>,
}

struct LinkConsumer {
    subscription: Subscription,
    /// The number of its messages whose settlement the leader has not been sent.
    outstanding: u32,
}

struct LinkLease {
    ack_id: AckId,
    consumer: Option<ConsumerId>,
    /// The ID of the consumer, or of the inbox after a single get.
    holder: u64,
    buffer: SharedBuffer,
    lease: Lease,
    timeout: Option<Instant>,
}

/// The schedule of the retries of a request.
#[derive(Default)]
struct RetryState {
    /// The number of consecutive failures. It also selects the replica to try next.
    failures: usize,
    not_before: Option<Instant>,
}

impl RetryState {
    fn fail(&mut self) {
        self.failures += 1;
        let backoff = if self.failures <= FAST_RETRIES { FAST_BACKOFF } else { SLOW_BACKOFF };
        self.not_before = Some(Instant::now() + backoff.delay(0));
    }

    fn is_waiting(&mut self, now: Instant) -> bool {
        self.not_before.take_if(|time| *time <= now);
        self.not_before.is_some()
    }
}

impl Link {
    pub(super) fn new(shared: Arc<Shared>, queue: Arc<QueueHandle>, mailbox: Arc<Mailbox>) -> Self {
        Self {
            id: shared.next_link_id(),
            shared,
            queue,
            mailbox,
            is_attached: false,
            detach_at: None,
            consumers: BTreeMap::new(),
            leases: HashMap::new(),
            next_timeout: None,
            changes: Changes::default(),
            sent: Changes::default(),
            acks: PendingAcks::default(),
            backoff: RetryState::default(),
            update: None,
            poll: None,
            store: None,
            leader_change: None,
        }
    }

    /// Runs until no inbox uses the link, the queue is deleted or the broker stops.
    pub(super) async fn run(mut self) {
        let stop = self.shared.router.node.stop.clone();
        let deleted = self.queue.route.deleted.clone();
        tokio::select! {
            biased;
            () = self.serve() => return,
            () = stop.cancelled() => (),
            () = deleted.cancelled() => (),
        }
        self.shared.links.lock().remove(&self.queue.route.id);
        for command in self.mailbox.close() {
            self.accept(command);
        }
        if deleted.is_cancelled() {
            for (id, consumer) in &self.consumers {
                consumer.subscription.buffer.lock().end_consumer(*id, EndReason::QueueDeleted);
            }
        }
    }

    async fn serve(&mut self) {
        let mut timer = Box::pin(tokio::time::sleep(IDLE_INTERVAL));
        loop {
            // The requests to a local leader can complete without ever yielding.
            tokio::task::coop::consume_budget().await;
            for command in self.mailbox.take() {
                self.accept(command);
            }
            let now = Instant::now();
            self.check_ack_timeouts(now);
            self.start_requests(now);
            let due = self.next_due().unwrap_or(now + IDLE_INTERVAL);
            if due < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(due);
            }
            tokio::select! {
                biased;
                () = finished(&mut self.leader_change) => self.follow_new_leader(),
                reply = finished(&mut self.update) => self.finish_update(reply),
                reply = finished(&mut self.store) => self.finish_store(reply),
                reply = finished(&mut self.poll) => self.finish_poll(reply),
                () = self.mailbox.arrived() => (),
                () = &mut timer => {
                    if self.is_idle() && self.shared.retire_link(self.queue.route.id, &self.mailbox) {
                        return;
                    }
                }
            }
        }
    }

    fn accept(&mut self, command: Command) {
        match command {
            Command::Subscribe(subscription) => {
                let id = ConsumerId(subscription.spec.id);
                let consumer = LinkConsumer { subscription: *subscription, outstanding: 0 };
                self.consumers.insert(id, consumer);
                self.changes.subscriptions.push(id);
            }
            Command::Cancel { consumer, done } => {
                self.consumers.remove(&consumer);
                self.changes.cancellations.push(consumer.0);
                self.changes.completions.extend(done);
            }
            Command::SetCredit { consumer: id, credit } => {
                let Some(consumer) = self.consumers.get_mut(&id) else { return };
                let previous = std::mem::replace(&mut consumer.subscription.spec.credit, credit);
                self.changes.blocks_polls |= credit.limit < previous.limit;
                self.changes.credits.insert(id.0, credit);
            }
            Command::Settle { lease, settlement } => self.settle(lease, settlement),
            Command::Get(request) => self.changes.gets.push(request),
            Command::Flush(done) if !self.changes.is_empty() => self.changes.flushes.push(done),
            Command::Flush(done) if self.update.is_some() || !self.sent.is_empty() => {
                self.sent.flushes.push(done)
            }
            Command::Flush(done) => self.acks.flush(done),
        }
    }

    fn settle(&mut self, ack_id: AckId, settlement: Settlement) {
        let is_held = self.leases.get(&ack_id.message).is_some_and(|held| held.ack_id == ack_id);
        let lease = if is_held { self.leases.remove(&ack_id.message) } else { None };
        let consumer = lease.and_then(|lease| lease.consumer);
        if settlement == Settlement::Ack {
            self.acks.push(ack_id, consumer);
            // The leader learns of the ack before its log entry only if the consumer would stall.
            let consumer = consumer.and_then(|id| self.consumers.get(&id));
            self.changes.needs_credit |= consumer.is_some_and(|consumer| {
                consumer.outstanding >= consumer.subscription.spec.credit.limit / 2
            });
        } else if is_held {
            self.free_credit(consumer);
            self.changes.settle(ack_id, settlement);
        }
    }

    /// Records that the leader no longer counts one message of a consumer, or is about to learn it.
    fn free_credit(&mut self, consumer: Option<ConsumerId>) {
        if let Some(consumer) = consumer.and_then(|id| self.consumers.get_mut(&id)) {
            consumer.outstanding -= 1;
        }
    }

    fn start_requests(&mut self, now: Instant) {
        let has_all_replies = self.update.is_none() && self.poll.is_none();
        if self.detach_at.is_some_and(|time| has_all_replies || now >= time) {
            self.detach();
        }
        if self.detach_at.is_none() {
            self.start_update_and_poll(now);
        }
        if self.store.is_none() {
            self.start_store(now);
        }
    }

    fn start_update_and_poll(&mut self, now: Instant) {
        let is_in_use = !self.consumers.is_empty() || !self.leases.is_empty();
        let needs_update = !self.changes.is_empty() || is_in_use && !self.is_attached;
        if !self.backoff.is_waiting(now) && self.update.is_none() && needs_update {
            self.start_update();
        }
        // A poll must not overtake an update that lowers a limit or returns a message to the head.
        let is_blocked = self.changes.blocks_polls || self.sent.blocks_polls;
        if self.is_attached && self.poll.is_none() && is_in_use && !is_blocked {
            self.poll = Some(self.request(PollLink { link: self.id }, 0).untraced().boxed());
        }
    }

    /// Makes one attempt to execute an operation. A repetition could lose the reply of the first.
    fn request<O: Op<On = QueueHandle>>(&self, op: O, attempt: usize) -> Request<O::Reply> {
        let router = self.shared.router.clone();
        let queue = self.queue.clone();
        Box::pin(async move { router.try_once(&queue, &op, (), attempt, RequestScope).await })
    }

    /// Creates the span of sending the consumers' settlements of one kind to the leader.
    fn settle_span(&self, operation: &'static str, ids: &[AckId]) -> PendingSpan {
        let node = &self.shared.router.node;
        let lookup = || span_links::hops(vec![span_links::in_queue(node, &self.queue, ids)?]);
        trace::settle_for_consumers(&node.tracer, operation, &self.queue.name, ids, &lookup)
    }

    fn next_due(&self) -> Option<Instant> {
        let store_due = if self.store.is_none() { self.acks.due() } else { None };
        let retry_due = self.detach_at.or(self.backoff.not_before);
        [retry_due, self.next_timeout, store_due].into_iter().flatten().min()
    }

    fn is_idle(&self) -> bool {
        let is_updating = self.update.is_some() || self.detach_at.is_some();
        self.changes.is_empty() && !is_updating && self.acks.is_empty()
    }

    /// Returns a future that resolves when the local replica, if any, sees another leadership.
    fn watch_leader(&self) -> Option<BoxFuture<'static, ()>> {
        let mut leadership = self.queue.route.group()?.leadership();
        let seen = *leadership.borrow_and_update();
        Some(Box::pin(async move {
            // A replica that has stopped says nothing about the leader.
            if leadership.wait_for(|now| *now != seen).await.is_err() {
                std::future::pending::<()>().await;
            }
        }))
    }

    /// Abandons the requests to the former leader, which may never reply.
    fn follow_new_leader(&mut self) {
        self.detach_within(LEADER_CHANGE_GRACE);
        self.backoff = RetryState::default();
        self.store = None;
        self.acks.retry_now();
    }

    /// Abandons the attachment after a failed update or poll.
    fn fail(&mut self, error: &MessageError) {
        let queue = self.queue.name.as_str();
        if self.backoff.failures == 0 && !error.is_retryable() {
            tracing::warn!(queue, %error, "cannot deliver to the consumers of a queue; retrying");
        }
        self.detach_within(match error {
            MessageError::Log(LogError::NoLeader { .. }, _) => REJECTION_GRACE,
            _ => Duration::ZERO,
        });
        self.backoff.fail();
        for (id, consumer) in &self.consumers {
            consumer.subscription.buffer.lock().note_idle(*id);
        }
    }

    /// Detaches when the requests in flight have their replies, or after `grace`.
    fn detach_within(&mut self, grace: Duration) {
        let time = Instant::now() + grace;
        self.detach_at = Some(self.detach_at.map_or(time, |earlier| earlier.min(time)));
    }

    fn detach(&mut self) {
        self.detach_at = None;
        self.is_attached = false;
        self.update = None;
        self.poll = None;
        self.changes.put_back(std::mem::take(&mut self.sent));
    }
}

/// Resolves with the output of a future and removes it. Stays pending if there is none.
async fn finished<T>(slot: &mut Option<BoxFuture<'static, T>>) -> T {
    let Some(future) = slot else { return std::future::pending().await };
    let output = future.await;
    *slot = None;
    output
}

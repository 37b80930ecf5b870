//! The leader's operations for [registered consumers](crate::consumers). None needs a log entry.

use serde::{Deserialize, Serialize};

use super::{Queue, Receipt};
use crate::ack::AckId;
use crate::consumers::{
    AssignmentLimits, ConsumerRejection, ConsumerStatus, ConsumerUsage, LinkError, LinkId,
    LinkUpdate, LinkUpdated, Settlement,
};
use crate::dispatch::{LeasedMessage, NotLeading, Release};
use crate::ids::{Epoch, MessageId, Millis};

/// A message that is leased to a link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Assignment {
    /// `None` for a single get.
    pub consumer: Option<u64>,
    pub receipt: Receipt,
    /// True if a client may have received the message before.
    pub is_redelivered: bool,
    /// The number of failed deliveries.
    pub failures: u32,
}

/// The result of one poll of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkPoll {
    /// The leader epoch, for the ack IDs.
    pub epoch: Epoch,
    pub assignments: Vec<Assignment>,
    /// True if messages were assigned for which another link may be waiting.
    pub wakes_others: bool,
    /// The next time at which a message may become deliverable.
    pub next_due: Option<Millis>,
}

impl Queue {
    /// Applies the changes of a link, and assigns messages to the consumers that have credit.
    ///
    /// # Errors
    ///
    /// Fails without a change if this node is not the leader, or if the link must attach again.
    pub fn update_link(
        &mut self,
        now: Millis,
        link: LinkId,
        update: &LinkUpdate,
    ) -> Result<LinkUpdated, LinkError> {
        self.advance_consumers(now)?;
        self.consumers.note_use_by_consumers(now);
        let mut awaited = Vec::new();
        if update.attaches {
            awaited = self.consumers.attach(link, &mut self.dispatcher, now)?;
        }
        self.consumers.check_attached(link)?;
        self.consumers.hear(link, now);
        let rejected = self.change_consumers(link, update);
        self.consumers.refresh(&mut self.dispatcher, now);
        for (lease, consumer) in &update.claims {
            self.consumers.reclaim(link, lease, *consumer, &mut self.dispatcher, now);
        }
        // The broker never received the deliveries that it does not claim.
        awaited.retain(|taken| !self.consumers.holds(link, taken.id));
        self.dispatcher.untake(&awaited);
        for (consumer, credit) in &update.credits {
            self.consumers.set_credit(link, *consumer, *credit, &mut self.dispatcher);
        }
        for (lease, settlement) in &update.settlements {
            self.settle_lease(now, link, lease, *settlement);
        }
        self.assign_at(now);
        let credited = update.credits.iter().map(|(consumer, _)| *consumer);
        let idle = credited.filter(|consumer| self.consumers.has_credit(link, *consumer)).collect();
        Ok(LinkUpdated { rejected, idle })
    }

    /// Cancels and registers consumers. Returns those that were rejected.
    fn change_consumers(
        &mut self,
        link: LinkId,
        update: &LinkUpdate,
    ) -> Vec<(u64, ConsumerRejection)> {
        let LinkUpdate { cancellations, returning, subscriptions, .. } = update;
        let mut rejected = Vec::new();
        if cancellations.is_empty() && returning.is_empty() && subscriptions.is_empty() {
            return rejected;
        }
        for consumer in cancellations {
            self.consumers.cancel(link, *consumer, &mut self.dispatcher);
        }
        for spec in returning {
            if let Err(rejection) = self.consumers.subscribe(link, spec) {
                rejected.push((spec.id, rejection));
            }
        }
        for spec in subscriptions {
            if self.is_sealed() {
                rejected.push((spec.id, ConsumerRejection::Closing));
            } else if let Err(rejection) = self.consumers.subscribe(link, spec) {
                rejected.push((spec.id, rejection));
            }
        }
        self.consumers.review_consumers();
        rejected
    }

    /// Ends a lease. Only an ack has an effect if the link has lost the lease.
    fn settle_lease(&mut self, now: Millis, link: LinkId, lease: &AckId, settlement: Settlement) {
        let id = MessageId(lease.message);
        let failed = |delay_ms| Release::Failed { delay_ms, reason: None };
        match settlement {
            Settlement::Ack => self.consumers.hold_acked(link, lease, &mut self.dispatcher, now),
            Settlement::Undelivered => self.consumers.roll_back(link, lease, &mut self.dispatcher),
            _ if !self.consumers.disown(link, lease) => (),
            Settlement::Requeue => self.release(id, failed(None)),
            Settlement::Abandon => self.release(id, failed(Some(0))),
            Settlement::Release => self.release(id, Release::Free { delay_ms: 0 }),
            Settlement::Reject => self.reject(id),
        }
    }

    /// Records the start of a long poll, which keeps the link alive.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or if the link must attach again.
    pub fn renew_link(&mut self, now: Millis, link: LinkId) -> Result<(), LinkError> {
        self.epoch.ok_or(NotLeading)?;
        self.consumers.check_attached(link)?;
        self.consumers.hear(link, now);
        Ok(())
    }

    /// Delivers the messages that are assigned to the consumers of a link, until their size
    /// reaches `max_bytes`.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or if the link must attach again.
    pub fn poll_link(
        &mut self,
        now: Millis,
        link: LinkId,
        max_bytes: u64,
    ) -> Result<LinkPoll, LinkError> {
        let epoch = self.advance_consumers(now)?;
        self.consumers.check_attached(link)?;
        let assigned = self.assign_at(now);
        let mut assignments = Vec::new();
        let mut bytes = 0;
        while bytes < max_bytes
            && let Some((consumer, taken)) =
                self.consumers.deliver_next(link, &mut self.dispatcher, epoch, now)
        {
            let assignment = self.assignment(consumer, taken);
            bytes += assignment.receipt.stored.size.total();
            assignments.push(assignment);
        }
        let wakes_others = assigned > 0 && self.consumers.link_count() > 1;
        let next_due = self.consumers.next_due(now).into_iter().chain(self.dispatcher.next_due());
        Ok(LinkPoll { epoch, assignments, wakes_others, next_due: next_due.min() })
    }

    /// Takes the message ID and the delivery number of each lease that has ended without a request
    /// of the link: by a timeout, a purge, a settlement by ack ID, or a failed claim.
    ///
    /// # Errors
    ///
    /// Fails if the link must attach again.
    pub fn take_lost_leases(&mut self, link: LinkId) -> Result<Vec<(u64, u32)>, LinkError> {
        self.consumers.check_attached(link)?;
        Ok(self.consumers.take_lost(link))
    }

    /// Leases the next message to a link, without a consumer. The result has at most one message.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or if the link must attach again.
    pub fn get_for_link(&mut self, now: Millis, link: LinkId) -> Result<LinkPoll, LinkError> {
        self.get_for_client(now, link, None)
    }

    /// Like [`Self::get_for_link`], but continues the pipelined groups that earlier gets of the same
    /// `getter` hold. No consumer of the link may have that ID.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader, or if the link must attach again.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn get_for_client(
        &mut self,
        now: Millis,
        link: LinkId,
        getter: Option<u64>,
    ) -> Result<LinkPoll, LinkError> {
        let epoch = self.advance_consumers(now)?;
        self.consumers.check_attached(link)?;
        self.consumers.note_use(now);
        let mut poll = LinkPoll { epoch, ..LinkPoll::default() };
        if self.assignment_limits().capacity > 0
            && let Some(taken) = self.consumers.get(link, getter, &mut self.dispatcher, epoch)
        {
            poll.assignments.push(self.assignment(None, taken));
        }
        Ok(poll)
    }

    /// Frees the credit of acknowledged messages, and returns the items of the
    /// [`Settle`](super::QueueCommand::Settle) command that removes them. An ack is valid even if
    /// its message was delivered again, because a client has processed the message.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    pub fn accept_acks(
        &mut self,
        now: Millis,
        link: LinkId,
        acks: &[AckId],
    ) -> Result<Vec<(u64, u32)>, NotLeading> {
        self.advance_consumers(now)?;
        let mut items = Vec::with_capacity(acks.len());
        for ack in acks {
            if self.dispatcher.knows(ack.message) {
                self.consumers.hold_acked(link, ack, &mut self.dispatcher, now);
                items.push((ack.message, ack.delivery.max(self.dispatcher.attempts(ack.message))));
            }
        }
        self.assign_at(now);
        Ok(items)
    }

    /// Assigns newly ready messages to the consumers that have credit. After a send, this happens before
    /// [`Self::advance`] can expire the messages whose TTL is 0.
    pub(super) fn assign_new_messages(&mut self, now: Millis) {
        if self.consumers.link_count() > 0 {
            self.assign_at(now);
        }
    }

    /// Removes the consumers of unresponsive brokers, and returns their messages. Returns the time
    /// at which to call it again.
    pub fn expire_links(&mut self, now: Millis) -> Option<Millis> {
        self.advance_consumers(now).ok()?;
        self.consumers.note_use_by_consumers(now);
        self.consumers.expire(&mut self.dispatcher, &self.state.config.policy, now);
        self.assign_at(now);
        self.consumers.next_check()
    }

    /// Returns the use of the queue in this leader's term. Call [`Self::advance`] first.
    #[must_use]
    pub fn consumer_usage(&self) -> ConsumerUsage {
        self.consumers.usage(self.dispatcher.now())
    }

    /// Returns true if this leader has a predecessor, whose consumers may be about to return.
    #[must_use]
    pub fn expects_consumers(&self) -> bool {
        self.consumers.is_successor()
    }

    /// Describes the registered consumers.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader.
    pub fn list_consumers(&mut self, now: Millis) -> Result<Vec<ConsumerStatus>, NotLeading> {
        self.advance_consumers(now)?;
        Ok(self.consumers.statuses(self.assignment_limits().has_single_active_consumer))
    }

    /// Advances the clock, and frees the credit of the leases that have ended.
    fn advance_consumers(&mut self, now: Millis) -> Result<Epoch, NotLeading> {
        let epoch = self.epoch.ok_or(NotLeading)?;
        self.advance(now);
        self.consumers.refresh(&mut self.dispatcher, now);
        Ok(epoch)
    }

    fn assign_at(&mut self, now: Millis) -> u64 {
        let limits = self.assignment_limits();
        self.consumers.assign(&mut self.dispatcher, limits, now)
    }

    fn assignment_limits(&self) -> AssignmentLimits {
        let unused = |limit: u64| limit.saturating_sub(self.dispatcher.depth().in_flight);
        AssignmentLimits {
            capacity: self.state.config.max_in_flight.map_or(u64::MAX, unused),
            has_single_active_consumer: self.options().single_active_consumer,
        }
    }

    fn assignment(&mut self, consumer: Option<u64>, taken: LeasedMessage) -> Assignment {
        let slot = self.state.table.get(taken.id).expect("a dispatched message is in the table");
        let stored = slot.stored();
        let is_redelivered =
            self.consumers.history.is_redelivery(taken, &slot.spec(), &self.dispatcher);
        let receipt = Receipt { taken, stored, first_ms: self.dispatcher.first_ms(taken.id) };
        let failures = self.dispatcher.failures(taken.id);
        Assignment { consumer, receipt, is_redelivered, failures }
    }
}

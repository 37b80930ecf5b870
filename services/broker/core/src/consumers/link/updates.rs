//! The updates of a link: its attachment, consumers, credit, settlements and single gets.

use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use messaging::ack::AckId;
use messaging::consumers::{ConsumerRejection, Credit, LinkUpdate, Settlement};
use telemetry::trace::{WithContext as _, may_record};

use super::{Link, Request};
use crate::consumers::mailbox::{Completion, GetRequest};
use crate::consumers::ops::{UpdateLink, UpdateReply};
use crate::consumers::{ConsumerId, EndReason, SubscribeError};
use crate::error::{MessageError, NotFound};

/// The commands that one update carries, and the callers that wait for it.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) subscriptions: Vec<ConsumerId>,
    pub(super) cancellations: Vec<u64>,
    pub(super) credits: BTreeMap<u64, Credit>,
    /// All settlements but acks.
    settlements: Vec<(AckId, Settlement)>,
    pub(super) gets: Vec<GetRequest>,
    /// These complete with the update.
    pub(super) completions: Vec<Completion>,
    /// These also wait for the acks that are pending after the update.
    pub(super) flushes: Vec<Completion>,
    /// True if a consumer is about to run out of credit although it has acknowledged messages.
    pub(super) needs_credit: bool,
    pub(super) blocks_polls: bool,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.subscriptions.is_empty()
            && self.cancellations.is_empty()
            && self.credits.is_empty()
            && self.settlements.is_empty()
            && self.gets.is_empty()
            && self.flushes.is_empty()
            && !self.needs_credit
    }

    pub(super) fn settle(&mut self, lease: AckId, settlement: Settlement) {
        self.blocks_polls |= settlement == Settlement::Undelivered;
        self.settlements.push((lease, settlement));
    }

    /// Adds the changes of a failed update, which precede these.
    pub(super) fn put_back(&mut self, earlier: Self) {
        let mut later = std::mem::replace(self, earlier);
        self.subscriptions.append(&mut later.subscriptions);
        self.cancellations.append(&mut later.cancellations);
        self.credits.append(&mut later.credits);
        self.settlements.append(&mut later.settlements);
        self.gets.append(&mut later.gets);
        self.completions.append(&mut later.completions);
        self.flushes.append(&mut later.flushes);
        self.needs_credit |= later.needs_credit;
        self.blocks_polls |= later.blocks_polls;
        // The callers give up during a long outage.
        self.completions.retain(|done| !done.is_closed());
        self.flushes.retain(|done| !done.is_closed());
    }
}

impl Link {
    pub(super) fn start_update(&mut self) {
        self.sent = std::mem::take(&mut self.changes);
        self.sent.gets.retain(|get| !get.reply.is_closed());
        let consumers = &self.consumers;
        self.sent.subscriptions.retain(|id| {
            consumers.get(id).is_some_and(|consumer| consumer.subscription.reply.is_some())
        });
        let mut update = LinkUpdate::default();
        if self.is_attached {
            update.cancellations.clone_from(&self.sent.cancellations);
        } else {
            self.attach(&mut update);
        }
        let spec = |id| self.consumers[id].subscription.spec.clone();
        update.subscriptions = self.sent.subscriptions.iter().map(spec).collect();
        update.credits = self.sent.credits.iter().map(|(id, credit)| (*id, *credit)).collect();
        update.settlements.extend_from_slice(&self.sent.settlements);
        for (ack, consumer) in self.acks.take_unannounced() {
            self.free_credit(consumer);
            update.settlements.push((ack, Settlement::Ack));
        }
        let attempt = if self.is_attached { 0 } else { self.backoff.failures };
        let getters: Vec<u64> = self.sent.gets.iter().map(|get| get.getter).collect();
        let op = UpdateLink { link: self.id, update, gets: getters.len(), getters };
        let mut request = self.request(op, attempt).untraced().boxed();
        if may_record() {
            request = self.with_span(request, Settlement::Requeue, "nack");
            request = self.with_span(request, Settlement::Reject, "reject");
        }
        self.update = Some(request);
    }

    /// Records a span around an update for its settlements of one kind, if it has any.
    fn with_span(
        &self,
        update: Request<UpdateReply>,
        kind: Settlement,
        operation: &'static str,
    ) -> Request<UpdateReply> {
        let of_kind = self.sent.settlements.iter().filter(|(_, settlement)| *settlement == kind);
        let ids: Vec<_> = of_kind.map(|(id, _)| *id).collect();
        if ids.is_empty() {
            return update;
        }
        let mut span = self.settle_span(operation, &ids);
        let node = self.shared.router.node.clone();
        Box::pin(async move {
            let reply = span.run(update).await;
            span.finish_peer_call(&node.late_lookups, reply.as_ref().err());
            reply
        })
    }

    /// Starts a new generation, and adds the link's whole state to its first update.
    fn attach(&mut self, update: &mut LinkUpdate) {
        self.id = self.shared.next_link_id();
        self.leader_change = self.watch_leader();
        update.attaches = true;
        // The new generation does not have the cancelled consumers.
        self.sent.cancellations.clear();
        let subscriptions = self.consumers.values().map(|consumer| &consumer.subscription);
        let accepted = subscriptions.filter(|subscription| subscription.reply.is_none());
        update.returning = accepted.map(|subscription| subscription.spec.clone()).collect();
        if !update.returning.is_empty() {
            // A new leader delays new consumers, which must not delay these.
            self.changes.subscriptions = std::mem::take(&mut self.sent.subscriptions);
        }
        let held = self.leases.values().map(|lease| (lease.ack_id, Some(lease.holder)));
        let returned = self.sent.settlements.iter().map(|(lease, _)| (*lease, None));
        update.claims = held.chain(returned).collect();
        update.settlements = self.acks.announced().map(|ack| (ack, Settlement::Ack)).collect();
    }

    pub(super) fn finish_update(&mut self, reply: Result<UpdateReply, MessageError>) {
        let UpdateReply { updated, fetched, is_exhausted, ready } = match reply {
            Ok(reply) => reply,
            Err(error) => return self.fail(&error),
        };
        self.is_attached = true;
        let sent = std::mem::take(&mut self.sent);
        for (id, rejection) in updated.rejected {
            self.reject_consumer(ConsumerId(id), rejection);
        }
        for id in sent.subscriptions {
            self.confirm_consumer(id);
        }
        for id in updated.idle.into_iter().map(ConsumerId) {
            if let Some(consumer) = self.consumers.get(&id) {
                consumer.subscription.buffer.lock().note_idle(id);
            }
        }
        let mut gets = sent.gets.into_iter();
        let mut remaining = ready + fetched.len() as u64;
        for (leased, get) in fetched.into_iter().zip(gets.by_ref()) {
            remaining -= 1;
            self.complete_get(get, leased, remaining);
        }
        if is_exhausted {
            for get in gets {
                // The caller may have given up.
                let _ = get.reply.send(None);
            }
        } else {
            self.changes.gets.splice(0..0, gets);
        }
        for done in sent.flushes {
            self.acks.flush(done);
        }
    }

    /// Completes the subscription of a consumer that the leader has registered.
    pub(super) fn confirm_consumer(&mut self, id: ConsumerId) {
        let consumer = self.consumers.get_mut(&id);
        if let Some(reply) = consumer.and_then(|consumer| consumer.subscription.reply.take()) {
            // A caller that has given up cancels the consumer.
            let _ = reply.send(Ok(()));
        }
    }

    fn reject_consumer(&mut self, id: ConsumerId, rejection: ConsumerRejection) {
        let Some(consumer) = self.consumers.remove(&id) else { return };
        let Some(reply) = consumer.subscription.reply else {
            return consumer.subscription.buffer.lock().end_consumer(id, EndReason::Displaced);
        };
        let error = match rejection {
            ConsumerRejection::Exclusive => SubscribeError::Exclusive,
            ConsumerRejection::TooMany => SubscribeError::TooMany,
            _ => MessageError::from(NotFound::Queue(self.queue.name.clone())).into(),
        };
        let _ = reply.send(Err(error));
    }
}

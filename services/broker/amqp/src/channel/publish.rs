//! The publishes of a channel: their checks, their outcomes, returns and confirms.
//!
//! **Invariant:** a message is confirmed only after every queue that it matches has stored it, and a
//! return precedes its confirm.
//!
//! **Invariant:** no message is confirmed in a virtual host that has no queue and no exchange.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use amqp::frame::put_content;
use amqp::method::{BasicAck, BasicNack, BasicPublish, BasicReturn, TxCommit};
use amqp::session::{Confirm, ConfirmLedger, Publish, Verdict};
use amqp::{Exception, Properties, ReplyCode};
use api::auth::Role;
use api::broker::REPLY_QUEUE;
use api::problem::Code;
use broker_core::direct_replies::{PSEUDO_QUEUE, ReplyOutcome, is_address};
use broker_core::encoding::amqp::{new_job, take_extra_routing_keys};
use broker_core::encoding::message::NewJob;
use broker_core::exchanges::{Confirmation, Outcome, Publisher, Route, Via};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use messaging::ids::Name;
use telemetry::trace::ActiveSpan;
use tokio::task::coop::{Unconstrained, unconstrained};

use super::message_bytes;
use crate::client::Client;
use crate::errors::{access_refused, exception, not_implemented, precondition_failed, reply_code};
use crate::trace;

pub(super) struct Publishes {
    client: Arc<Client>,
    channel: u16,
    /// `None` until the channel publishes.
    publisher: Option<Publisher>,
    /// `None` unless the channel is in confirm mode.
    confirms: Option<ConfirmLedger>,
    /// Every publish belongs to a commit, which fails unless the message is stored.
    is_transactional: bool,
    routed: FuturesUnordered<RoutedPublish>,
    /// Direct replies are sent one at a time, which keeps their order.
    replies: VecDeque<DirectReply>,
    pending_bytes: usize,
    /// The exchange of the last publish, if the client may use it and it existed then.
    checked_exchange: Option<Name>,
    /// The last publish names an exchange that is missing or internal, as far as this broker knows.
    may_fail_channel: bool,
}

/// The state of a publish that its outcome needs.
struct Ticket {
    /// `None` without confirms.
    sequence: Option<u64>,
    /// The message, if it must be returned when no queue matches.
    mandatory: Option<Box<Publish>>,
    /// The loss of the message fails a commit.
    is_essential: bool,
    bytes: usize,
    span: ActiveSpan,
}

struct RoutedPublish {
    /// Once the task has used up its cooperative budget, the set would poll every message again.
    confirmation: Unconstrained<Confirmation>,
    ticket: Option<Ticket>,
}

impl Future for RoutedPublish {
    type Output = Option<(Ticket, Outcome)>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = ready!(self.confirmation.poll_unpin(cx));
        Poll::Ready(self.ticket.take().map(|ticket| (ticket, outcome)))
    }
}

struct DirectReply {
    sending: BoxFuture<'static, Outcome>,
    ticket: Ticket,
}

/// A valid publish that has had no effect yet.
#[expect(clippy::large_enum_variant, reason = "a box would cost each publish an allocation")]
enum Prepared {
    Routed(Route, NewJob),
    /// A reply that is delivered at most once.
    DirectReply(BoxFuture<'static, Outcome>),
    /// A reply to a REST client.
    StoredReply(BoxFuture<'static, Outcome>),
}

impl Publishes {
    pub(super) fn new(client: Arc<Client>, channel: u16) -> Self {
        Self {
            client,
            channel,
            publisher: None,
            confirms: None,
            is_transactional: false,
            routed: FuturesUnordered::new(),
            replies: VecDeque::new(),
            pending_bytes: 0,
            checked_exchange: None,
            may_fail_channel: false,
        }
    }

    pub(super) const fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    /// Returns true if every publish has its outcome.
    pub(super) const fn is_idle(&self) -> bool {
        self.pending_bytes == 0
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.is_idle() || self.publisher.as_ref().is_none_or(Publisher::has_capacity)
    }

    /// Returns true while later commands must wait, because a channel error would discard them.
    pub(super) const fn may_fail_channel(&self) -> bool {
        self.may_fail_channel && !self.is_idle()
    }

    pub(super) fn enable_confirms(&mut self) -> Result<(), Exception> {
        if self.is_transactional {
            return Err(precondition_failed("cannot switch from tx to confirm mode"));
        }
        self.confirms.get_or_insert_default();
        Ok(())
    }

    pub(super) fn enable_transactions(&mut self) -> Result<(), Exception> {
        if self.confirms.is_some() {
            return Err(precondition_failed("cannot switch from confirm to tx mode"));
        }
        self.is_transactional = true;
        Ok(())
    }

    /// Checks a message that is published later, and inserts `reply_address`. Returns its exchange if
    /// that is missing or internal, as far as this broker knows.
    pub(super) fn check(
        &mut self,
        message: &mut Publish,
        reply_address: Option<&str>,
    ) -> Result<Option<Name>, Exception> {
        // The exchange may have been deleted, and the commit would then store only some messages.
        self.checked_exchange = None;
        let mut copy = message.clone();
        let prepared = self.prepare(&mut copy, reply_address)?;
        message.properties.reply_to = copy.properties.reply_to;
        Ok(match prepared {
            Prepared::Routed(Route { via: Via::Exchange(name), .. }, _)
                if self.may_fail_channel =>
            {
                Some(name)
            }
            _ => None,
        })
    }

    /// Starts to store a message. `reply_address` receives the direct replies of this channel.
    pub(super) fn publish(
        &mut self,
        mut message: Publish,
        reply_address: Option<&str>,
    ) -> Result<(), Exception> {
        let bytes = message_bytes(&message);
        let mut span = trace::publish(&self.client, &message);
        let prepared = self.prepare(&mut message, reply_address).map_err(|exception| {
            trace::fail(&mut span, &exception);
            exception.in_method(BasicPublish::ID)
        })?;
        let ticket = Ticket {
            sequence: self.confirms.as_mut().map(ConfirmLedger::issue),
            mandatory: message.method.mandatory.then(|| Box::new(message)),
            // A requester that does not read its replies must not fail the responder's commits.
            is_essential: self.is_transactional && !matches!(prepared, Prepared::DirectReply(_)),
            bytes,
            span,
        };
        self.pending_bytes += bytes;
        match prepared {
            Prepared::Routed(route, job) => {
                let exchanges = &self.client.broker().exchanges;
                let publisher = self.publisher.get_or_insert_with(|| exchanges.publisher());
                let confirmation = trace::within(&ticket.span, || publisher.publish(route, job));
                let confirmation = unconstrained(confirmation);
                self.routed.push(RoutedPublish { confirmation, ticket: Some(ticket) });
            }
            Prepared::DirectReply(sending) | Prepared::StoredReply(sending) => {
                self.replies.push_back(DirectReply { sending, ticket });
            }
        }
        Ok(())
    }

    fn prepare(
        &mut self,
        message: &mut Publish,
        reply_address: Option<&str>,
    ) -> Result<Prepared, Exception> {
        let Publish { method, properties, body, .. } = message;
        if method.immediate {
            return Err(not_implemented(
                "immediate=true is not supported; publish with an expiration of 0",
            ));
        }
        self.check_user_id(properties)?;
        if properties.reply_to.as_ref().is_some_and(|queue| *queue == PSEUDO_QUEUE) {
            let missing = || precondition_failed("fast reply consumer does not exist");
            properties.reply_to = Some(reply_address.ok_or_else(missing)?.into());
        }
        let job = new_job(&method.exchange, &method.routing_key, properties, body.clone())
            .map_err(precondition_failed)?;
        // The stored message keeps `BCC` for its dead letters, but a returned one does not.
        let mut keys = take_extra_routing_keys(properties).map_err(precondition_failed)?;
        self.may_fail_channel = false;
        if method.exchange.is_empty() && is_address(&method.routing_key) {
            self.client.may_use_direct_replies()?;
            let replies = &self.client.broker().direct_replies;
            let sending = replies.send(&method.routing_key, job.message);
            return Ok(Prepared::DirectReply(sending.map(direct_reply_outcome).boxed()));
        }
        if method.exchange.is_empty() && method.routing_key == REPLY_QUEUE {
            let requests = &self.client.broker().request_reply;
            let sending = requests.reply_by_correlation_id(job.message, &self.client.caller());
            return sending.map(Prepared::StoredReply).map_err(exception);
        }
        keys.insert(0, method.routing_key.clone());
        let via = if method.exchange.is_empty() {
            keys.iter().try_for_each(|key| self.client.may_send_to(key))?;
            Via::Default { namespace: self.client.virtual_host.namespace().to_owned() }
        } else {
            Via::Exchange(self.check_exchange(&method.exchange)?)
        };
        Ok(Prepared::Routed(Route { via, keys }, job))
    }

    /// Consumers trust `user_id`, so it must name the publisher.
    fn check_user_id(&self, properties: &Properties) -> Result<(), Exception> {
        match &properties.user_id {
            Some(user_id) if *user_id != self.client.user.as_str() => {
                Err(precondition_failed(format!(
                    "user_id property set to '{user_id}' but authenticated user was '{}'",
                    self.client.user
                )))
            }
            _ => Ok(()),
        }
    }

    /// Authorizes a publish to an exchange, and returns the broker's name for it.
    fn check_exchange(&mut self, exchange: &str) -> Result<Name, Exception> {
        let virtual_host = &self.client.virtual_host;
        if let Some(name) = &self.checked_exchange
            && virtual_host.local(name) == exchange
        {
            return Ok(name.clone());
        }
        let name = virtual_host.qualify(exchange)?;
        self.client.may(Role::Write, name.as_str())?;
        let known = self.client.broker().node.directory().routing.exchange(&name);
        self.may_fail_channel = known.is_none_or(|exchange| exchange.spec.internal);
        self.checked_exchange = (!self.may_fail_channel).then(|| name.clone());
        Ok(name)
    }

    /// Sends the returns and the confirms that are due. Fails if a publish closes the channel.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Exception> {
        let mut result = Ok(());
        while let Poll::Ready(Some(Some((ticket, outcome)))) = self.routed.poll_next_unpin(cx) {
            result = result.and(self.finish_routed(ticket, &outcome, out));
        }
        while let Some(oldest) = self.replies.front_mut()
            && let Poll::Ready(outcome) = oldest.sending.poll_unpin(cx)
            && let Some(DirectReply { ticket, .. }) = self.replies.pop_front()
        {
            result = result.and(self.finish(ticket, &outcome, out));
        }
        if let Some(confirms) = &mut self.confirms {
            for confirm in confirms.take_confirms() {
                encode_confirm(confirm, self.channel, out);
            }
        }
        result
    }

    /// Like [`Self::finish`], but fails for a message in a virtual host that is probably misspelled.
    fn finish_routed(
        &mut self,
        mut ticket: Ticket,
        outcome: &Outcome,
        out: &mut Vec<u8>,
    ) -> Result<(), Exception> {
        // A message is unroutable only after a read barrier, so the directory is current.
        if matches!(outcome, Outcome::Unroutable)
            && let Err(exception) = self.client.check_host_in_use()
        {
            self.pending_bytes -= ticket.bytes;
            self.client.server.metrics.published.rejected.inc();
            trace::fail(&mut ticket.span, &exception);
            let method = if ticket.is_essential { TxCommit::ID } else { BasicPublish::ID };
            return Err(exception.in_method(method));
        }
        self.finish(ticket, outcome, out)
    }

    fn finish(
        &mut self,
        mut ticket: Ticket,
        outcome: &Outcome,
        out: &mut Vec<u8>,
    ) -> Result<(), Exception> {
        self.pending_bytes -= ticket.bytes;
        let metrics = &self.client.server.metrics;
        let verdict = match outcome {
            Outcome::Stored => {
                metrics.published.stored.inc();
                Verdict::Ack
            }
            Outcome::Unroutable => {
                metrics.published.unroutable.inc();
                if let Some(message) = ticket.mandatory {
                    self.return_message(*message, out);
                }
                Verdict::Ack
            }
            Outcome::Unknown => {
                metrics.published.unknown.inc();
                ticket.span.fail(Code::Indeterminate.as_str());
                Verdict::Nack
            }
            rejection => {
                metrics.published.rejected.inc();
                if !ticket.is_essential
                    && let Some(exception) = self.channel_error(rejection)
                {
                    trace::fail(&mut ticket.span, &exception);
                    if ticket.sequence.is_none() {
                        self.client.server.record_loss(outcome);
                    }
                    return Err(exception.in_method(BasicPublish::ID));
                }
                if let Outcome::Overflowed(error) | Outcome::Rejected(error) = rejection {
                    ticket.span.fail_with_problem(error.code().as_str(), error);
                }
                Verdict::Nack
            }
        };
        if ticket.is_essential && verdict == Verdict::Nack {
            return Err(self.commit_error(outcome).in_method(TxCommit::ID));
        }
        match self.confirms.as_mut().zip(ticket.sequence) {
            Some((confirms, sequence)) => confirms.resolve(sequence, verdict),
            None if verdict == Verdict::Nack => self.client.server.record_loss(outcome),
            None => (),
        }
        Ok(())
    }

    /// Returns the error for a rejected publish, unless a nack or a count reports it.
    fn channel_error(&self, outcome: &Outcome) -> Option<Exception> {
        let virtual_host = &self.client.virtual_host;
        match outcome {
            Outcome::NoExchange(name) => Some(virtual_host.not_found("exchange", name)),
            Outcome::Internal(name) => Some(internal_exchange(&self.client, name)),
            // A publisher without confirms would otherwise keep losing its messages without notice.
            // A lasting rejection is one such as a storage limit or the capacity of a queue.
            Outcome::Rejected(error)
                if self.confirms.is_none()
                    && reply_code(error.code()) == ReplyCode::PreconditionFailed =>
            {
                Some(precondition_failed(error))
            }
            _ => None,
        }
    }

    /// Returns the error for a commit of which one message is not known to be stored.
    fn commit_error(&self, outcome: &Outcome) -> Exception {
        let (code, cause) = match outcome {
            Outcome::Overflowed(error) | Outcome::Rejected(error) => {
                (reply_code(error.code()), error.to_string())
            }
            outcome => match self.channel_error(outcome) {
                Some(exception) => (exception.code, exception.detail),
                None => {
                    let cause = "the leader of a destination has not responded";
                    (ReplyCode::InternalError, cause.to_owned())
                }
            },
        };
        Exception::new(code, format!("partial tx completion: {cause}"))
    }

    fn return_message(&self, message: Publish, out: &mut Vec<u8>) {
        let method = BasicReturn {
            reply_code: ReplyCode::NoRoute.number(),
            reply_text: ReplyCode::NoRoute.name().to_owned(),
            exchange: message.method.exchange,
            routing_key: message.method.routing_key,
        };
        method.encode(self.channel, out);
        put_content(self.channel, &message.properties, &message.body, self.client.frame_max, out);
    }
}

pub(super) fn internal_exchange(client: &Client, name: &Name) -> Exception {
    let exchange = client.virtual_host.describe("exchange", name);
    access_refused(format!("cannot publish to internal {exchange}"))
}

fn direct_reply_outcome(outcome: ReplyOutcome) -> Outcome {
    match outcome {
        ReplyOutcome::Delivered | ReplyOutcome::Queued => Outcome::Stored,
        ReplyOutcome::NoRecipient => Outcome::Unroutable,
        ReplyOutcome::MailboxFull | ReplyOutcome::Unknown => Outcome::Unknown,
    }
}

fn encode_confirm(confirm: Confirm, channel: u16, out: &mut Vec<u8>) {
    let Confirm { verdict, sequence: delivery_tag, multiple, .. } = confirm;
    if verdict == Verdict::Ack {
        BasicAck { delivery_tag, multiple }.encode(channel, out);
    } else {
        BasicNack { delivery_tag, multiple, requeue: false }.encode(channel, out);
    }
}

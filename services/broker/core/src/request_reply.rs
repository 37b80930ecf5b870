//! Request-reply over queues. A reply is a message that the caller finds by its correlation id.
//!
//! ```text
//! request ─▶ queue ─▶ consumer ─▶ reply ─▶ reply queue ─▶ caller that waits for the correlation id
//! ```
//!
//! All replies share one queue. The correlation id identifies the caller: see [`correlation`]. The
//! request's queue indexes it too, so a caller can learn that its request has ended without a reply.
//!
//! **Invariant:** a reply is durable before its request is acknowledged, so a request whose reply
//! is lost is redelivered. Duplicate replies are stored once.
//! **Invariant:** a request gets the stored reply of an earlier one only if their messages are equal,
//! and were sent to the same incarnation of the queue. The broker cannot check that for the reply of an AMQP worker.
//! **Invariant:** a reply reaches only the caller, and comes only from a client that may receive
//! from the request's queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::auth::Role;
use api::broker::{CORRELATION_ID, REPLY_QUEUE, REPLY_SECONDS, REPLY_TO};
use api::problem::Code;
use chassis::Caller;
use chassis::problem::Problem;
use erased::boxed;
use futures_util::future::BoxFuture;
use messaging::ack::AckId;
use messaging::config::QueueConfig;
use messaging::dispatch::{NotLeading, Verdict};
use messaging::frame::{Envelope, Record};
use messaging::ids::{MessageId, Name, stable_hash};
use messaging::queue::{QueueCommand, QueueReply, SettleReason};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::catalog::CatalogAdmin;
use crate::delivery::long_poll::{self, WaitLimit};
use crate::delivery::settle::{SettleAction, SettleOutcome};
use crate::direct_replies::{self, DirectReplies, ReplyOutcome};
use crate::directory::QueueHandle;
use crate::encoding::amqp;
use crate::encoding::message::{NewJob, NewMessage};
use crate::encoding::name;
use crate::error::{AdminError, LogError, MessageError};
use crate::exchanges::Outcome;
use crate::idempotency::{PublishKey, compares_whole_requests, message_digest};
use crate::node::Node;
use crate::queues::Queues;
use crate::queues::peek::StoredMessage;
use crate::queues::send::Batch;
use crate::route::served_by::ServedBy;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, Router, RunsOn, wire};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;
use crate::trace::{self, Destination, PendingReceive};

/// The attribute of a reply in the shared reply queue that has the [`body_digest`] of its request.
const REQUEST_DIGEST: &str = "quartet.request-digest";
/// The attribute of such a reply that has the [`message_digest`] of its request.
const REQUEST_MESSAGE_DIGEST: &str = "quartet.request-message-digest";
/// The attribute of such a reply that has the group ID of its request's queue.
const REQUEST_GROUP: &str = "quartet.request-group";

/// Returns true if `reply` is known to belong to a request with another message.
fn is_for_other_message(reply: &StoredMessage, request: &NewMessage) -> bool {
    match attribute(&reply.record.envelope.attributes, REQUEST_MESSAGE_DIGEST) {
        Some(digest) => digest.parse() != Ok(message_digest(request)),
        None => is_for_other_body(reply, &request.body),
    }
}

fn body_digest(body: &[u8]) -> String {
    let digest = Sha256::digest(body);
    digest[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns true if `reply` is known to belong to a request with another body.
fn is_for_other_body(reply: &StoredMessage, request_body: &[u8]) -> bool {
    let digest = attribute(&reply.record.envelope.attributes, REQUEST_DIGEST);
    digest.is_some_and(|digest| digest != body_digest(request_body))
}

fn without_digest(mut reply: StoredMessage) -> StoredMessage {
    let internal = [REQUEST_DIGEST, REQUEST_MESSAGE_DIGEST, REQUEST_GROUP];
    reply.record.envelope.attributes.retain(|(name, _)| !internal.contains(&name.as_str()));
    reply
}

/// Returns the stored correlation id, `/QUEUE/CALLER/ID`. It scopes `id` to the caller and the
/// queue.
pub fn correlation(queue: &Name, caller: &Caller, id: &str) -> String {
    // The token name is hashed: it can contain any character, and the consumer need not learn it.
    let caller_hash = caller.name().map_or_else(String::new, |name| {
        let digest = Sha256::digest(name);
        digest[..8].iter().map(|byte| format!("{byte:02x}")).collect()
    });
    format!("/{}/{caller_hash}/{id}", name::escape(queue))
}

/// Returns the queue that a [`correlation`] names. Clients may also use ids of their own format.
fn request_queue(correlation_id: &str) -> Option<String> {
    let (queue, _) = correlation_id.strip_prefix('/')?.split_once('/')?;
    Some(name::unescape(queue).map_or_else(|| queue.to_owned(), String::from))
}

/// The `reply-to` and `correlation-id` attributes of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplyAddress {
    pub(crate) reply_to: Option<String>,
    pub correlation_id: Option<String>,
    /// The [`body_digest`] of the request. Brokers up to release 0.2.0 omit it.
    #[serde(deserialize_with = "wire::default_if_absent")]
    request_digest: Option<String>,
    /// The [`message_digest`] of the request. Brokers up to release 0.3.0 omit it.
    #[serde(deserialize_with = "wire::default_if_absent")]
    message_digest: Option<u64>,
}

/// Sends requests through queues and matches them with their replies.
pub struct RequestReply {
    node: Arc<Node>,
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    queues: Queues,
    direct_replies: DirectReplies,
}

/// The treatment of a reply after the caller has received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyRetention {
    Delete,
    /// The reply stays until it expires, so that the caller can retry or fetch it by its id.
    Keep,
}

/// The state of an accepted request.
#[derive(Debug)]
pub enum RequestState {
    /// The request is in its queue, or that queue is unavailable.
    Pending,
    Replied(Box<StoredMessage>),
    /// The queue does not have the request, and no reply is stored.
    Unanswered,
}

impl RequestReply {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        queues: Queues,
        direct_replies: DirectReplies,
    ) -> Self {
        Self { node: router.node.clone(), router: router.clone(), catalog, queues, direct_replies }
    }

    /// Sends a request to `queue` and waits for its reply.
    #[boxed]
    pub async fn request(
        &self,
        queue: &Name,
        mut job: NewJob,
        idempotency_key: Option<String>,
        wait_limit: WaitLimit,
        retention: ReplyRetention,
    ) -> Result<Option<StoredMessage>, Problem> {
        self.node.directory().queue(queue)?;
        let replies = self.reply_queue().await?;
        let id = job.correlation_id.take().unwrap_or_default();
        let body = job.message.body.clone();
        job.message.set(REPLY_TO, replies.to_string());
        job.message.set(CORRELATION_ID, id.clone());
        if retention == ReplyRetention::Keep
            && let Some(reply) = Box::pin(self.earlier_reply(queue, &replies, &id)).await?
        {
            if is_for_other_message(&reply, &job.message) {
                let detail = "this Idempotency-Key or correlation id was recently used for a request \
                    with a different body or attributes; use a new one for a new request";
                return Err(Problem::new(Code::IdempotencyMismatch, detail));
            }
            return Ok(Some(without_digest(reply)));
        }
        // The TTL follows the time for which the caller waits, which a retry may change.
        let idempotency_key = idempotency_key
            .map(|key| PublishKey::of_jobs(key, &[NewJob { ttl_ms: None, ..job.clone() }]));
        job.correlation_id = Some(id.clone());
        self.queues.send(queue, Batch { jobs: vec![job], idempotency_key }).await?;
        let reply = self.poll_reply(&replies, &id, wait_limit, retention).await?;
        if reply.as_ref().is_some_and(|reply| is_for_other_body(reply, &body)) {
            let detail = "the request was sent, but the reply with its correlation id belongs to a \
                concurrent request with a different body; give each request its own correlation id";
            return Err(Problem::new(Code::Conflict, detail));
        }
        Ok(reply.map(without_digest))
    }

    /// Returns the stored reply to a request in `queue`. A reply from a deleted queue of that name is
    /// removed, because it would hide the reply to the new request.
    async fn earlier_reply(
        &self,
        queue: &Name,
        replies: &Name,
        correlation_id: &str,
    ) -> Result<Option<StoredMessage>, MessageError> {
        let poll =
            self.poll_reply(replies, correlation_id, WaitLimit::default(), ReplyRetention::Keep);
        let Some(reply) = poll.await? else { return Ok(None) };
        let directory = self.node.directory();
        let current = directory.queue(queue)?.id().0;
        // Group IDs ascend, so a higher one only means that this broker's directory lags.
        let group = attribute(&reply.record.envelope.attributes, REQUEST_GROUP);
        let group: Option<u64> = group.and_then(|text| text.parse().ok());
        if group.is_none_or(|group| group >= current) {
            return Ok(Some(reply));
        }
        let items = vec![(reply.id.0, reply.deliveries)];
        let removal = self.node.payload(&QueueCommand::Settle { why: SettleReason::Acked, items });
        let replies = directory.queue(replies)?;
        self.router.propose(&replies, removal, OnFullDisk::Allow, &mut ServedBy::None).await?;
        Ok(None)
    }

    /// Waits for the reply to an earlier [`Self::request`], and retains it.
    #[boxed]
    pub async fn fetch_reply(
        &self,
        queue: &Name,
        correlation_id: &str,
        wait_limit: WaitLimit,
    ) -> Result<RequestState, Problem> {
        let queue = self.node.directory().queue(queue)?;
        let replies = self.reply_queue().await?;
        let read = |limit| self.await_reply(&replies, correlation_id, limit, ReplyRetention::Keep);
        let mut reply = read(wait_limit).await?;
        if reply.is_none() {
            if self.may_be_queued(&queue, correlation_id).await {
                return Ok(RequestState::Pending);
            }
            // A worker may have replied and acknowledged the request since the first read.
            reply = read(WaitLimit::default()).await?;
        }
        Ok(reply.map_or(RequestState::Unanswered, |reply| RequestState::Replied(Box::new(reply))))
    }

    /// Returns false if `queue` has no request with this correlation id.
    async fn may_be_queued(&self, queue: &Arc<QueueHandle>, correlation_id: &str) -> bool {
        let correlation_id = correlation_id.to_owned();
        match self.router.run(queue, AwaitReply { correlation_id, retain: true, wait_ms: 0 }).await
        {
            Ok(request) => request.is_some(),
            Err(error) => {
                tracing::debug!(%error, "cannot look up a request in its queue");
                true
            }
        }
    }

    /// Waits for the message with this correlation id. Returns `None` if the wait limit passes.
    #[boxed]
    pub async fn await_reply(
        &self,
        queue: &Name,
        correlation_id: &str,
        wait_limit: WaitLimit,
        retention: ReplyRetention,
    ) -> Result<Option<StoredMessage>, MessageError> {
        let reply = self.poll_reply(queue, correlation_id, wait_limit, retention).await?;
        Ok(reply.map(without_digest))
    }

    /// Like [`Self::await_reply`], but the reply keeps its [`REQUEST_DIGEST`].
    async fn poll_reply(
        &self,
        queue: &Name,
        correlation_id: &str,
        wait_limit: WaitLimit,
        retention: ReplyRetention,
    ) -> Result<Option<StoredMessage>, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        let retain = retention == ReplyRetention::Keep;
        let poll = |wait_ms| {
            let correlation_id = correlation_id.to_owned();
            let request = self.router.run(&queue, AwaitReply { correlation_id, retain, wait_ms });
            async { Ok(request.await?.into_iter().collect()) }
        };
        let receive = PendingReceive::start(&self.node.tracer, Destination::named(&queue.name));
        let replies: Result<Vec<StoredMessage>, _> =
            long_poll::poll_remote(&self.node, &queue.route.deleted, wait_limit, poll).await;
        // The wait for a reply is the work of the call, so its span stays in the call's trace.
        let reply = replies.as_ref().ok().and_then(|replies| replies.last());
        let mut span = receive.link(reply.map(|reply| &reply.record.envelope).as_slice());
        // A correlation ID may be the client's idempotency key.
        if let Some(span) = span.recorded()
            && telemetry::trace::records_keys()
        {
            span.set("messaging.message.conversation_id", correlation_id);
        }
        trace::finish(span, &replies);
        Ok(replies?.pop())
    }

    /// Stores the reply to a delivered request, then acknowledges the request. Returns `None` if
    /// the message has no reply address.
    #[boxed]
    pub async fn reply(
        &self,
        queue: &Name,
        id: AckId,
        mut message: NewMessage,
        caller: &Caller,
    ) -> Result<Option<(SettleOutcome, ReplyAddress)>, Problem> {
        let handle = self.node.directory().queue(queue)?;
        if id.group != handle.route.id.0 || id.subscription != 0 {
            return Ok(Some((SettleOutcome::Unknown, ReplyAddress::default())));
        }
        let address = match self.router.run(&handle, ReplyAddressQuery { id }).await? {
            (SettleOutcome::Ok, address) => address,
            (outcome, address) => return Ok(Some((outcome, address))),
        };
        if let Some(to) = address.reply_to.as_deref().filter(|to| direct_replies::is_address(to)) {
            message.set_correlation_id(address.correlation_id.clone());
            self.reply_directly(to, message).await?;
            let outcomes = self.queues.settle_jobs(queue, &[Some(id)], SettleAction::Ack).await?;
            return Ok(outcomes.first().map(|outcome| (*outcome, address)));
        }
        let to = address.reply_to.as_ref().and_then(|name| self.resolve_reply_to(&handle, name));
        let Some(to) = to else { return Ok(None) };
        let Some(correlation_id) = address.correlation_id.clone() else { return Ok(None) };
        // The requester chose both values, possibly to reach a queue that it may not access.
        if to.as_str() != REPLY_QUEUE {
            crate::queues::access::may_reply_to(caller, &to)?;
        } else if let Some(source) = request_queue(&correlation_id) {
            caller.may(Role::Consume, &source)?;
        }
        if to.as_str() == REPLY_QUEUE
            && let Some(digest) = &address.request_digest
        {
            message.set(REQUEST_DIGEST, digest.clone());
        }
        // A broker of an earlier release would show these attributes to the caller.
        if to.as_str() == REPLY_QUEUE
            && compares_whole_requests(&self.node)
            && request_queue(&correlation_id).is_some_and(|source| source == queue.as_str())
        {
            message.set(REQUEST_GROUP, id.group.to_string());
            if let Some(digest) = address.message_digest {
                message.set(REQUEST_MESSAGE_DIGEST, digest.to_string());
            }
        }
        let job = NewJob {
            message,
            // A redelivered request can be replied to twice. Other requests can have its correlation id.
            dedup_id: Some(format!("reply:{:x}.{:x}", id.group, id.message)),
            correlation_id: Some(correlation_id),
            ttl_ms: Some(REPLY_SECONDS * 1_000),
            ..NewJob::default()
        };
        let batch = Batch { jobs: vec![job], ..Batch::default() };
        self.queues.send_with(&to, batch, Some(queue)).await?;
        let outcomes = self.queues.settle_jobs(queue, &[Some(id)], SettleAction::Ack).await?;
        Ok(outcomes.first().map(|outcome| (*outcome, address)))
    }

    /// Returns the queue that a `reply-to` names. An AMQP requester omits its virtual host, so a queue in
    /// the namespace of the request's queue takes precedence.
    fn resolve_reply_to(&self, request_queue: &QueueHandle, reply_to: &str) -> Option<Name> {
        let qualified = [&request_queue.options.namespace, reply_to].concat();
        match self.node.directory().queues.get(qualified.as_str()) {
            Some(queue) if reply_to != REPLY_QUEUE => Some(queue.name.clone()),
            _ => Name::extended(reply_to).ok(),
        }
    }

    /// Stores a reply that a worker has addressed to the shared reply queue, as an AMQP worker does. Fails
    /// unless `caller` may receive from the request's queue.
    ///
    /// The reply has no `REQUEST_DIGEST`, because the worker does not name the request's delivery.
    pub fn reply_by_correlation_id(
        &self,
        message: NewMessage,
        caller: &Caller,
    ) -> Result<BoxFuture<'static, Outcome>, Problem> {
        let correlation_id = attribute(&message.attributes, CORRELATION_ID).map(str::to_owned);
        let Some(source) = correlation_id.as_deref().and_then(request_queue) else {
            return Ok(Box::pin(std::future::ready(Outcome::Unroutable)));
        };
        caller.may(Role::Consume, &source)?;
        let ttl_ms = Some(REPLY_SECONDS * 1_000);
        let job = NewJob { message, correlation_id, ttl_ms, ..NewJob::default() };
        let queues = self.queues.clone();
        Ok(Box::pin(async move {
            let name: Name = REPLY_QUEUE.parse().expect("REPLY_QUEUE is a valid name");
            match queues.send(&name, Batch { jobs: vec![job], ..Batch::default() }).await {
                Ok(_) => Outcome::Stored,
                Err(error) => Outcome::of_error(error),
            }
        }))
    }

    /// Sends a reply to the connection of an AMQP requester. If it has disconnected, the reply is dropped.
    async fn reply_directly(&self, to: &str, mut message: NewMessage) -> Result<(), Problem> {
        amqp::set_route(&mut message.attributes, "", to);
        match self.direct_replies.send(to, message).await {
            ReplyOutcome::Delivered | ReplyOutcome::Queued | ReplyOutcome::NoRecipient => Ok(()),
            ReplyOutcome::MailboxFull => {
                let detail = "the requester has too many unread replies; retry shortly";
                Err(Problem::new(Code::Overloaded, detail))
            }
            ReplyOutcome::Unknown => Err(MessageError::from(LogError::Indeterminate).into()),
        }
    }

    /// Returns the name of the shared reply queue, and creates the queue if necessary.
    async fn reply_queue(&self) -> Result<Name, AdminError> {
        let name: Name = REPLY_QUEUE.parse().expect("REPLY_QUEUE is a valid name");
        if self.node.directory().queue(&name).is_err() {
            let ttl_ms = Some(REPLY_SECONDS * 1_000);
            let config = QueueConfig { ttl_ms, ..QueueConfig::default() };
            self.catalog.put_queue(name.clone(), config, None).await?;
        }
        Ok(name)
    }
}

/// Long-polls a queue's leader for the message with a correlation id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AwaitReply {
    correlation_id: String,
    retain: bool,
    wait_ms: u64,
}

impl Op for AwaitReply {
    const KIND: OpKind = OpKind::Answer;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    type On = QueueHandle;
    type Reply = Option<StoredMessage>;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Option<StoredMessage>, MessageError> {
        let until = ctx.node().clock.now() + Duration::from_millis(self.wait_ms);
        let found = find(&ctx, &self.correlation_id, until).await?;
        trace::found(found.iter().len());
        if let Some(found) = &found
            && !self.retain
        {
            // Only this caller can fetch the reply, so it is deleted now.
            let why = SettleReason::Acked;
            let items = vec![(found.id.0, found.deliveries)];
            match ctx.propose(&QueueCommand::Settle { why, items }, OnFullDisk::Allow).await {
                Ok(QueueReply::Settled(_)) => (),
                outcome => {
                    tracing::debug!(?outcome, "cannot delete a reply; it remains until it expires")
                }
            }
        }
        Ok(found)
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

/// Polls for the reply at least once, and waits for it until `until`.
async fn find(
    ctx: &OpContext<QueueHandle>,
    correlation_id: &str,
    until: Instant,
) -> Result<Option<StoredMessage>, MessageError> {
    let hash = stable_hash(correlation_id.as_bytes());
    let (id, deliveries, stored) = loop {
        let query = move |machine: &mut QueueMachine| {
            let found = machine.state.by_correlation(hash).and_then(|id| {
                let deliveries = machine.state.deliveries(id);
                machine.state.get(id).map(|stored| (id, deliveries, stored))
            });
            found.ok_or_else(|| machine.reply_waiters.wait(hash))
        };
        match ctx.group.local(query).await? {
            Ok(found) => break found,
            Err(notified) => {
                let remaining = until.saturating_duration_since(ctx.node().clock.now());
                match chassis::long_poll::wait(notified, remaining, None, &ctx.node().draining)
                    .await
                {
                    Some(Ok(())) => (),
                    Some(Err(_)) => return Err(LogError::NoLeader { hint: None }.into()),
                    None => return Ok(None),
                }
            }
        }
    };
    let mut records =
        log::read_queued(&ctx.group, &[(id, &stored)], &ctx.node().entry_cache).await?;
    ctx.confirm().await?;
    let record = records.pop().ok_or(LogError::Unreadable { source: None })?;
    // The message may only have a colliding hash.
    let is_match = attribute(&record.envelope.attributes, CORRELATION_ID) == Some(correlation_id);
    Ok(is_match.then_some(StoredMessage { id, deliveries, stored, record }))
}

fn attribute<'a>(attributes: &'a [(String, String)], name: &str) -> Option<&'a str> {
    attributes.iter().find(|(key, _)| key == name).map(|(_, value)| &**value)
}

/// Returns the [`message_digest`] of a request, unless dead-lettering may have changed its attributes.
fn original_digest(Record { envelope, body }: Record) -> Option<u64> {
    let Envelope { key, content_type, attributes, dead_letter: None } = envelope else {
        return None;
    };
    Some(message_digest(&NewMessage { key, content_type, attributes, body }))
}

/// Reads the reply address of a delivery on the leader, if its lease is still valid.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReplyAddressQuery {
    id: AckId,
}

impl Op for ReplyAddressQuery {
    const KIND: OpKind = OpKind::Question;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = (SettleOutcome, ReplyAddress);

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Self::Reply, MessageError> {
        let id = self.id;
        let now = ctx.node().now_ms();
        let query = move |machine: &mut QueueMachine| {
            machine.state.advance(now);
            let message = MessageId(id.message);
            let verdict = machine.state.verdict(message, id.delivery, id.epoch)?;
            Ok::<_, NotLeading>((verdict, machine.state.get(message)))
        };
        let (verdict, stored) = ctx.group.local(query).await??;
        let stored = match (verdict, stored) {
            (Verdict::Held, Some(stored)) => stored,
            (Verdict::Late, _) => return Ok((SettleOutcome::Late, ReplyAddress::default())),
            _ => return Ok((SettleOutcome::Unknown, ReplyAddress::default())),
        };
        let messages = [(MessageId(id.message), &stored)];
        let mut records = log::read_queued(&ctx.group, &messages, &ctx.node().entry_cache).await?;
        let record = records.pop().ok_or(LogError::Unreadable { source: None })?;
        let named = |name| attribute(&record.envelope.attributes, name).map(str::to_owned);
        let address = ReplyAddress {
            reply_to: named(REPLY_TO),
            correlation_id: named(CORRELATION_ID),
            request_digest: Some(body_digest(&record.body)),
            message_digest: original_digest(record),
        };
        Ok((SettleOutcome::Ok, address))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn correlation_id_names_request_queue() {
        let of = |queue: &str, id| correlation(&queue.parse().unwrap(), &Caller::default(), id);
        assert_eq!(of("jobs", "k/2"), "/jobs//k/2");
        assert_eq!(request_queue(&of("jobs", "/a/b")).as_deref(), Some("jobs"));
        assert_eq!(request_queue("a/b"), None);
    }
}

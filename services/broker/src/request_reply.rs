//! Request-reply over queues. A reply is a message that the caller finds by its correlation id.
//!
//! ```text
//! request ─▶ queue ─▶ consumer ─▶ reply ─▶ reply queue ─▶ caller that waits for the correlation id
//! ```
//!
//! All replies share one queue. The correlation id identifies the caller: see [`correlation`].
//!
//! **Invariant:** a reply is durable before its request is acknowledged, so a request whose reply
//! is lost is redelivered. Duplicate replies are stored once.
//! **Invariant:** a reply reaches only the caller, and comes only from a client that may receive
//! from the request's queue.

use std::sync::Arc;
use std::time::{Duration, Instant};

use api::auth::Role;
use api::broker::{CORRELATION_ID, REPLY_QUEUE, REPLY_SECONDS, REPLY_TO};
use chassis::Caller;
use chassis::config::Correlation;
use chassis::problem::Problem;
use messaging::ack::AckId;
use messaging::config::QueueConfig;
use messaging::dispatch::{NotLeading, Verdict};
use messaging::ids::{MessageId, Name, stable_hash};
use messaging::queue::{QueueCommand, QueueReply, Stored, Why};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::catalog::CatalogAdmin;
use crate::delivery::long_poll::{self, WaitLimit};
use crate::delivery::settle::{SettleAction, SettleOutcome};
use crate::directory::QueueHandle;
use crate::encoding::message::NewJob;
use crate::error::{AdminError, LogError, MessageError};
use crate::node::Node;
use crate::queues::Queues;
use crate::queues::peek::StoredMessage;
use crate::queues::send::Batch;
use crate::route::{OnFullDisk, Op, OpContext, OpKind, Router, RunsOn, propose_leading};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;
use crate::trace::{self, Destination};

/// `/QUEUE/CALLER/ID`: the same id of another caller, or in another queue, is another question.
pub(crate) fn correlation(queue: &Name, caller: &Caller, id: &str) -> String {
    // Tokens may be called anything, and whoever answers need not know what.
    let who = caller.name().map_or_else(String::new, |name| {
        let digest = Sha256::digest(name);
        digest[..8].iter().map(|byte| format!("{byte:02x}")).collect()
    });
    format!("/{queue}/{who}/{id}")
}

/// The queue that was asked, if a [`correlation`] says it: others send questions of their own.
fn asked_queue(correlation_id: &str) -> Option<&str> {
    correlation_id.strip_prefix('/')?.split_once('/').map(|(queue, _)| queue)
}

/// What an answer answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplyAddress {
    pub(crate) reply_to: Option<String>,
    pub(crate) correlation_id: Option<String>,
}

/// Sends requests through queues and matches them with their replies.
pub(crate) struct RequestReply {
    node: Arc<Node>,
    router: Arc<Router>,
    catalog: Arc<CatalogAdmin>,
    queues: Queues,
    correlation: Correlation,
}

/// The treatment of a reply after the caller has received it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyRetention {
    Delete,
    /// The reply stays until it expires, so that the caller can retry or fetch it by its id.
    Keep,
}

impl RequestReply {
    pub(crate) fn new(
        router: &Arc<Router>,
        catalog: Arc<CatalogAdmin>,
        queues: Queues,
        correlation: Correlation,
    ) -> Self {
        Self { node: router.node.clone(), router: router.clone(), catalog, queues, correlation }
    }

    /// Sends a request to `queue` and waits for its reply.
    pub(crate) async fn request(
        &self,
        queue: &Name,
        mut job: NewJob,
        idempotency_key: Option<String>,
        wait_limit: WaitLimit,
        retention: ReplyRetention,
    ) -> Result<Option<StoredMessage>, RequestError> {
        self.node.directory().queue(queue).map_err(MessageError::from)?;
        let replies = self.reply_queue().await?;
        let id = job.correlation_id.take().unwrap_or_default();
        if retention == ReplyRetention::Keep {
            let found = self.await_reply(&replies, &id, WaitLimit::default(), retention).await?;
            if found.is_some() {
                return Ok(found);
            }
        }
        job.message.set(REPLY_TO, replies.to_string());
        job.message.set(CORRELATION_ID, id.clone());
        self.queues.send(queue, Batch { jobs: vec![job], idempotency_key }).await?;
        Ok(self.await_reply(&replies, &id, wait_limit, retention).await?)
    }

    /// The answer to what [`Self::request`] has asked under this correlation, and keeps.
    pub(crate) async fn fetch_reply(
        &self,
        queue: &Name,
        correlation_id: &str,
        wait_limit: WaitLimit,
    ) -> Result<Option<StoredMessage>, RequestError> {
        self.node.directory().queue(queue).map_err(MessageError::from)?;
        let replies = self.reply_queue().await?;
        Ok(self.await_reply(&replies, correlation_id, wait_limit, ReplyRetention::Keep).await?)
    }

    /// The answer of this correlation in a queue, or none while patience lasts.
    pub(crate) async fn await_reply(
        &self,
        queue: &Name,
        correlation_id: &str,
        wait_limit: WaitLimit,
        retention: ReplyRetention,
    ) -> Result<Option<StoredMessage>, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        let is_kept = retention == ReplyRetention::Keep;
        let ask = |wait_ms| {
            let correlation_id = correlation_id.to_owned();
            let answer = self.router.run(&queue, AwaitReply { correlation_id, is_kept, wait_ms });
            async { Ok(answer.await?.into_iter().collect()) }
        };
        let from = Destination::named(&queue.name);
        let mut span = trace::receive(from);
        let replies: Result<Vec<StoredMessage>, _> = span
            .instrument(long_poll::poll_remote(&self.node, &queue.route.gone, wait_limit, ask))
            .await;
        if let Ok(replies) = &replies {
            let envelopes = replies.iter().map(|reply| &reply.record.envelope);
            trace::received(&mut span, self.correlation, from, envelopes);
        }
        // A correlation ID may be the client's idempotency key.
        if let Some(span) = span.recorded().filter(|_| telemetry::trace::records_keys()) {
            span.set("messaging.message.conversation_id", correlation_id);
        }
        trace::finish(span, &replies);
        Ok(replies?.pop())
    }

    /// Answers the message of this delivery and settles it. `None`: it asks for no answer.
    pub(crate) async fn reply(
        &self,
        queue: &Name,
        id: AckId,
        message: crate::encoding::message::NewMessage,
        caller: &Caller,
    ) -> Result<Option<(SettleOutcome, ReplyAddress)>, Problem> {
        let handle = self.node.directory().queue(queue)?;
        let nothing = ReplyAddress { reply_to: None, correlation_id: None };
        if id.group != handle.route.id.0 || id.subscription != 0 {
            return Ok(Some((SettleOutcome::Unknown, nothing)));
        }
        let asked = match self.router.run(&handle, ReplyAddressQuery { id }).await? {
            (SettleOutcome::Ok, asked) => asked,
            (outcome, asked) => return Ok(Some((outcome, asked))),
        };
        let to = asked.reply_to.as_ref().and_then(|name| name.parse::<Name>().ok());
        let (Some(to), Some(correlation_id)) = (to, asked.correlation_id.clone()) else {
            return Ok(None);
        };
        // Whoever asked has chosen both, perhaps to reach what is not his.
        if to.as_str() != REPLY_QUEUE {
            crate::queues::access::may_use(caller, Role::Write, &to)?;
        } else if let Some(asked) = asked_queue(&correlation_id) {
            caller.may(Role::Consume, asked)?;
        }
        let job = NewJob {
            message,
            // Answered twice, it is stored once.
            dedup_id: Some(format!("reply:{correlation_id}")),
            correlation_id: Some(correlation_id),
            ttl_ms: Some(REPLY_SECONDS * 1_000),
            ..NewJob::default()
        };
        self.queues.send(&to, Batch { jobs: vec![job], ..Batch::default() }).await?;
        let outcomes = self.queues.settle_jobs(queue, &[Some(id)], SettleAction::Ack).await?;
        Ok(outcomes.first().map(|outcome| (*outcome, asked)))
    }

    /// The queue of answers, made if need be.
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

/// Why a request was not made.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// There is no queue for the answer.
    #[error(transparent)]
    Queue(#[from] AdminError),
    /// It did not reach its queue, or its answer cannot be read.
    #[error(transparent)]
    Message(#[from] MessageError),
}

/// The message of a correlation, by the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AwaitReply {
    correlation_id: String,
    is_kept: bool,
    wait_ms: u64,
}

impl Op for AwaitReply {
    const KIND: OpKind = OpKind::Answer;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    type On = QueueHandle;
    type Reply = Option<StoredMessage>;

    async fn run(self, at: OpContext<QueueHandle>) -> Result<Option<StoredMessage>, MessageError> {
        let until = at.node().clock.now() + Duration::from_millis(self.wait_ms);
        let found = find(&at, &self.correlation_id, until).await?;
        if let Some(found) = found.as_ref().filter(|_| !self.is_kept) {
            // Who asked has it, or asks in vain: nobody else can.
            let (why, items) = (Why::Acked, vec![(found.id.0, found.deliveries)]);
            let payload = at.node().payload(&QueueCommand::Settle { why, items });
            match propose_leading(&at.group, at.term()?, payload, OnFullDisk::Allow).await {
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

/// Looks at least once, and waits for it until then.
async fn find(
    at: &OpContext<QueueHandle>,
    correlation_id: &str,
    until: Instant,
) -> Result<Option<StoredMessage>, MessageError> {
    let hash = stable_hash(correlation_id.as_bytes());
    loop {
        let look = move |machine: &mut QueueMachine| {
            let found = machine.0.by_correlation(hash).and_then(|id| {
                let deliveries = machine.0.deliveries(id);
                machine.0.get(id).map(|stored| (id, deliveries, stored))
            });
            found.ok_or_else(|| machine.1.wait(hash))
        };
        match at.group.local(look).await? {
            // Nothing, if another text with this hash is in its place.
            Ok((id, deliveries, stored)) => {
                return read(at, id, deliveries, stored, correlation_id).await;
            }
            Err(told) => {
                let left = until.saturating_duration_since(at.node().clock.now());
                match chassis::long_poll::wait(told, left, None, &at.node().draining).await {
                    Some(Ok(())) => (),
                    Some(Err(_)) => return Err(LogError::NoLeader { hint: None }.into()),
                    None => return Ok(None),
                }
            }
        }
    }
}

async fn read(
    at: &OpContext<QueueHandle>,
    id: MessageId,
    deliveries: u32,
    stored: Stored,
    correlation_id: &str,
) -> Result<Option<StoredMessage>, MessageError> {
    let mut records = log::read_queued(&at.group, &[&stored], &at.node().entry_cache).await?;
    at.confirm().await?;
    let record = records.pop().ok_or(LogError::Unreadable { source: None })?;
    let is_it = attribute(&record.envelope.attributes, CORRELATION_ID) == Some(correlation_id);
    Ok(is_it.then_some(StoredMessage { id, deliveries, stored, record }))
}

fn attribute<'a>(attributes: &'a [(String, String)], name: &str) -> Option<&'a str> {
    attributes.iter().find(|(key, _)| key == name).map(|(_, value)| &**value)
}

/// What the message of a delivery asks, by the leader, if it is still its consumer's.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ReplyAddressQuery {
    id: AckId,
}

impl Op for ReplyAddressQuery {
    const KIND: OpKind = OpKind::Question;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = (SettleOutcome, ReplyAddress);

    async fn run(
        self,
        at: OpContext<QueueHandle>,
    ) -> Result<(SettleOutcome, ReplyAddress), MessageError> {
        let (id, now) = (self.id, at.node().now_ms());
        let look = move |machine: &mut QueueMachine| {
            machine.0.advance(now);
            let message = MessageId(id.message);
            let verdict = machine.0.verdict(message, id.delivery, id.epoch)?;
            Ok::<_, NotLeading>((verdict, machine.0.get(message)))
        };
        let (verdict, stored) = at.group.local(look).await??;
        let nothing = ReplyAddress { reply_to: None, correlation_id: None };
        let stored = match (verdict, stored) {
            (Verdict::Held, Some(stored)) => stored,
            (Verdict::Late, _) => return Ok((SettleOutcome::Late, nothing)),
            _ => return Ok((SettleOutcome::Unknown, nothing)),
        };
        let mut records = log::read_queued(&at.group, &[&stored], &at.node().entry_cache).await?;
        let record = records.pop().ok_or(LogError::Unreadable { source: None })?;
        let named = |name| attribute(&record.envelope.attributes, name).map(str::to_owned);
        let asked =
            ReplyAddress { reply_to: named(REPLY_TO), correlation_id: named(CORRELATION_ID) };
        Ok((SettleOutcome::Ok, asked))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correlation_names_the_queue_that_was_asked() {
        let of = |queue: &str, id| correlation(&queue.parse().unwrap(), &Caller::default(), id);
        assert_eq!(of("jobs", "k/2"), "/jobs//k/2");
        assert_eq!(asked_queue(&of("jobs", "/a/b")), Some("jobs"));
        assert_eq!(asked_queue("a/b"), None);
    }
}

//! Sends one batch and gives each of its messages a result.

use std::collections::{BTreeMap, BTreeSet};

use api::broker::{Appended, PublishLine, Sent, WouldPublish};
use api::headers;
use api::problem::Code;
use futures_util::{StreamExt as _, stream};
use resilience::retry::Repeat;
use telemetry::trace::{SpanHandle, WithContext as _};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::broker::{BrokerRequests, Payload, SendOptions};
use crate::http::{Detail, Reply, SpanPolicy};
use crate::outage::{is_outage, retry};
use crate::request::{Opaque, Request};
use crate::{Error, Outcome, idempotency_key};

/// Maximum number of concurrent requests for one batch. Each may need a connection of its own.
const MAX_CONCURRENT_PARTS: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Destination {
    Queue(String),
    Topic(String),
}

/// A message whose caller waits for the result.
#[derive(Debug)]
pub(super) struct Pending {
    /// The NDJSON line, without its newline.
    pub(super) line: Vec<u8>,
    pub(super) key: Option<String>,
    /// The `send` span, if the message is part of a trace.
    pub(super) span: Option<SpanHandle>,
    /// The end of the retries.
    pub(super) deadline: Instant,
    pub(super) reply: oneshot::Sender<Result<Receipt, Error>>,
    pub(super) _permit: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(super) enum Receipt {
    Id(String),
    Position { partition: u32, offset: u64 },
}

impl Destination {
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Queue(name) | Self::Topic(name) => name,
        }
    }

    /// Sends one request per partition. Only such a request is atomic, and only its response
    /// determines the offset of each message.
    pub(super) async fn send_by_partition(&self, requests: &BrokerRequests, batch: Vec<Pending>) {
        let partitions = self.partitions(requests, &batch).untraced().await;
        let mut parts: BTreeMap<_, Vec<Pending>> = BTreeMap::new();
        for message in batch {
            // Without a known partition, only messages with the same key can share a request.
            let partition = message.key.as_ref().and_then(|key| partitions.get(key).copied());
            let key = if partition.is_none() { message.key.clone() } else { None };
            parts.entry((partition, key)).or_default().push(message);
        }
        let mut sends = Vec::new();
        for part in parts.into_values() {
            sends.push(self.send(requests, part, None));
        }
        stream::iter(sends).buffer_unordered(MAX_CONCURRENT_PARTS).count().await;
    }

    /// Looks up the partitions of several keys with a dry run, which needs only the permission to
    /// publish. Returns nothing if that is unnecessary or fails.
    async fn partitions(
        &self,
        requests: &BrokerRequests,
        batch: &[Pending],
    ) -> BTreeMap<String, u32> {
        let keys: BTreeSet<String> =
            batch.iter().filter_map(|message| message.key.clone()).collect();
        if keys.len() < 2 {
            return BTreeMap::new();
        }
        let line = |key: &String| PublishLine {
            key: Some(key.clone()),
            data_base64: Some(String::new()),
            ..PublishLine::default()
        };
        let lines: Vec<_> = keys.iter().map(line).collect();
        let dry_run = requests.publish_batch(self.name(), &lines).flag("dry_run", true);
        let plan = dry_run.parse_as::<Vec<WouldPublish>>().fetch().await.unwrap_or_default();
        keys.into_iter().zip(plan.iter().map(|planned| planned.partition)).collect()
    }

    /// Sends messages of one partition. A rejected batch is halved, and its halves are sent in order.
    pub(super) async fn send(
        &self,
        requests: &BrokerRequests,
        batch: Vec<Pending>,
        own_key: Option<&str>,
    ) {
        let mut stack = vec![batch];
        while let Some(mut batch) = stack.pop() {
            let key = own_key.map_or_else(idempotency_key, str::to_owned);
            let result = self.post(requests, &batch, &key).await;
            match result.and_then(|reply| self.receipts(&reply, batch.len())) {
                Ok(receipts) => {
                    for (message, receipt) in batch.into_iter().zip(receipts) {
                        let _cancelled = message.reply.send(Ok(receipt));
                    }
                }
                Err(error) if batch.len() > 1 && may_concern_one_message(&error) => {
                    stack.push(batch.split_off(batch.len() / 2));
                    stack.push(batch);
                }
                Err(error) => {
                    for message in batch {
                        let _cancelled = message.reply.send(Err(duplicate(&error)));
                    }
                }
            }
        }
    }

    async fn post(
        &self,
        requests: &BrokerRequests,
        batch: &[Pending],
        key: &str,
    ) -> Result<Reply, Error> {
        let body = batch.iter().map(|message| &message.line[..]).collect::<Vec<_>>().join(&b'\n');
        let payload = Payload::bytes(body).content_type(headers::NDJSON).idempotency_key(key);
        let request: Request<Opaque> = match self {
            Self::Queue(name) => requests.send(name, payload, &SendOptions::default()).parse_as(),
            Self::Topic(name) => requests.publish(name, None, payload).parse_as(),
        };
        // The loop below retries instead of the HTTP client, which would also retry `queue-full`.
        let request = request.map(|call| call.repeat(Repeat::Unsafe));
        let deadline =
            batch.iter().map(|message| message.deadline).max().unwrap_or_else(Instant::now);
        let limit = deadline.saturating_duration_since(Instant::now());
        let mut next_policy = match requests.detail() {
            Detail::Full => SpanPolicy::EveryAttempt,
            Detail::Compact => SpanPolicy::RetriesOnly,
        };
        let send = retry(limit, || {
            let policy = std::mem::replace(&mut next_policy, SpanPolicy::EveryAttempt);
            policy.apply(request.clone().send())
        });
        // The request joins one caller's trace, unless a message without a context would inherit it.
        let spans: Option<Vec<_>> = batch.iter().map(|message| message.span.as_ref()).collect();
        // A sampled context is preferred, because only its trace is recorded.
        let span =
            spans.and_then(|spans| spans.into_iter().min_by_key(|span| !span.context().sampled));
        let response = match span {
            Some(span) => span.instrument(send).await,
            None => send.await,
        };
        Ok(response?.reply().clone())
    }

    fn receipts(&self, reply: &Reply, count: usize) -> Result<Vec<Receipt>, Error> {
        let receipts: Vec<_> = match self {
            Self::Queue(_) => reply.json::<Sent>()?.ids.into_iter().map(Receipt::Id).collect(),
            Self::Topic(_) => match reply.json::<Vec<Appended>>()?[..] {
                [Appended { partition, first, last, .. }] => (first..=last)
                    .take(count)
                    .map(|offset| Receipt::Position { partition, offset })
                    .collect(),
                _ => Vec::new(),
            },
        };
        if receipts.len() == count {
            return Ok(receipts);
        }
        let detail = format!(
            "the response does not identify the message in {}; partitions may have been added",
            self.name()
        );
        Err(Error::local(Code::Indeterminate, Outcome::Unknown, detail))
    }
}

/// Returns true if nothing was stored and a part of the batch might be accepted.
fn may_concern_one_message(error: &Error) -> bool {
    let is_about_content =
        error.status.is_some_and(|status| !matches!(status.as_u16(), 401 | 403 | 404));
    is_about_content && error.outcome == Outcome::NotDone && !is_outage(error)
}

/// Copies an error for one of several callers, without its source and raw response.
fn duplicate(error: &Error) -> Error {
    let mut copy = Error::local(Code::Internal, error.outcome, &*error.detail);
    copy.status = error.status;
    copy.code.clone_from(&error.code);
    copy.trace_id.clone_from(&error.trace_id);
    copy.retry_after = error.retry_after;
    copy.extensions.clone_from(&error.extensions);
    copy
}

//! The `Idempotency-Key` of a publish or send, which each queue and partition stores with its result.
//!
//! A digest of the whole request tells a retry from a reuse of the key. It covers the messages as the
//! client has sent them, so a change of the destination's settings does not affect it. Until every broker
//! supports such digests, a group compares only the keys and bodies of its own messages.
//!
//! **Invariant:** logs and snapshots contain the digests, so their derivation must not change.

use bytes::Bytes;
use messaging::catalog::TopicGrowth;
use messaging::dedup;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use crate::encoding::message::{NewJob, NewMessage};
use crate::features::Feature;
use crate::node::Node;

/// The attributes in which tracing libraries propagate their context, which differs between attempts.
const TRACE_ATTRIBUTES: [&str; 9] = [
    "traceparent",
    "tracestate",
    "baggage",
    "b3",
    "uber-trace-id",
    "sentry-trace",
    "x-amzn-trace-id",
    "AWSTraceHeader",
    "_datadog",
];
const TRACE_PREFIXES: [&str; 2] = ["x-b3-", "x-datadog-"];
/// The prefixes under which the attributes of CloudEvents and of SQS are stored.
const PROTOCOL_PREFIXES: [&str; 3] = ["ce-", "sqs..", "sqs."];

/// An idempotency key with the digest of its request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PublishKey {
    pub(crate) key: String,
    pub(super) digest: u64,
}

impl PublishKey {
    /// Returns the key of a publish to a topic.
    pub fn of_messages(key: String, messages: &[NewMessage]) -> Self {
        let mut hasher = RequestHasher::default();
        for message in messages {
            hasher.message(message);
        }
        Self { key, digest: hasher.0.digest() }
    }

    /// Returns the key as the partitions of a topic store it, for a publish that is split over `partitions`.
    pub(crate) fn in_topic(self, growth: &TopicGrowth, partitions: u32) -> Self {
        Self { key: growth.stored_key(self.key, partitions), digest: self.digest }
    }

    /// Returns the key of a send to a queue or an exchange.
    pub fn of_jobs(key: String, jobs: &[NewJob]) -> Self {
        let mut hasher = RequestHasher::default();
        for NewJob { message, priority, delay_ms, ttl_ms, dedup_id, correlation_id } in jobs {
            hasher.message(message);
            hasher.field([*priority]);
            hasher.optional(delay_ms.map(u64::to_le_bytes));
            hasher.optional(ttl_ms.map(u64::to_le_bytes));
            hasher.optional(dedup_id.as_ref());
            hasher.optional(correlation_id.as_ref());
        }
        Self { key, digest: hasher.0.digest() }
    }
}

/// Returns true if every broker supports [`Feature::RequestDigests`].
pub(crate) fn compares_whole_requests(node: &Node) -> bool {
    node.directory().supports(Feature::RequestDigests)
}

/// Builds the log entry of a publish or send. `encode` encodes it with the stored form of `key`.
pub(crate) fn keyed_payload(
    node: &Node,
    key: Option<&PublishKey>,
    encode: impl FnOnce(Option<String>) -> Bytes,
) -> Bytes {
    let Some(PublishKey { key, digest }) = key else { return encode(None) };
    if compares_whole_requests(node) {
        node.retaining_keys(dedup::payload_with_digest(key, *digest, |stored| encode(Some(stored))))
    } else {
        encode(Some(key.clone()))
    }
}

/// Returns the digest of one message, without its trace context.
pub(crate) fn message_digest(message: &NewMessage) -> u64 {
    let mut hasher = RequestHasher::default();
    hasher.message(message);
    hasher.0.digest()
}

/// Hashes each field with its length, so that no two requests have the same input.
#[derive(Default)]
struct RequestHasher(Xxh3Default);

impl RequestHasher {
    fn message(&mut self, NewMessage { key, content_type, attributes, body }: &NewMessage) {
        self.optional(key.as_ref());
        self.field(content_type);
        // Clients and proxies can reorder headers.
        let mut sorted: Vec<_> =
            attributes.iter().filter(|(name, _)| !is_trace_context(name)).collect();
        sorted.sort_unstable();
        self.length(sorted.len());
        for (name, value) in sorted {
            self.field(name);
            self.field(value);
        }
        self.field(body);
    }

    fn optional(&mut self, value: Option<impl AsRef<[u8]>>) {
        self.length(usize::from(value.is_some()));
        if let Some(value) = value {
            self.field(value);
        }
    }

    fn field(&mut self, value: impl AsRef<[u8]>) {
        self.length(value.as_ref().len());
        self.0.update(value.as_ref());
    }

    fn length(&mut self, len: usize) {
        self.0.update(&(len as u64).to_le_bytes());
    }
}

fn is_trace_context(name: &str) -> bool {
    let name =
        PROTOCOL_PREFIXES.iter().find_map(|prefix| name.strip_prefix(prefix)).unwrap_or(name);
    let has_prefix = |prefix: &&str| {
        name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    };
    TRACE_ATTRIBUTES.iter().any(|known| name.eq_ignore_ascii_case(known))
        || TRACE_PREFIXES.iter().any(has_prefix)
}

//! Decides whether a request to a Quartet service may be resent after it may have been executed.
//!
//! HTTP calls `PUT` and `DELETE` idempotent, but a second execution undoes any write that another
//! client has made since the first. A write is therefore resent only if its operation deduplicates by
//! `Idempotency-Key`, or if a second execution is harmless. The gateway and this crate's clients share
//! the rule.
//!
//! The lists are static, because the first request to a service needs them, and they hold for every
//! release since 0.4.0. A route means the same in each service that has it.
//!
//! **Invariant:** a write that is not listed is never resent. That covers the settings of resources,
//! live messages, and the writes of the etcd and Consul APIs.

use std::time::Duration;

use api::headers::IDEMPOTENCY_KEY;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use percent_encoding::percent_decode_str;
use resilience::rate::{Quota, RateLimit};
use resilience::{Clock as _, SystemClock, system_random};

/// The operations that return their first result for a known `Idempotency-Key`.
const DEDUPLICATED: &[(&str, &str)] = &[
    ("PUT", "/v1/kv/{*key}"),
    ("DELETE", "/v1/kv/{*key}"),
    ("POST", "/v1/cluster/members"),
    ("POST", "/v1/cluster/transfer"),
    // The coordinator.
    ("POST", "/v1/txn"),
    ("POST", "/v1/compact"),
    ("POST", "/v1/leases"),
    ("DELETE", "/v1/leases/{id}"),
    ("POST", "/v1/locks/{name}"),
    ("DELETE", "/v1/locks/{name}"),
    ("POST", "/v1/elections/{name}/campaign"),
    ("POST", "/v1/elections/{name}/resign"),
    ("PUT", "/v1/services/{service}/{instance}"),
    ("DELETE", "/v1/services/{service}/{instance}"),
    ("POST", "/v1/cluster/members/{id}/promote"),
    // The replica.
    ("POST", "/v1/batch"),
    ("POST", "/v1/import"),
    ("POST", "/v1/increment/{*key}"),
    ("POST", "/v1/ttl/{*key}"),
    ("DELETE", "/v1/ttl/{*key}"),
    ("POST", "/v1/replication/members"),
    ("DELETE", "/v1/replication/members/{name}"),
    // The broker.
    ("POST", "/v1/topics/{topic}/messages"),
    ("POST", "/v1/topics/{topic}/purge"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/seek"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/rotate-secret"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/test"),
    ("POST", "/v1/queues/{queue}/messages"),
    ("POST", "/v1/queues/{queue}/requests"),
    ("POST", "/v1/queues/{queue}/purge"),
    ("POST", "/v1/queues/{queue}/redrive"),
    ("POST", "/v1/queues/{queue}/redrives"),
    ("POST", "/v1/exchanges/{exchange}/messages"),
    ("POST", "/v1/consumer-groups/{group}/reset"),
    ("POST", "/v1/transactions/{id}/abort"),
    ("POST", "/v1/cluster/recover"),
    ("POST", "/streams/{*path}"),
    // The gateway passes the key on to the method.
    ("POST", "/v1/rpc"),
];

/// The operations that only read, renew a deadline, or concern a single delivery.
const HARMLESS: &[(&str, &str)] = &[
    ("PUT", "/v1/leases/{id}/keepalive"),
    ("PUT", "/v1/services/{service}/{instance}/heartbeat"),
    ("POST", "/v1/batch/get"),
    ("POST", "/v1/plan"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/pull"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/receive"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/ack"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/nack"),
    ("POST", "/v1/topics/{topic}/subscriptions/{name}/extend"),
    ("POST", "/v1/queues/{queue}/pull"),
    ("POST", "/v1/queues/{queue}/receive"),
    ("POST", "/v1/queues/{queue}/ack"),
    ("POST", "/v1/queues/{queue}/nack"),
    ("POST", "/v1/queues/{queue}/reject"),
    ("POST", "/v1/queues/{queue}/extend"),
    ("POST", "/v1/queues/{queue}/replies"),
    ("POST", "/v3/kv/range"),
    ("POST", "/v3/lease/keepalive"),
];

/// The routes of the SQS-compatible API, whose action is in the header `x-amz-target`.
const SQS_ROUTES: [&str; 2] = ["/", "/000000000000/{queue}"];
const DEDUPLICATED_SQS_ACTIONS: [&str; 4] = [
    "AmazonSQS.SendMessage",
    "AmazonSQS.SendMessageBatch",
    "AmazonSQS.PurgeQueue",
    "AmazonSQS.StartMessageMoveTask",
];

/// A service stores each key for its whole window. This quota limits the keys of one generator to 40,000
/// in the coordinator (5 minutes) and 370,000 in the replica (1 hour), so that they do not use up the
/// capacity for the keys that applications choose.
const KEY_QUOTA: Quota = Quota { permits: 100, per: Duration::from_secs(1), burst: 10_000 };
/// The random bytes of a generated key, which has 16 characters.
const KEY_BYTES: usize = 12;

/// The condition for resending a request whose outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resend {
    /// The request is safe to resend as it is.
    Always,
    /// The request is safe to resend if the sender adds the same key to every attempt.
    WithNewKey,
    Never,
}

impl Resend {
    /// Classifies a request. `path` and `query` are percent-encoded, as the service receives them.
    #[must_use]
    pub fn of(method: &Method, path: &str, query: Option<&str>, headers: &HeaderMap) -> Self {
        let is_operation = |(name, route): &(&str, &str)| method == *name && matches(route, path);
        if method.is_safe() {
            return Self::Always;
        }
        if !DEDUPLICATED.iter().any(is_operation) && !is_deduplicated_sqs(method, path, headers) {
            return if HARMLESS.iter().any(is_operation) { Self::Always } else { Self::Never };
        }
        match headers.get(IDEMPOTENCY_KEY) {
            Some(key) if key.is_empty() => Self::Never,
            Some(_) => Self::Always,
            // The replica rejects a key for the deletion of a prefix.
            None if method == Method::DELETE && query.is_some_and(has_prefix) => Self::Never,
            None => Self::WithNewKey,
        }
    }
}

fn is_deduplicated_sqs(method: &Method, path: &str, headers: &HeaderMap) -> bool {
    let Some(action) = headers.get("x-amz-target") else { return false };
    method == Method::POST
        && DEDUPLICATED_SQS_ACTIONS.iter().any(|name| action == name)
        && SQS_ROUTES.iter().any(|route| matches(route, path))
}

fn has_prefix(query: &str) -> bool {
    let mut names = query.split('&').filter_map(|pair| pair.split('=').next());
    names.any(|name| percent_decode_str(name).eq(*b"prefix"))
}

/// Returns true if `path` matches `route`. Like the services, it ignores a trailing slash.
#[must_use]
pub fn matches(route: &str, path: &str) -> bool {
    let mut segments = path.trim_end_matches('/').split('/');
    for expected in route.trim_end_matches('/').split('/') {
        let Some(segment) = segments.next() else { return false };
        if expected.starts_with("{*") {
            return true;
        }
        let fits =
            if expected.starts_with('{') { !segment.is_empty() } else { segment == expected };
        if !fits {
            return false;
        }
    }
    segments.next().is_none()
}

/// Returns true for the statuses with which a native API declines a request for the time being, without
/// executing it. A key can be the only cause, because it needs capacity and a current state.
#[must_use]
pub fn is_rejection(status: StatusCode) -> bool {
    matches!(status.as_u16(), 429 | 503 | 507)
}

/// Generates the keys of the writes to one service that have none.
#[derive(Debug)]
pub struct KeyGenerator(RateLimit);

impl Default for KeyGenerator {
    fn default() -> Self {
        Self(RateLimit::new(KEY_QUOTA, SystemClock.now()))
    }
}

impl KeyGenerator {
    /// Returns a random key, or `None` above 100 keys per second. The write must then not be resent.
    pub fn generate(&self) -> Option<HeaderValue> {
        self.0.try_take(1, SystemClock.now()).ok()?;
        let random = [system_random().to_le_bytes(), system_random().to_le_bytes()];
        let key = URL_SAFE_NO_PAD.encode(&random.as_flattened()[..KEY_BYTES]);
        HeaderValue::from_bytes(key.as_bytes()).ok()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::Resend::{Always, Never, WithNewKey};
    use super::*;

    fn classify(request: &str, headers: &[(&'static str, &'static str)]) -> Resend {
        let (method, target) = request.split_once(' ').unwrap();
        let uri: http::Uri = target.parse().unwrap();
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.insert(*name, HeaderValue::from_static(value));
        }
        Resend::of(&method.parse().unwrap(), uri.path(), uri.query(), &map)
    }

    #[test]
    fn write_is_resent_only_if_deduplicated_or_harmless() {
        for (request, without_key, with_key) in [
            ("GET /v1/queues/jobs", Always, Always),
            ("PUT /v1/kv/a/b?lease=7", WithNewKey, Always),
            ("DELETE /v1/kv/prefix", WithNewKey, Always),
            ("DELETE /v1/kv/a?ack=all&%70refix=true", Never, Always),
            ("DELETE /v1/kv?prefix=a", Never, Never),
            ("PUT /v1/leases/7/keepalive", Always, Always),
            ("POST /v1/queues/jobs/messages/", WithNewKey, Always),
            ("PUT /v1/queues/jobs", Never, Never),
            ("DELETE /v1/topics/orders", Never, Never),
            ("POST /v1/cluster/members/b1/drain", Never, Never),
            ("POST /v1/live/publish/prices", Never, Never),
            ("PUT /streams/a", Never, Never),
            ("POST /v3/kv/put", Never, Never),
            ("POST /etcdserverpb.KV/Txn", Never, Never),
            ("PUT /v1/agent/service/register", Never, Never),
        ] {
            assert_eq!(classify(request, &[]), without_key, "{request}");
            assert_eq!(classify(request, &[(IDEMPOTENCY_KEY, "k")]), with_key, "{request}");
        }
        assert_eq!(classify("POST /v1/queues/jobs/messages", &[(IDEMPOTENCY_KEY, "")]), Never);
    }

    #[test]
    fn sqs_request_is_classified_by_its_action() {
        for (request, action, expected) in [
            ("POST /", "AmazonSQS.SendMessage", Always),
            ("POST /000000000000/jobs", "AmazonSQS.SendMessageBatch", Always),
            ("POST /", "AmazonSQS.DeleteQueue", Never),
            ("POST /v1/live/publish/a", "AmazonSQS.SendMessage", Never),
        ] {
            let headers = [(IDEMPOTENCY_KEY, "k"), ("x-amz-target", action)];
            assert_eq!(classify(request, &headers), expected, "{request} {action}");
        }
    }

    #[test]
    fn generator_makes_distinct_short_keys_until_its_quota_is_used() {
        let quota = Quota { permits: 1, per: Duration::from_secs(3_600), burst: 50 };
        let generator = KeyGenerator(RateLimit::new(quota, SystemClock.now()));
        let keys: BTreeSet<_> = (0..60).filter_map(|_| generator.generate()).collect();
        assert_eq!(keys.len(), 50);
        assert!(keys.iter().all(|key| key.len() == 16));
    }
}

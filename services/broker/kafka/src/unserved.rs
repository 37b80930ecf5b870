//! Reports the requests that the broker cannot serve.
//!
//! The protocol has no response for an unknown API or a malformed request, so the client sees only a
//! closed connection. The broker's log is then the only place that names the cause.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use kafka::protocol::apis::add_partitions_to_txn::AddPartitionsToTxnResponse;
use kafka::protocol::apis::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use kafka::protocol::{ApiKey, Request, RequestHeader, Response, ResponseCode, api_name};
use kafka::{DecodeError, ErrorCode};
use mutex::Mutex;
use telemetry::metrics::{Counter, Family, Registry};
use tokio::time::Instant;

use crate::names::shortened;
use crate::versions::SERVED;

/// A client retries many times a second, so each kind of request has one warning in this interval.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of warnings in one interval.
const MAX_WARNINGS: usize = 100;
/// Stands for the name of an API that Kafka does not have, or that the request does not name.
const UNKNOWN_API: &str = "unknown";

/// The reason for which a request is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    UnsupportedApi,
    UnsupportedVersion,
    Malformed,
    TooLarge,
    Unauthenticated,
}

impl Reason {
    pub(crate) fn of(error: DecodeError) -> Self {
        let DecodeError::Unsupported { key, .. } = error else { return Self::Malformed };
        match ApiKey::from_number(key).and_then(|api| SERVED.versions(api)) {
            Some(_) => Self::UnsupportedVersion,
            None => Self::UnsupportedApi,
        }
    }

    const fn label(self) -> &'static str {
        match self {
            Self::UnsupportedApi => "unsupported_api",
            Self::UnsupportedVersion => "unsupported_version",
            Self::Malformed => "malformed",
            Self::TooLarge => "too_large",
            Self::Unauthenticated => "unauthenticated",
        }
    }
}

/// The client that has sent a request.
pub(crate) struct Sender<'a> {
    /// The `client.id` of an earlier request.
    pub(crate) id: Option<&'a str>,
    pub(crate) software: Option<&'a str>,
    pub(crate) address: SocketAddr,
    /// The name of its token.
    pub(crate) principal: Option<&'a str>,
}

/// Requests of the same kind share one warning.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RequestKind {
    reason: Reason,
    key: Option<i16>,
    version: Option<i16>,
    client_id: String,
}

/// The rate limit of the warnings.
#[derive(Debug)]
struct Warnings {
    interval_start: Instant,
    logged: BTreeSet<RequestKind>,
    /// The requests without a warning since the previous one.
    suppressed: u64,
}

impl Warnings {
    fn new(now: Instant) -> Self {
        Self { interval_start: now, logged: BTreeSet::new(), suppressed: 0 }
    }

    /// Returns `None` if a request gets no warning, and otherwise the number of suppressed ones.
    fn claim(&mut self, kind: RequestKind, now: Instant) -> Option<u64> {
        if now >= self.interval_start + WARNING_INTERVAL {
            self.interval_start = now;
            self.logged.clear();
        }
        if self.logged.len() < MAX_WARNINGS && self.logged.insert(kind) {
            return Some(std::mem::take(&mut self.suppressed));
        }
        self.suppressed += 1;
        None
    }
}

/// Counts and logs the unserved requests of all listeners.
pub(crate) struct UnservedRequests {
    count: Family<Counter>,
    warnings: Mutex<Warnings>,
}

impl UnservedRequests {
    pub(crate) fn register(metrics: &Registry) -> Self {
        let count = metrics.counters(
            "kafka_server_unserved_requests",
            "Kafka requests of an unsupported API or version, and malformed, oversized or unauthenticated ones",
            &["api", "reason"],
        );
        Self { count, warnings: Mutex::new(Warnings::new(Instant::now())) }
    }

    /// `header` is `None` if the request has no valid one.
    pub(crate) fn report(
        &self,
        sender: &Sender<'_>,
        header: Option<&RequestHeader>,
        reason: Reason,
        cause: &str,
    ) {
        let key = header.map(|header| header.request_api_key);
        let version = header.map(|header| header.request_api_version);
        let api = key.and_then(api_name).unwrap_or(UNKNOWN_API);
        self.count.with(&[api, reason.label()]).inc();

        let client_id = header.and_then(|header| header.client_id.as_deref());
        let client_id = shortened(client_id.or(sender.id).unwrap_or_default());
        let kind = RequestKind { reason, key, version, client_id: client_id.to_owned() };
        let mut warnings = self.warnings.lock();
        let Some(suppressed) = warnings.claim(kind, Instant::now()) else { return };
        drop(warnings);

        let served = key.and_then(ApiKey::from_number).and_then(|api| SERVED.versions(api));
        let served_versions = served.map(|range| format!("{}-{}", range.start(), range.end()));
        let software = sender.software.map(|text| text.escape_debug().to_string());
        tracing::warn!(
            api,
            api_key = key,
            api_version = version,
            served_versions,
            reason = reason.label(),
            cause,
            client_id = %client_id.escape_debug(),
            software,
            peer = %sender.address,
            principal = sender.principal,
            suppressed,
            "cannot serve a Kafka request"
        );
    }
}

/// Returns the response to a request whose version the codec knows, but the broker does not serve.
pub(crate) fn unsupported_version(request: Request) -> Option<Response> {
    let code = ErrorCode::UnsupportedVersion.into();
    Some(match request {
        Request::AddPartitionsToTxn(_) => {
            AddPartitionsToTxnResponse::default().error_code(code).into()
        }
        Request::TxnOffsetCommit(request) => fail_offsets(request, code).into(),
        _ => return None,
    })
}

fn fail_offsets(request: TxnOffsetCommitRequest, code: ResponseCode) -> TxnOffsetCommitResponse {
    let mut response = TxnOffsetCommitResponse::default();
    for topic in request.topics {
        let partitions = topic.partitions.iter().map(|partition| {
            TxnOffsetCommitResponsePartition::default()
                .partition_index(partition.partition_index)
                .error_code(code)
        });
        let failed = TxnOffsetCommitResponseTopic::default()
            .partitions(partitions.collect())
            .name(topic.name)
            .topic_id(topic.topic_id);
        response.topics.push(failed);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(client: usize) -> RequestKind {
        let client_id = client.to_string();
        RequestKind { reason: Reason::Malformed, key: Some(3), version: Some(9), client_id }
    }

    #[test]
    fn each_kind_of_request_has_one_warning_per_interval_up_to_limit() {
        let start = Instant::now();
        let mut warnings = Warnings::new(start);
        assert_eq!(warnings.claim(kind(0), start), Some(0));
        assert_eq!(warnings.claim(kind(0), start), None);
        assert_eq!(warnings.claim(kind(1), start), Some(1));
        for client in 2..MAX_WARNINGS {
            assert_eq!(warnings.claim(kind(client), start), Some(0));
        }
        assert_eq!(warnings.claim(kind(MAX_WARNINGS), start), None);
        assert_eq!(warnings.claim(kind(0), start + WARNING_INTERVAL), Some(1));
    }
}

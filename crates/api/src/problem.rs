//! Error responses: RFC 9457 problem details with a stable code.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// Defines [`Code`] from one table, so that a code cannot be added without a status and a title.
macro_rules! codes {
    ($($(#[doc = $doc:literal])* $variant:ident = $status:literal $name:literal $title:literal;)+) => {
        /// Machine-readable error code. Clients match on this, never on the text.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code {
            $($(#[doc = $doc])* $variant,)+
        }

        impl Code {
            /// All codes, in the order of their definition.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// Returns the HTTP status of this code.
            #[must_use]
            pub const fn status(self) -> u16 {
                match self {
                    $(Self::$variant => $status,)+
                }
            }

            /// Returns the kebab-case name that is sent in `code`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// Returns the `title`, which is the same for every occurrence.
            #[must_use]
            pub const fn title(self) -> &'static str {
                match self {
                    $(Self::$variant => $title,)+
                }
            }

            /// Returns the `type`, a stable URN.
            #[must_use]
            pub const fn urn(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!("urn:quartet:problem:", $name),)+
                }
            }

            /// Returns the code with this name, or `None` if the name is unknown.
            #[must_use]
            pub fn parse(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)+
                    _ => None,
                }
            }
        }
    };
}

codes! {
    /// A parameter, header or field is missing, has the wrong type or is out of range. Correct the
    /// request before retrying.
    InvalidRequest = 400 "invalid-request" "Invalid request";
    /// The keys of a batch belong to different hash slots, which may be in different groups.
    /// Nothing was written. Split the batch or give the keys a common hash tag.
    CrossSlot = 400 "cross-slot" "Keys are in different hash slots";
    /// The body is not well-formed UTF-8 JSON, or a field is unknown, missing or of the wrong type.
    /// Correct the body before retrying.
    InvalidJson = 400 "invalid-json" "Invalid JSON body";
    /// The credentials are missing, unknown or expired. Retry with valid credentials.
    Unauthenticated = 401 "unauthenticated" "Authentication required";
    /// The credentials are valid but do not permit this operation. A retry fails until the
    /// permission is granted.
    Forbidden = 403 "forbidden" "Permission denied";
    /// The path or resource does not exist. Check the URL before retrying.
    NotFound = 404 "not-found" "Not found";
    /// The key does not exist. A retry is safe and fails until the key is written.
    KeyNotFound = 404 "key-not-found" "Key not found";
    /// The lease does not exist, has expired or was revoked. Grant a new lease instead of retrying.
    LeaseNotFound = 404 "lease-not-found" "Lease not found";
    /// No such service or instance is registered. A retry is safe and fails until it registers.
    ServiceNotFound = 404 "service-not-found" "Service not found";
    /// The topic does not exist. Create it, then retry.
    TopicNotFound = 404 "topic-not-found" "Topic not found";
    /// The cluster has no member with this id or name. Check the member list before retrying.
    MemberNotFound = 404 "member-not-found" "Member not found";
    /// The lease neither holds nor waits for this lock or election. Acquire the lock or campaign
    /// again instead of retrying.
    LockNotFound = 404 "lock-not-found" "Lock not found";
    /// The subscription does not exist. Create it, then retry.
    SubscriptionNotFound = 404 "subscription-not-found" "Subscription not found";
    /// The queue does not exist. Create it, then retry.
    QueueNotFound = 404 "queue-not-found" "Queue not found";
    /// The topic has no partition with this number. Correct the number before retrying.
    PartitionNotFound = 404 "partition-not-found" "Partition not found";
    /// The RPC method is not registered. Register it, then retry.
    MethodNotFound = 404 "method-not-found" "RPC method not found";
    /// No asynchronous call has this id, or its result has expired. Check the id before retrying.
    CallNotFound = 404 "call-not-found" "Call not found";
    /// No gateway route has this name or matches the request. Create the route, then retry.
    RouteNotFound = 404 "route-not-found" "Route not found";
    /// The path does not support this HTTP method. Retry with a method from the `Allow` header.
    MethodNotAllowed = 405 "method-not-allowed" "Method not allowed";
    /// The server cannot produce any format listed in `Accept`. Retry with another `Accept` header.
    NotAcceptable = 406 "not-acceptable" "Not acceptable";
    /// The client did not send its headers or body in time. The request was not applied, so a retry
    /// is safe.
    RequestTimeout = 408 "request-timeout" "Request timeout";
    /// The request conflicts with the current state, as `detail` explains. Nothing was changed.
    /// Resolve the conflict, then retry.
    Conflict = 409 "conflict" "Conflict with the current state";
    /// A resource with this name or id already exists. Nothing was changed. Use the existing
    /// resource or another name.
    AlreadyExists = 409 "already-exists" "Already exists";
    /// A lock or leadership did not become free within the wait time. The client has left the wait
    /// queue, so a retry is safe.
    Held = 409 "held" "Held by another client";
    /// The session token refers to writes that were discarded in a failover. A retry with this
    /// token fails; start a new session and read the data again.
    HistoryLost = 409 "history-lost" "Session history lost";
    /// A newer epoch of this idempotent producer has published; the field `epoch` has it. Nothing
    /// was written. Stop this producer instance instead of retrying.
    ProducerFenced = 409 "producer-fenced" "Producer fenced";
    /// The idempotent producer skipped a sequence number. Nothing was written. Resend starting at
    /// the sequence in the field `expected`.
    ProducerGap = 409 "producer-gap" "Producer sequence gap";
    /// A newer primary exists, so this node rejected the request. It is safe to retry against the
    /// current primary.
    Fenced = 409 "fenced" "Fenced by a newer primary";
    /// The requested revision or log position has been compacted. A retry fails; read the current
    /// state and resume from there.
    Compacted = 410 "compacted" "Compacted";
    /// A condition such as `If-Match` does not hold. Nothing was changed. Read the current state,
    /// then retry with an updated condition.
    PreconditionFailed = 412 "precondition-failed" "Precondition failed";
    /// The body, message or batch exceeds a size limit. Split or shrink it before retrying.
    TooLarge = 413 "too-large" "Request too large";
    /// The request line exceeds 64 KiB. Shorten the URL before retrying.
    UriTooLong = 414 "uri-too-long" "URI too long";
    /// The operation does not accept this `Content-Type`. Retry with a supported type.
    UnsupportedMediaType = 415 "unsupported-media-type" "Unsupported media type";
    /// The offset or revision does not exist yet. A retry is safe and succeeds once the position
    /// has been written.
    RangeNotSatisfiable = 416 "range-not-satisfiable" "Position out of range";
    /// A browser used a host name that is not in `browser.hosts`, or the name is not in the
    /// coordinator's `access.hosts`. Retry with an allowed host name.
    Misdirected = 421 "misdirected" "Host not allowed";
    /// The idempotency key was already used for a different request. Nothing was changed. Retry
    /// with a new key.
    IdempotencyMismatch = 422 "idempotency-mismatch" "Idempotency key reused";
    /// The queue is at its capacity. Nothing was stored or dropped. It is safe to retry after
    /// `Retry-After`.
    QueueFull = 429 "queue-full" "Queue full";
    /// The client exceeded a rate or per-IP limit. The request was not executed. It is safe to
    /// retry after `Retry-After`.
    RateLimited = 429 "rate-limited" "Rate limit exceeded";
    /// A quota or configured maximum is reached. Nothing was changed. A retry is safe and succeeds
    /// once resources are freed.
    LimitReached = 429 "limit-reached" "Limit reached";
    /// The request line and headers exceed 64 KiB or 100 fields. Reduce them before retrying.
    HeadTooLarge = 431 "head-too-large" "Request headers too large";
    /// The client closed the connection before the response; this code appears in logs. The outcome
    /// is unknown, so retry a write only if it is idempotent.
    Cancelled = 499 "cancelled" "Request cancelled";
    /// An unexpected server error; the server's log has the cause under `trace_id`. The outcome is
    /// unknown, so retry a write only if it is idempotent.
    Internal = 500 "internal" "Internal server error";
    /// An upstream sent an invalid response or closed the connection. The outcome is unknown, so
    /// retry a write only if it is idempotent.
    BadGateway = 502 "bad-gateway" "Bad gateway";
    /// No connection to an endpoint could be established. The request was not sent, so a retry is
    /// safe.
    Unreachable = 502 "unreachable" "Upstream unreachable";
    /// The node is at a concurrency limit. The request was not executed. It is safe to retry with
    /// backoff.
    Overloaded = 503 "overloaded" "Server overloaded";
    /// The node lags further behind than the read allows. It is safe to retry, later or on another
    /// node.
    TooStale = 503 "too-stale" "Replica too stale";
    /// No leader or primary is known, for example during an election. The request was not executed,
    /// so a retry is safe.
    NoLeader = 503 "no-leader" "No leader";
    /// The key's hash slot is migrating to another group. The request was not executed, so a retry
    /// is safe.
    SlotMoving = 503 "slot-moving" "Hash slot is migrating";
    /// The node is starting, shutting down or cannot reach a dependency. The request was not
    /// executed, so a retry is safe.
    Unavailable = 503 "unavailable" "Service unavailable";
    /// The gateway knows no healthy endpoint of the service. The request was not sent, so a retry
    /// is safe.
    NoEndpoint = 503 "no-endpoint" "No healthy endpoint";
    /// The endpoint's circuit breaker is open. The request was not sent. It is safe to retry after
    /// `Retry-After`.
    BreakerOpen = 503 "breaker-open" "Circuit breaker open";
    /// The deadline expired before the request had any effect. It is safe to retry with a longer
    /// deadline.
    DeadlineExceeded = 504 "deadline-exceeded" "Deadline exceeded";
    /// An upstream did not respond in time. The outcome is unknown, so retry a write only if it is
    /// idempotent.
    UpstreamTimeout = 504 "upstream-timeout" "Upstream timeout";
    /// The write may or may not have been applied. Retry with the same `Idempotency-Key`, or read
    /// the current state first.
    Indeterminate = 504 "indeterminate" "Outcome unknown";
    /// The disk is full and nothing was written. Reads, acknowledgements and deletes still work. A
    /// retry is safe and succeeds once space is freed.
    DiskFull = 507 "disk-full" "Disk full";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl Serialize for Code {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Code {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = Cow::<str>::deserialize(deserializer)?;
        Self::parse(&name)
            .ok_or_else(|| serde::de::Error::custom(format!("unknown problem code `{name}`")))
    }
}

/// Error response of the native APIs: RFC 9457 problem details, sent as `application/problem+json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ProblemDetails {
    /// Stable URN of the problem type: `urn:quartet:problem:<code>`.
    #[serde(rename = "type", default = "blank")]
    pub kind: String,
    /// Short summary, the same for every occurrence of this problem type.
    #[serde(default)]
    pub title: String,
    /// HTTP status code of the response.
    #[serde(default)]
    pub status: u16,
    /// Explanation of this occurrence and how to fix it. The wording may change between versions.
    #[serde(default)]
    pub detail: String,
    /// Stable, machine-readable error code, such as `queue-full`. Newer servers may add codes.
    #[serde(default)]
    pub code: String,
    /// Trace id of the failed request, for searching logs and traces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace_id: Option<String>,
    /// Additional fields that are specific to the code, such as `oldest_revision` for `compacted`.
    #[serde(flatten)]
    pub extensions: BTreeMap<String, Value>,
}

/// Returns the default `type` of RFC 9457.
fn blank() -> String {
    "about:blank".to_owned()
}

impl ProblemDetails {
    /// Creates problem details with the type, title and status of `code`.
    pub fn new(code: Code, detail: impl Into<String>) -> Self {
        Self {
            kind: code.urn().to_owned(),
            title: code.title().to_owned(),
            status: code.status(),
            detail: detail.into(),
            code: code.as_str().to_owned(),
            trace_id: None,
            extensions: BTreeMap::new(),
        }
    }

    /// Returns the code, or `None` if this version does not know it.
    #[must_use]
    pub fn known_code(&self) -> Option<Code> {
        Code::parse(&self.code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique_kebab_case_and_have_error_status() {
        let mut names: Vec<_> = Code::ALL.iter().map(|code| code.as_str()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Code::ALL.len());
        for code in Code::ALL {
            assert_eq!(Code::parse(code.as_str()), Some(*code));
            assert!((400..600).contains(&code.status()), "{code}");
            let kebab = |c: u8| c.is_ascii_lowercase() || c == b'-';
            assert!(code.as_str().bytes().all(kebab), "{code}");
        }
    }

    #[test]
    fn problem_details_round_trip_with_extensions() {
        let mut details = ProblemDetails::new(Code::Compacted, "start at revision 7");
        details.extensions.insert("oldest_revision".into(), 7.into());
        let text = serde_json::to_string(&details).unwrap();
        assert!(text.contains(r#""type":"urn:quartet:problem:compacted""#), "{text}");
        assert_eq!(serde_json::from_str::<ProblemDetails>(&text).unwrap(), details);
    }

    #[test]
    fn problem_details_with_unknown_code_are_parsed() {
        let details: ProblemDetails =
            serde_json::from_str(r#"{"status":418,"code":"teapot","detail":"short"}"#).unwrap();
        assert_eq!((details.status, details.known_code()), (418, None));
        assert_eq!(details.kind, "about:blank");
    }
}

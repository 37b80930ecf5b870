//! etcd's errors, and a JSON form of them that clients of every etcd version can parse.

use std::borrow::Cow;
use std::fmt::Display;

use http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::error::{CommandError, Failure};
use crate::store::{Denied, GrantError, LeaseNotFound, RevisionError, TxnError, TxnInvalid};

/// A gRPC status code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GrpcCode {
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
    /// A gRPC message that cannot be decoded. It is sent as `Internal`, as etcd does, but is counted
    /// as a client error.
    InvalidMessage,
}

impl GrpcCode {
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::InvalidMessage => Self::Internal as u8,
            code => code as u8,
        }
    }

    pub(crate) fn http_status(self) -> StatusCode {
        StatusCode::from_u16(self.status()).expect("every code has a valid status")
    }

    pub(crate) const fn status(self) -> u16 {
        match self {
            // etcd maps `Unknown` to 500, although it reports client errors with it. We use 400,
            // because clients treat a 5xx as a sign of a failed node.
            Self::Unknown
            | Self::InvalidArgument
            | Self::InvalidMessage
            | Self::FailedPrecondition
            | Self::OutOfRange => 400,
            Self::Unauthenticated => 401,
            Self::PermissionDenied => 403,
            Self::NotFound | Self::Unimplemented => 404,
            Self::Canceled => 408,
            Self::ResourceExhausted => 429,
            Self::Internal | Self::DataLoss => 500,
            Self::Unavailable => 503,
            Self::DeadlineExceeded => 504,
        }
    }

    const fn http_text(self) -> &'static str {
        match self.status() {
            400 => "Bad Request",
            401 => "Unauthorized",
            403 => "Forbidden",
            404 => "Not Found",
            408 => "Request Timeout",
            429 => "Too Many Requests",
            503 => "Service Unavailable",
            504 => "Gateway Timeout",
            _ => "Internal Server Error",
        }
    }
}

/// The error of a call. Clients match on the message text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EtcdError {
    pub(crate) code: GrpcCode,
    pub(crate) message: Cow<'static, str>,
}

impl EtcdError {
    pub(crate) const fn new(code: GrpcCode, message: &'static str) -> Self {
        Self { code, message: Cow::Borrowed(message) }
    }

    pub(crate) fn malformed(error: impl Display) -> Self {
        Self::with_text(GrpcCode::InvalidArgument, error)
    }

    /// Describes why the first document in `json` is not a `T`, naming the invalid field.
    #[cold]
    pub(crate) fn invalid_json<T: DeserializeOwned>(
        json: &[u8],
        error: &serde_json::Error,
    ) -> Self {
        match chassis::extract::decode_json::<T>(json) {
            Err(problem) => Self::malformed(&problem.details().detail),
            Ok(_) => Self::malformed(error),
        }
    }

    pub(crate) fn with_text(code: GrpcCode, text: impl Display) -> Self {
        // A parse error can quote long input.
        let message: String = text.to_string().chars().take(300).collect();
        Self { code, message: Cow::Owned(message) }
    }

    /// Logs an unexpected error and hides its details from the client.
    pub(crate) fn internal(error: &(dyn std::error::Error + 'static)) -> Self {
        tracing::error!(error, "request failed");
        Self::new(GrpcCode::Internal, "etcdserver: internal error")
    }

    /// Returns the error with the code `Unknown`, as etcd reports failures of locks, elections and
    /// the first message of a stream. `Unavailable` is kept, so that the client retries.
    pub(crate) fn as_unknown(&self) -> Self {
        let code = if self.code == GrpcCode::Unavailable { self.code } else { GrpcCode::Unknown };
        Self { code, message: self.message.clone() }
    }

    /// Returns the body of a failed unary call.
    pub(crate) fn unary(&self) -> Vec<u8> {
        // Formatted manually to keep etcd's field order, which client test suites compare.
        let message = json!(self.message);
        format!(r#"{{"error":{message},"code":{},"message":{message}}}"#, self.code.number()).into()
    }

    /// Returns the last message of a failed stream, with the fields of both etcd 3.5 and 3.6.
    pub(crate) fn streamed(&self) -> Vec<u8> {
        let code = self.code.number();
        let status = self.code.status();
        let text = self.code.http_text();
        let message = json!(self.message);
        format!(
            "{{\"error\":{{\"grpc_code\":{code},\"code\":{code},\"http_code\":{status},\
             \"http_status\":\"{text}\",\"message\":{message}}}}}\n"
        )
        .into()
    }
}

macro_rules! errors {
    ($($(#[$meta:meta])* $name:ident = $code:ident $text:literal;)+) => {
        $(
            $(#[$meta])*
            pub(crate) const $name: EtcdError = EtcdError::new(GrpcCode::$code, $text);
        )+
    };
}

errors! {
    EMPTY_KEY = InvalidArgument "etcdserver: key is not provided";
    KEY_NOT_FOUND = InvalidArgument "etcdserver: key not found";
    VALUE_PROVIDED = InvalidArgument "etcdserver: value is provided";
    LEASE_PROVIDED = InvalidArgument "etcdserver: lease is provided";
    TOO_MANY_OPS = InvalidArgument "etcdserver: too many operations in txn request";
    DUPLICATE_KEY = InvalidArgument "etcdserver: duplicate key given in txn request";
    TOO_LARGE = InvalidArgument "etcdserver: request is too large";
    INVALID_SORT = InvalidArgument "etcdserver: invalid sort option";
    BAD_MEMBER_URLS = InvalidArgument "etcdserver: given member URLs are invalid";
    MEMBER_NOT_FOUND = NotFound "etcdserver: member not found";
    LEASE_NOT_FOUND = NotFound "etcdserver: requested lease not found";
    NO_SPACE = ResourceExhausted "etcdserver: mvcc: database space exceeded";
    TOO_MANY_REQUESTS = ResourceExhausted "etcdserver: too many requests";
    LEASE_EXISTS = FailedPrecondition "etcdserver: lease already exists";
    AUTH_NOT_ENABLED = FailedPrecondition "etcdserver: authentication is not enabled";
    COMPACTED = OutOfRange "etcdserver: mvcc: required revision has been compacted";
    USER_EMPTY = InvalidArgument "etcdserver: user name is empty";
    ROLE_EMPTY = InvalidArgument "etcdserver: role name is empty";
    AUTH_FAILED = InvalidArgument "etcdserver: authentication failed, invalid user ID or password";
    INVALID_AUTH_MGMT = InvalidArgument "etcdserver: invalid auth management";
    PERMISSION_NOT_GIVEN = InvalidArgument "etcdserver: permission not given";
    OLD_AUTH_REVISION = InvalidArgument "etcdserver: revision of auth store is old";
    PERMISSION_DENIED = PermissionDenied "etcdserver: permission denied";
    ROOT_USER_MISSING = FailedPrecondition "etcdserver: root user does not exist";
    ROOT_ROLE_MISSING = FailedPrecondition "etcdserver: root user does not have root role";
    USER_EXISTS = FailedPrecondition "etcdserver: user name already exists";
    USER_NOT_FOUND = FailedPrecondition "etcdserver: user name not found";
    ROLE_EXISTS = FailedPrecondition "etcdserver: role name already exists";
    ROLE_NOT_FOUND = FailedPrecondition "etcdserver: role name not found";
    ROLE_NOT_GRANTED = FailedPrecondition "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED = FailedPrecondition "etcdserver: permission is not granted to the role";
    CORRUPT = DataLoss "etcdserver: corrupt cluster";
    MEMBER_EXISTS = FailedPrecondition "etcdserver: member ID already exist";
    PEER_URL_EXISTS = FailedPrecondition "etcdserver: Peer URLs already exists";
    MEMBER_NOT_STARTED =
        FailedPrecondition "etcdserver: re-configuration failed due to not enough started members";
    MEMBER_NOT_LEARNER = FailedPrecondition "etcdserver: can only promote a learner member";
    LEARNER_NOT_READY =
        FailedPrecondition "etcdserver: can only promote a learner member which is in sync with leader";
    TOO_MANY_LEARNERS = FailedPrecondition "etcdserver: too many learner members in cluster";
    BAD_TRANSFEREE = FailedPrecondition "etcdserver: bad leader transferee";
    NO_DOWNGRADE = FailedPrecondition "etcdserver: no inflight downgrade job";
    NOT_CAPABLE = FailedPrecondition "etcdserver: not capable";
    BAD_VERSION = InvalidArgument "etcdserver: wrong downgrade target version format";
    WRONG_TARGET = InvalidArgument "etcdserver: invalid downgrade target version";
    FUTURE_REVISION = OutOfRange "etcdserver: mvcc: required revision is a future revision";
    TTL_TOO_LARGE = OutOfRange "etcdserver: too large lease TTL";
    NO_LEADER = Unavailable "etcdserver: no leader";
    UNHEALTHY = Unavailable "etcdserver: unhealthy cluster";
    STOPPED = Unavailable "etcdserver: server stopped";
    TIMED_OUT = Unavailable "etcdserver: request timed out";
    CANCELED = Canceled "etcdserver: request canceled";
    /// This one has no `etcdserver:` prefix, because clients match the bare text.
    DEADLINE_EXCEEDED = DeadlineExceeded "context deadline exceeded";
    INVALID_AUTH_TOKEN = Unauthenticated "etcdserver: invalid auth token";
}

impl From<Failure> for EtcdError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Overloaded => TOO_MANY_REQUESTS,
            Failure::TooLarge { .. } => TOO_LARGE,
            Failure::DiskFull => NO_SPACE,
            Failure::NoLeader => NO_LEADER,
            Failure::Stopped => STOPPED,
            Failure::Outdated { .. } => Self::with_text(GrpcCode::FailedPrecondition, failure),
            Failure::Indeterminate => TIMED_OUT,
            Failure::NotRepeated(repeat) => {
                unreachable!("the etcd-compatible API has no idempotency keys: {repeat}")
            }
            Failure::Denied(denied) => denied.into(),
        }
    }
}

impl<E: std::error::Error + Into<Self>> From<CommandError<E>> for EtcdError {
    fn from(error: CommandError<E>) -> Self {
        match error {
            CommandError::Refused(rejection) => rejection.into(),
            CommandError::Failed(failure) => failure.into(),
        }
    }
}

impl From<TxnError> for EtcdError {
    fn from(error: TxnError) -> Self {
        match error {
            TxnError::LeaseNotFound(error) => error.into(),
            TxnError::NothingToKeep => KEY_NOT_FOUND,
            TxnError::Revision(error) => error.into(),
            TxnError::NoSpace(_) => NO_SPACE,
        }
    }
}

impl From<Denied> for EtcdError {
    fn from(denied: Denied) -> Self {
        match denied {
            Denied::NoToken | Denied::NoTokenOfFile => USER_EMPTY,
            Denied::InvalidToken | Denied::NotInFile => INVALID_AUTH_TOKEN,
            Denied::Forbidden => PERMISSION_DENIED,
            Denied::Corrupt => CORRUPT,
        }
    }
}

impl From<TxnInvalid> for EtcdError {
    fn from(error: TxnInvalid) -> Self {
        match error {
            TxnInvalid::EmptyKey => EMPTY_KEY,
            TxnInvalid::TooManyOps { .. } => TOO_MANY_OPS,
            TxnInvalid::DuplicateKey => DUPLICATE_KEY,
        }
    }
}

impl From<RevisionError> for EtcdError {
    fn from(error: RevisionError) -> Self {
        match error {
            RevisionError::Compacted { .. } => COMPACTED,
            RevisionError::Future { .. } => FUTURE_REVISION,
        }
    }
}

impl From<LeaseNotFound> for EtcdError {
    fn from(LeaseNotFound(_): LeaseNotFound) -> Self {
        LEASE_NOT_FOUND
    }
}

impl From<GrantError> for EtcdError {
    fn from(error: GrantError) -> Self {
        match error {
            GrantError::Exists(_) => LEASE_EXISTS,
            GrantError::TtlTooLarge => TTL_TOO_LARGE,
            GrantError::NoSpace(_) => NO_SPACE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_bodies_have_fields_of_all_etcd_versions() {
        let body = String::from_utf8(LEASE_NOT_FOUND.unary()).unwrap();
        assert_eq!(
            body,
            r#"{"error":"etcdserver: requested lease not found","code":5,"message":"etcdserver: requested lease not found"}"#
        );
        let stream: serde_json::Value = serde_json::from_slice(&STOPPED.streamed()).unwrap();
        assert_eq!(stream["error"]["grpc_code"], 14);
        assert_eq!(stream["error"]["code"], 14);
        assert_eq!(stream["error"]["http_code"], 503);
    }
}

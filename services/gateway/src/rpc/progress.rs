//! Classifies the outcome of a call for the worker, which retries asynchronous calls.

use api::headers::IDEMPOTENCY_KEY;
use api::problem::Code;
use chassis::problem::Problem;
use client::resend::{Resend, is_rejection};
use http::{Method, StatusCode};

use crate::gateway::{Gateway, OutboundRequest};
use crate::routing::table::SERVICES;

/// The stage that a call has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// The method has produced its result, which may be an error.
    Finished,
    /// The gateway has not sent the call, and a retry would fail in the same way.
    Invalid,
    /// The method has not run, and may run later.
    NotExecuted,
    /// The method may have run.
    Unknown(Repeatability),
}

/// The effect of executing a method a second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeatability {
    /// It has none, at any time.
    Idempotent,
    /// A Quartet service recognizes the call's key, for at least 5 minutes.
    Deduplicated,
    /// An application gets the call's key, and is expected to recognize it.
    AtLeastOnce,
    /// It would apply the write twice.
    Never,
}

impl Repeatability {
    /// Classifies the request of a method. `declared` is the method's setting `idempotent`.
    pub(super) fn of(
        gateway: &Gateway,
        outbound: &OutboundRequest,
        declared: Option<bool>,
    ) -> Self {
        let head = &outbound.head;
        if SERVICES.contains(&&*outbound.upstream) && !head.method.is_safe() {
            let resend = Resend::of(&head.method, head.uri.path(), head.uri.query(), &head.headers);
            let is_deduplicated =
                resend == Resend::Always && head.headers.contains_key(IDEMPOTENCY_KEY);
            return if is_deduplicated { Self::Deduplicated } else { Self::Never };
        }
        let upstream = gateway.upstreams().get(&outbound.upstream);
        let is_quartet =
            upstream.is_some_and(|upstream| upstream.leads_to_quartet(head.uri.path()));
        match declared {
            Some(false) => Self::Never,
            _ if head.method.is_safe() => Self::Idempotent,
            _ if is_quartet => Self::Never,
            Some(true) => Self::Idempotent,
            None if matches!(head.method, Method::PUT | Method::DELETE) => Self::Idempotent,
            None => Self::AtLeastOnce,
        }
    }

    /// Returns the repeatability after a timeout or a truncated response. The method has then probably
    /// run, which satisfies "at least once".
    pub(super) fn after_probable_execution(self) -> Self {
        if self == Self::AtLeastOnce { Self::Never } else { self }
    }
}

impl Progress {
    /// Classifies a response of the method's service.
    pub(super) fn of_response(status: StatusCode, repeatability: Repeatability) -> Self {
        match status {
            StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Self::Unknown(repeatability),
            StatusCode::REQUEST_TIMEOUT => Self::NotExecuted,
            _ if is_rejection(status) => Self::NotExecuted,
            _ => Self::Finished,
        }
    }

    /// Classifies the gateway's own error for a call that has no complete response.
    pub(super) fn of_problem(problem: &Problem, repeatability: Repeatability) -> Self {
        // A response that is too large would be too large again.
        let is_too_large = problem.details().extensions.contains_key("max_bytes");
        match problem.code() {
            Code::Indeterminate | Code::UpstreamTimeout => Self::Unknown(repeatability),
            Code::BadGateway if is_too_large => Self::Finished,
            Code::BadGateway => Self::Unknown(repeatability.after_probable_execution()),
            Code::Unreachable | Code::DeadlineExceeded => Self::NotExecuted,
            code if code.status() == StatusCode::SERVICE_UNAVAILABLE.as_u16() => Self::NotExecuted,
            _ => Self::Invalid,
        }
    }
}

//! Errors in Consul's form: a status and one line of plain text.
//!
//! A client's mistake is a 4xx, as in current versions of Consul, unless clients depend on a 500.

use std::fmt::Display;

use api::problem::{Code, ProblemDetails};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use chassis::problem::Problem;

use crate::error::{CommandError, Failure, ToProblem as _};
use crate::store::Denied;
use crate::store::consul::ConsulError;

/// The member of a problem that holds Consul's status, where that differs from the code's.
const STATUS: &str = "consul_status";
/// Texts quote the client's input, which can be as long as the request.
const MAX_TEXT_CHARS: usize = 1000;

/// The parts of Consul's API that are left out, by the start of their paths below `/v1/`.
const NOT_IMPLEMENTED: [&str; 19] = [
    "agent/",
    "catalog/connect/",
    "catalog/gateway-services/",
    "config",
    "connect/",
    "coordinate/",
    "discovery-chain/",
    "event/",
    "exported-services",
    "health/connect/",
    "health/ingress/",
    "imported-services",
    "internal/",
    "namespace",
    "operator/",
    "partition",
    "peering",
    "query",
    "snapshot",
];

pub(super) fn render(details: &ProblemDetails) -> Response {
    let own_status =
        details.extensions.get(STATUS).and_then(|status| u16::try_from(status.as_u64()?).ok());
    // Consul responds with 403 to a request without valid credentials.
    let default_status = if details.status == 401 { 403 } else { details.status };
    let status = own_status.unwrap_or(default_status);
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    // Clients print the text, so it must not carry terminal escapes.
    let printable = |c: char| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c };
    // Terraform and OpenTofu split a state into several keys when they find "too large".
    let is_unmarked = status == StatusCode::PAYLOAD_TOO_LARGE
        && !["too large", "Transaction contains"]
            .iter()
            .any(|marker| details.detail.contains(marker));
    let start = if is_unmarked { "Request too large: " } else { "" };
    let text: String =
        start.chars().chain(details.detail.chars()).take(MAX_TEXT_CHARS).map(printable).collect();
    (status, text).into_response()
}

pub(super) fn bad_request(text: impl Display) -> Problem {
    Problem::new(Code::InvalidRequest, text)
}

/// Returns an error that clients recognize by the status 500 and the start of its text.
pub(super) fn as_500(code: Code, text: impl Display) -> Problem {
    Problem::new(code, text).with(STATUS, 500)
}

pub(super) fn not_implemented(feature: impl Display) -> Problem {
    let text = format!("{feature} is not implemented by Quartet's Consul-compatible API");
    Problem::new(Code::NotFound, text).with(STATUS, 501)
}

pub(super) fn failed(failure: Failure) -> Problem {
    match failure {
        Failure::Denied(Denied::InvalidToken | Denied::NotInFile) => {
            Problem::new(Code::Unauthenticated, "ACL not found")
        }
        Failure::Denied(Denied::NoToken | Denied::NoTokenOfFile | Denied::Forbidden) => {
            Problem::new(Code::Forbidden, "Permission denied")
        }
        // Consul's clients retry a 500.
        Failure::NoLeader => as_500(Code::NoLeader, "No cluster leader"),
        Failure::Indeterminate => as_500(
            Code::Indeterminate,
            "the change may or may not have been applied; read the current state",
        ),
        Failure::Stopped | Failure::Outdated { .. } => Problem::from(failure).with(STATUS, 500),
        failure => failure.into(),
    }
}

pub(super) fn rejected(error: CommandError<ConsulError>) -> Problem {
    let error = match error {
        CommandError::Refused(error) => error,
        CommandError::Failed(failure) => return failed(failure),
    };
    let code = match &error {
        ConsulError::Denied(denied) => return failed(Failure::Denied(*denied)),
        ConsulError::NoSpace(error) => return error.problem(),
        ConsulError::RolledBack(_) | ConsulError::CheckOfOtherHost(_) => Code::Conflict,
        ConsulError::UnknownSession(_)
        | ConsulError::UnknownService(_)
        | ConsulError::UnknownCheck(_) => Code::NotFound,
        ConsulError::UnknownNode
        | ConsulError::MissingSessionCheck(_)
        | ConsulError::CriticalSessionCheck(_)
        | ConsulError::NoTtl(_)
        | ConsulError::NativeInstance(_)
        | ConsulError::TooManyChecks(_) => Code::InvalidRequest,
        ConsulError::TooManyResults(_) => Code::TooLarge,
    };
    Problem::new(code, error)
}

/// Distinguishes the endpoints that Consul has from mistyped paths.
pub(super) async fn no_route(request: Request) -> Problem {
    let path = request.uri().path();
    let endpoint = path.strip_prefix("/v1/").unwrap_or_default();
    if endpoint.starts_with("acl/") {
        let text = "ACL support disabled: Quartet does not implement ACL management; create tokens \
            with `quartet token new`";
        return Problem::new(Code::NotFound, text).with(STATUS, 401);
    }
    if path.starts_with("/ui") || NOT_IMPLEMENTED.iter().any(|start| endpoint.starts_with(start)) {
        return not_implemented(path);
    }
    let text = format!(
        "Invalid URL path: {path} is not an endpoint of Consul's HTTP API, which this port serves"
    );
    Problem::new(Code::NotFound, text)
}

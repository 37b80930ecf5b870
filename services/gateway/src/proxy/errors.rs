//! Local replies: maps routing and upstream errors to problem documents.

use std::error::Error;

use api::problem::Code;
use chassis::problem::Problem;
use http::Response;
use http::request::Parts;
use telemetry::trace::redact_path;

use crate::call::{AttemptError, CallError};
use crate::gateway::Gateway;
use crate::message::body::BoxBody;
use crate::message::grpc;
use crate::message::target::TargetError;
use crate::routing::table::route_of_upstream;
use crate::upstream::pool::CheckoutError;

/// An upstream response, or the problem for a local reply.
pub(crate) type ProxyResult = Result<Response<BoxBody>, Problem>;

pub(crate) fn invalid_target(error: TargetError) -> Problem {
    Problem::from_error(Code::InvalidRequest, &error)
}

pub(crate) fn route_not_found(gateway: &Gateway, path: &str) -> Problem {
    let path: String = path.chars().take(200).collect();
    if gateway.shared.table.load().is_loading {
        // The detail of a 5xx is also the span's status message.
        return not_loaded(&format!("a route for {}", redact_path(&path)));
    }
    let detail = format!(
        "no route matches {path}; use /coordinator/…, /broker/… or /replica/…, or add a \
         route with PUT /v1/routes/{{name}}"
    );
    Problem::new(Code::RouteNotFound, detail)
}

fn not_loaded(subject: &str) -> Problem {
    let detail = format!(
        "cannot look up {subject}: the gateway has not yet loaded its state from the coordinator; \
         retry shortly, or see GET /v1/routes for the cause"
    );
    Problem::new(Code::Unavailable, detail)
}

pub(crate) fn reject_loop(gateway: &Gateway, head: &Parts) -> Result<(), Problem> {
    if !gateway.shared.pseudonym.is_in(&head.headers) {
        return Ok(());
    }
    let detail = "routing loop detected: a route or an endpoint points to this gateway; change its \
                  target";
    Err(Problem::new(Code::BadGateway, detail))
}

/// A TLS or HTTP handshake failed. The message does not suggest a retry, which would fail again.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot connect to `{service}` ({}); nothing was sent, see GET /v1/upstreams for details",
    .source.public_cause()
)]
struct HandshakeFailed {
    service: String,
    source: AttemptError,
}

pub(crate) fn call_problem(gateway: &Gateway, error: CallError) -> Problem {
    let code = match error {
        CallError::Client(error) => {
            let cause = error.source().unwrap_or(&error);
            return chassis::extract::unreadable(cause);
        }
        CallError::NoEndpoint { ref service } => return no_endpoint(gateway, service, &error),
        CallError::AllEjected { retry_after, .. } => {
            return Problem::from_error(Code::BreakerOpen, &error).retry_after(retry_after);
        }
        CallError::Unreachable { service, source } => return unreachable(service, source),
        CallError::NotExposed { .. } => Code::Forbidden,
        CallError::Draining { .. } => Code::Unavailable,
        CallError::DeadlineExceeded { .. } => Code::DeadlineExceeded,
        CallError::InvalidResponse { .. } => Code::BadGateway,
        CallError::Full { .. } | CallError::Busy { .. } => Code::Overloaded,
        CallError::Timeout { .. } => Code::UpstreamTimeout,
        CallError::Indeterminate { .. } => Code::Indeterminate,
    };
    let problem = Problem::from_error(code, &error);
    match grpc::reset_reason(&error) {
        Some(reason) => problem.with(grpc::RESET_CODE, u32::from(reason)),
        None => problem,
    }
}

fn no_endpoint(gateway: &Gateway, service: &str, error: &CallError) -> Problem {
    if gateway.shared.table.load().is_loading {
        return not_loaded(&format!("an endpoint of `{service}`"));
    }
    let Some(route) = route_of_upstream(service) else {
        return Problem::from_error(Code::NoEndpoint, error);
    };
    let detail = format!(
        "the `dns` name of route `{route}` does not resolve to any address; check the name and the \
         DNS records"
    );
    Problem::new(Code::NoEndpoint, detail)
}

fn unreachable(service: String, source: AttemptError) -> Problem {
    match &source {
        AttemptError::Checkout {
            source: CheckoutError::Tls(_) | CheckoutError::Handshake(_),
            ..
        } => Problem::from_error(Code::Unreachable, &HandshakeFailed { service, source }),
        _ => Problem::from_error(Code::Unreachable, &CallError::Unreachable { service, source }),
    }
}

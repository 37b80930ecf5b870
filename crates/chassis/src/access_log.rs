//! The interface between the middleware and a service's access log.
//!
//! The middleware rejects requests before a handler runs and replaces responses after it, so only the
//! middleware knows which status the client received. A service installs its log with
//! [`FastPath::access_log`](crate::FastPath::access_log).

use std::fmt;
use std::net::IpAddr;

use api::problem::Code;
use http::Extensions;
use http::request::Parts;
use telemetry::trace::TraceId;

/// Receives every request on the public listener, except the service's own probes and `/metrics`.
pub trait AccessLog: fmt::Debug + Send + Sync {
    /// Starts the entry of a request. It may add extensions through which handlers fill in the entry.
    fn start(&self, request: &mut Parts) -> Box<dyn Entry>;

    /// Starts the entry of a request that the listener rejected without parsing it.
    fn start_unparsed(&self, peer: Option<IpAddr>) -> Box<dyn Entry>;
}

/// The access log entry of one request.
pub trait Entry: Send {
    /// Receives the extensions of the final response, before its body is sent.
    fn read_response(&mut self, extensions: &mut Extensions);

    /// Called exactly once, when the response has ended or the connection has closed.
    fn finish(&self, outcome: &Outcome);
}

/// The result of a request, as its client saw it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Outcome {
    /// The status of the response, or 499 if the connection closed before it.
    pub status: u16,
    /// The problem that this node generated, or the reason why the response is incomplete. A handler
    /// that sends an error in another format reports it with a [`Code`] in the response's extensions.
    pub code: Option<Code>,
    /// Bytes of the response body that were passed to the connection.
    pub bytes: u64,
    /// The ID of the request's trace.
    pub trace_id: TraceId,
    /// The `grpc-status` in the headers or trailers of the response.
    pub grpc_status: Option<u8>,
}

impl Outcome {
    pub(crate) fn problem(code: Code, bytes: u64, trace_id: TraceId) -> Self {
        Self { status: code.status(), code: Some(code), bytes, trace_id, grpc_status: None }
    }
}

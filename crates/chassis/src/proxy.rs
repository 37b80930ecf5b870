//! What a reverse proxy needs from the server for the requests of users' applications.
//!
//! Such requests arrive through [`FastPath::applications`](crate::FastPath::applications). The rules
//! for Quartet's own APIs do not apply to them, and their body limits depend on the route, so the proxy
//! sets those itself with [`limit_body`].

use std::io;
use std::time::Duration;

use axum::response::IntoResponse as _;
use bytes::Bytes;
use http::Response;
use http::request::Parts;
use http_body::Body as _;
use rustix::net::sockopt;
use tokio::net::TcpStream;

pub use crate::drain_period::DrainPeriod;
use crate::extract::{MaxBody, too_large};
use crate::layers::BodyLimit;
use crate::problem::Problem;
use crate::request_info::is_body_received;

/// The body of the requests and responses of a [`FastPath`](crate::FastPath).
pub type Body = axum::body::Body;

/// Converts an upstream's response, or the problem that takes its place, for the server.
#[must_use]
pub fn respond<B>(result: Result<Response<B>, Problem>) -> Response<Body>
where
    B: http_body::Body<Data = Bytes, Error: Into<axum::BoxError>> + Send + 'static,
{
    result.into_response()
}

/// A response extension: the client may stop reading for this long, even if that exceeds
/// `limits.idle_timeout_seconds`. The longer timeout stays in effect for the connection.
#[derive(Clone, Copy, Debug)]
pub struct ReadTimeout(pub(crate) Duration);

impl ReadTimeout {
    /// Creates the extension.
    #[must_use]
    pub const fn new(timeout: Duration) -> Self {
        Self(timeout)
    }
}

/// Observes a body that [`limit_body`] has wrapped.
#[derive(Debug)]
pub struct LimitedUpload(BodyLimit);

impl LimitedUpload {
    /// Returns true if the client closed the connection before it had sent the whole body.
    #[must_use]
    pub fn is_disconnected(&self) -> bool {
        self.0.is_disconnected()
    }
}

/// Makes `body` fail once it exceeds `max_bytes`, or yields no data for `idle_timeout`. Returns `None`
/// if it is complete and within the limit.
///
/// # Errors
///
/// 413 if the declared length exceeds `max_bytes`.
pub fn limit_body(
    head: &Parts,
    body: &mut Body,
    max_bytes: u64,
    idle_timeout: Duration,
) -> Result<Option<LimitedUpload>, Problem> {
    if body.is_end_stream() {
        return Ok(None);
    }
    if body.size_hint().lower() > max_bytes {
        return Err(too_large(MaxBody(max_bytes)));
    }
    if is_body_received(&head.extensions) {
        return Ok(None);
    }
    let limit = BodyLimit::new(MaxBody(max_bytes), idle_timeout);
    *body = limit.wrap(std::mem::take(body));
    Ok(Some(LimitedUpload(limit)))
}

/// Detects a vanished peer within a minute, while the connection has no unacknowledged data. Unlike
/// HTTP/2 pings and `TCP_USER_TIMEOUT`, it never closes the connection of a peer that is merely slow.
///
/// # Errors
///
/// Fails if the system rejects a socket option.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, Duration::from_secs(30))?;
    sockopt::set_tcp_keepintvl(stream, Duration::from_secs(10))?;
    Ok(sockopt::set_tcp_keepcnt(stream, 3)?)
}

//! The connection properties and the matched route of a request, read from its extensions.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::MatchedPath;

use crate::connection_table::Listing;

/// A request extension with the properties of the request's connection.
#[derive(Clone, Debug)]
pub(crate) struct RequestInfo {
    pub(crate) address: SocketAddr,
    /// The listener has already received the whole body.
    pub(crate) is_body_received: bool,
    pub(crate) is_secure: bool,
    /// The HTTP/2 connection has so many open streams that even small responses are charged.
    pub(crate) has_many_streams: bool,
    /// The route pattern of a fast-path request, which has no `MatchedPath`.
    pub(crate) route: Option<&'static str>,
    /// The connection's entry in the node's list.
    pub(crate) listing: Listing,
}

/// Request extension: the common name of the connection's verified client certificate.
#[derive(Clone, Debug)]
pub(crate) struct CommonName(pub(crate) Arc<str>);

/// Returns the remote address of a request's connection.
#[must_use]
pub fn peer_address(extensions: &http::Extensions) -> Option<SocketAddr> {
    extensions.get::<RequestInfo>().map(|info| info.address)
}

/// Returns true if a request arrived over TLS, or on a listener whose public scheme is `https`.
#[must_use]
pub fn is_secure(extensions: &http::Extensions) -> bool {
    extensions.get::<RequestInfo>().is_some_and(|info| info.is_secure)
}

/// Returns true if the listener received the whole request body together with the headers.
#[must_use]
pub fn is_body_received(extensions: &http::Extensions) -> bool {
    extensions.get::<RequestInfo>().is_some_and(|info| info.is_body_received)
}

pub(crate) fn is_fast_path(extensions: &http::Extensions) -> bool {
    extensions.get::<RequestInfo>().is_some_and(|info| info.route.is_some())
}

pub(crate) fn has_many_streams(extensions: &http::Extensions) -> bool {
    extensions.get::<RequestInfo>().is_some_and(|info| info.has_many_streams)
}

/// Returns the route pattern that a request matched, such as `/v1/kv/{*key}`.
#[must_use]
pub fn route(extensions: &http::Extensions) -> Option<&str> {
    match extensions.get::<RequestInfo>().and_then(|info| info.route) {
        Some(route) => Some(route),
        None => extensions.get::<MatchedPath>().map(MatchedPath::as_str),
    }
}

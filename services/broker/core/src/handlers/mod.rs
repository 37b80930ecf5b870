//! The routes of the peer listener, and the parts of handlers that all HTTP APIs share.

mod command;
pub mod params;
pub(crate) mod peers;
pub mod resource;
pub mod retry_key;

use http::{Extensions, HeaderMap, Uri};

use crate::broker::Broker;

/// Returns the URL under which the client reached this broker, including the path prefix of a proxy.
pub fn base_url(
    broker: &Broker,
    uri: &Uri,
    headers: &HeaderMap,
    extensions: &Extensions,
) -> String {
    chassis::forwarded::base_url(uri, headers, extensions)
        .unwrap_or_else(|| broker.client_url.clone())
}

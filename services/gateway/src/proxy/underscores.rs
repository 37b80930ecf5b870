//! Rejects request headers that imitate a managed header by using underscores.
//!
//! CGI, WSGI and similar servers map `x-user` and `x_user` to the same variable. A client could use
//! the second spelling to forge a header that the gateway controls, or to reach an upstream with a
//! header that the gateway did not see when it routed and limited the request. Such headers are
//! rejected, and all others are forwarded.

use api::headers::{ATTEMPT, DEADLINE_MS, GRPC_TIMEOUT, MIRRORED, REQUEST_TIMEOUT};
use http::HeaderName;
use http::request::Parts;

use crate::gateway::Gateway;
use crate::message::headers::{is_gateway_managed, is_hop_by_hop};
use crate::message::target::{Target, TargetError};
use crate::routing::table::Destination;

/// Rejects a request with a header that is another spelling of one that the gateway sets, removes
/// or routes by.
pub(crate) fn check(
    gateway: &Gateway,
    head: &Parts,
    target: &Target,
    destination: &Destination,
) -> Result<(), TargetError> {
    let names = head.headers.keys().map(HeaderName::as_str);
    for name in names.filter(|name| name.as_bytes().contains(&b'_')) {
        let dashed = name.replace('_', "-");
        let is_alias = |other: &str| {
            !other.eq_ignore_ascii_case(name)
                && other.replace('_', "-").eq_ignore_ascii_case(&dashed)
        };
        let collides_with_route = || {
            let Destination::Route(route, _) = destination else { return false };
            let table = gateway.shared.table.load();
            let mut matched = table.matched_headers(target.host.as_deref(), head.uri.path());
            route.managed_headers().any(is_alias) || matched.any(is_alias)
        };
        if is_reserved(&dashed) || collides_with_route() {
            return Err(TargetError::Underscore { name: name.to_owned(), dashed });
        }
    }
    Ok(())
}

/// Returns true for a header that the gateway sets or removes on every route.
fn is_reserved(name: &str) -> bool {
    matches!(name, ATTEMPT | DEADLINE_MS | GRPC_TIMEOUT | MIRRORED | REQUEST_TIMEOUT)
        || name
            .parse::<HeaderName>()
            .is_ok_and(|name| is_gateway_managed(&name) || is_hop_by_hop(&name))
}

//! Rejects request headers that imitate a managed header by using underscores.
//!
//! CGI, WSGI and similar servers map `x-user` and `x_user` to the same variable. A client could use
//! the second spelling to forge a header that the gateway controls, or to reach an upstream with a
//! header that the gateway did not see when it routed and limited the request. Such headers are
//! rejected, and all others are forwarded.

use api::headers::{ATTEMPT, DEADLINE_MS, GRPC_TIMEOUT, MIRRORED, REQUEST_TIMEOUT};
use http::{HeaderMap, HeaderName};

use crate::message::headers::{is_gateway_managed, is_hop_by_hop};
use crate::message::target::TargetError;

/// A condition on the name of a header.
type NameTest<'a> = &'a dyn Fn(&str) -> bool;

/// Rejects a header that is another spelling of one that the gateway sets, removes or routes by.
/// `route_uses` returns true if any header of the request's route passes the test.
pub(crate) fn check(
    headers: &HeaderMap,
    route_uses: &dyn Fn(NameTest) -> bool,
) -> Result<(), TargetError> {
    let names = headers.keys().map(HeaderName::as_str);
    // PHP also maps dots.
    for name in names.filter(|name| name.bytes().any(|byte| matches!(byte, b'_' | b'.'))) {
        let dashed = name.replace(['_', '.'], "-");
        let is_alias = |other: &str| {
            !other.eq_ignore_ascii_case(name)
                && other.replace(['_', '.'], "-").eq_ignore_ascii_case(&dashed)
        };
        if is_reserved(&dashed) || route_uses(&is_alias) {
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

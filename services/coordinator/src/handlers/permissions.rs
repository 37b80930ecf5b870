//! Converts the roles and prefixes of a token from the tokens file into key permissions.

use api::auth::Role;
use bytes::Bytes;
use chassis::auth::is_internal_prefix;

use crate::store::consul::keys;
use crate::store::{Granted, KeyRange, Permission, PermissionKind};

/// The key ranges that control Quartet's own services, in order, each with its exclusive end.
///
/// A write there changes what otherwise needs `admin`: routes, methods, shared rate limits, the
/// replica primary, or the nodes to which the gateway forwards its clients' tokens.
const INTERNAL: &[(&str, &str)] = &[
    ("quartet/clusters/", "quartet/clusters0"),
    ("quartet/methods/", "quartet/methods0"),
    ("quartet/replication/", "quartet/replication0"),
    ("quartet/routes/", "quartet/routes0"),
    ("quartet/services/broker/", "quartet/services/broker0"),
    ("quartet/services/coordinator/", "quartet/services/coordinator0"),
    ("quartet/services/gateway/", "quartet/services/gateway0"),
    ("quartet/services/replica/", "quartet/services/replica0"),
    ("quartet/wants/", "quartet/wants0"),
];

/// Returns the permissions of a token. Only `admin` or an internal prefix allows writes to
/// [`INTERNAL`].
pub(super) fn granted(bearer: &chassis::Caller) -> Granted {
    let is_admin = bearer.has(Role::Admin);
    let prefixes = bearer.prefixes();
    let all = prefixes.is_empty().then_some("");
    let mut permissions = Vec::with_capacity(INTERNAL.len() + 2);
    for prefix in prefixes.iter().map(String::as_str).chain(all) {
        let start = Bytes::copy_from_slice(prefix.as_bytes());
        let range = KeyRange::prefix(start.clone());
        if bearer.has(Role::Read) {
            permissions.push(Permission { kind: PermissionKind::Read, range: range.clone() });
        }
        if !bearer.has(Role::Write) {
            continue;
        }
        let mut allow = |range| permissions.push(Permission { kind: PermissionKind::Write, range });
        // A prefix that is not internal includes either all internal keys or none.
        if is_admin || is_internal_prefix(prefix) || !"quartet/".starts_with(prefix) {
            allow(range);
            continue;
        }
        let mut start = start;
        for (first, end) in INTERNAL {
            allow(KeyRange::Between { start, end: Bytes::from_static(first.as_bytes()) });
            start = Bytes::from_static(end.as_bytes());
        }
        allow(match range {
            KeyRange::Between { end, .. } => KeyRange::Between { start, end },
            KeyRange::One(_) | KeyRange::From(_) => KeyRange::From(start),
        });
    }
    let name = bearer.name().unwrap_or_default().to_owned();
    Granted { name, is_root: is_admin && prefixes.is_empty(), permissions }
}

/// Like [`granted`]. The token's prefixes also apply to Consul's keys, by their names in Consul.
pub(super) fn granted_for_consul(bearer: &chassis::Caller) -> Granted {
    let mut granted = granted(bearer);
    for (role, kind) in [(Role::Read, PermissionKind::Read), (Role::Write, PermissionKind::Write)] {
        let prefixes = bearer.prefixes().iter().filter(|_| bearer.has(role));
        let ranges = prefixes.map(|prefix| KeyRange::prefix(keys::join(keys::KV, prefix)));
        granted.permissions.extend(ranges.map(|range| Permission { kind, range }));
    }
    granted
}

#[cfg(test)]
mod tests {
    use api::gateway::{METHOD_KEYS, ROUTE_KEYS, WANT_KEYS};

    use super::*;

    #[test]
    fn internal_ranges_are_ordered_prefixes_that_cover_the_gateway_keys() {
        assert!(INTERNAL.is_sorted());
        for (start, end) in INTERNAL {
            let range = KeyRange::Between { start: (*start).into(), end: (*end).into() };
            assert_eq!(KeyRange::prefix((*start).into()), range);
        }
        for prefix in [METHOD_KEYS, ROUTE_KEYS, WANT_KEYS] {
            assert!(INTERNAL.iter().any(|(start, _)| *start == prefix), "{prefix}");
        }
    }
}

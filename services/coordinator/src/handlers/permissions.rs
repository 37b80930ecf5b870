//! Converts the roles and prefixes of a token from the tokens file into key permissions.

use api::auth::Role;
use bytes::Bytes;
use chassis::auth::is_internal_prefix;

use crate::store::consul::keys;
use crate::store::{Granted, KeyRange, Permission, PermissionKind};

const ROLES: [(Role, PermissionKind); 2] =
    [(Role::Read, PermissionKind::Read), (Role::Write, PermissionKind::Write)];

/// The key ranges that control Quartet's own services, in order, each with its exclusive end.
///
/// A write there changes what otherwise needs `admin`: routes, methods, shared rate limits, the
/// replica primary, or the nodes to which the gateway forwards its clients' tokens.
const INTERNAL: &[(&str, &str)] = &[
    ("quartet/acme/", "quartet/acme0"),
    ("quartet/clusters/", "quartet/clusters0"),
    ("quartet/methods/", "quartet/methods0"),
    ("quartet/replication/", "quartet/replication0"),
    ("quartet/routes/", "quartet/routes0"),
    ("quartet/services/broker/", "quartet/services/broker0"),
    ("quartet/services/consul/", "quartet/services/consul0"),
    ("quartet/services/coordinator/", "quartet/services/coordinator0"),
    ("quartet/services/gateway/", "quartet/services/gateway0"),
    ("quartet/services/replica/", "quartet/services/replica0"),
    ("quartet/sites/", "quartet/sites0"),
    ("quartet/wants/", "quartet/wants0"),
];

/// All keys whose layout Quartet defines, among them Consul's keys and the service registry.
const LAYOUT: &[(&str, &str)] = &[("quartet/", "quartet0")];

/// Returns the permissions of a token. Only `admin` or an internal prefix allows writes to
/// [`INTERNAL`], and a prefix such as `q` does not include [`LAYOUT`].
pub(super) fn granted(bearer: &chassis::Caller) -> Granted {
    let is_admin = bearer.has(Role::Admin);
    let prefixes = bearer.prefixes();
    // A token without prefixes has the empty prefix, which covers all keys.
    let all = prefixes.is_empty().then_some("");
    let mut permissions = Vec::with_capacity(INTERNAL.len() + 2);
    for prefix in prefixes.iter().map(String::as_str).chain(all) {
        for (role, kind) in ROLES.into_iter().filter(|(role, _)| bearer.has(*role)) {
            let excluded = match prefix {
                "" if role == Role::Write && !is_admin => INTERNAL,
                "" => &[],
                _ if "quartet/".starts_with(prefix) && !is_internal_prefix(prefix) => LAYOUT,
                _ => &[],
            };
            permissions.extend(ranges(prefix, excluded).map(|range| Permission { kind, range }));
        }
    }
    let name = bearer.name().unwrap_or_default().to_owned();
    Granted { name, is_root: is_admin && prefixes.is_empty(), permissions }
}

/// Returns the keys with this prefix, without the `excluded` ranges, which lie within it.
fn ranges(prefix: &str, excluded: &'static [(&str, &str)]) -> impl Iterator<Item = KeyRange> {
    let all = KeyRange::prefix(Bytes::copy_from_slice(prefix.as_bytes()));
    let mut start = all.start().clone();
    let last = match excluded.last() {
        Some((_, end)) => all.starting_at(Some(Bytes::from_static(end.as_bytes()))),
        None => all,
    };
    // Each range lies between the end of one excluded range and the start of the next.
    let before = excluded.iter().map(move |(first, end)| KeyRange::Between {
        start: std::mem::replace(&mut start, Bytes::from_static(end.as_bytes())),
        end: Bytes::from_static(first.as_bytes()),
    });
    before.chain([last])
}

/// Like [`granted`]. The token's prefixes also apply to Consul's keys, by their names in Consul.
pub(super) fn granted_for_consul(bearer: &chassis::Caller) -> Granted {
    let mut granted = granted(bearer);
    for (role, kind) in ROLES {
        if !bearer.has(role) {
            continue;
        }
        for prefix in bearer.prefixes() {
            let range = KeyRange::prefix(keys::join(keys::KV, prefix));
            granted.permissions.push(Permission { kind, range });
        }
    }
    granted
}

#[cfg(test)]
mod tests {
    use api::gateway::{METHOD_KEYS, ROUTE_KEYS, SITE_KEYS, WANT_KEYS};

    use super::*;

    #[test]
    fn internal_ranges_are_ordered_prefixes_that_cover_the_gateway_keys() {
        assert!(INTERNAL.is_sorted());
        for (start, end) in INTERNAL {
            let range = KeyRange::Between { start: (*start).into(), end: (*end).into() };
            assert_eq!(KeyRange::prefix((*start).into()), range);
        }
        for prefix in [METHOD_KEYS, ROUTE_KEYS, SITE_KEYS, WANT_KEYS] {
            assert!(INTERNAL.iter().any(|(start, _)| *start == prefix), "{prefix}");
        }
    }
}

//! Finds host and path patterns that cannot do what their author meant, such as the wildcards, parameters
//! and regular expressions of other proxies, and names the remedy.
//!
//! A new route with such a pattern is rejected. A routes file or a stored route may have one from an
//! earlier release. There, a trailing `/*` is read as the prefix before it, and any other pattern keeps
//! matching literally.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use api::gateway::MAX_PATH_BYTES;
use api::gateway::latest::RouteSpec;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::table::{exact_host, is_below};
use crate::message::target::normalize_path;

/// The characters that clients percent-encode in a path, besides those beyond ASCII.
const ENCODED_BY_CLIENTS: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// A pattern that cannot work, with the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {remedy}")]
pub(crate) struct UnusablePattern {
    field: &'static str,
    remedy: String,
}

/// Rejects the first pattern of a route that cannot work.
pub(super) fn check(spec: &RouteSpec) -> Result<(), UnusablePattern> {
    let rewritten = spec.rewrite.as_ref().and_then(|rewrite| rewrite.path_prefix.as_deref());
    let redirected = spec.redirect.as_ref().and_then(|redirect| redirect.path_prefix.as_deref());
    let remedies = [
        ("match.host", spec.matches.host.as_deref().and_then(host_remedy)),
        ("match.path_prefix", spec.matches.path_prefix.as_deref().and_then(path_remedy)),
        ("rewrite.path_prefix", rewritten.and_then(replacement_remedy)),
        ("redirect.path_prefix", redirected.and_then(replacement_remedy)),
    ];
    for (field, remedy) in remedies {
        if let Some(remedy) = remedy {
            return Err(UnusablePattern { field, remedy });
        }
    }
    Ok(())
}

/// Rejects a path prefix that cannot work.
pub(super) fn check_path(field: &'static str, path: &str) -> Result<(), UnusablePattern> {
    path_remedy(path).map_or(Ok(()), |remedy| Err(UnusablePattern { field, remedy }))
}

/// Rejects a route with `auth` or `respond` whose `match` cannot work, because its application would stay open.
pub(super) fn check_protection(spec: &RouteSpec) -> Result<(), UnusablePattern> {
    let mut corrected = spec.clone();
    if let Some(prefix) = without_trailing_wildcard(spec) {
        corrected.matches.path_prefix = Some(prefix.to_owned());
    }
    let is_protective = spec.auth.is_some() || spec.respond.is_some();
    match check(&corrected) {
        Err(error) if is_protective && error.field.starts_with("match.") => Err(error),
        _ => Ok(()),
    }
}

/// Returns the prefix that a pattern such as `/api/*` stands for.
fn without_trailing_wildcard(spec: &RouteSpec) -> Option<&str> {
    if spec.exact_path {
        return None;
    }
    let pattern = spec.matches.path_prefix.as_deref()?;
    let prefix = pattern.strip_suffix("/*").or_else(|| pattern.strip_suffix("/**"))?;
    Some(if prefix.is_empty() { "/" } else { prefix })
}

/// Removes the trailing wildcards from the routes' prefixes. A route keeps its wildcard, and so stays
/// out of use, if it would otherwise open a path of a route with `auth`, or compete with a route that
/// already has that prefix.
pub(crate) fn correct(
    routes: Cow<'_, BTreeMap<String, RouteSpec>>,
) -> Cow<'_, BTreeMap<String, RouteSpec>> {
    let mut corrections = Vec::new();
    for (name, spec) in routes.iter() {
        if let Some(prefix) = without_trailing_wildcard(spec)
            && !routes.values().any(|other| would_displace(spec, prefix, other))
        {
            corrections.push((name.clone(), prefix.to_owned()));
        }
    }
    let mut routes = routes;
    for (name, prefix) in corrections {
        if let Some(spec) = routes.to_mut().get_mut(&name) {
            spec.matches.path_prefix = Some(prefix);
        }
    }
    routes
}

/// Returns true if `spec`, with the path prefix `prefix`, must not take requests from `other`.
fn would_displace(spec: &RouteSpec, prefix: &str, other: &RouteSpec) -> bool {
    if let Some(own_host) = exact_host(&spec.matches)
        && let Some(other_host) = exact_host(&other.matches)
        && own_host != other_host
    {
        return false;
    }
    let canonical = |path: &str| {
        normalize_path(path).unwrap_or(Cow::Borrowed(path)).trim_end_matches('/').to_owned()
    };
    let prefix = canonical(prefix);
    let corrected = without_trailing_wildcard(other);
    let other_prefix = canonical(corrected.or(other.matches.path_prefix.as_deref()).unwrap_or("/"));
    // A route for one host precedes all routes without a host, whatever their paths.
    let has_other_host = spec.matches.host.is_some() && spec.matches.host != other.matches.host;
    let overlaps =
        is_below(&prefix, &other_prefix) || (has_other_host && is_below(&other_prefix, &prefix));
    let bypasses_auth = overlaps && other.auth.is_some() && spec.auth.is_none();
    // `other` already has the literal prefix, so it is probably the user's own correction of `spec`.
    let is_successor = corrected.is_none()
        && prefix == other_prefix
        && spec.matches.host == other.matches.host
        && (spec.auth.is_none() || other.auth.is_some());
    bypasses_auth || is_successor
}

fn host_remedy(host: &str) -> Option<String> {
    let name = host.strip_prefix("*.").unwrap_or(host);
    let bare = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name);
    let remedy = if host.trim() != host {
        "remove the whitespace around the host name"
    } else if host.contains("://") {
        "remove the scheme, and put a path into match.path_prefix"
    } else if host.contains('/') {
        "put the path into match.path_prefix"
    } else if host == "*" || host.is_empty() {
        "omit the field to match every host"
    } else if name.contains([',', ' ', '|']) {
        "a route has one host; create a route for each"
    } else if name.contains(['*', '^', '$', '{', '(', '\\']) || host.starts_with('.') {
        "the only wildcard is a leading `*.`, as in `*.example.com`"
    } else if !host.is_ascii() {
        "clients send an international name in its ASCII form; use that, which starts with `xn--`"
    } else if name != host && bare.parse::<IpAddr>().is_ok() {
        "an IP address has no subdomains; remove the `*.`"
    } else if bare.parse::<Ipv6Addr>().is_ok() {
        return (bare == name).then(|| format!("an IPv6 address needs brackets; use `[{bare}]`"));
    } else if name.contains(':') {
        "remove the port, because a route matches the host on every port"
    } else if name.contains(['[', ']']) || name.contains("..") || name.starts_with('.') {
        "use a host name such as `shop.example`, or an IP address"
    } else {
        return None;
    };
    Some(remedy.to_owned())
}

fn path_remedy(path: &str) -> Option<String> {
    // The length is then the error, and a remedy would repeat the whole path.
    if path.len() > MAX_PATH_BYTES {
        return None;
    }
    if path.trim() != path {
        return Some("remove the whitespace around the path".to_owned());
    }
    if path.starts_with("http://") || path.starts_with("https://") {
        return Some("remove the scheme, and put the host into match.host".to_owned());
    }
    let segments: Vec<&str> = path.split('/').collect();
    for (index, segment) in segments.iter().enumerate() {
        let is_last = segments[index + 1..].iter().all(|rest| rest.is_empty());
        if let Some(construct) = pattern_syntax(segment, is_last) {
            let mut literal_segments = segments[..index].to_vec();
            literal_segments.retain(|segment| !segment.is_empty());
            let prefix = encode(&format!("/{}", literal_segments.join("/")));
            return Some(format!(
                "a prefix cannot contain {construct}; use a literal prefix such as `{prefix}`, which \
                 also matches every path below it, and narrow it with match.path_regex if needed"
            ));
        }
    }
    if let Some((before, _)) = path.split_once(['?', '#']) {
        let before = encode(before);
        return Some(format!("a route ignores the query and the fragment; use `{before}`"));
    }
    let encoded = encode(path);
    if !path.starts_with('/') {
        return Some(format!("a path starts with a slash; use `/{encoded}`"));
    }
    if path.contains("//") || segments.iter().any(|segment| matches!(*segment, "." | "..")) {
        return Some("remove the `//` and the `.` and `..` segments from the path".to_owned());
    }
    (encoded != path).then(|| format!("clients percent-encode this path; use `{encoded}`"))
}

fn encode(path: &str) -> String {
    utf8_percent_encode(path, ENCODED_BY_CLIENTS).to_string()
}

/// Names the pattern syntax in a segment. Real paths such as `/jobs:run`, `/$metadata`, `/c++`,
/// `/Mercury_(planet)` and `/logs-*/_search` have none.
fn pattern_syntax(segment: &str, is_last: bool) -> Option<&'static str> {
    let is_identifier = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
            && name.chars().all(|next| next.is_ascii_alphanumeric() || "_?*+".contains(next))
    };
    let is_enclosed = |open, close| segment.starts_with(open) && segment.ends_with(close);
    let is_regex = [".*", ".+", "]+", "]*", "]{", "(?", "^", "\\d", "\\w", "\\."]
        .iter()
        .any(|operator| segment.contains(operator))
        || (segment.contains('(') && segment.contains('|'))
        || segment.starts_with("~ ")
        || (is_last && segment.ends_with('$'));
    if is_regex {
        Some("a regular expression")
    } else if segment.contains(['{', '}'])
        || segment.strip_prefix(':').is_some_and(is_identifier)
        || is_enclosed('<', '>')
        || is_enclosed('[', ']')
    {
        Some("a parameter")
    } else if segment.starts_with('*') || (is_last && segment.ends_with('*')) {
        Some("a wildcard")
    } else {
        None
    }
}

/// Checks the prefix of a rewrite or a redirect. Its other rules are those of every path.
fn replacement_remedy(path: &str) -> Option<String> {
    let is_group = |rest: &str| rest.starts_with(|next: char| next.is_ascii_digit());
    let has_group = path.split('$').skip(1).any(is_group);
    let has_syntax = path.split('/').any(|segment| segment == "*" || segment == "**");
    (has_group || has_syntax).then(|| {
        "remove the `*` or the reference such as `$1`, because the gateway appends the rest of the path"
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn unusable_path_gets_its_remedy() {
        for (paths, remedy) in [
            (
                &["/api/*", "/api/**", "/api/*/", "/api/*/orders", "/api/*.php"][..],
                "wildcard; use a literal prefix such as `/api`,",
            ),
            (&["/*", "*", "/api*"], "wildcard; use a literal prefix such as `/`,"),
            (
                &["/api/{id}", "/api/:id", "/api/:id/x", "/api/<id>", "/api/[id]", "/api/{*rest}"],
                "parameter; use a literal prefix such as `/api`,",
            ),
            (
                &["^/api", "/api/.*", "/api/(a|b)", "/api/v[0-9]+", "/api$", r"/api/\d+", "~ /api"],
                "regular expression",
            ),
            (&["/api?a=1", "/api#top"], "use `/api`"),
            (&["api"], "use `/api`"),
            (&["/a//b", "/a/../b", "/./a"], "remove the `//`"),
            (&[" /api", "/api ", "/api\n"], "whitespace"),
            (&["/café"], "use `/caf%C3%A9`"),
            (&["/a b"], "use `/a%20b`"),
            (&["https://shop.example/api"], "match.host"),
        ] {
            for path in paths {
                let actual = path_remedy(path).unwrap_or_default();
                assert!(actual.contains(remedy), "{path}: {actual}");
            }
        }
    }

    #[test]
    fn real_path_or_host_is_accepted() {
        for path in [
            "/",
            "/api/",
            "/jobs:run",
            "/$metadata",
            "/c++",
            "/Mercury_(planet)",
            "/logs-*/_search",
            "/:w:/r",
            "/users/auth0|7",
            "/caf%C3%A9",
            "/.well-known",
            "/~ada",
            "/@scope/a;v=1",
        ] {
            assert_eq!(path_remedy(path), None, "{path}");
        }
        for host in ["a", "Shop.example.", "*.example", "10.0.0.1", "[::1]", "xn--caf-dma.example"]
        {
            assert_eq!(host_remedy(host), None, "{host}");
        }
    }

    #[test]
    fn unusable_host_gets_its_remedy() {
        for (hosts, remedy) in [
            (&["https://a.example"][..], "scheme"),
            (&["a.example/x"], "match.path_prefix"),
            (&["a.example:443", "[::1]:443"], "port"),
            (&["*"], "omit"),
            (&["a.example,b.example"], "one host"),
            (&[".example", "*example", "a.*", "*.*.example", "{a}.example"], "leading `*.`"),
            (&["café.example"], "xn--"),
            (&["*.10.0.0.1"], "subdomains"),
            (&["::1"], "`[::1]`"),
            (&["a..example", "[a]", "*..a"], "use a host name"),
            (&["a.example "], "whitespace"),
        ] {
            for host in hosts {
                let actual = host_remedy(host).unwrap_or_default();
                assert!(actual.contains(remedy), "{host}: {actual}");
            }
        }
    }

    fn route(host: Option<&str>, prefix: &str, is_protected: bool) -> RouteSpec {
        let auth = if is_protected { json!({ "tokens": {} }) } else { Value::Null };
        let matches = json!({ "host": host, "path_prefix": prefix });
        serde_json::from_value(json!({ "match": matches, "service": "s", "auth": auth })).unwrap()
    }

    #[test]
    fn trailing_wildcard_is_removed_unless_route_would_displace_protected_one() {
        let open = route(None, "/a/*", false);
        for (spec, other, expected) in [
            (open.clone(), route(None, "/", false), "/a"),
            (route(None, "/**", false), route(None, "/a", true), "/"),
            (route(None, "/a/*", true), route(None, "/", false), "/a"),
            (route(None, "/a/*", true), route(None, "/a", false), "/a"),
            (route(Some("x"), "/a/*", false), route(Some("y"), "/", true), "/a"),
            (open.clone(), route(None, "/", true), "/a/*"),
            (open.clone(), route(None, "/*", true), "/a/*"),
            (open, route(None, "/a/", false), "/a/*"),
            (route(Some("x"), "/*", false), route(None, "/a", true), "/*"),
        ] {
            let routes = BTreeMap::from([("own".to_owned(), spec), ("other".to_owned(), other)]);
            let corrected = correct(Cow::Borrowed(&routes));
            assert_eq!(
                corrected["own"].matches.path_prefix.as_deref(),
                Some(expected),
                "{routes:?}"
            );
        }
    }
}

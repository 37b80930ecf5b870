//! Validation and normalization of a request's host and path, before routing.
//!
//! hyper checks the syntax of the request line, but not `Host`. The upstream must receive exactly
//! the host and path that were validated and routed.

use std::borrow::Cow;

use http::header::{HOST, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use http::{Uri, Version};
use percent_encoding::{percent_decode_str, percent_encode_byte};

/// The reason why a request is rejected before it is routed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TargetError {
    #[error("the request has no Host header; HTTP/1.1 requires exactly one")]
    HostMissing,
    #[error("the request has {count} Host headers; send exactly one")]
    HostRepeated { count: usize },
    #[error("invalid Host header; use `host` or `host:port`")]
    HostInvalid,
    #[error(
        "the Host header differs from the :authority pseudo-header; send the same host in both"
    )]
    HostContradicts,
    #[error(
        "some servers treat the header `{name}` as `{dashed}`, which the gateway sets or routes by; \
         rename or remove the header"
    )]
    Underscore { name: String, dashed: String },
    #[error(
        "the path matches a different route if `%2F` is decoded; send `/` between path segments"
    )]
    EncodedSlash,
    #[error(
        "some servers treat this method and path as those of a route that requires authentication; \
         send them as that route spells them"
    )]
    SpellsProtectedPath,
    #[error("the path contains a `.` or `..` segment; send the normalized path")]
    DotSegment,
    #[error("the path contains {construct}, which servers interpret inconsistently; remove it")]
    Ambiguous { construct: &'static str },
}

/// The host of a request. Both fields are `None` for HTTP/1.0 without `Host`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    /// In lower case and without the port, for routing.
    pub host: Option<String>,
    /// As the client sent it, for `X-Forwarded-Host`.
    pub authority: Option<HeaderValue>,
}

/// Validates the host and path of a request.
pub(crate) fn validate(parts: &Parts) -> Result<Target, TargetError> {
    no_dot_segments(parts.uri.path())?;
    host(&parts.uri, parts.version, &parts.headers)
}

/// Determines the host. RFC 9112 §3.2 requires exactly one `Host`, and an authority in the request
/// target takes precedence.
pub(crate) fn host(
    uri: &Uri,
    version: Version,
    headers: &HeaderMap,
) -> Result<Target, TargetError> {
    let mut lines = headers.get_all(HOST).iter();
    let line = lines.next();
    if lines.next().is_some() {
        return Err(TargetError::HostRepeated { count: 2 + lines.count() });
    }
    if uri.authority().is_none()
        && let Some(line) = line
        && let Some(host) = plain_host(line)
    {
        return Ok(Target { host: Some(host.to_owned()), authority: Some(line.clone()) });
    }
    let from_header = line.map(|line| authority(line.as_bytes())).transpose()?;
    let target = uri.authority().cloned();
    if let Some(target) = &target {
        authority(target.as_str().as_bytes())?;
        if version == Version::HTTP_2
            && let Some(from_header) = &from_header
            && !from_header.as_str().eq_ignore_ascii_case(target.as_str())
        {
            return Err(TargetError::HostContradicts);
        }
    }
    if version == Version::HTTP_11 && line.is_none() {
        return Err(TargetError::HostMissing);
    }
    let chosen = target.or(from_header);
    Ok(Target {
        host: chosen
            .as_ref()
            .map(|authority| strip_trailing_dot(authority.host()).to_ascii_lowercase()),
        authority: chosen
            .and_then(|authority| HeaderValue::from_bytes(authority.as_str().as_bytes()).ok()),
    })
}

/// Fast path for a typical `Host`: lowercase letters, digits, `-` and `.`, with an optional port.
/// Returns `None` if the full parser is needed.
fn plain_host(line: &HeaderValue) -> Option<&str> {
    let line = std::str::from_utf8(line.as_bytes()).ok()?;
    let end = line.bytes().position(|byte| byte == b':').unwrap_or(line.len());
    let (host, port) = line.split_at(end);
    let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    let has_port = port.strip_prefix(':').is_some_and(|digits| {
        digits.bytes().all(|digit| digit.is_ascii_digit()) && digits.parse::<u16>().is_ok()
    });
    let host = strip_trailing_dot(host);
    (!host.is_empty() && host.bytes().all(is_plain) && (port.is_empty() || has_port))
        .then_some(host)
}

/// Removes the trailing dot of a fully qualified name.
pub(crate) fn strip_trailing_dot(host: &str) -> &str {
    host.strip_suffix('.').unwrap_or(host)
}

fn authority(text: &[u8]) -> Result<Authority, TargetError> {
    // `Authority` also accepts `user@host`, which is invalid in `Host`.
    if text.is_empty() || text.contains(&b'@') {
        return Err(TargetError::HostInvalid);
    }
    let authority = Authority::try_from(text).map_err(|_invalid| TargetError::HostInvalid)?;
    let has_port = authority.as_str() != authority.host();
    let has_invalid_port = has_port && authority.port_u16().is_none();
    if strip_trailing_dot(authority.host()).is_empty() || has_invalid_port {
        return Err(TargetError::HostInvalid);
    }
    Ok(authority)
}

/// Rejects `.` and `..` segments. An upstream that resolves them would serve a different path from
/// the one that was routed.
fn no_dot_segments(path: &str) -> Result<(), TargetError> {
    if !path.bytes().any(|byte| matches!(byte, b'.' | b'%')) {
        return Ok(());
    }
    let dots = |segment: &str| {
        percent_decode_str(segment).eq(*b".") || percent_decode_str(segment).eq(*b"..")
    };
    if path.split('/').any(dots) { Err(TargetError::DotSegment) } else { Ok(()) }
}

/// Decodes unreserved characters and uppercases the other escapes (RFC 3986 §6.2.2). An upstream
/// reads `/%61dmin` as `/admin`, so routing must too. An encoded slash is left unchanged.
pub(crate) fn normalize_path(path: &str) -> Result<Cow<'_, str>, TargetError> {
    let Some((plain, escapes)) = path.split_once('%') else { return Ok(path.into()) };
    let mut normalized = plain.to_owned();
    for part in escapes.split('%') {
        let code = part.get(..2).filter(|code| code.bytes().all(|c| c.is_ascii_hexdigit()));
        let byte = code.and_then(|code| u8::from_str_radix(code, 16).ok());
        match byte.ok_or(TargetError::Ambiguous { construct: "an invalid percent-encoding" })? {
            byte @ (b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~') => {
                normalized.push(char::from(byte));
            }
            b'/' => normalized.extend(["%", &part[..2]]),
            byte => normalized.push_str(percent_encode_byte(byte)),
        }
        normalized.push_str(&part[2..]);
    }
    Ok(normalized.into())
}

/// Validates a path in a route's definition: like [`check_request_path`], but without encoded slashes.
pub(crate) fn check_route_path(path: &str) -> Result<(), TargetError> {
    check_request_path(path)?;
    if has_encoded_slash(path) {
        Err(TargetError::Ambiguous { construct: "an encoded slash" })
    } else {
        Ok(())
    }
}

fn has_encoded_slash(path: &str) -> bool {
    path.contains('%') && (path.contains("%2F") || path.contains("%2f"))
}

/// Returns the path as an upstream sees it if it decodes `%2F` and merges repeated slashes. Returns
/// `None` if the path has no encoded slash, and an error if decoding forms a dot segment.
pub(crate) fn with_decoded_slashes(path: &str) -> Result<Option<String>, TargetError> {
    if !has_encoded_slash(path) {
        return Ok(None);
    }
    let decoded = path.replace("%2F", "/").replace("%2f", "/");
    no_dot_segments(&decoded)?;
    let segments: Vec<_> = decoded.split('/').filter(|segment| !segment.is_empty()).collect();
    Ok(Some(format!("/{}", segments.join("/"))))
}

/// Validates a request path for a route with `lenient_paths`.
pub(crate) fn check_lenient_path(path: &str) -> Result<(), TargetError> {
    if path.contains("%00") {
        return Err(TargetError::Ambiguous { construct: "an encoded NUL" });
    }
    no_dot_segments(&path.replace("%5C", "/").replace('\\', "/"))
}

/// Validates a request path for a user route, whose upstream may normalize paths: no `//`, no
/// backslash, and no encoded backslash or NUL.
///
/// Quartet's services take paths literally, and their keys may contain all of these, so the
/// built-in routes only call [`validate`].
pub(crate) fn check_request_path(path: &str) -> Result<(), TargetError> {
    let is_slash = |byte: &u8| *byte == b'/';
    let is_plain = |byte: u8| !matches!(byte, b'%' | b'\\');
    let bytes = path.as_bytes();
    if bytes.iter().copied().all(is_plain) && !bytes.windows(2).any(|two| two.iter().all(is_slash))
    {
        return Ok(());
    }
    let lower = path.to_ascii_lowercase();
    let found = [
        ("//", "an empty segment"),
        ("\\", "a backslash"),
        ("%5c", "an encoded backslash"),
        ("%00", "an encoded NUL"),
    ];
    match found.into_iter().find(|(part, _)| lower.contains(part)) {
        Some((_, construct)) => Err(TargetError::Ambiguous { construct }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn parts(version: Version, uri: &str, hosts: &[&[u8]]) -> Parts {
        let mut request = Request::builder().version(version).uri(uri);
        for host in hosts {
            request = request.header(HOST, HeaderValue::from_bytes(host).unwrap());
        }
        request.body(()).unwrap().into_parts().0
    }

    fn hosts(hosts: &[&[u8]]) -> Result<Option<String>, TargetError> {
        validate(&parts(Version::HTTP_11, "/x", hosts)).map(|target| target.host)
    }

    #[test]
    fn request_needs_exactly_one_valid_host() {
        assert_eq!(hosts(&[b"Shop.Example:8080"]), Ok(Some("shop.example".into())));
        assert_eq!(hosts(&[b"[::1]:80"]), Ok(Some("[::1]".into())));
        assert_eq!(hosts(&[b"a-1.example:80"]), Ok(Some("a-1.example".into())));
        assert_eq!(hosts(&[b"a:65535"]), Ok(Some("a".into())));
        for absolute in [&b"shop.example.:80"[..], b"Shop.Example."] {
            assert_eq!(hosts(&[absolute]), Ok(Some("shop.example".into())));
        }
        assert_eq!(hosts(&[]), Err(TargetError::HostMissing));
        assert_eq!(hosts(&[b"a", b"a"]), Err(TargetError::HostRepeated { count: 2 }));
        for bad in [
            &b""[..],
            b"a b",
            b"u@h",
            b"a/b",
            b":80",
            b"a:b:c",
            b"a:b",
            b"a:",
            b"a:65536",
            b"\xff",
            b".",
        ] {
            assert_eq!(hosts(&[bad]), Err(TargetError::HostInvalid), "{bad:?}");
        }
        let old = validate(&parts(Version::HTTP_10, "/x", &[])).unwrap();
        assert_eq!(old.host, None);
    }

    #[test]
    fn absolute_target_overrides_host_header() {
        let both = parts(Version::HTTP_11, "http://a.example/x", &[b"b.example"]);
        let target = validate(&both).unwrap();
        assert_eq!(target.host.as_deref(), Some("a.example"));
        assert_eq!(target.authority.unwrap(), "a.example");
        let both = parts(Version::HTTP_2, "http://a.example/x", &[b"b.example"]);
        assert_eq!(validate(&both), Err(TargetError::HostContradicts));
    }

    #[test]
    fn ambiguous_paths_are_rejected_and_others_normalized() {
        for bad in ["/a/../b", "/..", "/./a", "/a/%2e%2E/b", "/a/.%2e"] {
            let result = validate(&parts(Version::HTTP_11, bad, &[b"a"]));
            assert_eq!(result, Err(TargetError::DotSegment), "{bad}");
        }
        for valid in ["/a..b/c.", "/...", "/a%2eb"] {
            assert!(validate(&parts(Version::HTTP_11, valid, &[b"a"])).is_ok(), "{valid}");
        }
        for bad in ["/a//b", "/a%2Fb", "/a%5cb", "/a%00", "/a\\b"] {
            assert!(check_route_path(bad).is_err(), "{bad}");
        }
        assert_eq!(check_route_path("/a/b%20c"), Ok(()));
        for (path, normalized) in
            [("/%61%2D%7E", "/a-~"), ("/%c3%A4%2b", "/%C3%A4%2B"), ("/a%25%36%31", "/a%2561")]
        {
            assert_eq!(normalize_path(path).as_deref(), Ok(normalized));
        }
        for bad in ["/%", "/%6", "/%zz", "/%+1", "/%6%31", "/%aé"] {
            assert!(normalize_path(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn encoded_slash_is_kept_unless_it_forms_dot_segment() {
        assert_eq!(normalize_path("/a%2fb%2Fc").as_deref(), Ok("/a%2fb%2Fc"));
        assert_eq!(with_decoded_slashes("/a/%2F/b%2fc"), Ok(Some("/a/b/c".into())));
        assert_eq!(with_decoded_slashes("/a%252Fb"), Ok(None));
        for bad in ["/a/..%2Fb", "/a%2f..", "/a%2F%2e%2E%2Fb", "/a/.%2F"] {
            assert_eq!(with_decoded_slashes(bad), Err(TargetError::DotSegment), "{bad}");
        }
    }
}

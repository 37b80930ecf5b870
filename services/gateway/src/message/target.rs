//! What a request asks for: its host and path, judged before anything is routed.
//!
//! hyper checks the syntax of a request line and nothing of `Host`; rows `T1` to `T4` of the
//! checklist are here. What was judged is what is forwarded.

use std::borrow::Cow;

use http::header::{HOST, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::Authority;
use http::{Uri, Version};
use percent_encoding::{percent_decode_str, percent_encode_byte};

/// Why a request is refused before it is routed.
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
    #[error("the path contains a `.` or `..` segment; send the normalized path")]
    DotSegment,
    #[error("the path contains {what}, which servers interpret inconsistently; remove it")]
    Ambiguous { what: &'static str },
}

/// The host a request is for: lower case, without the port. `None` for HTTP/1.0 without `Host`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Target {
    /// For routing.
    pub host: Option<String>,
    /// As the client sent it, for `X-Forwarded-Host`.
    pub authority: Option<HeaderValue>,
}

/// Validates the host and path of a request.
pub(crate) fn judge(parts: &Parts) -> Result<Target, TargetError> {
    no_dot_segments(parts.uri.path())?;
    host((&parts.uri, parts.version), &parts.headers)
}

/// RFC 9112 §3.2: one `Host`; the authority of the target, where there is one, wins.
pub(crate) fn host(
    (uri, version): (&Uri, Version),
    headers: &HeaderMap,
) -> Result<Target, TargetError> {
    let lines = headers.get_all(HOST).iter().count();
    if lines > 1 {
        return Err(TargetError::HostRepeated { count: lines });
    }
    let line = headers.get(HOST);
    if uri.authority().is_none()
        && let Some((line, host)) = line.and_then(|line| Some((line, plain_host(line)?)))
    {
        return Ok(Target { host: Some(host.to_owned()), authority: Some(line.clone()) });
    }
    let named = line.map(|line| authority(line.as_bytes())).transpose()?;
    let target = uri.authority().cloned();
    if let Some(target) = &target {
        authority(target.as_str().as_bytes())?;
        if version == Version::HTTP_2
            && let Some(named) = &named
            && !named.as_str().eq_ignore_ascii_case(target.as_str())
        {
            return Err(TargetError::HostContradicts);
        }
    }
    if version == Version::HTTP_11 && line.is_none() {
        return Err(TargetError::HostMissing);
    }
    let chosen = target.or(named);
    Ok(Target {
        host: chosen.as_ref().map(|authority| undotted(authority.host()).to_ascii_lowercase()),
        authority: chosen.and_then(|authority| HeaderValue::from_str(authority.as_str()).ok()),
    })
}

/// The host of a `Host` that is written as most are: small letters and digits, perhaps with a port. It needs
/// no parser.
fn plain_host(line: &HeaderValue) -> Option<&str> {
    let line = std::str::from_utf8(line.as_bytes()).ok()?;
    let end = line.bytes().position(|byte| byte == b':').unwrap_or(line.len());
    let (host, port) = line.split_at(end);
    let is_plain = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    let has_port = port.strip_prefix(':').is_some_and(|digits| {
        digits.bytes().all(|digit| digit.is_ascii_digit()) && digits.parse::<u16>().is_ok()
    });
    let host = undotted(host);
    (!host.is_empty() && host.bytes().all(is_plain) && (port.is_empty() || has_port))
        .then_some(host)
}

/// A name with a dot at its end is the same one, said to be complete.
pub(crate) fn undotted(host: &str) -> &str {
    host.strip_suffix('.').unwrap_or(host)
}

fn authority(text: &[u8]) -> Result<Authority, TargetError> {
    // `Authority` also takes `user@host`, which has no business in a Host.
    let plain = !text.is_empty() && !text.contains(&b'@');
    let parsed = plain.then(|| Authority::try_from(text).ok()).flatten();
    let has_port = |authority: &Authority| authority.as_str() != authority.host();
    let well = |authority: &Authority| {
        !undotted(authority.host()).is_empty()
            && (!has_port(authority) || authority.port_u16().is_some())
    };
    parsed.filter(well).ok_or(TargetError::HostInvalid)
}

/// A server that resolves `..` would serve another path than the one that was routed (T3).
fn no_dot_segments(path: &str) -> Result<(), TargetError> {
    if !path.bytes().any(|byte| matches!(byte, b'.' | b'%')) {
        return Ok(());
    }
    let dots = |segment: &str| {
        percent_decode_str(segment).eq(*b".") || percent_decode_str(segment).eq(*b"..")
    };
    if path.split('/').any(dots) { Err(TargetError::DotSegment) } else { Ok(()) }
}

/// The path without escapes that mean what they stand for, and with the others in capitals: so RFC 3986
/// §6.2.2 compares them. An upstream reads `/%61dmin` as `/admin`, so routing does too. An encoded
/// slash is left exactly as it is.
pub(crate) fn normal(path: &str) -> Result<Cow<'_, str>, TargetError> {
    let Some((plain, escapes)) = path.split_once('%') else { return Ok(path.into()) };
    let mut normal = plain.to_owned();
    for part in escapes.split('%') {
        let code = part.get(..2).filter(|code| code.bytes().all(|c| c.is_ascii_hexdigit()));
        let byte = code.and_then(|code| u8::from_str_radix(code, 16).ok());
        match byte.ok_or(TargetError::Ambiguous { what: "an invalid percent-encoding" })? {
            byte @ (b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~') => {
                normal.push(char::from(byte));
            }
            b'/' => normal.extend(["%", &part[..2]]),
            byte => normal.push_str(percent_encode_byte(byte)),
        }
        normal.push_str(&part[2..]);
    }
    Ok(normal.into())
}

/// Validates a path in a route's definition: like [`forwardable`], but without encoded slashes.
pub(crate) fn unambiguous(path: &str) -> Result<(), TargetError> {
    forwardable(path)?;
    if has_encoded_slash(path) {
        Err(TargetError::Ambiguous { what: "an encoded slash" })
    } else {
        Ok(())
    }
}

fn has_encoded_slash(path: &str) -> bool {
    path.contains('%') && (path.contains("%2F") || path.contains("%2f"))
}

/// The path as an upstream sees it if it decodes `%2F` and merges repeated slashes. Returns `None`
/// if the path has no encoded slash, and an error if decoding forms a dot segment.
pub(crate) fn with_decoded_slashes(path: &str) -> Result<Option<String>, TargetError> {
    if !has_encoded_slash(path) {
        return Ok(None);
    }
    let decoded = path.replace("%2F", "/").replace("%2f", "/");
    no_dot_segments(&decoded)?;
    let segments: Vec<_> = decoded.split('/').filter(|segment| !segment.is_empty()).collect();
    Ok(Some(format!("/{}", segments.join("/"))))
}

/// Validates a request path for a user route, whose upstream may resolve more than ours do: no
/// `//`, no backslash, and no encoded backslash or NUL.
///
/// The services of Quartet take the rest of a path as it is, and their keys may hold all of
/// these, so the routes to them ask only for [`judge`].
pub(crate) fn forwardable(path: &str) -> Result<(), TargetError> {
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
        Some((_, what)) => Err(TargetError::Ambiguous { what }),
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
        judge(&parts(Version::HTTP_11, "/x", hosts)).map(|target| target.host)
    }

    #[test]
    fn t1_exactly_one_valid_host() {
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
        let old = judge(&parts(Version::HTTP_10, "/x", &[])).unwrap();
        assert_eq!(old.host, None);
    }

    #[test]
    fn t2_the_target_wins_over_host() {
        let both = parts(Version::HTTP_11, "http://a.example/x", &[b"b.example"]);
        let target = judge(&both).unwrap();
        assert_eq!(target.host.as_deref(), Some("a.example"));
        assert_eq!(target.authority.unwrap(), "a.example");
        let both = parts(Version::HTTP_2, "http://a.example/x", &[b"b.example"]);
        assert_eq!(judge(&both), Err(TargetError::HostContradicts));
    }

    #[test]
    fn t3_a_path_is_served_as_it_was_judged() {
        for bad in ["/a/../b", "/..", "/./a", "/a/%2e%2E/b", "/a/.%2e"] {
            let judged = judge(&parts(Version::HTTP_11, bad, &[b"a"]));
            assert_eq!(judged, Err(TargetError::DotSegment), "{bad}");
        }
        for good in ["/a..b/c.", "/...", "/a%2eb"] {
            assert!(judge(&parts(Version::HTTP_11, good, &[b"a"])).is_ok(), "{good}");
        }
        for bad in ["/a//b", "/a%2Fb", "/a%5cb", "/a%00", "/a\\b"] {
            assert!(unambiguous(bad).is_err(), "{bad}");
        }
        assert_eq!(unambiguous("/a/b%20c"), Ok(()));
        for (path, as_all_write_it) in
            [("/%61%2D%7E", "/a-~"), ("/%c3%A4%2b", "/%C3%A4%2B"), ("/a%25%36%31", "/a%2561")]
        {
            assert_eq!(normal(path).as_deref(), Ok(as_all_write_it));
        }
        for bad in ["/%", "/%6", "/%zz", "/%+1", "/%6%31", "/%aé"] {
            assert!(normal(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn t3_encoded_slash_is_kept_unless_it_forms_dot_segment() {
        assert_eq!(normal("/a%2fb%2Fc").as_deref(), Ok("/a%2fb%2Fc"));
        assert_eq!(with_decoded_slashes("/a/%2F/b%2fc"), Ok(Some("/a/b/c".into())));
        assert_eq!(with_decoded_slashes("/a%252Fb"), Ok(None));
        for bad in ["/a/..%2Fb", "/a%2f..", "/a%2F%2e%2E%2Fb", "/a/.%2F"] {
            assert_eq!(with_decoded_slashes(bad), Err(TargetError::DotSegment), "{bad}");
        }
    }
}

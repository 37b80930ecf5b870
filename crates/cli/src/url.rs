//! Builds URLs from the keys, names and cursors that a user types.
//!
//! **Invariant:** a URL addresses exactly what the user named. URL libraries and proxies resolve
//! `.` and `..` segments and may merge or drop empty ones, so such input is either escaped or
//! rejected before a request is sent.

use std::fmt;
use std::str::FromStr;

use anyhow::{bail, ensure};
use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, utf8_percent_encode,
};

/// Everything except the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ESCAPED_EXCEPT_SLASH: &AsciiSet = &ESCAPED.remove(b'/');

/// A name or ID that can be one segment of a path. Displays as the user typed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment(String);

impl Segment {
    pub(crate) fn encoded(&self) -> String {
        utf8_percent_encode(&self.0, ESCAPED).to_string()
    }
}

impl FromStr for Segment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "" => Err("the name must not be empty"),
            "." | ".." => Err("the names `.` and `..` cannot be expressed in a URL"),
            _ => Ok(Self(text.to_owned())),
        }
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The path of a key in either store. Slashes stay readable, unless they would form a dot segment
/// or an empty one.
pub(crate) fn key_path(key: &str) -> anyhow::Result<String> {
    ensure!(!key.is_empty(), "the key must not be empty");
    if matches!(key, "." | "..") {
        bail!(
            "the key `{key}` cannot be expressed in a URL; use `quartet kv txn` (coordinator) or \
             `quartet replica batch` (replica), which send keys in the request body"
        );
    }
    let is_fragile = key.split('/').any(|segment| matches!(segment, "" | "." | ".."));
    let escaped = if is_fragile { ESCAPED } else { ESCAPED_EXCEPT_SLASH };
    Ok(format!("/v1/kv/{}", utf8_percent_encode(key, escaped)))
}

/// A key in the form that the replica service expects in JSON bodies.
pub(crate) fn encode_key(key: &str) -> String {
    utf8_percent_encode(key, ESCAPED_EXCEPT_SLASH).to_string()
}

/// The inverse of [`encode_key`]. A key that is not UTF-8 stays encoded.
pub(crate) fn decode_key(encoded: String) -> String {
    let decoded = percent_decode_str(&encoded).decode_utf8().map(Into::into);
    decoded.unwrap_or(encoded)
}

/// `?a=1&b=2` for the values that are present; empty if none is.
pub(crate) fn query<V: AsRef<[u8]>>(pairs: &[(&str, Option<V>)]) -> String {
    let given: Vec<String> = pairs
        .iter()
        .filter_map(|(name, value)| {
            Some(format!("{name}={}", percent_encode(value.as_ref()?.as_ref(), ESCAPED)))
        })
        .collect();
    if given.is_empty() { String::new() } else { format!("?{}", given.join("&")) }
}

/// The bytes that a page cursor of the coordinator stands for: it arrives percent-encoded.
pub(crate) fn decode_cursor(cursor: &str) -> Vec<u8> {
    percent_decode_str(cursor).collect()
}

/// Splits a URL into `http://host:port`, `/path` and `a=1&b=2`. Fails if URL normalization would
/// turn the path into a different one.
pub(crate) fn split(url: &str) -> Result<(&str, &str, &str), String> {
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let authority = url.find("://").map_or(0, |at| at + 3);
    let (origin, path) =
        url.split_at(url[authority..].find('/').map_or(url.len(), |at| authority + at));
    let is_dots = |segment| matches!(&*decode_cursor(segment), b"." | b"..");
    if path.split('/').any(is_dots) {
        return Err(format!(
            "the path {path} has a `.` or `..` segment, which would address a different \
             resource; inside a key, write the slashes as %2F"
        ));
    }
    if path.contains(['\\', '\t', '\r', '\n']) {
        return Err(format!(
            "the path {path} contains a backslash, tab or line break; percent-encode it"
        ));
    }
    Ok((origin, path, query))
}

/// Parses `--endpoint` into a base URL without a trailing slash. The scheme defaults to `http`.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let full = if text.contains("://") { text.to_owned() } else { format!("http://{text}") };
    let url = client::Url::parse(&full).map_err(|error| format!("not a URL: {error}"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("the scheme must be http or https".to_owned());
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err("the URL must not have a query or a fragment".to_owned());
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_with_reserved_characters_stays_one_segment() {
        let name: Segment = "a/../b c%+?#&ü".parse().unwrap();
        assert_eq!(name.encoded(), "a%2F..%2Fb%20c%25%2B%3F%23%26%C3%BC");
        for name in ["", ".", ".."] {
            assert!(name.parse::<Segment>().is_err(), "{name}");
        }
    }

    #[test]
    fn key_path_survives_url_normalization() {
        assert_eq!(key_path("app/db host").unwrap(), "/v1/kv/app/db%20host");
        assert_eq!(key_path("app/tmp/..").unwrap(), "/v1/kv/app%2Ftmp%2F..");
        for key in ["a/./b", "../a", "/a", "a/", "a//b", "/", "%2e%2e", "a\\..\\b", "a?b#c", "a\n"]
        {
            let sent = format!("http://host{}", key_path(key).unwrap());
            assert!(split(&sent).is_ok(), "{key}");
            let url = client::Url::parse(&sent).unwrap();
            assert_eq!(decode_key(url.path().replacen("/v1/kv/", "", 1)), key);
        }
        for key in ["", ".", ".."] {
            assert!(key_path(key).is_err(), "{key}");
        }
    }

    #[test]
    fn listed_key_decodes_to_typed_key() {
        for key in ["x y?z/\u{fc}%20", "a~b", "a+b", "a/../b"] {
            assert_eq!(decode_key(encode_key(key)), key);
        }
        assert_eq!(decode_key("%FF".into()), "%FF");
    }

    #[test]
    fn query_omits_absent_values_and_escapes_others() {
        assert_eq!(query(&[("a", None::<&str>)]), "");
        assert_eq!(query(&[("a", Some("1")), ("b", None), ("c", Some("&+"))]), "?a=1&c=%26%2B");
        assert_eq!(query(&[("start", Some(decode_cursor("a%20%FF")))]), "?start=a%20%FF");
    }

    #[test]
    fn split_rejects_paths_that_normalization_would_change() {
        assert_eq!(split("http://a:1/b/c?d=/.."), Ok(("http://a:1", "/b/c", "d=/..")));
        assert_eq!(split("http://a:1"), Ok(("http://a:1", "", "")));
        for path in ["/b/..", "/b/./c", "/b/%2E%2e", "/b\\c"] {
            assert!(split(&format!("http://a:1{path}")).is_err(), "{path}");
        }
    }

    #[test]
    fn endpoint_without_scheme_uses_http() {
        assert_eq!(endpoint("localhost:7070").unwrap(), "http://localhost:7070");
        assert_eq!(endpoint("https://gw:8080/broker/").unwrap(), "https://gw:8080/broker");
        for text in ["", "ftp://host", "http://host/?a", "http://host/#a"] {
            assert!(endpoint(text).is_err(), "{text}");
        }
    }
}

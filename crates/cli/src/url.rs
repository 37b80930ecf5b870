//! Validates the names, keys and URLs that a user types.
//!
//! **Invariant:** a URL addresses exactly what the user named. URL libraries and proxies resolve
//! `.` and `..` segments and may merge or drop empty ones, so the typed clients escape such
//! input, and input that cannot be escaped is rejected here.

use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use anyhow::{bail, ensure};

/// A name or ID that can be one segment of a path. Displays as the user typed it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Segment(String);

impl Deref for Segment {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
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

/// The bytes of a key of either store, if a URL can address it.
pub(crate) fn key_bytes(key: &str) -> anyhow::Result<&[u8]> {
    ensure!(!key.is_empty(), "the key must not be empty");
    if matches!(key, "." | "..") {
        bail!(
            "the key `{key}` cannot be expressed in a URL; use `quartet kv txn` (coordinator) or \
             `quartet replica batch` (replica), which send keys in the request body"
        );
    }
    Ok(key.as_bytes())
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct UrlParts<'a> {
    /// `http://host:port`.
    pub(crate) origin: &'a str,
    /// Empty, or starts with a slash.
    pub(crate) path: &'a str,
    /// Without the question mark.
    pub(crate) query: &'a str,
}

/// Splits a URL. Fails if URL normalization would turn the path into a different one.
pub(crate) fn split(url: &str) -> Result<UrlParts<'_>, String> {
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let authority = url.find("://").map_or(0, |at| at + 3);
    let path_start = url[authority..].find('/').map_or(url.len(), |at| authority + at);
    let (origin, path) = url.split_at(path_start);
    let is_dots =
        |segment: &str| matches!(&*segment.to_ascii_lowercase().replace("%2e", "."), "." | "..");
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
    Ok(UrlParts { origin, path, query })
}

/// Parses endpoints that are separated by commas or whitespace, and joins them with commas.
pub(crate) fn endpoint_list(text: &str) -> Result<String, String> {
    let urls = client::endpoint::parse_list(text).map_err(|error| error.to_string())?;
    Ok(urls.iter().map(without_trailing_slash).collect::<Vec<_>>().join(","))
}

/// Parses one endpoint into a base URL without a trailing slash. The scheme defaults to `http`.
pub(crate) fn endpoint(text: &str) -> Result<String, String> {
    let url = client::endpoint::parse(text).map_err(|error| error.to_string())?;
    Ok(without_trailing_slash(&url).to_owned())
}

fn without_trailing_slash(url: &client::Url) -> &str {
    url.as_str().trim_end_matches('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_or_dot_name_is_rejected() {
        for name in ["", ".", ".."] {
            assert!(name.parse::<Segment>().is_err(), "{name}");
            assert!(key_bytes(name).is_err(), "{name}");
        }
        assert_eq!(&*"a/..".parse::<Segment>().unwrap(), "a/..");
        assert_eq!(key_bytes("a/..").unwrap(), b"a/..");
    }

    #[test]
    fn split_rejects_paths_that_normalization_would_change() {
        assert_eq!(
            split("http://a:1/b/c?d=/.."),
            Ok(UrlParts { origin: "http://a:1", path: "/b/c", query: "d=/.." })
        );
        assert_eq!(split("http://a:1"), Ok(UrlParts { origin: "http://a:1", path: "", query: "" }));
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

//! Parses keys in paths and query parameters. Both are percent-encoded bytes and need not be UTF-8.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::str::FromStr;

use api::coordinator::MAX_KEY_BYTES;
use api::problem::Code;
use axum::http::Uri;
use bytes::Bytes;
use chassis::problem::Problem;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// Returns the key in `/v1/kv/{key}`: the whole rest of the path, including slashes.
pub(super) fn key(uri: &Uri) -> Result<Bytes, Problem> {
    check_key(decode(uri.path().strip_prefix("/v1/kv/").unwrap_or_default(), UrlPart::Path)?)
}

/// Rejects a key that is empty or too long for the native API.
pub(super) fn check_key(key: Bytes) -> Result<Bytes, Problem> {
    match key.len() {
        0 => Err(invalid("the key must not be empty")),
        1..=MAX_KEY_BYTES => Ok(key),
        len => Err(invalid(format!("the key is {len} bytes, but the limit is {MAX_KEY_BYTES}"))),
    }
}

/// The parameters of a query. Unknown and duplicate ones are rejected.
pub(super) struct Params(BTreeMap<String, Bytes>);

impl Params {
    pub(super) fn parse(query: Option<&str>, allowed: &[&str]) -> Result<Self, Problem> {
        let mut params = BTreeMap::new();
        for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if !allowed.contains(&name) {
                let shown: String = name.chars().take(60).collect();
                let detail = format!("unknown parameter `{shown}`; {}", list(allowed));
                return Err(invalid(detail));
            }
            if params.insert(name.to_owned(), decode(value, UrlPart::Query)?).is_some() {
                return Err(invalid(format!("the parameter `{name}` is given more than once")));
            }
        }
        Ok(Self(params))
    }

    /// As [`parse`](Self::parse), for a route that has always ignored unknown parameters.
    pub(super) fn parse_known(query: Option<&str>, known: &[&str]) -> Result<Self, Problem> {
        Self::parse(Some(&retain_known(query, known)), known)
    }

    /// As [`parse`](Self::parse), and also returns the values of `repeatable`, which may be given
    /// any number of times. It must be among `allowed`.
    pub(super) fn parse_with_list(
        query: Option<&str>,
        allowed: &[&str],
        repeatable: &str,
    ) -> Result<(Self, Vec<Bytes>), Problem> {
        let mut others = Vec::new();
        let mut values = Vec::new();
        for pair in query.unwrap_or_default().split('&') {
            match pair.split_once('=').unwrap_or((pair, "")) {
                (name, value) if name == repeatable => values.push(decode(value, UrlPart::Query)?),
                _ => others.push(pair),
            }
        }
        Ok((Self::parse(Some(&others.join("&")), allowed)?, values))
    }

    pub(super) fn bytes(&self, name: &str) -> Option<Bytes> {
        self.0.get(name).cloned()
    }

    /// Parses a boolean. A name without a value means `true`.
    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.0.get(name).map(|value| &value[..]) {
            None | Some(b"false" | b"0") => Ok(false),
            Some(b"" | b"true" | b"1") => Ok(true),
            Some(_) => Err(invalid(format!("the parameter `{name}` must be true or false"))),
        }
    }

    pub(super) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Problem> {
        let Some(value) = self.0.get(name) else { return Ok(None) };
        let number = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
        number.map(Some).ok_or_else(|| {
            invalid(format!("the parameter `{name}` is not an integer or is out of range"))
        })
    }

    /// Parses `consistency`. `strong` is the replica service's name for `linearizable`.
    pub(super) fn is_serializable(&self) -> Result<bool, Problem> {
        match self.0.get("consistency").map(|value| &value[..]) {
            None | Some(b"linearizable" | b"strong") => Ok(false),
            Some(b"serializable") => Ok(true),
            Some(_) => Err(invalid(
                "the parameter `consistency` must be one of linearizable, strong, serializable",
            )),
        }
    }
}

/// Validates `consistency` on a route that is always linearizable, which satisfies every level.
pub(super) fn check_consistency(query: Option<&str>) -> Result<(), Problem> {
    Params::parse_known(query, &["consistency"])?.is_serializable().map(drop)
}

/// Returns the query without the parameters that are not in `known`.
pub(super) fn retain_known(query: Option<&str>, known: &[&str]) -> String {
    let is_known = |pair: &&str| pair.split('=').next().is_some_and(|name| known.contains(&name));
    query.unwrap_or_default().split('&').filter(is_known).collect::<Vec<_>>().join("&")
}

fn list(allowed: &[&str]) -> String {
    if allowed.is_empty() {
        "this endpoint takes no parameters".into()
    } else {
        format!("expected one of {}", allowed.join(", "))
    }
}

/// Formats a key or name for an error message: quoted, and shortened if it is long.
pub(super) fn quoted(name: &[u8]) -> String {
    const MAX_BYTES: usize = 200;
    let ellipsis = if name.len() > MAX_BYTES { "..." } else { "" };
    let shown = String::from_utf8_lossy(&name[..name.len().min(MAX_BYTES)]);
    format!("`{shown}{ellipsis}`")
}

pub(super) fn invalid(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}

/// The part of a URL that a percent-encoded text comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UrlPart {
    Path,
    /// Here a `+` stands for a space.
    Query,
}

/// Percent-decodes `text`.
fn decode(text: &str, part: UrlPart) -> Result<Bytes, Problem> {
    // `percent_decode_str` would keep a malformed escape as literal text.
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !text.split('%').skip(1).all(is_escape) {
        return Err(invalid(
            "invalid percent-encoding: `%` must be followed by two hexadecimal digits; \
             write %25 for a literal `%`",
        ));
    }
    let text = if part == UrlPart::Query && text.contains('+') {
        Cow::Owned(text.replace('+', " "))
    } else {
        Cow::Borrowed(text)
    };
    let decoded = Cow::from(percent_decode_str(&text)).into_owned();
    Ok(decoded.into())
}

/// Percent-encodes a key so that it is valid in both a query and a path.
pub(super) fn encode(bytes: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~')
        .remove(b'/')
        .remove(b':')
        .remove(b'@');
    percent_encode(bytes, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_round_trips() {
        let all: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(&encode(&all), UrlPart::Query).unwrap(), all);
        assert_eq!(decode(&encode(&all), UrlPart::Path).unwrap(), all);
    }

    #[test]
    fn malformed_escape_is_rejected() {
        for bad in ["%", "%4", "%zz", "a%+1", "%é"] {
            assert!(decode(bad, UrlPart::Path).is_err(), "{bad}");
        }
    }

    #[test]
    fn unknown_and_duplicate_parameters_are_rejected() {
        let allowed = ["limit", "prefix"];
        let error = Params::parse(Some("limt=5"), &allowed).err().unwrap();
        assert!(error.details().detail.contains("expected one of limit, prefix"), "{error}");
        assert!(Params::parse(Some("limit=5&limit=6"), &allowed).is_err());
        let params = Params::parse(Some("limit=5&prefix=a+b%2Fc"), &allowed).unwrap();
        assert_eq!(params.number("limit").unwrap(), Some(5_u64));
        assert_eq!(params.bytes("prefix").unwrap(), "a b/c");
    }
}

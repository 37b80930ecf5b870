//! Parsing and validation of request parameters and headers.

use std::convert::Infallible;
use std::str::FromStr;
use std::time::Instant;

use api::headers;
use api::problem::Code;
use api::replica::{
    AckLevel as WireAck, Consistency, ELEMENTS, ELEMENTS_CONTENT_TYPE, INCREMENT, KEY,
    MAX_KEY_BYTES, MAX_NAME_BYTES, MAX_PAGE, MAX_TTL_SECONDS, MAX_VALUE_BYTES,
    Position as WirePosition, TTL,
};
use axum::extract::FromRequestParts;
use bytes::Bytes;
use chassis::deadline::Deadline;
use chassis::extract::Query;
use chassis::find_header;
use chassis::problem::Problem;
use http::request::Parts;
use http::{HeaderMap, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use replication::Position;
use replication::slots::GroupTag;
use serde::Deserialize;

use super::Result;
use crate::encoding::{from_wire, percent_decode};
use crate::replica::ReplicaHandle;
use crate::replica::read::Freshness;
use crate::write::Condition;

/// A key: 1 to 1,024 bytes of any value, percent-encoded in the path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Key(pub(super) Bytes);

impl Key {
    pub(super) fn parse(encoded: &str) -> Result<Self> {
        let key = percent_decode(encoded).ok_or_else(|| {
            invalid(
                "a `%` in a key must be followed by two hex digits; write %25 for a literal percent sign",
            )
        })?;
        if key.is_empty() {
            return Err(invalid("the key is empty; put it in the path, as in /v1/kv/my-key"));
        }
        if key.len() > MAX_KEY_BYTES {
            let detail =
                format!("the key is {} bytes long; the limit is {MAX_KEY_BYTES}", key.len());
            return Err(invalid(&detail).with("max_bytes", MAX_KEY_BYTES));
        }
        Ok(Self(key.into()))
    }
}

impl<S: Sync> FromRequestParts<S> for Key {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self> {
        // axum's path parameters are text, but a key is bytes.
        Self::parse(key_route(parts.uri.path()).map_or("", |(_, key)| key))
    }
}

/// Splits a path that ends in a key into its route and the encoded key, which may start with `/`.
pub(super) fn key_route(path: &str) -> Option<(&'static str, &str)> {
    [KEY, ELEMENTS, INCREMENT, TTL].into_iter().find_map(|route| {
        let key = path.strip_prefix(route.strip_suffix("{*key}")?)?;
        (!key.is_empty()).then_some((route, key))
    })
}

/// Moves the `Parts` out of a request, whereas axum's extractor clones every header. It must follow
/// all other extractors that read them.
pub(super) struct OwnedParts(pub(super) Parts);

impl<S: Sync> FromRequestParts<S> for OwnedParts {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        let (nothing, ()) = http::Request::new(()).into_parts();
        Ok(Self(std::mem::replace(parts, nothing)))
    }
}

/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ESCAPED_EXCEPT_SLASH: &AsciiSet = &ESCAPED.remove(b'/');
const ESCAPED_IN_CURSOR: &AsciiSet = &ESCAPED_EXCEPT_SLASH.add(b'~');

/// Percent-encodes a key for a URL path. Slashes are kept, unless URL normalization would remove a
/// `.` or `..` segment between them.
pub(super) fn encode(key: &[u8]) -> String {
    let dots = key.split(|byte| *byte == b'/').any(|part| matches!(part, b"." | b".."));
    percent_encode(key, if dots { ESCAPED } else { ESCAPED_EXCEPT_SLASH }).to_string()
}

/// The escape character of cursors. It is unreserved in URLs, so a cursor means the same whether or
/// not a client encodes it.
const CURSOR_ESCAPE: &str = "~";

/// Encodes the last key of a page as the cursor for `start`.
pub(super) fn cursor(key: &[u8]) -> String {
    percent_encode(key, ESCAPED_IN_CURSOR).to_string().replace('%', CURSOR_ESCAPE)
}

/// Decodes the key in a `start` cursor.
pub(super) fn from_cursor(cursor: &[u8]) -> Result<Vec<u8>> {
    // Encoding first keeps a `%` in the cursor literal.
    let encoded = percent_encode(cursor, ESCAPED).to_string().replace(CURSOR_ESCAPE, "%");
    let key = percent_decode(&encoded).ok_or_else(|| {
        invalid(
            "a `~` in `start` must be followed by two hex digits; write ~7E for a literal tilde",
        )
    })?;
    if key.len() > MAX_KEY_BYTES {
        return Err(invalid("`start` exceeds the key limit of 1024 bytes"));
    }
    Ok(key)
}

/// Decodes the `cursor` of a list. It replaces the list's `older` paging parameter, which must then
/// be absent. An empty cursor selects the first page.
pub(super) fn list_position(cursor: Option<&str>, older: Option<&str>) -> Result<Option<Vec<u8>>> {
    match (cursor.filter(|cursor| !cursor.is_empty()), older) {
        (Some(_), Some(older)) => Err(invalid(&format!("set `cursor` or `{older}`, not both"))),
        (cursor, _) => cursor.map(chassis::paging::decode).transpose(),
    }
}

/// Validates the `limit` of a list.
pub(super) fn page_limit(limit: usize) -> Result<usize> {
    match limit {
        1..=MAX_PAGE => Ok(limit),
        _ => Err(invalid(&format!("limit must be between 1 and {MAX_PAGE}"))),
    }
}

/// The query of a write.
#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WriteQuery {
    /// Acknowledgement level. Default: `quorum`.
    #[serde(default)]
    pub(super) ack: WireAck,
    /// Time to live in seconds, 1 to 316,224,000. Default: the key does not expire.
    pub(super) ttl_seconds: Option<u64>,
}

impl<S: Send + Sync> FromRequestParts<S> for WriteQuery {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self> {
        // Fast path: most writes have no query, or only `ack`.
        let Some(query) = parts.uri.query() else { return Ok(Self::default()) };
        let level = query.strip_prefix("ack=");
        let levels = [WireAck::Async, WireAck::Semi, WireAck::Quorum, WireAck::All];
        match levels.into_iter().find(|ack| Some(ack.as_str()) == level) {
            Some(ack) => Ok(Self { ack, ttl_seconds: None }),
            None => Query::from_request_parts(parts, state).await.map(|Query(query)| query),
        }
    }
}

/// The query of a delete.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteQuery {
    #[serde(default)]
    pub(super) ack: WireAck,
    /// Accepted only to be rejected with an explanation.
    pub(super) ttl_seconds: Option<u64>,
    #[serde(default, deserialize_with = "flag")]
    pub(super) prefix: bool,
}

/// Deserializes a Boolean query parameter as the coordinator does: without a value it is true.
pub(super) fn flag<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "" | "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(serde::de::Error::custom("expected true or false")),
    }
}

/// The query of a read.
#[derive(Clone, Copy, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ReadQuery {
    /// Consistency level. Default: `bounded` if `max_lag_ms` is set, `session` if `x-session` is
    /// sent, otherwise `strong`.
    pub(super) consistency: Option<Consistency>,
    /// Maximum replication lag in milliseconds. Implies `consistency=bounded`.
    pub(super) max_lag_ms: Option<u64>,
}

impl ReadQuery {
    /// Determines the consistency from the query and the `x-session` header.
    pub(super) fn freshness(self, headers: &HeaderMap, tag: Option<GroupTag>) -> Result<Freshness> {
        let token = session(headers, tag)?;
        match (self.consistency, self.max_lag_ms, token) {
            (Some(Consistency::Strong), None, session) => Ok(Freshness::Strong { session }),
            (None, None, None) => Ok(Freshness::Strong { session: None }),
            (Some(Consistency::Eventual), None, _) => Ok(Freshness::Eventual),
            (Some(Consistency::Bounded) | None, Some(max_lag_ms), session) => {
                Ok(Freshness::Bounded { max_lag_ms, session })
            }
            (Some(Consistency::Session) | None, None, Some(token)) => Ok(Freshness::Session(token)),
            (Some(Consistency::Bounded), None, _) => {
                Err(invalid("consistency=bounded requires max_lag_ms, such as max_lag_ms=500"))
            }
            (Some(Consistency::Session), None, None) => Err(invalid(
                "consistency=session requires the x-session header with the token from an \
                 earlier response",
            )),
            (Some(other), Some(_), _) => Err(invalid(&format!(
                "max_lag_ms applies only to consistency=bounded, not to consistency={}",
                other.as_str()
            ))),
        }
    }
}

/// Returns the session token, if one is sent. In a sharded store, this is the part tagged with
/// `tag`, or the zero position if the session has not visited this group.
pub(super) fn session(headers: &HeaderMap, tag: Option<GroupTag>) -> Result<Option<Position>> {
    let tokens = tokens(headers)?;
    match tag {
        None if tokens.len() > 1 => Err(invalid_session()),
        None => Ok(tokens.first().copied()),
        Some(_) if tokens.is_empty() => Ok(None),
        Some(tag) => {
            let own = tokens.into_iter().find(|token| GroupTag::on(*token) == Some(tag));
            Ok(Some(own.map(|token| tag.take(token)).unwrap_or_default()))
        }
    }
}

/// Parses the session token: one position for each group that the session has visited.
pub(super) fn tokens(headers: &HeaderMap) -> Result<Vec<Position>> {
    let Some(value) = find_header(headers, headers::SESSION) else { return Ok(Vec::new()) };
    let text = value.to_str().map_err(|_| invalid_session())?;
    let token = |text: &str| WirePosition::from_str(text.trim()).map(from_wire);
    text.split(',').map(token).collect::<Result<_, _>>().map_err(|_| invalid_session())
}

fn invalid_session() -> Problem {
    invalid("x-session must be the unmodified token from an earlier response, such as 7:18342")
}

/// Conditions of a write from `If-Match` and `If-None-Match`.
pub(super) fn conditions(headers: &HeaderMap) -> Result<Vec<Condition>> {
    let mut conditions = Vec::new();
    if let Some(tags) = tags(headers, &header::IF_MATCH)? {
        conditions.push(tags.map_or(Condition::Exists, Condition::AnyOf));
    }
    if let Some(tags) = tags(headers, &header::IF_NONE_MATCH)? {
        conditions.push(tags.map_or(Condition::Absent, Condition::NoneOf));
    }
    Ok(conditions)
}

/// Parses the versions in a list of entity tags; `Some(None)` is `*`. A tag that is not a version
/// matches nothing.
pub(super) fn tags(
    headers: &HeaderMap,
    name: &header::HeaderName,
) -> Result<Option<Option<Vec<Position>>>> {
    let mut tags = Vec::new();
    let mut found = false;
    for value in headers.get_all(name) {
        let text = value.to_str().map_err(|_| invalid_etag(name))?;
        if text.trim() == "*" {
            return Ok(Some(None));
        }
        for tag in text.split(',').map(str::trim) {
            // Accept a version without quotes, a common mistake.
            let weak = tag.strip_prefix("W/").filter(|tag| tag.starts_with('"'));
            // RFC 9110, 13.1: only If-None-Match compares weakly. A compressing proxy weakens the
            // tag.
            let tag = weak.filter(|_| *name == header::IF_NONE_MATCH).unwrap_or(tag);
            let inner = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
            if inner.is_none() && weak.is_none() && WirePosition::from_str(tag).is_err() {
                return Err(invalid_etag(name));
            }
            // A tag that is not a position is valid, and matches no version.
            if let Ok(position) = WirePosition::from_str(inner.unwrap_or(tag)) {
                tags.push(from_wire(position));
            }
        }
        found = true;
    }
    Ok(found.then_some(Some(tags)))
}

fn invalid_etag(name: &header::HeaderName) -> Problem {
    invalid(&format!(
        "{name} must be `*` or the ETag from an earlier response, such as \"7:18342\""
    ))
}

/// The `Idempotency-Key`, if one is sent.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<Bytes>> {
    let Some(value) = find_header(headers, headers::IDEMPOTENCY_KEY) else { return Ok(None) };
    let key = value.as_bytes();
    if key.is_empty() || key.len() > MAX_NAME_BYTES {
        let detail = format!("Idempotency-Key must be 1 to {MAX_NAME_BYTES} bytes long");
        return Err(invalid(&detail));
    }
    Ok(Some(Bytes::copy_from_slice(key)))
}

/// Returns the content type to store with a value.
pub(super) fn content_type(headers: &HeaderMap) -> Result<Option<String>> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else { return Ok(None) };
    let text = value.to_str().ok().filter(|text| text.len() <= MAX_NAME_BYTES);
    let text = text.ok_or_else(|| {
        invalid(&format!("Content-Type must be ASCII text of at most {MAX_NAME_BYTES} bytes"))
    })?;
    check_content_type(text)?;
    // Ignore the default of `curl -d`, which does not describe the value.
    Ok((text != "application/x-www-form-urlencoded").then(|| text.to_owned()))
}

/// Rejects the content types that only the store assigns. A forged header could name the elements of a
/// key outside the token's prefixes.
pub(super) fn check_content_type(content_type: &str) -> Result<()> {
    if redis::elements::is_header_type(content_type) {
        return Err(invalid("a content type must not start with a NUL byte"));
    }
    if content_type.starts_with(ELEMENTS_CONTENT_TYPE) {
        return Err(invalid(&format!(
            "the content type {ELEMENTS_CONTENT_TYPE} stands for a Redis collection whose value \
             was omitted, and cannot be stored; read the elements with GET /v1/elements/{{key}}"
        )));
    }
    Ok(())
}

/// Converts a TTL in seconds to an expiry time in milliseconds since 1970.
pub(super) fn expires_at_ms(ttl: Option<u64>, now_ms: u64) -> Result<Option<u64>> {
    Ok(ttl_ms(ttl)?.map(|ttl_ms| now_ms + ttl_ms))
}

/// Validates a TTL in seconds and converts it to milliseconds.
pub(super) fn ttl_ms(ttl: Option<u64>) -> Result<Option<u64>> {
    match ttl {
        None => Ok(None),
        Some(ttl @ 1..=MAX_TTL_SECONDS) => Ok(Some(ttl * 1000)),
        Some(ttl) => Err(invalid(&format!(
            "ttl_seconds must be between 1 and {MAX_TTL_SECONDS}, not {ttl}; for a key that does not \
             expire, omit it or send DELETE /v1/ttl/{{key}}"
        ))),
    }
}

/// Rejects a value that exceeds the size limit.
pub(super) fn check_value(value: &[u8]) -> Result<()> {
    if value.len() <= MAX_VALUE_BYTES {
        return Ok(());
    }
    let detail = format!(
        "the value is {} bytes long and the limit is {MAX_VALUE_BYTES}; split it over several keys",
        value.len()
    );
    Err(Problem::new(Code::TooLarge, detail).with("max_bytes", MAX_VALUE_BYTES))
}

pub(super) fn invalid(detail: &str) -> Problem {
    Problem::new(Code::InvalidRequest, detail)
}

/// Returns the client's deadline, or the default one.
pub(super) fn request_deadline(replica: &ReplicaHandle, parts: &Parts) -> Instant {
    replica.deadline_or_default(parts.extensions.get::<Deadline>().map(|deadline| deadline.0))
}

/// Returns a query parameter that is a key or a key prefix.
pub(super) fn parameter(raw: &str, name: &str) -> Result<Option<Vec<u8>>> {
    let value = raw_parameter(raw, name)?;
    if value.as_ref().is_some_and(|value| value.len() > MAX_KEY_BYTES) {
        return Err(invalid(&format!("`{name}` exceeds the key limit of 1024 bytes")));
    }
    Ok(value)
}

/// Returns a query parameter as bytes. A form decoder would require UTF-8.
pub(super) fn raw_parameter(raw: &str, name: &str) -> Result<Option<Vec<u8>>> {
    let pairs = raw.split('&').filter_map(|pair| pair.split_once('='));
    let Some((_, value)) = pairs.rev().find(|(key, _)| *key == name) else { return Ok(None) };
    let value = percent_decode(&value.replace('+', " "));
    let value = value
        .ok_or_else(|| invalid(&format!("a `%` in `{name}` must be followed by two hex digits")))?;
    Ok(Some(value))
}

/// A request, its deadline and the node that serves it.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) replica: &'a ReplicaHandle,
    pub(super) parts: &'a Parts,
    pub(super) deadline: Instant,
}

impl<'a> Call<'a> {
    pub(super) fn new(replica: &'a ReplicaHandle, parts: &'a Parts) -> Self {
        Self { replica, parts, deadline: request_deadline(replica, parts) }
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_key_round_trips() {
        for key in [&b"a"[..], b"a/b", b"\xff\x00%", b"//a//", "ключ".as_bytes(), b"a b?#"] {
            assert_eq!(Key::parse(&encode(key)).unwrap().0, key);
        }
        for bad in ["", "%", "%4", "%zz", "a%"] {
            assert!(Key::parse(bad).is_err(), "{bad}");
        }
        assert!(Key::parse(&"k".repeat(MAX_KEY_BYTES)).is_ok());
        assert!(Key::parse(&"k".repeat(MAX_KEY_BYTES + 1)).is_err());
    }

    #[test]
    fn cursor_round_trips_with_or_without_url_encoding() {
        for key in [&b"a"[..], b"100%", b"a%20b", b"~/x~41", b"\xff\x00 +&", b"a/../b"] {
            let cursor = cursor(key);
            assert_eq!(
                percent_decode(&cursor).unwrap(),
                cursor.as_bytes(),
                "a URL leaves it alone"
            );
            assert_eq!(from_cursor(cursor.as_bytes()).unwrap(), key);
        }
        assert_eq!(cursor(b"%41~/"), "~2541~7E/");
        assert_eq!(from_cursor(b"%41~41%").unwrap(), b"%41A%");
        assert!(from_cursor(b"~user").is_err());
        assert!(from_cursor(cursor(&[0xff; MAX_KEY_BYTES]).as_bytes()).is_ok());
        assert!(from_cursor(&[b'k'; MAX_KEY_BYTES + 1]).is_err());
    }

    #[test]
    fn entity_tags_are_versions_or_match_nothing() {
        let read = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(header::IF_MATCH, value.parse().unwrap());
            conditions(&headers).map(|mut conditions| conditions.remove(0))
        };
        let version = |epoch, index| from_wire(WirePosition { epoch, index });
        assert_eq!(read("*").unwrap(), Condition::Exists);
        assert_eq!(read("\"1:4\"").unwrap(), Condition::AnyOf(vec![version(1, 4)]));
        assert_eq!(read("1:4").unwrap(), Condition::AnyOf(vec![version(1, 4)]));
        let two = Condition::AnyOf(vec![version(1, 4), version(2, 9)]);
        assert_eq!(read("\"1:4\", \"2:9\"").unwrap(), two);
        assert_eq!(read("\"abc\"").unwrap(), Condition::AnyOf(vec![]));
        assert_eq!(read("W/\"1:4\"").unwrap(), Condition::AnyOf(vec![]));
        let mut headers = HeaderMap::new();
        headers.insert(header::IF_NONE_MATCH, "W/\"1:4\"".parse().unwrap());
        assert_eq!(conditions(&headers).unwrap(), [Condition::NoneOf(vec![version(1, 4)])]);
        assert!(read("abc").is_err());
    }

    #[test]
    fn read_query_selects_consistency_or_is_rejected() {
        let read = |consistency, max_lag_ms, token: Option<&str>| {
            let mut headers = HeaderMap::new();
            if let Some(token) = token {
                headers.insert(headers::SESSION, token.parse().unwrap());
            }
            ReadQuery { consistency, max_lag_ms }.freshness(&headers, None)
        };
        let token = from_wire(WirePosition { epoch: 1, index: 2 });
        assert_eq!(read(None, None, None).unwrap(), Freshness::Strong { session: None });
        assert_eq!(read(Some(Consistency::Eventual), None, None).unwrap(), Freshness::Eventual);
        assert_eq!(read(None, None, Some("1:2")).unwrap(), Freshness::Session(token));
        let bounded = Freshness::Bounded { max_lag_ms: 5, session: Some(token) };
        assert_eq!(read(None, Some(5), Some("1:2")).unwrap(), bounded);
        let strong = Freshness::Strong { session: Some(token) };
        assert_eq!(read(Some(Consistency::Strong), None, Some("1:2")).unwrap(), strong);
        assert!(read(Some(Consistency::Bounded), None, None).is_err());
        assert!(read(Some(Consistency::Session), None, None).is_err());
        assert!(read(Some(Consistency::Strong), Some(5), None).is_err());
        assert!(read(None, None, Some("seven")).is_err());
    }
}

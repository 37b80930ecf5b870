//! Percent-encoding of URL paths and query strings, whose names and keys may contain any byte.

use std::borrow::Cow;
use std::fmt::{Display, Write};

use percent_encoding::{
    AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, utf8_percent_encode,
};
use url::{Position, Url};

use crate::Error;

/// Everything but the unreserved characters of RFC 3986.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// Like [`SEGMENT`], but slashes stay readable.
const KEY: &AsciiSet = &SEGMENT.remove(b'/');
/// For a query value that is already encoded.
const ENCODED_VALUE: &AsciiSet = &KEY.remove(b'%');
/// For a path that is already encoded: the characters that RFC 3986 does not allow in one.
const ENCODED_PATH: &AsciiSet = &ENCODED_VALUE
    .remove(b':')
    .remove(b'@')
    .remove(b'!')
    .remove(b'$')
    .remove(b'&')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b'+')
    .remove(b',')
    .remove(b';')
    .remove(b'=');
/// For a query that is already encoded.
const ENCODED_QUERY: &AsciiSet = &ENCODED_PATH.remove(b'?');

/// In both key-value stores, the rest of a path after this prefix is one key.
const KEY_PREFIX: &str = "/v1/kv/";

/// A percent-encoded path, relative to the base URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path {
    path: String,
    /// The route pattern. Traces use it instead of the path, which contains user-chosen names.
    template: Option<&'static str>,
}

impl From<&'static str> for Path {
    /// Uses a constant path that needs no encoding.
    fn from(path: &'static str) -> Self {
        Self { path: path.to_owned(), template: Some(path) }
    }
}

impl Path {
    /// Uses a path that is already percent-encoded and starts with a slash.
    ///
    /// `.` and `..` segments are never resolved. Within a key under `/v1/kv/`, the client sends the
    /// slashes as `%2F`, which names the same key. Anywhere else, the call fails before it is sent.
    #[must_use]
    pub fn encoded(path: impl Into<String>) -> Self {
        Self { path: path.into(), template: None }
    }

    /// Fills the `{placeholders}` of a route pattern, in order, each with one segment.
    ///
    /// # Errors
    ///
    /// Fails if a segment is empty, `.` or `..`, which a URL cannot represent.
    ///
    /// # Panics
    ///
    /// Panics if the numbers of placeholders and segments differ.
    pub fn fill(pattern: &'static str, segments: &[&str]) -> Result<Self, Error> {
        let mut path = String::with_capacity(pattern.len() + 32);
        let mut rest = pattern;
        for segment in segments {
            if matches!(*segment, "" | "." | "..") {
                return Err(Error::invalid(format!(
                    "invalid name `{segment}`: a name in a URL path cannot be empty, `.` or `..`"
                )));
            }
            let (before, after) =
                rest.split_once('{').expect("the pattern has a placeholder for each segment");
            let (_, after) = after.split_once('}').expect("every placeholder has a closing brace");
            path.push_str(before);
            path.extend(utf8_percent_encode(segment, SEGMENT));
            rest = after;
        }
        assert!(!rest.contains('{'), "too few segments for {pattern}");
        path.push_str(rest);
        Ok(Self { path, template: Some(pattern) })
    }

    /// Fills the placeholder of a pattern such as `/v1/kv/{*key}` with a key of arbitrary bytes.
    /// Slashes are encoded only if they would form `.` or `..` segments, which URL libraries
    /// remove.
    ///
    /// # Errors
    ///
    /// Fails if the whole key is empty, `.` or `..`.
    pub fn key(pattern: &'static str, key: &[u8]) -> Result<Self, Error> {
        if matches!(key, b"" | b"." | b"..") {
            let key = String::from_utf8_lossy(key);
            return Err(Error::invalid(format!(
                "invalid key `{key}`: a key in a URL path cannot be empty, `.` or `..`"
            )));
        }
        let has_dots = key.split(|byte| *byte == b'/').any(|part| matches!(part, b"." | b".."));
        let (before, _) = pattern.split_once('{').expect("the pattern has a placeholder");
        let mut path = before.to_owned();
        path.extend(percent_encode(key, if has_dots { SEGMENT } else { KEY }));
        Ok(Self { path, template: Some(pattern) })
    }

    pub(super) fn as_str(&self) -> &str {
        &self.path
    }

    pub(super) const fn template(&self) -> Option<&'static str> {
        self.template
    }
}

/// A query string builder.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(String);

impl Query {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Uses a query string that is already percent-encoded, such as that of a forwarded request.
    #[must_use]
    pub fn raw(query: impl Into<String>) -> Self {
        Self(query.into())
    }

    /// Adds a parameter whose value may contain any byte.
    #[must_use]
    pub fn bytes(mut self, name: &str, value: &[u8]) -> Self {
        if !self.0.is_empty() {
            self.0.push('&');
        }
        self.0.extend(utf8_percent_encode(name, SEGMENT));
        self.0.push('=');
        self.0.extend(percent_encode(value, KEY));
        self
    }

    /// Adds a parameter.
    #[must_use]
    pub fn with(self, name: &str, value: impl Display) -> Self {
        self.bytes(name, value.to_string().as_bytes())
    }

    /// Adds a parameter if there is a value.
    #[must_use]
    pub fn maybe(self, name: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    /// Adds a parameter whose value is percent-encoded already, such as the `next` of a page.
    /// Characters that would end or alter the parameter, such as `&` and `+`, are encoded.
    #[must_use]
    pub fn encoded(mut self, name: &str, value: &str) -> Self {
        let separator = if self.0.is_empty() { "" } else { "&" };
        let _ = write!(self.0, "{separator}{name}=");
        self.0.extend(utf8_percent_encode(value, ENCODED_VALUE));
        self
    }

    pub(super) fn as_str(&self) -> Option<&str> {
        (!self.0.is_empty()).then_some(&*self.0)
    }
}

/// The URL of a request. reqwest requires a [`Url`], whose parser resolves `.` and `..` segments,
/// even percent-encoded ones. That would address a different resource, so such a path is escaped or
/// rejected.
pub(super) fn request_url(base: &Url, path: &Path, query: &Query) -> Result<Url, Error> {
    let mut path = Cow::from(utf8_percent_encode(path.as_str(), ENCODED_PATH));
    if has_dot_segment(&path) {
        let escaped = path
            .split_once(KEY_PREFIX)
            .map(|(prefix, key)| [prefix, KEY_PREFIX, &key.replace('/', "%2F")].concat());
        let Some(escaped) = escaped.filter(|escaped| !has_dot_segment(escaped)) else {
            return Err(Error::invalid(format!(
                "invalid path `{path}`: a URL cannot contain a `.` or `..` segment"
            )));
        };
        path = escaped.into();
    }
    let prefix = base[..Position::AfterPath].trim_end_matches('/');
    let slash = if path.starts_with('/') { "" } else { "/" };
    let mut url = [prefix, slash, &path].concat();
    if let Some(query) = query.as_str() {
        url.push('?');
        url.extend(utf8_percent_encode(query, ENCODED_QUERY));
    }
    Url::parse(&url).map_err(|error| {
        Error::invalid(format!("cannot build a valid request URL for {base}")).because(error)
    })
}

fn has_dot_segment(path: &str) -> bool {
    path.split('/').any(|segment| {
        percent_decode_str(segment).eq(*b".") || percent_decode_str(segment).eq(*b"..")
    })
}

/// Percent-encodes a key as in its URL, leaving slashes unencoded.
#[must_use]
pub fn encode_key(key: &[u8]) -> String {
    percent_encode(key, KEY).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fill_encodes_each_name_as_one_segment() {
        let path = Path::fill("/v1/topics/{topic}/subscriptions/{name}/pull", &["a/b?", "ä"]);
        assert_eq!(path.unwrap().as_str(), "/v1/topics/a%2Fb%3F/subscriptions/%C3%A4/pull");
        for bad in ["", ".", ".."] {
            assert!(Path::fill("/v1/topics/{topic}", &[bad]).is_err());
        }
    }

    #[test]
    fn key_keeps_slashes_unless_it_has_dot_segments() {
        let path = |key: &[u8]| Path::key("/v1/kv/{*key}", key).unwrap().path;
        assert_eq!(path(b"a/b c"), "/v1/kv/a/b%20c");
        assert_eq!(path(b"a/../b"), "/v1/kv/a%2F..%2Fb");
        assert_eq!(path(&[0xff, b'%']), "/v1/kv/%FF%25");
        assert_eq!(path(b"/a//"), "/v1/kv//a//");
        assert!(Path::key("/v1/kv/{*key}", b"..").is_err());
    }

    #[test]
    fn request_url_with_special_characters_addresses_literal_key() {
        let base = "http://host:8080/replica/".parse().unwrap();
        let url = |path: Path| request_url(&base, &path, &Query::new()).unwrap().to_string();
        for (key, sent) in [
            ("app/tmp/..", "app%2Ftmp%2F.."),
            ("./a", ".%2Fa"),
            ("a//b", "a//b"),
            ("%2e%2e/50%", "%252e%252e/50%25"),
            ("a+b?c#d&e\\f", "a%2Bb%3Fc%23d%26e%5Cf"),
        ] {
            let path = Path::key("/v1/kv/{*key}", key.as_bytes()).unwrap();
            assert_eq!(url(path), format!("http://host:8080/replica/v1/kv/{sent}"));
        }
        let encoded = url(Path::encoded("//a/.../b\\..\\c d\t#"));
        assert_eq!(encoded, "http://host:8080/replica//a/.../b%5C..%5Cc%20d%09%23");
    }

    #[test]
    fn encoded_path_with_dot_segment_keeps_its_key_or_is_rejected() {
        let base = "http://host".parse().unwrap();
        let url = |path: &str| request_url(&base, &Path::encoded(path), &Query::new());
        for (path, sent) in [
            ("/v1/kv/a/../b", "/v1/kv/a%2F..%2Fb"),
            ("/v1/kv/./", "/v1/kv/.%2F"),
            ("/replica/v1/kv/c/%2E%2e/.", "/replica/v1/kv/c%2F%2E%2e%2F."),
        ] {
            assert_eq!(url(path).unwrap().path(), sent);
        }
        for path in ["..", "/v1/kv/..", "/v1/kv/%2e", "/v1/topics/a/.%2E", "/a/../v1/kv/b"] {
            let error = url(path).unwrap_err();
            assert!(error.detail.contains(path), "{error}");
        }
    }

    #[test]
    fn encoded_query_value_with_separators_stays_one_parameter() {
        let query = Query::new().encoded("start", "a%FF/b&limit=1+2#c");
        assert_eq!(query.as_str(), Some("start=a%FF/b%26limit%3D1%2B2%23c"));
    }

    #[test]
    fn query_encodes_arbitrary_bytes() {
        let query = Query::new().bytes("prefix", b"a&b=/+").with("limit", 3);
        let query = query.maybe("start", None::<&str>).encoded("next", "x%20y");
        assert_eq!(query.as_str(), Some("prefix=a%26b%3D/%2B&limit=3&next=x%20y"));
        assert_eq!(Query::new().as_str(), None);
    }
}

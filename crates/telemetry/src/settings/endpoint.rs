//! The address of an OTLP collector.

use std::fmt;

use reqwest::Url;

use super::InitError;

const TRACES_PATH: &str = "/v1/traces";

/// A validated collector URL. `Display` and `Debug` mask its credentials and its query.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Endpoint(Url);

impl Endpoint {
    /// An OTLP/HTTP URL that is used as given.
    pub(super) fn http(text: &str) -> Result<Self, InitError> {
        let scheme = text.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
        if !matches!(scheme.as_deref(), Some("http" | "https")) {
            return Err(InitError::Endpoint { url: redact_url(text) });
        }
        Self::parse(text)
    }

    /// The traces URL below an OTLP/HTTP base URL. A base that already has the path is accepted.
    pub(super) fn http_base(text: &str) -> Result<Self, InitError> {
        let Self(mut url) = Self::http(text)?;
        let base = url.path().trim_end_matches('/');
        let path = format!("{}{TRACES_PATH}", base.strip_suffix(TRACES_PATH).unwrap_or(base));
        url.set_path(&path);
        Ok(Self(url))
    }

    /// A gRPC target: a URL, `unix:PATH`, or `host:port`, which gets `default_scheme`.
    pub(super) fn grpc(text: &str, default_scheme: &str) -> Result<Self, InitError> {
        if text.starts_with("unix:") {
            return Self::parse(text);
        }
        let text = text.strip_prefix("dns:///").unwrap_or(text);
        let Self(mut url) = if text.contains("://") {
            Self::http(text)?
        } else {
            Self::http(&format!("{default_scheme}://{text}"))?
        };
        url.set_path("");
        url.set_query(None);
        Ok(Self(url))
    }

    fn parse(text: &str) -> Result<Self, InitError> {
        Url::parse(text)
            .map(Self)
            .map_err(|error| InitError::Exporter { url: redact_url(text), source: error.into() })
    }

    /// The complete URL, which must not be logged.
    pub(crate) fn url(&self) -> &Url {
        &self.0
    }

    /// The scheme, host and port, or the path of a Unix socket.
    pub(crate) fn address(&self) -> String {
        match self.0.scheme() {
            "unix" => self.0.to_string(),
            _ => self.0.origin().ascii_serialization(),
        }
    }

    pub(crate) fn is_tls(&self) -> bool {
        self.0.scheme() == "https"
    }

    pub(super) fn has_credentials(&self) -> bool {
        !self.0.username().is_empty() || self.0.password().is_some()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = redact_url(self.0.as_str());
        f.write_str(if self.0.path() == "/" { url.trim_end_matches('/') } else { &url })
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Replaces the credentials and the query of a URL with `***`. The URL need not be valid.
///
/// ```
/// let url = telemetry::redact_url("https://user:password@collector/otlp?key=secret");
/// assert_eq!(url, "https://***@collector/otlp?***");
/// ```
#[must_use]
pub fn redact_url(url: &str) -> String {
    let (scheme, rest) = url.find("://").map_or(("", url), |at| url.split_at(at + 3));
    let (address, query) = match rest.split_once(['?', '#']) {
        // The separator may be an unescaped part of a password.
        Some((_, query)) if query.contains('@') => return format!("{scheme}***"),
        Some((address, _)) => (address, "?***"),
        None => (rest, ""),
    };
    match address.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}***@{host}{query}"),
        None => format!("{scheme}{address}{query}"),
    }
}

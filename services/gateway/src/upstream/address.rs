//! Parsing and formatting of endpoint addresses.

use std::collections::BTreeMap;
use std::fmt;

/// `host:port`, in lower case.
pub(crate) type Authority = String;

/// The resolved addresses of each DNS name, as `host:port`.
pub(crate) type Addresses = BTreeMap<Authority, Vec<Authority>>;

/// The address of an endpoint and its TLS setting.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Address {
    pub authority: Authority,
    /// The host name that the certificate must match. `None` selects plain HTTP.
    pub tls: Option<String>,
}

impl Address {
    pub(crate) const fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme(), self.authority)
    }
}

/// Splits an [`Authority`] into its host and port.
pub(crate) fn host_and_port(authority: &str) -> (&str, u16) {
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
    (host, port.parse().unwrap_or(80))
}

/// Parses an endpoint URL: `http://host:port` or `https://host:port`, without a path or query.
pub(crate) fn parse_url(url: &str) -> Result<Address, InvalidEndpoint> {
    let invalid = |reason| InvalidEndpoint::Url { url: shortened(url), reason };
    if url.len() > api::gateway::MAX_PATH_BYTES {
        return Err(invalid("the URL is too long"));
    }
    if !url.contains("://") {
        return Err(invalid("the scheme is missing"));
    }
    let uri: http::Uri = url.parse().map_err(|_| invalid("not a valid URL"))?;
    let (is_secure, default_port) = match uri.scheme_str() {
        Some("http") => (false, 80),
        Some("https") => (true, 443),
        _ => return Err(invalid("the scheme must be `http` or `https`")),
    };
    if uri.path() != "/" || uri.query().is_some() {
        return Err(invalid("a path or query is not allowed"));
    }
    let authority = uri.authority().ok_or_else(|| invalid("the host is missing"))?;
    if authority.as_str().contains('@') || authority.host().is_empty() {
        return Err(invalid("only a host and a port are allowed"));
    }
    let port = match authority.port() {
        Some(port) if port.as_u16() != 0 => port.as_u16(),
        None if authority.as_str() == authority.host() => default_port,
        _ => return Err(invalid("the port must be a number from 1 to 65535")),
    };
    let host = authority.host().to_ascii_lowercase();
    let authority = format!("{host}:{port}");
    Ok(Address { authority, tls: is_secure.then_some(host) })
}

/// Parses a `dns` setting: `host:port`, or `https://host:port` to verify each resolved address
/// against that host name.
pub(crate) fn parse_dns_name(text: &str) -> Result<Address, InvalidEndpoint> {
    let (scheme, name) = match text.strip_prefix("https://") {
        Some(name) => ("https", name),
        None => ("http", text),
    };
    if name.contains('/') || !name.contains(':') {
        return Err(InvalidEndpoint::Dns { name: shortened(text) });
    }
    parse_url(&format!("{scheme}://{name}"))
        .map_err(|_| InvalidEndpoint::Dns { name: shortened(text) })
}

/// An invalid `endpoints`, `dns` or `health_path` value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidEndpoint {
    #[error("endpoints: invalid URL `{url}`: {reason}; use http://host:port or https://host:port")]
    Url { url: String, reason: &'static str },
    #[error("dns: invalid name `{name}`; use host:port or https://host:port")]
    Dns { name: String },
    #[error("health_path must start with `/`")]
    HealthPath,
}

fn shortened(text: &str) -> String {
    text.chars().take(100).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_url_accepts_only_scheme_host_and_port() {
        let normalized = |url| parse_url(url).unwrap().to_string();
        assert_eq!(normalized("http://127.0.0.1:7070"), "http://127.0.0.1:7070");
        assert_eq!(normalized("http://Broker.Local:7070/"), "http://broker.local:7070");
        assert_eq!(normalized("http://[::1]:80"), "http://[::1]:80");
        assert_eq!(normalized("http://shop"), "http://shop:80");
        assert_eq!(normalized("https://Shop.Example"), "https://shop.example:443");
        for bad in [
            "",
            "127.0.0.1:7070",
            "http://",
            "http://u@h:1",
            "http://h:0",
            "http://h:99999",
            "http://h:1/path",
            "http://h:1?q",
            "ftp://h:1",
            "http://h h:1",
        ] {
            assert!(parse_url(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn dns_name_is_used_for_certificate_verification() {
        assert_eq!(parse_dns_name("shop:80"), parse_url("http://shop:80"));
        let secure = parse_dns_name("https://Shop:443").unwrap();
        assert_eq!(secure.tls.as_deref(), Some("shop"));
        for bad in ["shop", "https://shop", "http://shop:80", "https://shop:443/"] {
            assert!(parse_dns_name(bad).is_err(), "{bad}");
        }
    }
}

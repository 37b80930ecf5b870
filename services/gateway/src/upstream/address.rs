//! Where an endpoint is, as people write it and as it is called.

use std::fmt;

/// `host:port`, in lower case.
pub(crate) type Authority = String;

/// Where an endpoint is, and how it is talked to there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Address {
    pub authority: Authority,
    /// Over TLS, with whoever proves to be this host; plain HTTP without.
    pub tls: Option<String>,
}

impl Address {
    /// `http` or `https`.
    pub(crate) const fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https" } else { "http" }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme(), self.authority)
    }
}

/// An [`Authority`] taken apart.
pub(crate) fn host_and_port(authority: &str) -> (&str, u16) {
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
    (host, port.parse().unwrap_or(80))
}

/// Reads an endpoint as people write it: `http://host:port` or `https://host:port`, nothing more.
///
/// # Errors
///
/// When it is something else; the text says what is wrong.
pub(crate) fn address_of(url: &str) -> Result<Address, InvalidEndpoint> {
    let invalid = |why| InvalidEndpoint::Url { url: shortened(url), why };
    if url.len() > api::gateway::MAX_PATH_BYTES {
        return Err(invalid("the URL is too long"));
    }
    let uri: http::Uri = url.parse().map_err(|_| invalid("not a valid URL"))?;
    let (is_secure, default) = match uri.scheme_str() {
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
        Some(port) => port.as_u16(),
        None if authority.as_str() == authority.host() => default,
        None => return Err(invalid("the port must be a number from 1 to 65535")),
    };
    if port == 0 {
        return Err(invalid("the port must be a number from 1 to 65535"));
    }
    let host = authority.host().to_ascii_lowercase();
    let authority = format!("{host}:{port}");
    Ok(Address { authority, tls: is_secure.then_some(host) })
}

/// Reads a name whose addresses are endpoints: `host:port`, or `https://host:port` if they prove to be
/// that host.
///
/// # Errors
///
/// When it is something else.
pub(crate) fn name_of(text: &str) -> Result<Address, InvalidEndpoint> {
    let (scheme, name) = match text.strip_prefix("https://") {
        Some(name) => ("https", name),
        None => ("http", text),
    };
    if name.contains('/') || !name.contains(':') {
        return Err(InvalidEndpoint::Dns { name: shortened(text) });
    }
    address_of(&format!("{scheme}://{name}"))
        .map_err(|_| InvalidEndpoint::Dns { name: shortened(text) })
}

/// An invalid `endpoints`, `dns` or `health_path` value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidEndpoint {
    #[error("endpoints: invalid URL `{url}`: {why}; use http://host:port or https://host:port")]
    Url { url: String, why: &'static str },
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
    fn an_endpoint_is_a_host_and_a_port() {
        let shown = |url| address_of(url).unwrap().to_string();
        assert_eq!(shown("http://127.0.0.1:7070"), "http://127.0.0.1:7070");
        assert_eq!(shown("http://Broker.Local:7070/"), "http://broker.local:7070");
        assert_eq!(shown("http://[::1]:80"), "http://[::1]:80");
        assert_eq!(shown("http://shop"), "http://shop:80");
        assert_eq!(shown("https://Shop.Example"), "https://shop.example:443");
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
            assert!(address_of(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn what_a_name_stands_for_proves_to_be_that_name() {
        assert_eq!(name_of("shop:80"), address_of("http://shop:80"));
        let secure = name_of("https://Shop:443").unwrap();
        assert_eq!(secure.tls.as_deref(), Some("shop"));
        for bad in ["shop", "https://shop", "http://shop:80", "https://shop:443/"] {
            assert!(name_of(bad).is_err(), "{bad}");
        }
    }
}

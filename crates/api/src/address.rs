//! Validation of the hosts, `HOST:PORT` pairs and URLs in settings and requests.
//!
//! URL parsers accept much that no connection can use, such as port 0 or `10.0.0.256`.

use std::net::{Ipv4Addr, Ipv6Addr};

const MAX_HOST_BYTES: usize = 255;

/// The reason why an address is unusable. It does not quote the address, which may have a password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidAddress(&'static str);

/// Splits `HOST` or `HOST:PORT` and validates both parts. An IPv6 address keeps its brackets, which
/// it needs only before a port.
pub fn split(address: &str) -> Result<(&str, Option<u16>), InvalidAddress> {
    if address.contains("://") {
        return Err(InvalidAddress("it must not have a scheme such as http://"));
    }
    if address.contains('/') {
        return Err(InvalidAddress("it must not have a path"));
    }
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !is_ipv6(address) => (host, Some(port)),
        _ => (address, None),
    };
    check_host(host)?;
    let Some(port) = port else { return Ok((host, None)) };
    if host.contains(':') && !host.starts_with('[') {
        return Err(InvalidAddress("an IPv6 address needs brackets before a port"));
    }
    match port.parse() {
        Ok(number @ 1..) if !port.starts_with('+') => Ok((host, Some(number))),
        _ => Err(InvalidAddress("the port must be a number from 1 to 65535")),
    }
}

/// Validates the scheme, host and port of an HTTP URL. The caller checks the other parts.
pub fn check_url(url: &str) -> Result<(), InvalidAddress> {
    let is_http =
        |scheme: &str| ["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
    let Some((_, rest)) = url.split_once("://").filter(|(scheme, _)| is_http(scheme)) else {
        return Err(InvalidAddress("it must start with http:// or https://"));
    };
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    match split(authority.rsplit('@').next().unwrap_or_default())? {
        (host, _) if host.contains(':') && !host.starts_with('[') => {
            Err(InvalidAddress("an IPv6 address in a URL needs brackets"))
        }
        _ => Ok(()),
    }
}

fn check_host(host: &str) -> Result<(), InvalidAddress> {
    if host.is_empty() {
        return Err(InvalidAddress("the host is missing"));
    }
    if host.parse::<Ipv4Addr>().is_ok() || is_ipv6(host) {
        return Ok(());
    }
    let labels = || host.strip_suffix('.').unwrap_or(host).split('.');
    // Docker and Kubernetes use underscores, and resolvers accept them.
    let is_allowed = |c: char| c.is_alphanumeric() || matches!(c, '-' | '_');
    let is_label = |label: &str| !label.is_empty() && label.chars().all(is_allowed);
    // A longer number may be the ID of a container.
    let is_number = |label: &str| label.len() <= 5 && label.bytes().all(|c| c.is_ascii_digit());
    if host.len() > MAX_HOST_BYTES || !labels().all(is_label) || labels().all(is_number) {
        return Err(InvalidAddress("the host must be a host name or an IP address"));
    }
    Ok(())
}

/// Accepts brackets and a zone, as in `[fe80::1%eth0]`.
fn is_ipv6(host: &str) -> bool {
    let bare = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    let (ip, zone) = bare.split_once('%').unwrap_or((bare, ""));
    let is_allowed = |c: u8| c.is_ascii_alphanumeric() || b"._-".contains(&c);
    ip.parse::<Ipv6Addr>().is_ok() && zone.len() <= 32 && zone.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usable_address_is_split() {
        for host in ["web", "my_app.local.", "10.0.0.1", "123456789012", "[::1]", "[fe80::1%eth0]"]
        {
            assert_eq!(split(host), Ok((host, None)));
            assert_eq!(split(&format!("{host}:80")), Ok((host, Some(80))));
            assert_eq!(check_url(&format!("https://user:secret@{host}:80/a:b?c")), Ok(()));
        }
        assert_eq!(split("::1"), Ok(("::1", None)));
    }

    #[test]
    fn unusable_address_is_rejected_with_its_cause() {
        for (cause, addresses) in [
            ("scheme", &["http://web"][..]),
            ("path", &["web/api", "10.0.0.0/8"]),
            ("missing", &["", ":80"]),
            ("port", &["web:", "web:0", "web:65536", "web:http", "web:+80", "[::1]:0"]),
            ("brackets", &["::1:65535"]),
            (
                "host name",
                &["a b", "a..b", "a,b", "a@b", "*", "10.0.0.256", "9001", "a:1:2", "[a]"],
            ),
        ] {
            for address in addresses {
                let error = split(address).unwrap_err().to_string();
                assert!(error.contains(cause), "{address}: {error}");
            }
        }
        for url in ["web:80", "ftp://web", "http://", "http://web:0/", "http://::1", "http://a,b"] {
            assert!(check_url(url).is_err(), "{url}");
        }
    }
}

//! Parsing of listen addresses, such as `localhost:7070`, `:7070` and `7070`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};

const FORMAT: &str = "use HOST:PORT, such as 127.0.0.1:7070, localhost:7070, [::1]:7070 or :7070";

/// Parses a listen address and resolves its host name.
///
/// As in Go, an empty host means all interfaces. A bare port means loopback, the safe default.
pub fn resolve(text: &str) -> Result<SocketAddr, String> {
    let text = text.trim();
    let address = match text.split_once("://") {
        None => text,
        Some(("http", rest)) => rest.strip_suffix('/').unwrap_or(rest),
        Some((scheme, _)) => {
            return Err(format!(
                "remove `{scheme}://` from `{text}`; a listener uses TLS when its certificate_file \
                 is set"
            ));
        }
    };
    if let Ok(address) = address.parse() {
        return Ok(address);
    }
    let (host, port) = match address.rsplit_once(':') {
        Some(parts) if !address.ends_with(']') => parts,
        None if address.parse::<u64>().is_ok() => ("localhost", address),
        _ => return Err(format!("`{text}` has no port; {FORMAT}")),
    };
    if host.contains([':', '[', ',']) {
        return Err(format!("`{text}` is not a single valid address; {FORMAT}"));
    }
    let Ok(port) = port.parse() else {
        return Err(format!("invalid port `{port}` in `{text}`; use a number from 0 to 65535"));
    };
    Ok(SocketAddr::new(resolve_host(host)?, port))
}

fn resolve_host(host: &str) -> Result<IpAddr, String> {
    if matches!(host, "" | "*") {
        return Ok(Ipv4Addr::UNSPECIFIED.into());
    }
    // RFC 6761 section 6.3: always loopback, also in an image without /etc/hosts.
    if host.trim_end_matches('.').eq_ignore_ascii_case("localhost") {
        return Ok(Ipv4Addr::LOCALHOST.into());
    }
    let addresses = (host, 0).to_socket_addrs();
    let addresses = addresses.map_err(|error| format!("cannot resolve `{host}`: {error}"))?;
    // Prefers IPv4, as Go does.
    let first = addresses.map(|address| address.ip()).min_by_key(IpAddr::is_ipv6);
    first.ok_or_else(|| format!("cannot resolve `{host}`: it has no address"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_forms_resolve() {
        for (text, expected) in [
            ("10.0.0.1:7070", "10.0.0.1:7070"),
            ("[::1]:7070", "[::1]:7070"),
            ("localhost:7070", "127.0.0.1:7070"),
            (":7070", "0.0.0.0:7070"),
            ("7070", "127.0.0.1:7070"),
            ("http://localhost:7070/", "127.0.0.1:7070"),
        ] {
            assert_eq!(resolve(text).unwrap().to_string(), expected);
        }
    }

    #[test]
    fn invalid_form_error_names_cause() {
        for (text, cause) in [
            ("localhost", "has no port"),
            ("[::1]", "has no port"),
            ("::1:7070", "not a single valid address"),
            ("70700", "invalid port `70700`"),
            ("localhost:7070/v1", "invalid port `7070/v1`"),
            ("https://localhost:7070", "remove `https://`"),
        ] {
            assert!(resolve(text).unwrap_err().contains(cause), "{text}");
        }
    }
}

//! Validates and normalizes the name and the URLs of a new member.

use std::fmt;
use std::net::IpAddr;

use api::replica::MemberAddRequest;

use crate::config::Member;

/// The length of the longest DNS name.
const MAX_NAME_BYTES: usize = 253;

/// The address of a listener.
pub(super) struct ListenerUrl {
    scheme: String,
    /// An IPv6 address has brackets.
    pub(super) host: String,
    pub(super) port: u16,
}

impl ListenerUrl {
    /// Parses `[SCHEME://]HOST:PORT`. The error does not quote the text, which may have a password.
    pub(super) fn parse(text: &str, default_scheme: &str) -> Result<Self, String> {
        let text = trimmed(text).to_ascii_lowercase();
        let (scheme, address) = text.split_once("://").unwrap_or((default_scheme, text.as_str()));
        if !matches!(scheme, "http" | "https") {
            return Err("it must start with http:// or https://".to_owned());
        }
        let address = api::address::split(address.trim_end_matches('/'));
        let (host, port) = address.map_err(|cause| cause.to_string())?;
        let port = port.ok_or("the port is missing")?;
        Ok(Self { scheme: scheme.to_owned(), host: host.trim_end_matches('.').to_owned(), port })
    }

    pub(super) fn ip(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }

    pub(super) fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }
}

impl fmt::Display for ListenerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", self.scheme, self.authority())
    }
}

/// Returns the member that `request` describes. Its defaults come from `primary` and the `members`.
pub(super) fn resolve(
    request: &MemberAddRequest,
    primary: &Member,
    members: &[Member],
) -> Result<Member, String> {
    let name = checked_name(&request.name)?;
    let peer = checked_url("peer_url", &request.peer_url, &primary.peer_url)?;
    let peer_url = peer.to_string();
    let existing = members.iter().find(|member| member.name == name && member.peer_url == peer_url);
    let client = match (&request.url, existing) {
        (Some(url), _) => checked_url("url", url, &primary.url)?,
        (None, Some(existing)) => return Ok(existing.clone()),
        (None, None) => checked_url("url", &default_address(&peer, primary), &primary.url)?,
    };
    if client.authority() == peer.authority() {
        return Err("url and peer_url must have different ports, such as 6300 and 6301".to_owned());
    }
    if port_of(&primary.url) == Some(peer.port) && request.url.is_none() {
        return Err(format!(
            "peer_url has the port on which the primary serves clients; use the port of the new \
             node's peer_listen, as in {}, or also set url",
            primary.peer_url
        ));
    }
    Ok(Member { name: name.to_owned(), url: client.to_string(), peer_url })
}

fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

/// The name becomes a path segment and a directory name.
fn checked_name(name: &str) -> Result<&str, String> {
    let name = trimmed(name);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let has_valid_start = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if has_valid_start && name.len() <= MAX_NAME_BYTES && name.chars().all(is_allowed) {
        return Ok(name);
    }
    Err(format!(
        "name must have 1 to {MAX_NAME_BYTES} letters, digits, dots, hyphens and underscores, and \
         start with a letter or a digit"
    ))
}

/// Parses the value of `field`. `model` is the same URL of the primary, which supplies the scheme.
fn checked_url(field: &str, text: &str, model: &str) -> Result<ListenerUrl, String> {
    let scheme = if model.to_ascii_lowercase().starts_with("https:") { "https" } else { "http" };
    let invalid = |cause: &str| format!("{field} is invalid: {cause}; use {scheme}://HOST:PORT");
    let url = ListenerUrl::parse(text, scheme).map_err(|cause| invalid(&cause))?;
    if url.ip().is_some_and(|ip| ip.is_unspecified()) {
        return Err(invalid("other members cannot connect to a wildcard address"));
    }
    Ok(url)
}

fn default_address(peer: &ListenerUrl, primary: &Member) -> String {
    let has_same_ports = port_of(&primary.peer_url) == Some(peer.port);
    let port = port_of(&primary.url).filter(|_| has_same_ports).unwrap_or(peer.port - 1);
    format!("{}:{port}", peer.host)
}

fn port_of(url: &str) -> Option<u16> {
    ListenerUrl::parse(url, "http").ok().map(|url| url.port)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(name: &str, peer_url: &str) -> Result<Member, String> {
        let primary = Member {
            name: "a".to_owned(),
            url: "https://a:8443".to_owned(),
            peer_url: "http://a:9000".to_owned(),
        };
        resolve(&MemberAddRequest::new(name, peer_url), &primary, &[])
    }

    #[test]
    fn typed_variants_give_same_member() {
        let clean = resolved("b", "http://b.example:6301").unwrap();
        assert_eq!(clean.url, "https://b.example:6300");
        for url in ["b.example:6301", " HTTP://B.Example.:6301/\r\n", "\u{feff}b.example:6301"] {
            assert_eq!(resolved(" b\n", url).unwrap(), clean, "{url}");
        }
        assert_eq!(resolved("b", "[fd00::2]:9000").unwrap().url, "https://[fd00::2]:8443");
    }

    #[test]
    fn invalid_input_is_rejected_by_field_and_not_quoted() {
        for name in ["", "..", "-b", "b c", "b/c", "b'"] {
            assert!(resolved(name, "b:6301").unwrap_err().starts_with("name "), "{name}");
        }
        for url in ["", "b", "b:0", "ftp://b:2", "b:2/v1", "0.0.0.0:2", "u:secret@b:2", "b:8443"] {
            let error = resolved("b", url).unwrap_err();
            assert!(error.starts_with("peer_url ") && !error.contains("secret"), "{url}: {error}");
        }
    }
}

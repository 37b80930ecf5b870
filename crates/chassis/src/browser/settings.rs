//! The `[browser]` settings and their validation.

use std::net::Ipv6Addr;

use serde::{Deserialize, Serialize};

use crate::cors::ANY;

/// Access from web browsers. These settings do not affect other clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Browser {
    /// Host names, without a port, under which a browser may use this node over plain HTTP, or `*`.
    /// IP addresses, `localhost` and the host of `advertise` are always allowed.
    pub hosts: Vec<String>,
    /// Other origins whose pages may use the whole API, or `*`.
    pub origins: Vec<String>,
}

impl Browser {
    pub(crate) fn check(&self) -> Result<(), String> {
        if let Some(host) = self.hosts.iter().find(|host| !is_host(host)) {
            return Err(format!(
                "browser.hosts: {host:?} must be a host name such as quartet.example.com, without \
                 a scheme or port, or \"*\""
            ));
        }
        match self.origins.iter().find(|origin| !is_origin(origin)) {
            Some(origin) => Err(format!(
                "browser.origins: {origin:?} must be an origin such as https://app.example.com, \
                 without a path, or \"*\""
            )),
            None => Ok(()),
        }
    }
}

fn is_host(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    let is_name = !text.is_empty() && text.bytes().all(is_allowed);
    text == ANY || is_name || text.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok()
}

fn is_origin(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"/?#@*".contains(&byte);
    let is_authority = |authority: &str| !authority.is_empty() && authority.bytes().all(is_allowed);
    let authority = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    text == ANY || authority.is_some_and(is_authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_entry_is_rejected_with_its_key() {
        let check = |host: &str, origin: &str| {
            Browser { hosts: vec![host.to_owned()], origins: vec![origin.to_owned()] }.check()
        };
        assert_eq!(check("*", "*"), Ok(()));
        assert_eq!(check("Quartet.example", "http://[::1]:3000"), Ok(()));
        for host in ["", "a.example:80", "http://a.example", "*.example"] {
            assert!(check(host, "*").unwrap_err().starts_with("browser.hosts"), "{host}");
        }
        for origin in ["", "null", "a.example", "https://a.example/", "https://*.example"] {
            assert!(check("*", origin).unwrap_err().starts_with("browser.origins"), "{origin}");
        }
    }
}

//! Host names and addresses in canonical form.
//!
//! **Invariant:** a [`Host`] is safe as a directory name, in a TOML string and as a shell word.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};

const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Host(String);

impl TryFrom<String> for Host {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<Self> {
        let name = canonical(&text)?;
        ensure!(
            name != "admin" && name != "ca",
            "the host name {text:?} is reserved for a directory; use its full name or its address"
        );
        Ok(Self(name))
    }
}

impl Host {
    pub(super) fn is_loopback(&self) -> bool {
        self.listen_address().is_loopback()
    }

    /// Returns the address to bind. Loopback hosts share a machine, so they cannot use a wildcard.
    pub(super) fn listen_address(&self) -> IpAddr {
        match self.0.parse::<IpAddr>() {
            Ok(address) if address.is_loopback() => address,
            Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ if self.0 == "localhost" => Ipv4Addr::LOCALHOST.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    pub(super) fn with_port(&self, port: u16) -> String {
        if self.0.contains(':') { format!("[{self}]:{port}") } else { format!("{self}:{port}") }
    }

    /// Returns the names under which a client on the host itself reaches it.
    pub(super) fn local_names(&self) -> &'static [&'static str] {
        match self.0.as_str() {
            "localhost" | "127.0.0.1" => &["localhost", "127.0.0.1"],
            _ if self.is_loopback() => &[],
            _ => &["localhost", "127.0.0.1", "::1"],
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Parses the values of `--hosts`.
pub(super) fn parse_hosts(lists: &[String]) -> anyhow::Result<Vec<Host>> {
    let mut hosts = Vec::new();
    for item in items(lists) {
        let host = Host::try_from(item.to_owned())?;
        ensure!(!hosts.contains(&host), "--hosts lists {host} twice");
        hosts.push(host);
    }
    Ok(hosts)
}

/// Parses the values of `--names`, which may be wildcards.
pub(super) fn parse_names(lists: &[String]) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for item in items(lists) {
        if let Some(domain) = item.strip_prefix("*.") {
            let domain = canonical(domain)?;
            ensure!(domain.parse::<IpAddr>().is_err(), "the wildcard {item:?} needs a domain");
            names.push(format!("*.{domain}"));
        } else {
            names.push(canonical(item)?);
        }
    }
    Ok(names)
}

fn items(lists: &[String]) -> Vec<&str> {
    let items = lists.iter().flat_map(|list| list.split([',', '\n', '\u{feff}']));
    items.map(str::trim).filter(|item| !item.is_empty()).collect()
}

fn canonical(text: &str) -> anyhow::Result<String> {
    let invalid = || {
        format!(
            "{text:?} is not a host name or an IP address; separate hosts with commas, and omit \
             the scheme and the port"
        )
    };
    let bare = text.trim_end_matches('/');
    let bare = bare.strip_suffix('.').unwrap_or(bare);
    let unbracketed = bare.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    if let Ok(address) = unbracketed.unwrap_or(bare).parse::<IpAddr>() {
        let address = address.to_canonical();
        ensure!(
            !address.is_unspecified() && !address.is_multicast(),
            "{address} is not the address of one host; use the address to which clients connect"
        );
        return Ok(address.to_string());
    }
    // URLs would read `10.1` or `010.0.0.1` as some other IPv4 address.
    let name = match url::Host::parse(bare) {
        Ok(url::Host::Domain(name)) => Some(name),
        _ => None,
    };
    name.filter(|name| name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label))
        .with_context(invalid)
}

fn is_label(label: &str) -> bool {
    (1..=MAX_LABEL_BYTES).contains(&label.len())
        && !label.starts_with('-')
        && !label.ends_with('-')
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_hosts_are_normalized() {
        let list = "\u{feff}DB1.Example.com., 10.0.0.1/ ,[FD00:0::1]\r\nfd00::2,";
        let hosts = parse_hosts(&[list.to_owned()]).unwrap();
        let addresses: Vec<_> = hosts.iter().map(|host| host.with_port(1)).collect();
        assert_eq!(addresses, ["db1.example.com:1", "10.0.0.1:1", "[fd00::1]:1", "[fd00::2]:1"]);
    }
}

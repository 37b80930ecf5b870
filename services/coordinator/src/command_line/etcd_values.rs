//! Parsers for the values of etcd's flags.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ValueError {
    #[error("expected a URL such as http://127.0.0.1:2379")]
    Url,
    #[error(
        "this flag accepts only http:// URLs; for TLS, use the listen, tls, peer_tls and \
         cluster.initial_peers settings instead"
    )]
    Https,
    #[error("the host must be an IP address or localhost")]
    HostName,
    #[error("expected a non-negative integer")]
    Number,
    #[error("expected a list such as m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380")]
    Peers,
    #[error("--auto-compaction-mode must be periodic or revision")]
    Mode,
    #[error("expected a number of hours or a duration such as 30m or 72h")]
    Time,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Listen {
    pub(super) first: SocketAddr,
    pub(super) others: Vec<String>,
}

/// The retention of automatic compaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Retention {
    Off,
    Revisions(u64),
    Seconds(u64),
}

/// Returns the flag for a variable: `ETCD_DATA_DIR` becomes `data-dir`.
pub(super) fn flag_of_variable(name: &str) -> Option<String> {
    Some(name.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-"))
}

/// Parses a comma-separated list of URLs without paths.
pub(super) fn urls(text: &str) -> Result<Vec<String>, ValueError> {
    text.split(',').map(|url| url_of(url.trim())).collect()
}

fn url_of(url: &str) -> Result<String, ValueError> {
    if url.starts_with("https://") || url.starts_with("unixs://") {
        return Err(ValueError::Https);
    }
    url_with_tls(url)
}

/// Checks an `http` or `https` URL and removes its trailing slash.
fn url_with_tls(url: &str) -> Result<String, ValueError> {
    let url = url.trim_end_matches('/');
    let Some(("http" | "https", authority)) = url.split_once("://") else {
        return Err(ValueError::Url);
    };
    let (host, port) = authority.rsplit_once(':').ok_or(ValueError::Url)?;
    if host.is_empty() || host.contains('/') || port.parse::<u16>().is_err() {
        return Err(ValueError::Url);
    }
    Ok(url.to_owned())
}

/// Returns the host and port of a validated URL.
pub(super) fn authority(url: &str) -> &str {
    url.strip_prefix("http://").unwrap_or(url)
}

pub(super) fn listen(text: &str) -> Result<Listen, ValueError> {
    let mut urls = urls(text)?.into_iter();
    let first = urls.next().ok_or(ValueError::Url)?;
    Ok(Listen { first: address(authority(&first))?, others: urls.collect() })
}

fn address(authority: &str) -> Result<SocketAddr, ValueError> {
    if let Ok(address) = authority.parse() {
        return Ok(address);
    }
    let (host, port) = authority.rsplit_once(':').ok_or(ValueError::Url)?;
    let port = port.parse().map_err(|_| ValueError::Url)?;
    match host {
        "localhost" => Ok(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)),
        _ => Err(ValueError::HostName),
    }
}

/// Parses `--initial-cluster` into member names and peer URLs. Only a member's first URL is used.
pub(super) fn peers(text: &str) -> Result<BTreeMap<String, String>, ValueError> {
    parse_peers(text, url_of)
}

/// As [`peers`], but also accepts `https` URLs.
pub(super) fn peers_with_tls(text: &str) -> Result<BTreeMap<String, String>, ValueError> {
    parse_peers(text, url_with_tls)
}

/// Returns a warning for each URL in `--initial-cluster` that is not the first of its member.
pub(super) fn unused_peer_urls(text: &str) -> Vec<String> {
    let mut names = BTreeSet::new();
    let pairs = text.split(',').filter_map(|pair| pair.trim().split_once('='));
    pairs
        .filter(|(name, _)| !names.insert(*name))
        .map(|(name, url)| {
            format!("--initial-cluster: ignoring {url}; only the first URL of {name} is used")
        })
        .collect()
}

fn parse_peers(
    text: &str,
    parse_url: fn(&str) -> Result<String, ValueError>,
) -> Result<BTreeMap<String, String>, ValueError> {
    let mut peers = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').ok_or(ValueError::Peers)?;
        if name.is_empty() {
            return Err(ValueError::Peers);
        }
        let url = parse_url(url)?;
        peers.entry(name.to_owned()).or_insert(url);
    }
    Ok(peers)
}

/// Parses an allowlist. As in etcd, an empty list allows everything.
pub(super) fn allowed(text: &str) -> Vec<&str> {
    let named: Vec<_> = text.split(',').map(str::trim).filter(|name| !name.is_empty()).collect();
    if named.is_empty() { vec!["*"] } else { named }
}

pub(super) fn number(text: &str) -> Result<u64, ValueError> {
    text.parse().map_err(|_| ValueError::Number)
}

/// Parses `--quota-backend-bytes`. 0 means etcd's default of 2 GiB, a negative number means no
/// limit, and a small quota is raised to our minimum.
pub(super) fn quota(text: &str) -> Result<u64, ValueError> {
    const MIN_BYTES: u64 = 1 << 20;
    match text.parse::<i64>().map_err(|_| ValueError::Number)? {
        0 => Ok(2 << 30),
        negative if negative < 0 => Ok(i64::MAX.unsigned_abs()),
        quota => Ok(quota.unsigned_abs().max(MIN_BYTES)),
    }
}

pub(super) fn log_level(level: &str) -> &str {
    match level {
        "dpanic" | "panic" | "fatal" => "error",
        level => level,
    }
}

/// Parses `--auto-compaction-retention`. Depending on the mode, a plain number is revisions or
/// hours.
pub(super) fn retention(mode: &str, text: &str) -> Result<Retention, ValueError> {
    match mode {
        "revision" | "1" => Ok(match number(text)? {
            0 => Retention::Off,
            count => Retention::Revisions(count),
        }),
        "periodic" | "0" | "" => {
            let seconds = match text.parse::<u64>() {
                Ok(hours) => hours.saturating_mul(3600),
                Err(_) => duration_seconds(text)?,
            };
            Ok(if seconds == 0 { Retention::Off } else { Retention::Seconds(seconds) })
        }
        _ => Err(ValueError::Mode),
    }
}

/// Parses a Go duration of whole hours, minutes and seconds, such as `1h30m`, into seconds.
fn duration_seconds(text: &str) -> Result<u64, ValueError> {
    let (mut seconds, mut rest) = (0_u64, text);
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit()).ok_or(ValueError::Time)?;
        let (number, tail) = rest.split_at(digits);
        let number: u64 = number.parse().map_err(|_| ValueError::Time)?;
        let unit = match tail.as_bytes()[0] {
            b'h' => 3600,
            b'm' => 60,
            b's' => 1,
            _ => return Err(ValueError::Time),
        };
        seconds = seconds.saturating_add(number.saturating_mul(unit));
        rest = &tail[1..];
    }
    Ok(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_validated_and_trimmed() {
        assert_eq!(urls("http://a:1/, http://b:2").unwrap(), ["http://a:1", "http://b:2"]);
        assert_eq!(urls("https://a:1"), Err(ValueError::Https));
        for bad in ["", "a:1", "http://a", "http://:1", "http://a:x", "http://a:1/v2"] {
            assert_eq!(urls(bad), Err(ValueError::Url), "{bad}");
        }
    }

    #[test]
    fn listen_requires_ip_address_or_localhost() {
        let both = listen("http://localhost:2379,http://10.0.0.1:2379").unwrap();
        assert_eq!(both.first, "127.0.0.1:2379".parse().unwrap());
        assert_eq!(both.others, ["http://10.0.0.1:2379"]);
        assert_eq!(listen("http://[::1]:2379").unwrap().first, "[::1]:2379".parse().unwrap());
        assert_eq!(listen("http://etcd-0:2379"), Err(ValueError::HostName));
    }

    #[test]
    fn retention_is_revisions_or_duration() {
        assert_eq!(retention("revision", "1000"), Ok(Retention::Revisions(1000)));
        assert_eq!(retention("periodic", "2"), Ok(Retention::Seconds(7200)));
        assert_eq!(retention("periodic", "1h30m5s"), Ok(Retention::Seconds(5405)));
        assert_eq!(retention("periodic", "0"), Ok(Retention::Off));
        assert_eq!(retention("periodic", "1x"), Err(ValueError::Time));
        assert_eq!(retention("daily", "1"), Err(ValueError::Mode));
    }

    #[test]
    fn empty_allowlist_allows_everything() {
        assert_eq!(allowed("a, b,"), ["a", "b"]);
        assert_eq!(allowed(""), ["*"]);
    }

    #[test]
    fn quota_of_zero_is_default_and_negative_is_unlimited() {
        assert_eq!(quota("0"), Ok(2 << 30));
        assert_eq!(quota("-1"), Ok(i64::MAX as u64));
        assert_eq!(quota("5"), Ok(1 << 20));
    }
}

//! Parsers for the values of etcd's flags.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ValueError {
    #[error("expected a URL such as http://127.0.0.1:2379")]
    Url,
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
    #[error("expected a duration such as 500ms, 5s or 10m")]
    Duration,
    #[error("expected true or false")]
    Boolean,
    #[error("expected TLS1.2 or TLS1.3")]
    TlsVersion,
    #[error("unknown cipher suite {0}; use names such as TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384")]
    CipherSuite(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ListenUrl {
    pub(super) address: SocketAddr,
    pub(super) is_tls: bool,
}

impl fmt::Display for ListenUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_tls { "https" } else { "http" }, self.address)
    }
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

/// Checks an `http` or `https` URL and removes its trailing slash.
fn url_of(url: &str) -> Result<String, ValueError> {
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
    url.split_once("://").map_or(url, |(_, authority)| authority)
}

pub(super) fn is_tls(url: &str) -> bool {
    url.starts_with("https://")
}

pub(super) fn listen(text: &str) -> Result<Vec<ListenUrl>, ValueError> {
    let parse =
        |url: &String| Ok(ListenUrl { address: address(authority(url))?, is_tls: is_tls(url) });
    urls(text)?.iter().map(parse).collect()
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

/// Returns a warning for each URL in `--initial-cluster` that is not the first of its member.
pub(super) fn unused_peer_urls(text: &str) -> Vec<String> {
    let mut names = BTreeSet::new();
    let mut warnings = Vec::new();
    for (name, url) in text.split(',').filter_map(|pair| pair.trim().split_once('=')) {
        let is_first_url = names.insert(name);
        if !is_first_url {
            warnings.push(format!(
                "--initial-cluster: ignoring {url}; only the first URL of {name} is used"
            ));
        }
    }
    warnings
}

/// Parses `--initial-cluster` into member names and peer URLs. Only a member's first URL is used.
pub(super) fn peers(text: &str) -> Result<BTreeMap<String, String>, ValueError> {
    let mut peers = BTreeMap::new();
    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, url) = pair.split_once('=').ok_or(ValueError::Peers)?;
        if name.is_empty() {
            return Err(ValueError::Peers);
        }
        let url = url_of(url)?;
        peers.entry(name.to_owned()).or_insert(url);
    }
    Ok(peers)
}

/// Splits a comma-separated list.
pub(super) fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Parses an allowlist. As in etcd, an empty list allows everything.
pub(super) fn allowed(text: &str) -> Vec<String> {
    let named = list(text);
    if named.is_empty() { vec!["*".to_owned()] } else { named }
}

/// Parses Go's spellings of a boolean.
pub(super) fn boolean(text: &str) -> Result<bool, ValueError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(ValueError::Boolean),
    }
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
                Err(_) => duration_ms(text).map_err(|_| ValueError::Time)?.div_ceil(1000),
            };
            Ok(if seconds == 0 { Retention::Off } else { Retention::Seconds(seconds) })
        }
        _ => Err(ValueError::Mode),
    }
}

/// Parses a Go duration, such as `1h30m` or `0.5s`, and rounds it up to milliseconds.
pub(super) fn duration_ms(text: &str) -> Result<u64, ValueError> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let unsigned = text.strip_prefix('+').unwrap_or(text);
    let mut rest = if unsigned == "0" { "" } else { unsigned };
    let mut ms = 0.0;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        let unit_ms = match unit {
            "h" => 3_600_000.0,
            "m" => 60_000.0,
            "s" => 1000.0,
            "ms" => 1.0,
            // Go accepts both the micro sign and the Greek letter mu.
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e-3,
            "ns" => 1e-6,
            _ => return Err(ValueError::Duration),
        };
        ms += number.parse::<f64>().map_err(|_| ValueError::Duration)? * unit_ms;
        rest = tail;
    }
    Ok(ms.ceil() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_validated_and_trimmed() {
        assert_eq!(urls("http://a:1/, https://b:2").unwrap(), ["http://a:1", "https://b:2"]);
        for bad in ["", "a:1", "http://a", "http://:1", "http://a:x", "http://a:1/v2"] {
            assert_eq!(urls(bad), Err(ValueError::Url), "{bad}");
        }
    }

    #[test]
    fn listen_requires_ip_address_or_localhost() {
        let urls = listen("http://localhost:2379,https://[::1]:2379").unwrap();
        let urls: Vec<_> = urls.iter().map(ToString::to_string).collect();
        assert_eq!(urls, ["http://127.0.0.1:2379", "https://[::1]:2379"]);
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
    fn duration_has_go_syntax() {
        for (text, ms) in [("5s", 5000), ("1m0.5s", 60_500), ("250ms", 250), ("1ns", 1), ("0", 0)] {
            assert_eq!(duration_ms(text), Ok(ms), "{text}");
        }
        for text in ["5", "s", "-1s", "1.2.3s", "5 s"] {
            assert_eq!(duration_ms(text), Err(ValueError::Duration), "{text}");
        }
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

//! The address that a listener of another protocol gives to its clients.

use std::net::{IpAddr, SocketAddr};

/// Maximum size of a DNS name.
const MAX_HOST_BYTES: usize = 253;

/// Returns the host and the port of the setting `TABLE.advertise`, which has the value `advertise`.
/// If that is empty, they are those of the listener at `bound`. A listener on all interfaces takes
/// its host from `node_address`.
///
/// # Errors
///
/// Returns a message for the operator if there is no valid host.
pub fn advertised_address(
    table: &str,
    advertise: &str,
    bound: SocketAddr,
    node_address: &str,
) -> Result<(String, u16), String> {
    match advertise.trim() {
        "" if !bound.ip().is_unspecified() => Ok((bound.ip().to_string(), bound.port())),
        "" => host_and_port(node_address).map(|(host, _)| (host, bound.port())).ok_or_else(|| {
            format!(
                "{table}.listen = {bound} has no host that clients can connect to; set \
                 {table}.advertise to HOST:PORT"
            )
        }),
        text => host_and_port(text).ok_or_else(|| {
            let port = bound.port();
            format!("{table}.advertise must be HOST:PORT, such as node-1:{port}, not `{text}`")
        }),
    }
}

fn host_and_port(text: &str) -> Option<(String, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']);
    let is_name = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let is_valid = match host.parse::<IpAddr>() {
        Ok(address) => !address.is_unspecified(),
        Err(_) => (1..=MAX_HOST_BYTES).contains(&host.len()) && host.chars().all(is_name),
    };
    Some((host.to_owned(), port.parse().ok().filter(|port| is_valid && *port != 0)?))
}

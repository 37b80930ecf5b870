//! The `[proxy_protocol]` settings.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::forwarded::parse_network;

/// The PROXY protocol, with which a TCP load balancer reports the address of its client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProxyProtocolSettings {
    /// The addresses and CIDR ranges that may send a header. If empty, the protocol is off.
    pub(crate) trusted: Vec<String>,
}

impl ProxyProtocolSettings {
    /// Parses `trusted`. The error names the invalid entry.
    pub(crate) fn trusted_networks(&self) -> Result<Vec<IpNet>, String> {
        let parse = |entry: &String| {
            parse_network(entry).ok_or_else(|| {
                format!(
                    "proxy_protocol.trusted: invalid entry `{entry}`; use an IP address such as \
                     10.0.0.7 or a CIDR range such as 10.0.0.0/8"
                )
            })
        };
        self.trusted.iter().map(parse).collect()
    }
}

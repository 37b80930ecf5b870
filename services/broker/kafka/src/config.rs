//! The `[kafka]` settings.

use std::net::{IpAddr, SocketAddr};

use broker_core::config::ConsumerGroupSettings;
use chassis::config::resolve_address;
use messaging::catalog::MAX_PARTITIONS;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KafkaSettings {
    /// The addresses of the listener. Without one, it is off.
    pub listen: Vec<String>,
    /// The `host:port` to which clients connect after their first request.
    pub advertise: String,
    pub auto_create_topics: bool,
    /// The partition count of a topic whose creation names none.
    pub default_partitions: u32,
    /// The time for which an empty group waits for further members before its first rebalance.
    pub initial_rebalance_delay_ms: u32,
    /// The time after which a group without members and commits is deleted.
    pub offsets_retention_seconds: u32,
}

impl Default for KafkaSettings {
    fn default() -> Self {
        let groups = ConsumerGroupSettings::default();
        Self {
            listen: Vec::new(),
            advertise: String::new(),
            auto_create_topics: true,
            default_partitions: 1,
            initial_rebalance_delay_ms: groups.initial_rebalance_delay_ms,
            offsets_retention_seconds: groups.offsets_retention_seconds,
        }
    }
}

impl KafkaSettings {
    /// The name of the listener, which is the key of its setting.
    pub const LISTENER: &str = "kafka.listen";

    /// Returns the settings that the core needs, because it coordinates the consumer groups.
    pub const fn consumer_groups(&self) -> ConsumerGroupSettings {
        ConsumerGroupSettings {
            initial_rebalance_delay_ms: self.initial_rebalance_delay_ms,
            offsets_retention_seconds: self.offsets_retention_seconds,
        }
    }

    /// `node_address` is the setting `advertise` of the broker.
    pub fn validate(&self, node_address: &str) -> Result<(), String> {
        if !(1..=MAX_PARTITIONS).contains(&self.default_partitions) {
            return Err(format!("kafka.default_partitions must be 1 to {MAX_PARTITIONS}"));
        }
        if self.offsets_retention_seconds == 0 {
            return Err("kafka.offsets_retention_seconds must be at least 1".to_owned());
        }
        match self.listen.first().map(|address| resolve_address(address)) {
            Some(Ok(address)) => self.advertised(address, node_address).map(drop),
            None if !self.advertise.trim().is_empty() => {
                Err("kafka.advertise needs an address in kafka.listen".to_owned())
            }
            // The check of all listeners reports an invalid address.
            _ => Ok(()),
        }
    }

    /// Returns the address of the listener from which the advertised one is derived. That is the first,
    /// unless it is on loopback and another has a host that all clients can use.
    pub(crate) fn advertised_listener(addresses: &[SocketAddr]) -> Option<SocketAddr> {
        let first = *addresses.first()?;
        let is_public = |ip: IpAddr| !ip.is_loopback() && !ip.is_unspecified();
        match addresses.iter().find(|address| is_public(address.ip())) {
            Some(public) if first.ip().is_loopback() => Some(*public),
            _ => Some(first),
        }
    }

    /// Warns if clients on other machines can connect, but are then sent to a loopback address.
    pub fn warning(&self, node_address: &str) -> Option<String> {
        let addresses: Vec<_> =
            self.listen.iter().filter_map(|address| resolve_address(address).ok()).collect();
        let public = addresses.iter().find(|address| !address.ip().is_loopback())?;
        let (host, _) =
            self.advertised(Self::advertised_listener(&addresses)?, node_address).ok()?;
        let is_loopback =
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        // That is the usual setting for the published port of a container.
        let is_intended = public.ip().is_unspecified() && !self.advertise.trim().is_empty();
        (is_loopback && !is_intended).then(|| {
            format!(
                "kafka.listen = {public} serves other machines, but the broker advertises the \
                 loopback address {host}; set kafka.advertise to the HOST:PORT at which they reach it"
            )
        })
    }

    /// Returns the host and the port that clients connect to, for a listener at `bound`.
    pub(crate) fn advertised(
        &self,
        bound: SocketAddr,
        node_address: &str,
    ) -> Result<(String, u16), String> {
        chassis::config::advertised_address("kafka", &self.advertise, bound, node_address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertised_address_is_one_that_clients_can_reach() {
        for (bound, advertise, node_address, expected) in [
            ("127.0.0.1:1", "", "node:7070", Some(("127.0.0.1", 1))),
            ("0.0.0.0:1", "", "node:7070", Some(("node", 1))),
            ("0.0.0.0:1", " [::1]:2 ", "", Some(("::1", 2))),
            ("0.0.0.0:1", "", "", None),
            ("127.0.0.1:1", "0.0.0.0:2", "", None),
            ("127.0.0.1:1", "PLAINTEXT://node:2", "", None),
            ("127.0.0.1:1", "node", "", None),
        ] {
            let settings =
                KafkaSettings { advertise: advertise.into(), ..KafkaSettings::default() };
            let actual = settings.advertised(bound.parse().unwrap(), node_address).ok();
            assert_eq!(
                actual.as_ref().map(|(host, port)| (&**host, *port)),
                expected,
                "{advertise}"
            );
        }
    }

    #[test]
    fn loopback_address_for_public_listener_is_corrected_or_reported() {
        let addresses = ["127.0.0.1:1", "192.0.2.1:2"].map(|address| address.parse().unwrap());
        assert_eq!(KafkaSettings::advertised_listener(&addresses), Some(addresses[1]));
        for (listen, advertise, is_reported) in [
            (&["127.0.0.1:1", "192.0.2.1:2"][..], "", false),
            (&["127.0.0.1:1", "0.0.0.0:2"], "", true),
            (&["192.0.2.1:1"], "localhost:1", true),
            (&["0.0.0.0:1"], "localhost:1", false),
        ] {
            let settings = KafkaSettings {
                listen: listen.iter().map(ToString::to_string).collect(),
                advertise: advertise.into(),
                ..KafkaSettings::default()
            };
            assert_eq!(settings.warning("").is_some(), is_reported, "{listen:?} {advertise}");
        }
    }
}

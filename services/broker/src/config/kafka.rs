//! The `[kafka]` settings.

use std::net::SocketAddr;

use messaging::catalog::MAX_PARTITIONS;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KafkaSettings {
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
        Self {
            listen: Vec::new(),
            advertise: String::new(),
            auto_create_topics: true,
            default_partitions: 1,
            initial_rebalance_delay_ms: 500,
            offsets_retention_seconds: 7 * 24 * 60 * 60,
        }
    }
}

impl KafkaSettings {
    /// The name of the listener, which is the key of its setting.
    pub(crate) const LISTENER: &str = "kafka.listen";

    /// `node_address` is the setting `advertise` of the broker.
    pub(crate) fn validate(&self, node_address: &str) -> Result<(), String> {
        if !(1..=MAX_PARTITIONS).contains(&self.default_partitions) {
            return Err(format!("kafka.default_partitions must be 1 to {MAX_PARTITIONS}"));
        }
        if self.offsets_retention_seconds == 0 {
            return Err("kafka.offsets_retention_seconds must be at least 1".to_owned());
        }
        match self.listen.first().map(|address| chassis::config::resolve_address(address)) {
            Some(Ok(address)) => self.advertised(address, node_address).map(drop),
            None if !self.advertise.trim().is_empty() => {
                Err("kafka.advertise needs an address in kafka.listen".to_owned())
            }
            // The check of all listeners reports an invalid address.
            _ => Ok(()),
        }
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
}

//! The `[kafka]` settings.

use std::net::{IpAddr, SocketAddr};

use broker_core::config::{ConsumerGroupSettings, TransactionSettings};
use broker_core::directory::KafkaAddress;
use chassis::config::{Listener, NamedListeners, ProtocolListener, resolve_address};
use messaging::catalog::MAX_PARTITIONS;
use serde::{Deserialize, Serialize};

/// The name of the section.
const SECTION: &str = "kafka";

/// The `[kafka]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KafkaSettings {
    /// The addresses of the default listener. Without one, it is off.
    pub listen: Vec<String>,
    /// The `host:port` to which clients connect after their first request.
    pub advertise: String,
    /// Further listeners, for clients that reach the brokers at other addresses.
    pub listeners: NamedListeners,
    /// Create a topic when a client requests the metadata of one that does not exist.
    pub auto_create_topics: bool,
    /// The partition count of a topic whose creation names none.
    pub default_partitions: u32,
    /// The time for which an empty group waits for further members before its first rebalance.
    pub initial_rebalance_delay_ms: u32,
    /// The time after which a group without members and commits is deleted.
    pub offsets_retention_seconds: u32,
    /// The time without a heartbeat after which a member of the consumer protocol is removed.
    pub consumer_session_timeout_ms: u32,
    /// The interval at which such a member sends heartbeats, and so learns of a new assignment.
    pub consumer_heartbeat_interval_ms: u32,
    /// The longest `transaction.timeout.ms` that a producer may have.
    pub max_transaction_timeout_ms: u32,
    /// The time after which a transactional ID without a transaction is deleted.
    pub transactional_id_retention_seconds: u32,
}

impl Default for KafkaSettings {
    fn default() -> Self {
        let groups = ConsumerGroupSettings::default();
        Self {
            listen: Vec::new(),
            advertise: String::new(),
            listeners: NamedListeners::default(),
            auto_create_topics: true,
            default_partitions: 1,
            initial_rebalance_delay_ms: groups.initial_rebalance_delay_ms,
            offsets_retention_seconds: groups.offsets_retention_seconds,
            max_transaction_timeout_ms: 15 * 60 * 1_000,
            transactional_id_retention_seconds: TransactionSettings::default().id_retention_seconds,
            consumer_session_timeout_ms: groups.consumer_session_timeout_ms,
            consumer_heartbeat_interval_ms: 5_000,
        }
    }
}

impl KafkaSettings {
    /// Returns the default listener, even if it is off, and then the named ones.
    pub(crate) fn all_listeners(&self) -> Vec<ProtocolListener> {
        self.listeners.with_default(SECTION, &self.listen, &self.advertise)
    }

    /// Returns the listeners that the service must bind.
    pub fn declared_listeners(&self) -> Vec<Listener> {
        self.all_listeners().iter().map(ProtocolListener::declaration).collect()
    }

    /// Returns the settings that the core needs, because it coordinates the consumer groups.
    pub const fn consumer_groups(&self) -> ConsumerGroupSettings {
        ConsumerGroupSettings {
            initial_rebalance_delay_ms: self.initial_rebalance_delay_ms,
            offsets_retention_seconds: self.offsets_retention_seconds,
            consumer_session_timeout_ms: self.consumer_session_timeout_ms,
        }
    }

    /// Returns the settings that the core needs, because it coordinates the transactions.
    pub const fn transactions(&self) -> TransactionSettings {
        TransactionSettings { id_retention_seconds: self.transactional_id_retention_seconds }
    }

    /// `node_address` is the setting `advertise` of the broker.
    pub fn validate(&self, node_address: &str) -> Result<(), String> {
        if !(1..=MAX_PARTITIONS).contains(&self.default_partitions) {
            return Err(format!("kafka.default_partitions must be 1 to {MAX_PARTITIONS}"));
        }
        if self.offsets_retention_seconds == 0 {
            return Err("kafka.offsets_retention_seconds must be at least 1".to_owned());
        }
        if !(1..self.consumer_session_timeout_ms).contains(&self.consumer_heartbeat_interval_ms) {
            return Err("kafka.consumer_heartbeat_interval_ms must be at least 1, and less than \
                        kafka.consumer_session_timeout_ms"
                .to_owned());
        }
        if self.max_transaction_timeout_ms == 0 {
            return Err("kafka.max_transaction_timeout_ms must be at least 1".to_owned());
        }
        if self.transactional_id_retention_seconds == 0 {
            return Err("kafka.transactional_id_retention_seconds must be at least 1".to_owned());
        }
        if self.listen.is_empty() && !self.advertise.trim().is_empty() {
            return Err("kafka.advertise needs an address in kafka.listen".to_owned());
        }
        self.listeners.validate(SECTION)?;
        for listener in self.all_listeners() {
            advertised_address(&listener, &resolved_addresses(&listener), node_address)?;
        }
        Ok(())
    }

    /// Warns of each listener to which other machines can connect, but which advertises loopback.
    pub fn warnings(&self, node_address: &str) -> Vec<String> {
        let listeners = self.all_listeners();
        listeners.iter().filter_map(|listener| loopback_warning(listener, node_address)).collect()
    }
}

/// Omits invalid addresses, which the check of all listeners reports.
fn resolved_addresses(listener: &ProtocolListener) -> Vec<SocketAddr> {
    listener.listen.iter().filter_map(|address| resolve_address(address).ok()).collect()
}

/// Returns the address that the clients of a listener get for this broker, or `None` if `bound` is
/// empty. `node_address` is the setting `advertise` of the broker.
pub(crate) fn advertised_address(
    listener: &ProtocolListener,
    bound: &[SocketAddr],
    node_address: &str,
) -> Result<Option<KafkaAddress>, String> {
    let Some(bound) = preferred_address(bound) else { return Ok(None) };
    let ProtocolListener { table, advertise, .. } = listener;
    let (host, port) = chassis::config::advertised_address(table, advertise, bound, node_address)?;
    Ok(Some(KafkaAddress { host, port }))
}

/// Returns the address of a listener from which the advertised one is derived. That is the first,
/// unless it is on loopback and another has a host that all clients can use.
fn preferred_address(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    let first = *addresses.first()?;
    let is_public = |ip: IpAddr| !ip.is_loopback() && !ip.is_unspecified();
    match addresses.iter().find(|address| is_public(address.ip())) {
        Some(public) if first.ip().is_loopback() => Some(*public),
        _ => Some(first),
    }
}

fn loopback_warning(listener: &ProtocolListener, node_address: &str) -> Option<String> {
    let addresses = resolved_addresses(listener);
    let public = addresses.iter().find(|address| !address.ip().is_loopback())?;
    // The validation reports an error.
    let Ok(Some(KafkaAddress { host, .. })) =
        advertised_address(listener, &addresses, node_address)
    else {
        return None;
    };
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    // That is the usual setting for the published port of a container.
    let is_intended = public.ip().is_unspecified() && !listener.advertise.trim().is_empty();
    if !is_loopback || is_intended {
        return None;
    }
    let table = &listener.table;
    Some(format!(
        "{table}.listen = {public} serves other machines, but the broker advertises the loopback \
         address {host}; set {table}.advertise to the HOST:PORT at which they reach it"
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
            let listener = &settings.all_listeners()[0];
            let actual = advertised_address(listener, &[bound.parse().unwrap()], node_address);
            let expected = expected.map(|(host, port)| KafkaAddress { host: host.into(), port });
            assert_eq!(actual.ok(), expected.map(Some), "{advertise}");
        }
    }

    #[test]
    fn loopback_address_for_public_listener_is_corrected_or_reported() {
        let addresses = ["127.0.0.1:1", "192.0.2.1:2"].map(|address| address.parse().unwrap());
        assert_eq!(preferred_address(&addresses), Some(addresses[1]));
        for (listen, advertise, is_reported) in [
            (&["127.0.0.1:1", "192.0.2.1:2"][..], "", false),
            (&["127.0.0.1:1", "0.0.0.0:2"], "", true),
            (&["192.0.2.1:1"], "localhost:1", true),
            (&["0.0.0.0:1"], "localhost:1", false),
        ] {
            let listener = json!({ "listen": listen, "advertise": advertise });
            for section in [json!({ "listeners": { "internal": listener } }), listener] {
                let settings: KafkaSettings = serde_json::from_value(section).unwrap();
                assert_eq!(!settings.warnings("").is_empty(), is_reported, "{settings:?}");
            }
        }
    }

    #[test]
    fn error_of_named_listener_names_its_setting() {
        let section = json!({ "listeners": { "internal": { "listen": ["0.0.0.0:1"] } } });
        let settings: KafkaSettings = serde_json::from_value(section).unwrap();
        assert_eq!(settings.validate("node:7070"), Ok(()));
        let error = settings.validate("").unwrap_err();
        assert!(error.contains("set kafka.listeners.internal.advertise"), "{error}");
    }
}

//! The settings of the core. The `broker` crate reads them, together with those of the protocols.

mod cluster;
mod live;

use chassis::config::BaseSettings;
use chassis::scrub::ScrubSettings;
use messaging::catalog::MAX_REPLICAS;
use messaging::config::Retention;
use serde::{Deserialize, Serialize};

pub use cluster::Cluster;
pub use live::LiveSettings;

/// The name of the service, which its data directory also records.
pub const SERVICE_NAME: &str = "broker";

/// The settings that do not belong to one protocol. The defaults are a working single-node broker.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Settings that all services share.
    pub base: BaseSettings,
    /// Background verification of the data directory.
    pub scrub: ScrubSettings,
    /// Limits of messages and consumers.
    pub broker: Limits,
    /// Cluster membership and replica placement.
    pub cluster: Cluster,
    /// Limits of live subjects.
    pub live: LiveSettings,
    /// The coordination of consumer groups.
    pub consumer_groups: ConsumerGroupSettings,
    /// The coordination of transactions.
    pub transactions: TransactionSettings,
}

/// The settings of the group coordinators. They are keys of `[kafka]`.
#[derive(Clone, Copy, Debug)]
pub struct ConsumerGroupSettings {
    /// The time for which an empty group waits for further members before its first rebalance.
    pub initial_rebalance_delay_ms: u32,
    /// The time after which a group without members and commits is deleted.
    pub offsets_retention_seconds: u32,
    /// The time without a heartbeat after which a member of the consumer protocol is removed.
    pub consumer_session_timeout_ms: u32,
}

impl Default for ConsumerGroupSettings {
    fn default() -> Self {
        Self {
            initial_rebalance_delay_ms: 500,
            offsets_retention_seconds: 7 * 24 * 60 * 60,
            consumer_session_timeout_ms: kafka::group::DEFAULT_CONSUMER_SESSION_TIMEOUT_MS,
        }
    }
}

/// The settings of the transaction coordinators. They are keys of `[kafka]`.
#[derive(Clone, Copy, Debug)]
pub struct TransactionSettings {
    /// The time after which a transactional ID without a transaction is deleted.
    pub id_retention_seconds: u32,
}

impl Default for TransactionSettings {
    fn default() -> Self {
        Self { id_retention_seconds: 7 * 24 * 60 * 60 }
    }
}

/// The keys of `[broker]` that apply to all protocols.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of a message body, in bytes. At most 8 MiB.
    pub max_message_bytes: u64,
    /// Maximum number of messages in one batch.
    pub max_batch_messages: usize,
    /// Maximum number of concurrent long polls per queue or subscription.
    pub max_waiters: usize,
    /// Memory for queued messages and link buffers. 0 derives it from the memory of the machine.
    pub max_backlog_memory_bytes: u64,
    /// Time for which a sparse log entry is left to its consumers before its messages are relocated.
    pub relocation_delay_seconds: u64,
    /// Default replication factor of topics and queues. A smaller cluster has fewer replicas, and
    /// adds the rest when brokers join.
    pub default_replicas: u8,
    /// The retention of a topic that is created without one.
    pub default_retention: DefaultRetention,
    /// Settings of webhook delivery.
    pub webhooks: Webhooks,
}

/// The `[broker.default_retention]` settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DefaultRetention {
    /// Maximum age of a message. 0 is unlimited.
    pub seconds: u64,
    /// Maximum size of each partition. 0 is unlimited.
    pub bytes: u64,
}

impl DefaultRetention {
    /// 10 years, as for the retention of a topic.
    const MAX_SECONDS: u64 = 3_650 * 86_400;

    pub fn is_set(self) -> bool {
        self != Self::default()
    }

    /// Returns the retention that a new topic gets.
    pub fn limits(self) -> Retention {
        Retention {
            age_ms: (self.seconds > 0).then(|| self.seconds * 1_000),
            bytes: (self.bytes > 0).then_some(self.bytes),
        }
    }
}

/// The `[broker.webhooks]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Webhooks {
    /// Allows requests to private and link-local addresses, which SSRF protection otherwise
    /// rejects. Loopback addresses are allowed while this broker listens on loopback.
    pub allow_private: bool,
    /// Default request timeout, 1 to 300 seconds. A subscription can override it.
    pub timeout_seconds: u64,
    /// PEM file with additional CA certificates to trust. It is read at startup.
    pub ca_file: String,
    /// Pauses a webhook after all its requests have failed for this long, until it is resumed. 0
    /// retries forever.
    pub pause_after_seconds: u64,
}

impl Default for Webhooks {
    fn default() -> Self {
        Self {
            allow_private: false,
            timeout_seconds: 20,
            ca_file: String::new(),
            pause_after_seconds: 0,
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_message_bytes: 1024 * 1024,
            max_batch_messages: 10_000,
            max_waiters: 1_024,
            max_backlog_memory_bytes: 0,
            relocation_delay_seconds: 30,
            default_replicas: 3,
            default_retention: DefaultRetention::default(),
            webhooks: Webhooks::default(),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            base: BaseSettings::new(SERVICE_NAME, 7070, 7071),
            scrub: ScrubSettings::default(),
            broker: Limits::default(),
            cluster: Cluster::default(),
            live: LiveSettings::default(),
            consumer_groups: ConsumerGroupSettings::default(),
            transactions: TransactionSettings::default(),
        }
    }
}

impl Limits {
    pub fn validate(&self) -> Result<(), String> {
        if !(1..=8 << 20).contains(&self.max_message_bytes) {
            return Err("broker.max_message_bytes must be 1 to 8388608".to_owned());
        }
        if !(1..=100_000).contains(&self.max_batch_messages) {
            return Err("broker.max_batch_messages must be 1 to 100000".to_owned());
        }
        if !(1..=1_000_000).contains(&self.max_waiters) {
            return Err("broker.max_waiters must be 1 to 1000000".to_owned());
        }
        if !(1..=86_400).contains(&self.relocation_delay_seconds) {
            return Err("broker.relocation_delay_seconds must be 1 to 86400".to_owned());
        }
        if !(1..=MAX_REPLICAS).contains(&self.default_replicas) {
            return Err(format!("broker.default_replicas must be 1 to {MAX_REPLICAS}"));
        }
        if self.default_retention.seconds > DefaultRetention::MAX_SECONDS {
            let max = DefaultRetention::MAX_SECONDS;
            return Err(format!("broker.default_retention.seconds must be 0 to {max}"));
        }
        if !(1..=300).contains(&self.webhooks.timeout_seconds) {
            return Err("broker.webhooks.timeout_seconds must be 1 to 300".to_owned());
        }
        Ok(())
    }
}

//! The broker's settings: the sections of the core and of each protocol.
//!
//! They come from `deploy/config/broker.toml`, then from `QUARTET_*` variables, then from flags.

use broker_amqp::AmqpSettings;
use broker_core::config::{self, Cluster, DefaultRetention, Limits, LiveSettings, Webhooks};
use broker_kafka::KafkaSettings;
use broker_nats::NatsSettings;
use broker_sqs::SqsSettings;
use broker_streams::StreamsSettings;
use chassis::auth::Rule;
use chassis::config::{AuthSettings, BaseSettings, Listener, MemberList, MovedModule};
use chassis::scrub::ScrubSettings;
use chassis::{ServiceSettings, StartError, browser};
use serde::{Deserialize, Serialize};

use crate::rules;

/// Every field has a default, so an empty file is a working single-node broker.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Settings {
    /// Settings that all services share.
    #[serde(flatten)]
    pub base: BaseSettings,
    /// Authentication and authorization.
    pub auth: AuthSettings,
    /// Background verification of the data directory.
    pub scrub: ScrubSettings,
    /// Limits of messages and consumers, and the settings of the compatible HTTP APIs.
    pub broker: BrokerSection,
    /// Cluster membership and replica placement.
    pub cluster: Cluster,
    /// Limits of live subjects.
    pub live: LiveSettings,
    /// The listeners for Kafka clients.
    pub kafka: KafkaSettings,
    /// The listener for AMQP 0-9-1 clients.
    pub amqp: AmqpSettings,
    /// The listener for NATS clients.
    pub nats: NatsSettings,
}

/// The `[broker]` settings: the fields of [`Limits`], and a section for each compatible HTTP API.
///
/// [`Limits`] is not flattened into it, because the fields of a flattened struct do not accept a
/// quoted number.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BrokerSection {
    pub max_message_bytes: u64,
    pub max_batch_messages: usize,
    pub max_waiters: usize,
    pub max_backlog_memory_bytes: u64,
    pub relocation_delay_seconds: u64,
    pub sqs: SqsSettings,
    pub streams: StreamsSettings,
    pub default_replicas: u8,
    pub default_retention: DefaultRetention,
    pub webhooks: Webhooks,
}

impl Default for Settings {
    fn default() -> Self {
        let core = config::Settings::default();
        Self {
            base: core.base,
            auth: AuthSettings::default(),
            scrub: core.scrub,
            broker: BrokerSection::default(),
            cluster: core.cluster,
            live: core.live,
            kafka: KafkaSettings::default(),
            amqp: AmqpSettings::default(),
            nats: NatsSettings::default(),
        }
    }
}

impl Default for BrokerSection {
    fn default() -> Self {
        let limits = Limits::default();
        Self {
            max_message_bytes: limits.max_message_bytes,
            max_batch_messages: limits.max_batch_messages,
            max_waiters: limits.max_waiters,
            max_backlog_memory_bytes: limits.max_backlog_memory_bytes,
            relocation_delay_seconds: limits.relocation_delay_seconds,
            sqs: SqsSettings::default(),
            streams: StreamsSettings::default(),
            default_replicas: limits.default_replicas,
            default_retention: limits.default_retention,
            webhooks: limits.webhooks,
        }
    }
}

impl Settings {
    /// Returns the part of the settings that the core reads.
    pub(crate) fn core(&self) -> config::Settings {
        let limits = Limits {
            max_message_bytes: self.broker.max_message_bytes,
            max_batch_messages: self.broker.max_batch_messages,
            max_waiters: self.broker.max_waiters,
            max_backlog_memory_bytes: self.broker.max_backlog_memory_bytes,
            relocation_delay_seconds: self.broker.relocation_delay_seconds,
            default_replicas: self.broker.default_replicas,
            default_retention: self.broker.default_retention,
            webhooks: self.broker.webhooks.clone(),
        };
        config::Settings {
            base: self.base.clone(),
            scrub: self.scrub,
            broker: limits,
            cluster: self.cluster.clone(),
            live: self.live,
            consumer_groups: self.kafka.consumer_groups(),
            transactions: self.kafka.transactions(),
        }
    }
}

impl ServiceSettings for Settings {
    const SERVICE: &'static str = config::SERVICE_NAME;
    const FORCE_NEW_CLUSTER: bool = true;
    const RULES: &'static [Rule] = &rules::ALL;
    const MOVED_MODULES: &'static [MovedModule] = &[
        MovedModule::new("broker::", "broker_core::"),
        MovedModule::new("broker::handlers", "broker_admin::handlers"),
        MovedModule::new("broker::handlers", "broker_http::handlers"),
        MovedModule::new("broker::handlers::sqs", "broker_sqs::handlers"),
        MovedModule::new("broker::handlers::streams", "broker_streams::handlers"),
        MovedModule::new("broker::kafka", "broker_kafka"),
        MovedModule::new("broker::sqs", "broker_sqs::protocol"),
    ];

    fn subcommands() -> Vec<clap::Command> {
        broker_admin::subcommands()
    }

    fn base(&self) -> &BaseSettings {
        &self.base
    }

    fn auth(&self) -> AuthSettings {
        self.auth.clone()
    }

    fn listeners(&self) -> Vec<Listener> {
        let mut listeners = self.kafka.declared_listeners();
        listeners.push(self.amqp.declared_listener());
        listeners.push(self.nats.declared_listener());
        listeners
    }

    fn browser_rules(&self) -> browser::Rules {
        let mut rules = browser::Rules::default();
        rules.scopes = vec![self.broker.streams.browser_scope()];
        // Reading a stream resets its TTL.
        rules.unsafe_reads = &[broker_streams::ROOT, api::broker::SNAPSHOT];
        rules
    }

    fn validate(&self) -> Result<(), String> {
        self.core().validate()?;
        self.broker.streams.validate()?;
        self.broker.sqs.validate()?;
        self.amqp.validate()?;
        self.nats.validate(&self.base)?;
        self.kafka.validate(&self.base.advertise)
    }

    fn member_list(&self) -> MemberList {
        self.core().member_list()
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = self.core().warnings();
        warnings.extend(self.kafka.warnings(&self.base.advertise));
        warnings
    }

    fn check_files(&self) -> Result<(), StartError> {
        self.core().check_files()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deployed_file_matches_defaults() {
        let file = include_str!("../../../deploy/config/broker.toml");
        chassis::testing::assert_default_settings::<Settings>(file);
    }

    #[test]
    fn defaults_are_valid() {
        assert_eq!(Settings::default().validate(), Ok(()));
    }

    #[test]
    fn invalid_limit_is_named_in_error() {
        let mut config = Settings::default();
        config.broker.max_message_bytes = 0;
        assert!(config.validate().unwrap_err().contains("broker.max_message_bytes"));
    }
}

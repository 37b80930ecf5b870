//! The released configuration types. They are frozen: add a setting to [`Settings`] only.

use broker_core::config;
use chassis::Base;
use chassis::config::Auth;
use serde::{Deserialize, Serialize};

use crate::settings::{BrokerSection, Settings};

chassis::service_facade!(Config => Settings);

chassis::facades! {
    /// The broker's settings. Every field has a default, so an empty file is valid.
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Config: Default => Settings {
        #[serde(flatten)]
        pub base: Base,
        pub auth: Auth,
        pub broker: Limits,
        pub cluster: Cluster,
    }

    /// The `[broker]` settings.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Limits: Default => BrokerSection {
        pub max_message_bytes: u64,
        pub max_batch_messages: usize,
        pub max_waiters: usize,
        pub sqs: Sqs,
        pub streams: Streams,
        pub default_replicas: u8,
        pub webhooks: Webhooks,
    }

    /// The `[broker.webhooks]` settings.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Webhooks: Default => config::Webhooks {
        pub allow_private: bool,
        pub timeout_seconds: u64,
        pub ca_file: String,
        pub pause_after_seconds: u64,
    }

    /// The `[broker.streams]` settings.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Streams: Default => broker_streams::StreamsSettings {
        pub long_poll_seconds: u64,
        pub origins: Vec<String>,
    }

    /// The `[broker.sqs]` settings.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Sqs: Default => broker_sqs::SqsSettings {
        pub account: String,
        pub region: String,
        pub purge_pause_seconds: u64,
    }

    /// The `[cluster]` settings.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(default)]
    pub struct Cluster: Default => config::Cluster {
        #[serde(flatten)]
        pub members: raft_node::Cluster,
        pub replace_after_seconds: u64,
        pub settle_seconds: u64,
        pub move_mib_per_second: u64,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn released_types_convert_to_same_settings() {
        let toml = "
            force_new_cluster = true
            auth.tokens_file = 'tokens'
            limits = { max_body_bytes = 5, max_buffered_bytes = 6 }
            broker = { max_waiters = 7, sqs.region = 'eu', webhooks.timeout_seconds = 8 }
            cluster = { settle_seconds = 9, election_ms = 3000 }
        ";
        chassis::config::facade::assert_same_settings::<super::Settings>(toml);
    }
}

//! The `[redis]` settings.

use std::time::Duration;

use api::replica::AckLevel;
use chassis::config::{NamedListeners, ProtocolListener, resolve_address};
use redis::EventFlags;
use replication::Index;
use serde::{Deserialize, Serialize};

use super::Settings;

/// The name of the table.
const SECTION: &str = "redis";
const MIN_SUBSCRIBER_BUFFER_BYTES: usize = 64 << 10;
const MAX_TIMEOUT_MS: u64 = 3_600_000;

/// The listeners for Redis clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RedisSettings {
    /// The addresses of the default listener. Without one, it is off.
    pub listen: Vec<String>,
    /// The `host:port` that Sentinel clients of the default listener get for this node.
    pub advertise: String,
    /// Further listeners, for clients in networks that need other addresses.
    pub listeners: NamedListeners,
    /// The level that a write reaches before its reply.
    pub ack: AckLevel,
    /// The time limit of a command, a transaction or a script.
    pub command_timeout_ms: u64,
    pub scripts: bool,
    /// A shorter time limit for scripts, or 0.
    pub script_timeout_ms: u64,
    /// The letters of Redis's `notify-keyspace-events`.
    pub notify_keyspace_events: String,
    /// The size of the unsent messages at which a subscriber is disconnected.
    pub subscriber_buffer_bytes: usize,
    /// The default of the parameter `values` of a snapshot.
    pub snapshot_values: bool,
}

impl Default for RedisSettings {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            advertise: String::new(),
            listeners: NamedListeners::default(),
            ack: AckLevel::Quorum,
            command_timeout_ms: 60_000,
            scripts: true,
            script_timeout_ms: 0,
            notify_keyspace_events: String::new(),
            subscriber_buffer_bytes: 32 << 20,
            snapshot_values: false,
        }
    }
}

impl RedisSettings {
    /// Returns the default listener, even if it is off, followed by the named listeners.
    pub(crate) fn all_listeners(&self) -> Vec<ProtocolListener> {
        self.listeners.with_default(SECTION, &self.listen, &self.advertise)
    }

    pub(crate) fn has_listener(&self) -> bool {
        self.all_listeners().iter().any(|listener| !listener.listen.is_empty())
    }

    /// Returns the value of `notify_keyspace_events`, which has been validated.
    pub(crate) fn event_flags(&self) -> EventFlags {
        self.notify_keyspace_events.parse().unwrap_or_default()
    }

    /// Returns the newest entry that messages may announce. Below the level `quorum`, writes succeed
    /// without a commit, and so must their messages.
    pub(crate) fn announced_index(&self, commit: Index, durable: Index) -> Index {
        match self.ack {
            AckLevel::Async | AckLevel::Semi => durable,
            AckLevel::Quorum | AckLevel::All => commit.min(durable),
        }
    }

    pub(crate) fn command_timeout(&self) -> Duration {
        Duration::from_millis(self.command_timeout_ms)
    }

    pub(crate) fn script_timeout(&self) -> Option<Duration> {
        self.scripts.then(|| match self.script_timeout_ms {
            0 => self.command_timeout(),
            timeout_ms => Duration::from_millis(timeout_ms),
        })
    }
}

impl Settings {
    pub(super) fn validate_redis(&self) -> Result<(), String> {
        if !(1..=MAX_TIMEOUT_MS).contains(&self.redis.command_timeout_ms) {
            return Err(format!("redis.command_timeout_ms must be 1 to {MAX_TIMEOUT_MS}"));
        }
        if self.redis.script_timeout_ms > self.redis.command_timeout_ms {
            return Err("redis.script_timeout_ms must not exceed redis.command_timeout_ms".into());
        }
        if let Err(error) = self.redis.notify_keyspace_events.parse::<EventFlags>() {
            return Err(format!("redis.notify_keyspace_events: {error}"));
        }
        if self.redis.subscriber_buffer_bytes < MIN_SUBSCRIBER_BUFFER_BYTES {
            return Err(format!(
                "redis.subscriber_buffer_bytes must be at least {MIN_SUBSCRIBER_BUFFER_BYTES}"
            ));
        }
        self.redis.listeners.validate(SECTION)?;
        for listener in self.redis.all_listeners() {
            self.validate_redis_listener(&listener)?;
        }
        Ok(())
    }

    fn validate_redis_listener(&self, listener: &ProtocolListener) -> Result<(), String> {
        let ProtocolListener { table, key, .. } = listener;
        let Some(first_address) = listener.listen.first() else {
            if !listener.advertise.trim().is_empty() {
                return Err(format!("{table}.advertise needs an address in {key}"));
            }
            return Ok(());
        };
        if !self.replication.groups.is_empty() {
            return Err(format!(
                "{key} cannot serve a sharded store; remove it or replication.groups"
            ));
        }
        // The check of all listeners reports an invalid address.
        if let Ok(address) = resolve_address(first_address) {
            self.advertised_redis(listener, &[address])?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Group;

    #[test]
    fn scripts_have_time_limit_of_commands_unless_theirs_is_set() {
        let mut settings = Settings::default();
        assert_eq!(settings.redis.script_timeout(), Some(Duration::from_secs(60)));
        settings.redis.script_timeout_ms = 250;
        assert_eq!(settings.redis.script_timeout(), Some(Duration::from_millis(250)));
        settings.redis.command_timeout_ms = 100;
        assert!(settings.validate_redis().unwrap_err().contains("must not exceed"));
    }

    #[test]
    fn sharded_store_has_no_listener() {
        let mut settings = Settings::default();
        settings.redis.listen = vec!["127.0.0.1:6379".into()];
        assert_eq!(settings.validate_redis(), Ok(()));
        settings.replication.groups = vec![Group::default()];
        assert!(settings.validate_redis().unwrap_err().contains("sharded"));
    }

    #[test]
    fn named_listener_is_validated_under_its_own_key() {
        let mut settings = Settings::default();
        let mut validate = |listener: serde_json::Value| {
            let listeners = serde_json::json!({ "host": listener });
            settings.redis.listeners = serde_json::from_value(listeners).unwrap();
            settings.validate_redis()
        };
        assert_eq!(validate(serde_json::json!({ "listen": ["127.0.0.1:6380"] })), Ok(()));
        let without_port = serde_json::json!({ "listen": ["127.0.0.1:6380"], "advertise": "a" });
        let error = validate(without_port).unwrap_err();
        assert!(error.starts_with("redis.listeners.host.advertise must be HOST:PORT"), "{error}");
    }
}

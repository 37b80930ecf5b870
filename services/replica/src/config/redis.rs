//! The `[redis]` settings.

use std::time::Duration;

use api::replica::AckLevel;
use chassis::config::resolve_address;
use serde::{Deserialize, Serialize};

use super::Settings;

/// The listener for Redis clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RedisSettings {
    /// The addresses of the listener. Without one, it is off.
    pub listen: Vec<String>,
    /// The `host:port` that Sentinel clients get for this node.
    pub advertise: String,
    /// The level that a write reaches before its reply.
    pub ack: AckLevel,
    pub scripts: bool,
    pub script_timeout_ms: u64,
}

impl Default for RedisSettings {
    fn default() -> Self {
        let (listen, advertise) = Default::default();
        Self { listen, advertise, ack: AckLevel::Quorum, scripts: true, script_timeout_ms: 250 }
    }
}

impl RedisSettings {
    /// The name of the listener, which is the key of its setting.
    pub(crate) const LISTENER: &str = "redis.listen";

    pub(crate) fn script_timeout(&self) -> Option<Duration> {
        self.scripts.then(|| Duration::from_millis(self.script_timeout_ms))
    }
}

impl Settings {
    pub(super) fn validate_redis(&self) -> Result<(), String> {
        // A script delays all writes, and the shortest lease has 2 seconds.
        if !(1..=1000).contains(&self.redis.script_timeout_ms) {
            return Err("redis.script_timeout_ms must be 1 to 1000".to_owned());
        }
        match self.redis.listen.first().map(|address| resolve_address(address)) {
            Some(_) if !self.replication.groups.is_empty() => {
                Err("redis.listen cannot serve a sharded store; remove it or replication.groups"
                    .to_owned())
            }
            Some(Ok(address)) => self.advertised_redis(&[address]).map(drop),
            None if !self.redis.advertise.trim().is_empty() => {
                Err("redis.advertise needs an address in redis.listen".to_owned())
            }
            // The check of all listeners reports an invalid address.
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Group;

    #[test]
    fn sharded_store_has_no_listener() {
        let mut settings = Settings::default();
        settings.redis.listen = vec!["127.0.0.1:6379".into()];
        assert_eq!(settings.validate_redis(), Ok(()));
        settings.replication.groups = vec![Group::default()];
        assert!(settings.validate_redis().unwrap_err().contains("sharded"));
    }
}

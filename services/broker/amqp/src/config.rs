//! The `[amqp]` settings.

use chassis::config::Listener;
use serde::{Deserialize, Serialize};

/// The setting that has the addresses, which also names the listener in logs and metrics.
pub(crate) const LISTENER: &str = "amqp.listen";

/// The `[amqp]` settings. Those that RabbitMQ also has take its defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AmqpSettings {
    /// The addresses of the listener. Without one, it is off.
    pub listen: Vec<String>,
    /// The heartbeat timeout that the broker proposes.
    pub heartbeat_seconds: u16,
    /// Maximum number of channels of one connection.
    pub max_channels: u16,
    /// The time in which a consumer must acknowledge a delivery.
    pub consumer_timeout_seconds: u32,
    /// The time for which a stalled broker keeps its clients.
    pub stall_timeout_seconds: u32,
}

impl Default for AmqpSettings {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            heartbeat_seconds: 60,
            max_channels: 2047,
            consumer_timeout_seconds: 30 * 60,
            stall_timeout_seconds: 10,
        }
    }
}

impl AmqpSettings {
    /// Returns the listener that the service must bind.
    pub fn declared_listener(&self) -> Listener {
        Listener::raw(LISTENER, self.listen.iter().cloned())
    }

    pub fn validate(&self) -> Result<(), String> {
        if self.max_channels == 0 {
            return Err("amqp.max_channels must be at least 1".to_owned());
        }
        if self.consumer_timeout_seconds == 0 {
            return Err("amqp.consumer_timeout_seconds must be at least 1".to_owned());
        }
        Ok(())
    }
}

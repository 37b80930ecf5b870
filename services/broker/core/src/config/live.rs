//! The `[live]` settings.

use serde::{Deserialize, Serialize};

const MIB: usize = 1 << 20;

/// The limits of live subjects, for all protocols.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LiveSettings {
    /// Maximum size of the messages that wait for one subscriber. Beyond it, the broker disconnects
    /// the subscriber.
    pub max_pending_bytes: usize,
    /// Maximum estimated memory of the subscriptions of this broker and the interest of the others.
    pub max_index_bytes: usize,
}

impl Default for LiveSettings {
    fn default() -> Self {
        Self { max_pending_bytes: 64 * MIB, max_index_bytes: 512 * MIB }
    }
}

impl LiveSettings {
    pub fn validate(&self, max_message_bytes: u64) -> Result<(), String> {
        // A subscriber must be able to hold a message while it reads another.
        let min_pending_bytes = (2 * max_message_bytes).max(64 * 1024);
        if (self.max_pending_bytes as u64) < min_pending_bytes {
            return Err(format!(
                "live.max_pending_bytes must be at least 65536, and twice broker.max_message_bytes: \
                 set it to {min_pending_bytes} or more"
            ));
        }
        if self.max_index_bytes < MIB {
            return Err(format!("live.max_index_bytes must be at least {MIB}"));
        }
        Ok(())
    }
}

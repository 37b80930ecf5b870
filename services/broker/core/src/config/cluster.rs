//! The `[cluster]` settings: membership and replica placement.

use messaging::catalog::MAX_BROKER_TEXT;
use serde::{Deserialize, Serialize};

/// The `[cluster]` settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// Membership settings that all Raft-based services share.
    #[serde(flatten)]
    pub members: raft_node::Cluster,
    /// The replicas of a broker that is down for this long are rebuilt on other brokers.
    pub replace_after_seconds: u64,
    /// Delay before rebalancing after a broker has joined.
    pub settle_seconds: u64,
    /// Bandwidth limit for all replica reassignments of this broker, in MiB per second and per
    /// direction. It leaves disk and network capacity for clients. A partition that is written
    /// faster than this cannot be moved.
    pub move_mib_per_second: u64,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            members: raft_node::Cluster::default(),
            replace_after_seconds: 600,
            settle_seconds: 30,
            move_mib_per_second: 32,
        }
    }
}

impl Cluster {
    pub fn validate(&self, node: &str) -> Result<(), String> {
        self.members.validate(node)?;
        // The catalog rejects a broker that announces a longer name.
        if self.members.name.len() > MAX_BROKER_TEXT {
            return Err(format!("cluster.name must be at most {MAX_BROKER_TEXT} bytes long"));
        }
        if !(10..=31_536_000).contains(&self.replace_after_seconds) {
            return Err("cluster.replace_after_seconds must be 10 to 31536000".to_owned());
        }
        if self.settle_seconds > 3_600 {
            return Err("cluster.settle_seconds must be 0 to 3600".to_owned());
        }
        if !(1..=api::broker::MAX_COPY_MIB_PER_SECOND).contains(&self.move_mib_per_second) {
            return Err("cluster.move_mib_per_second must be 1 to 100000".to_owned());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(change: impl Fn(&mut Cluster), expected: &str) {
        let mut cluster = Cluster::default();
        change(&mut cluster);
        assert!(cluster.validate("b1").unwrap_err().contains(expected));
    }

    #[test]
    fn invalid_setting_is_named_in_error() {
        check(|cluster| cluster.members.heartbeat_ms = 0, "heartbeat_ms");
        check(|cluster| cluster.replace_after_seconds = 1, "replace_after_seconds");
        check(|cluster| cluster.settle_seconds = 3_601, "settle_seconds");
        check(|cluster| cluster.move_mib_per_second = 0, "move_mib_per_second");
    }
}

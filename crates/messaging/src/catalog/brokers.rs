//! Broker registrations and liveness.

use consensus::NodeId;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::ids::Millis;

/// Maximum number of brokers. Each is a member of the catalog's group, and replica assignment
/// examines all of them.
pub const MAX_BROKERS: usize = 64;
/// Longest name, address or zone of a broker, in bytes.
pub const MAX_BROKER_TEXT: usize = 256;
/// Maximum number of removed brokers that the catalog remembers. Their ids are random, one per data
/// directory; an older one is still rejected by the Raft group, of which it is no member.
pub const MAX_FORGOTTEN: usize = 4_096;
/// The newest version of commands that this code understands.
pub const VERSION: u32 = crate::frame::VERSION as u32;

/// All brokers.
pub type Brokers = OrdMap<NodeId, BrokerEntry>;

/// The details with which a broker registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerRegistration {
    /// The unique, human-readable name.
    pub name: String,
    /// The URL for clients.
    pub client_url: String,
    /// The URL for other brokers.
    pub peer_url: String,
    /// The failure domain. Replicas are placed in different zones where possible.
    pub zone: String,
    /// The newest command version it understands.
    pub version: u32,
}

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokerEntry {
    /// The broker's latest registration.
    pub announced: BrokerRegistration,
    /// True if the broker responded recently. Used only for replica placement.
    pub up: bool,
    /// The time at which `up` last changed.
    pub since_ms: Millis,
    /// True if its replicas are being moved away. It gets a new one only for a group that would otherwise
    /// have a single replica.
    pub draining: bool,
}

impl BrokerEntry {
    /// Returns the milliseconds for which the broker has been down, or `None` if it is up.
    #[must_use]
    pub fn down_for(&self, now: Millis) -> Option<u64> {
        (!self.up).then(|| now.saturating_sub(self.since_ms))
    }
}

//! The types with which a client connects and finds brokers.

use super::Results;

/// A broker as clients reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Broker {
    pub id: i32,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
}

/// The brokers of the cluster, and the requested topics.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Metadata {
    pub brokers: Vec<Broker>,
    pub cluster_id: String,
    /// The broker to which clients send administrative requests.
    pub controller: i32,
    /// The partitions of each topic, in order.
    pub topics: Results<Vec<PartitionMetadata>>,
}

/// The brokers of a partition, by ID.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct PartitionMetadata {
    pub leader: Option<i32>,
    pub replicas: Vec<i32>,
    /// The replicas whose brokers are down.
    pub offline: Vec<i32>,
}

/// Returns the password in a message of the SASL mechanism PLAIN (RFC 4616).
#[must_use]
pub fn plain_password(message: &[u8]) -> Option<&str> {
    let (_authorization_id, credentials) = str::from_utf8(message).ok()?.split_once('\0')?;
    let (_user, password) = credentials.split_once('\0')?;
    Some(password)
}

//! The measurements of a node that `INFO` reports.

use std::time::Duration;

/// The calls of one command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommandStatistics {
    /// The name in lower case.
    pub name: &'static str,
    pub calls: u64,
    /// The total time until the replies. Commands that run together share their time equally.
    pub duration: Duration,
}

/// The keys of one database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DatabaseStatistics {
    pub number: u8,
    pub keys: u64,
    /// The keys with a TTL.
    pub expiring_keys: u64,
    /// The mean of their remaining TTLs.
    pub average_ttl_ms: u64,
}

/// The measurements of a node. Counters start with its process. `INFO` omits a field that is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Statistics {
    pub process_id: Option<u32>,
    /// A random identifier of the process.
    pub run_id: Option<String>,
    /// The port that the client has connected to.
    pub port: Option<u16>,
    /// The size of the keys and values, to which the limit for eviction applies.
    pub data_bytes: Option<u64>,
    pub peak_data_bytes: Option<u64>,
    /// The resident memory of the process.
    pub resident_bytes: Option<u64>,
    pub user_cpu_time: Option<Duration>,
    pub system_cpu_time: Option<Duration>,
    /// The keys for which blocked clients wait, and those of them whose deletion ends a wait.
    pub awaited_keys: u64,
    pub awaited_existing_keys: u64,
    pub accepted_connections: u64,
    pub input_bytes: u64,
    pub output_bytes: u64,
    pub expired_keys: u64,
    pub evicted_keys: u64,
    /// The subscribers that were disconnected because they did not read their messages.
    pub slow_subscribers: u64,
    /// The keys that read-only commands have found.
    pub hits: u64,
    /// The keys that read-only commands have not found.
    pub misses: u64,
    pub commands: Vec<CommandStatistics>,
    /// The number of error replies by their first word.
    pub errors: Vec<(&'static str, u64)>,
    /// The databases that have keys.
    pub databases: Vec<DatabaseStatistics>,
}

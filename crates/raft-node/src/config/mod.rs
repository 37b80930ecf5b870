//! Settings of the Raft groups of one process.

pub(crate) mod cluster;
pub(crate) mod versions;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::TlsConfig;

use crate::config::cluster::Cluster;
use crate::config::versions::Commands;
use crate::error::OpenError;

/// Bytes reserved for writes that enter the WAL together with a command.
const COMMAND_OVERHEAD: usize = 4096;

/// Storage, timing and size limits, shared by all groups of a process.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory of the log (`wal/`) and the snapshots (`snapshots/`). One process locks it.
    pub data_dir: PathBuf,
    /// WAL settings.
    pub wal: storage::Config,
    /// Maximum command size in bytes; a larger command fails with `TooLarge`. Must be at least 4
    /// KiB less than `wal.queue_bytes`.
    pub max_command_bytes: usize,
    /// Log growth in bytes that triggers a snapshot. The log must also have grown by the size of
    /// the previous snapshot.
    pub snapshot_bytes: u64,
    /// Log growth in entries that triggers a snapshot, under the same condition.
    pub snapshot_entries: u64,
    /// Interval at which changed groups are snapshotted, so that deleted data leaves the disk even
    /// under a low write rate. A group with a large state waits until a snapshot frees a
    /// proportional amount of space.
    pub snapshot_interval: Duration,
    /// Cluster ID. Connections from other clusters are rejected. 0 for a node without peers.
    pub cluster_id: u64,
    /// Heartbeat interval in milliseconds.
    pub heartbeat_ms: u64,
    /// Election timeout in milliseconds. A node that is unresponsive for this long counts as down,
    /// and its groups elect new leaders.
    pub election_ms: u64,
    /// Maximum number of learners per group that are not promoted automatically.
    pub max_learners: usize,
    /// Bandwidth limit for replica catch-up in bytes per second, per direction, over all groups. It
    /// covers snapshots, backfilled entries, and entries that are read from disk for a learner. It
    /// does not apply to a voter without which its group cannot commit.
    pub copy_bytes_per_second: u64,
    /// Rewrites a forwarded command before the leader appends it, for example to set the leader's
    /// timestamp.
    pub adopt: Adopt,
    /// Trusted CAs and client certificate (mTLS) for `https` peers.
    pub trust: Arc<TlsConfig>,
    /// Command versions that the state machines support.
    pub commands: Commands,
}

/// Hook that rewrites a command on the leader. See [`Config::adopt`].
#[derive(Clone)]
pub struct Adopt(Arc<dyn Fn(Bytes) -> Bytes + Send + Sync>);

impl Adopt {
    /// Wraps `adopt`. The driver calls it, so it must be fast and must not block.
    pub fn new(adopt: impl Fn(Bytes) -> Bytes + Send + Sync + 'static) -> Self {
        Self(Arc::new(adopt))
    }

    pub(crate) fn adopt(&self, command: Bytes) -> Bytes {
        (self.0)(command)
    }
}

impl Default for Adopt {
    /// Leaves commands unchanged.
    fn default() -> Self {
        Self::new(|command| command)
    }
}

impl fmt::Debug for Adopt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Adopt").finish_non_exhaustive()
    }
}

impl Config {
    /// Copies the cluster ID and the timing settings from `cluster`.
    pub fn join(&mut self, cluster: &Cluster) {
        self.cluster_id = cluster.id();
        self.heartbeat_ms = cluster.heartbeat_ms;
        self.election_ms = cluster.election_ms;
    }

    /// Fails if the largest command would not fit into the WAL queue.
    pub(crate) fn check(&self) -> Result<(), OpenError> {
        let max = self.max_command_bytes;
        let most = self.wal.queue_bytes.saturating_sub(COMMAND_OVERHEAD);
        if max > most { Err(OpenError::Commands { max, most }) } else { Ok(()) }
    }

    /// Returns the most bytes of entries that may be batched into one WAL submission. The WAL never
    /// accepts a submission that exceeds its queue. A single entry may be larger than this limit.
    pub(crate) const fn max_batch_bytes(&self) -> usize {
        self.wal.queue_bytes / 2
    }

    /// Returns the defaults for `data_dir`: commands up to 15 MiB, a snapshot every 16 MiB of log,
    /// 100,000 entries or 5 minutes, and no bandwidth limit.
    #[must_use]
    pub fn new(data_dir: PathBuf) -> Self {
        Self {
            data_dir,
            wal: storage::Config::default(),
            max_command_bytes: 15 << 20,
            snapshot_bytes: 16 << 20,
            snapshot_entries: 100_000,
            snapshot_interval: Duration::from_secs(300),
            cluster_id: 0,
            heartbeat_ms: 100,
            election_ms: 1000,
            max_learners: 1,
            copy_bytes_per_second: u64::MAX,
            adopt: Adopt::default(),
            trust: Arc::default(),
            commands: Commands::default(),
        }
    }
}

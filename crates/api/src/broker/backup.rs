//! The plain-text header of a broker backup.

use serde::{Deserialize, Serialize};

/// The first line of a backup. Its digit is the format version.
pub const BACKUP_MAGIC: &[u8; 9] = b"QTBROKR1\n";
/// Maximum length of the second line of a backup, in bytes.
pub const MAX_BACKUP_SUMMARY_BYTES: u64 = 4 << 20;
/// Response header: `true` if the backup may lack acknowledged writes.
pub const BACKUP_STALE: &str = "x-backup-stale";
/// Response header: the number of groups whose messages the backup lacks.
pub const BACKUP_MISSING: &str = "x-backup-missing";

/// The second line of a backup, in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSummary {
    /// Time at which the backup was taken, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// Cluster time minus wall-clock time. The deadlines in the backup are in cluster time.
    #[serde(default)]
    pub clock_skew_ms: i64,
    /// Number of topics.
    pub topics: usize,
    /// Number of queues.
    pub queues: usize,
    /// Set if a part of the backup was read without a quorum.
    pub stale: bool,
    /// The partitions, queues and stream groups of which no replica was available. They are
    /// restored with their settings and without messages.
    pub missing: Vec<String>,
}

//! Command-line options of `quartet-replica restore`.

use std::path::PathBuf;

use clap::Parser;

/// Create a data directory from a snapshot
///
/// Start the restored node as the primary, and the other members with new data directories. Keys keep
/// their versions and expiry times.
#[derive(Debug, Parser)]
#[command(name = "restore", bin_name = "quartet-replica restore", version = chassis::VERSION)]
pub(crate) struct RestoreOptions {
    /// Snapshot file, as written by `quartet replica snapshot` or GET /v1/snapshot
    #[arg(long, value_name = "FILE", required_unless_present = "archive_stream")]
    pub(crate) from: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) replay: archive::ReplayOptions,
    /// Restore only this group of a sharded store, directly into the data directory
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<String>,
    /// Data directory to create; it must be empty or not exist. A snapshot of a sharded store creates
    /// DIR/GROUP for each group
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
}

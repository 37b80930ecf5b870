//! Parameters of the throughput scenarios, shared by the built-in generator and the third-party
//! tools.

use std::path::PathBuf;
use std::time::Duration;

use crate::systems::Cluster;

/// Number of producers in the cycle scenario, and also of consumers.
pub(super) const WORKERS: u16 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PublishCase {
    pub(super) nodes: u16,
    /// Messages per request.
    pub(super) batch: u16,
    /// Message size in bytes.
    pub(super) size: usize,
    pub(super) connections: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CycleCase {
    /// Maximum number of messages per receive.
    pub(super) batch: u16,
    pub(super) size: usize,
}

/// A third-party load generator, the cluster that it loads, and the length of a measurement.
pub(super) struct Tool<'a> {
    pub(super) path: PathBuf,
    pub(super) cluster: &'a Cluster,
    pub(super) window: Duration,
}

impl PublishCase {
    pub(super) fn name(self) -> String {
        let Self { size, connections, .. } = self;
        match self.batch {
            1 => format!("publish {size} B, {connections} connections"),
            batch => format!("publish {size} B, {connections} connections, batches of {batch}"),
        }
    }
}

impl CycleCase {
    pub(super) fn name(self) -> String {
        let batch = if self.batch == 1 { "one".to_owned() } else { self.batch.to_string() };
        format!("send, receive, ack, {WORKERS} + {WORKERS}, {batch} at a time")
    }
}

//! Limits and timeouts of the transport.

use std::sync::Arc;
use std::time::Duration;

use client::TlsConfig;
use consensus::NodeId;

/// A snapshot or backfill of at most this size does not wait for larger ones.
pub(crate) const SMALL_COPY_BYTES: u64 = 64 << 10;
/// Maximum number of such copies that run in addition to the others.
pub(crate) const SMALL_COPIES_MAX: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct TransportConfig {
    /// The cluster ID. Nodes of different clusters reject each other.
    pub(crate) cluster: u64,
    pub(crate) node: NodeId,
    /// Random ID of this process.
    pub(crate) epoch: u64,
    /// Maximum bytes queued for one peer. Further messages are dropped.
    pub(crate) outbox_bytes: usize,
    /// Target frame size in bytes; a single message may exceed it. A heartbeat waits behind at most
    /// one frame.
    pub(crate) frame_bytes: usize,
    /// Timeout for connecting and for each step of opening a stream.
    pub(crate) connect_timeout: Duration,
    /// Interval at which an idle side of a stream sends a keepalive.
    pub(crate) keepalive: Duration,
    /// Interval between the receipts of a stream on which few bytes arrive.
    pub(crate) receipt_interval: Duration,
    /// A stream on which nothing arrives for this long is closed.
    pub(crate) idle_timeout: Duration,
    /// Initial reconnect backoff. It doubles after each failure.
    pub(crate) backoff_first: Duration,
    /// Also the backoff after a rejection. A node with an empty directory relies on this limit when
    /// it [waits for peers](crate::data_dir) before it bootstraps alone.
    pub(crate) backoff_max: Duration,
    /// Maximum number of concurrent snapshot and backfill responses. Further requests get
    /// `Retry-After`. As many again are reserved for copies that a quorum waits for.
    pub(crate) max_snapshot_streams: usize,
    /// Maximum size of a fetched snapshot in bytes.
    pub(crate) max_snapshot_bytes: u64,
    /// Bandwidth limit for replica catch-up, per direction.
    pub(crate) copy_bytes_per_second: u64,
    /// A copy is exempt from that limit once its group's quorum has waited for it this long.
    pub(crate) max_throttled_quorum_wait: Duration,
    /// TLS configuration for `https` peers.
    pub(crate) trust: Arc<TlsConfig>,
}

impl TransportConfig {
    pub(crate) fn new(cluster: u64, node: NodeId, epoch: u64) -> Self {
        Self {
            cluster,
            node,
            epoch,
            outbox_bytes: 64 << 20,
            frame_bytes: 1 << 20,
            connect_timeout: Duration::from_secs(2),
            keepalive: Duration::from_secs(1),
            receipt_interval: Duration::from_millis(200),
            idle_timeout: Duration::from_secs(5),
            backoff_first: Duration::from_millis(10),
            backoff_max: Duration::from_secs(1),
            max_snapshot_streams: 8,
            max_snapshot_bytes: 4 << 30,
            copy_bytes_per_second: u64::MAX,
            max_throttled_quorum_wait: Duration::from_millis(500),
            trust: Arc::default(),
        }
    }
}

//! The types with which a client reads the records of partitions.

use bytes::Bytes;

use super::Topics;

/// A request for records. The server opens no fetch sessions, so it names every partition.
#[derive(Debug)]
#[non_exhaustive]
pub struct Fetch {
    /// The longest wait for `min_bytes`.
    pub max_wait_ms: u32,
    pub min_bytes: usize,
    pub max_bytes: usize,
    /// The offset and the maximum bytes of each partition.
    pub partitions: Topics<(i64, usize)>,
}

/// The records of one partition.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Fetched {
    /// The first offset of the partition.
    pub start: i64,
    /// The offset of its next record.
    pub end: i64,
    /// Each element has whole batches.
    pub batches: Vec<Bytes>,
}

//! Recognizes a commit that repeats the previous one, which starts no trace.
//!
//! The Java client commits at a fixed interval, even if it has consumed nothing.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kafka::protocol::apis::offset_commit::OffsetCommitRequest;

/// A hash of the offsets in a connection's last commit. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct LastCommit(Arc<AtomicU64>);

impl LastCommit {
    /// Remembers a commit, and returns true if it differs from the previous one.
    pub(crate) fn replace(&self, request: &OffsetCommitRequest) -> bool {
        // A sum does not depend on the order of the partitions.
        let mut sum = 0_u64;
        for topic in &request.topics {
            for partition in &topic.partitions {
                let mut hasher = DefaultHasher::new();
                request.group_id.hash(&mut hasher);
                topic.name.hash(&mut hasher);
                partition.partition_index.hash(&mut hasher);
                partition.committed_offset.hash(&mut hasher);
                sum = sum.wrapping_add(hasher.finish());
            }
        }
        self.0.swap(sum, Ordering::Relaxed) != sum
    }
}

//! The captures in the directory.

use std::sync::Arc;

use messaging::capture::{CaptureIndex, CaptureTable, CaptureTarget};

use super::Directory;
use crate::metrics::Destination;

impl Directory {
    /// Rebuilds the index if the table has changed. The directory must already have the topics and
    /// queues of the same catalog.
    pub(crate) fn set_captures(&mut self, table: &CaptureTable) {
        if self.captures.table().ptr_eq(table) {
            return;
        }
        self.captures = Arc::new(CaptureIndex::new(table, rand::random()));
        for metrics in table.keys().filter_map(|target| self.metrics_of(target)) {
            metrics.start_capture();
        }
    }

    pub(crate) fn metrics_of(&self, target: &CaptureTarget) -> Option<&Destination> {
        match target {
            CaptureTarget::Topic(name) => Some(&self.topics.get(name)?.metrics),
            CaptureTarget::Queue(name) => Some(&self.queues.get(name)?.metrics),
            _ => None,
        }
    }
}

//! Applies the commands of the [cleaner](crate::cleaner) to a partition.

use super::Partition;

impl Partition {
    /// Returns true if the partition uses spans permanently, and accepts publishes of both kinds.
    #[must_use]
    pub fn is_converted(&self) -> bool {
        self.state.spans.cleaning.is_enabled
    }

    /// Replaces the keyed index with spans, if there is one. Every entry of version 11 that stores
    /// messages or opens a transaction starts with this.
    pub(super) fn convert_to_spans(&mut self) {
        self.state.spans.cleaning.is_enabled = true;
        if let Some(keyed) = self.keyed.take() {
            self.state.spans.adopt_keyed(&keyed);
        }
    }
}

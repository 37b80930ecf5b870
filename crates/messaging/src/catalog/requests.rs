//! Values that the catalog stores for the retries of a request, such as its response.

use bytes::Bytes;

use super::{Catalog, Changed};
use crate::frame::{self, RequestEntry};
use crate::ids::{Millis, RequestId};
use crate::request_results::RequestResults;

impl Catalog {
    /// Encodes the log entry that stores a value, unless the request already has one.
    #[must_use]
    pub fn request_value_payload(stamp: Millis, request: RequestId, value: &[u8]) -> Bytes {
        frame::encode_request_value(stamp, request, value)
    }

    /// Returns the stored values.
    #[must_use]
    pub fn request_values(&self) -> &RequestResults {
        &self.requests
    }

    pub(super) fn store_request_value(&mut self, entry: &RequestEntry<'_>) -> Changed {
        self.state.now = self.state.now.max(entry.stamp);
        if self.requests.get(entry.request, self.state.now).is_some() {
            return Changed::Unchanged;
        }
        self.requests.record(entry, entry.rest, self.state.now);
        Changed::Created
    }
}

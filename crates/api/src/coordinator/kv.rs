//! `/v1/kv`: responses to key reads and writes.

use serde::{Deserialize, Serialize};

use super::{LeaseId, Text};

/// A key with its value and metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct KeyValue {
    /// The key.
    pub key: Text,
    /// The value. Absent if `keys_only` was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Text>,
    /// Revision at which the key was last created.
    pub create_revision: u64,
    /// Revision of the last change. This is the `ETag`, which `If-Match` is compared with.
    pub mod_revision: u64,
    /// Number of writes since the key was created, starting at 1.
    pub version: u64,
    /// Lease that the key is attached to. The key is deleted when the lease expires or is revoked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
}

/// Result of writing a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PutReply {
    /// New mod revision of the key, also returned in `ETag`.
    pub revision: u64,
    /// Revision at which the key was last created.
    pub create_revision: u64,
    /// Number of writes since the key was created, starting at 1.
    pub version: u64,
}

/// One page of keys in byte order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct KeyPage {
    /// Revision at which the page was read. Pass it as `revision` for the following pages to get a
    /// consistent listing.
    pub revision: u64,
    /// The keys on this page.
    pub kvs: Vec<KeyValue>,
    /// First key of the next page, already percent-encoded for `start`. Present if more keys
    /// follow. Prefer `cursor`, which may pass through a URL encoder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Result of a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeleteReply {
    /// Revision of the store after the delete. Unchanged if nothing was deleted.
    pub revision: u64,
    /// Number of keys deleted.
    pub deleted: u64,
}

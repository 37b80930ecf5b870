//! `GET /v1/watch`: the data of its server-sent events.
//!
//! The event names are `put`, `delete`, `bookmark` and `compacted`. Only the last event of a
//! revision carries `id: <revision>`, so a client that reconnects with `Last-Event-ID` resumes
//! after the last revision that it received completely.

use serde::{Deserialize, Serialize};

use super::{KeyValue, LeaseId, Text};

/// Data of a `put` or `delete` event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct WatchEvent {
    /// Revision of the change.
    pub revision: u64,
    /// The key that changed.
    pub key: Text,
    /// New value. Absent for a delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Text>,
    /// Revision at which the key was last created. Absent for a delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<u64>,
    /// Number of writes since the key was created. Absent for a delete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Lease that the key is attached to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<LeaseId>,
    /// State of the key before the change. Present only with `prev=true`, and only if the key
    /// existed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev: Option<KeyValue>,
}

/// Data of a `bookmark` event, which reports the progress of an idle watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BookmarkEvent {
    /// Every change up to this revision has been sent.
    pub revision: u64,
}

/// Data of a `compacted` event: the watch fell behind compaction and ends. Read the keys again,
/// then watch from the revision of that read plus 1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CompactedEvent {
    /// Oldest revision from which a watch can start.
    pub oldest_revision: u64,
}

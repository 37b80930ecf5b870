//! `/v3/watch`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use utoipa::ToSchema;

use super::codec::{Blob, Enum, Int, Named, described, nullable, zero};
use super::{Header, KeyValue};

/// One request on a watch stream. Set exactly one field.
#[derive(Clone, Debug, Default, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct WatchRequest {
    /// Starts a watch.
    #[serde(alias = "createRequest")]
    pub(crate) create_request: Option<WatchCreateRequest>,
    /// Cancels a watch.
    #[serde(alias = "cancelRequest")]
    pub(crate) cancel_request: Option<WatchCancelRequest>,
    /// Requests a progress notification for the whole stream.
    #[serde(alias = "progressRequest")]
    pub(crate) progress_request: Option<WatchProgressRequest>,
}

/// Request to start a watch.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct WatchCreateRequest {
    /// The key, or the first key of the range.
    pub(crate) key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    pub(crate) range_end: Blob,
    /// First revision to report. 0 reports only new changes.
    #[serde(alias = "startRevision")]
    pub(crate) start_revision: Int,
    /// If true, report the current revision every 10 minutes while there are no events.
    #[serde(alias = "progressNotify", deserialize_with = "nullable")]
    pub(crate) progress_notify: bool,
    /// Event types to omit.
    #[serde(deserialize_with = "nullable")]
    #[schema(value_type = Vec<FilterType>)]
    pub(crate) filters: Vec<Enum<FilterType>>,
    /// If true, include the previous key-value pair in each event.
    #[serde(alias = "prevKv", deserialize_with = "nullable")]
    pub(crate) prev_kv: bool,
    /// ID for the watch, unique within the stream. 0 lets the server choose.
    #[serde(alias = "watchId")]
    pub(crate) watch_id: Int,
    /// If true, split responses larger than about 1 MiB into several messages.
    #[serde(deserialize_with = "nullable")]
    pub(crate) fragment: bool,
}

/// Request to cancel a watch.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub(crate) struct WatchCancelRequest {
    /// ID of the watch.
    #[serde(alias = "watchId")]
    pub(crate) watch_id: Int,
}

/// Request for a progress notification. It has no fields.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct WatchProgressRequest {}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FilterType {
    #[default]
    NoPut,
    NoDelete,
}

described!(FilterType = "Event type that a watch omits.", EventType = "Type of a change.");

impl Named for FilterType {
    const VALUES: &[(&'static str, Self)] = &[("NOPUT", Self::NoPut), ("NODELETE", Self::NoDelete)];
}

/// One message on a watch stream.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub(crate) struct WatchResponse {
    /// Response header.
    pub(crate) header: Header,
    /// ID of the watch, or -1 if the message does not belong to one.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) watch_id: Int,
    /// True in the response to a create request.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) created: bool,
    /// True if the watch has ended or could not be created.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) canceled: bool,
    /// Set if the watch ended because its history was compacted: the oldest revision from which a
    /// watch can start.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) compact_revision: Int,
    /// Reason why the watch was canceled.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) cancel_reason: String,
    /// True if the events continue in the next message.
    #[serde(skip_serializing_if = "zero")]
    pub(crate) fragment: bool,
    /// The changes, in revision order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Event>)]
    pub(crate) events: Vec<EncodedEvent>,
}

/// An event as it is written.
pub(crate) type EncodedEvent = Arc<RawValue>;

/// One change to a key.
#[derive(Clone, Debug, Serialize, ToSchema)]
struct Event {
    /// Event type. Absent for `PUT`.
    #[serde(rename = "type", skip_serializing_if = "zero")]
    #[schema(value_type = EventType)]
    kind: Enum<EventType>,
    /// The key after the change. For a delete, only `key` and `mod_revision` are set.
    kv: KeyValue,
    /// The key before the change, if `prev_kv` was requested.
    #[serde(skip_serializing_if = "zero")]
    prev_kv: Option<KeyValue>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EventType {
    #[default]
    Put,
    Delete,
}

impl Named for EventType {
    const VALUES: &[(&'static str, Self)] = &[("PUT", Self::Put), ("DELETE", Self::Delete)];
}

pub(crate) fn encode_event(event: &crate::store::Event) -> EncodedEvent {
    let kind = if event.record.is_delete() { EventType::Delete } else { EventType::Put };
    let event = Event {
        kind: Enum(kind),
        kv: KeyValue::from(&*event.record),
        prev_kv: event.previous.as_deref().map(KeyValue::from),
    };
    to_raw_value(&event).expect("serializing an event cannot fail").into()
}

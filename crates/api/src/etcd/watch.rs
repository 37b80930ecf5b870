//! Watch messages: `/v3/watch`.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use utoipa::ToSchema;

use super::codec::{Blob, Enum, Int, is_default, nullable, proto_enum};
use super::{Header, KeyValue};

/// One request on a watch stream. Set exactly one field.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct WatchRequest {
    /// Starts a watch.
    #[serde(alias = "createRequest", skip_serializing_if = "Option::is_none")]
    pub create_request: Option<WatchCreateRequest>,
    /// Cancels a watch.
    #[serde(alias = "cancelRequest", skip_serializing_if = "Option::is_none")]
    pub cancel_request: Option<WatchCancelRequest>,
    /// Requests a progress notification for the whole stream.
    #[serde(alias = "progressRequest", skip_serializing_if = "Option::is_none")]
    pub progress_request: Option<WatchProgressRequest>,
}

/// Request to start a watch.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct WatchCreateRequest {
    /// The key, or the first key of the range.
    pub key: Blob,
    /// End of the range, exclusive. Empty selects only `key`; a single zero byte (`AA==`) selects
    /// every key from `key` on.
    #[serde(alias = "rangeEnd")]
    pub range_end: Blob,
    /// First revision to report. 0 reports only new changes.
    #[serde(alias = "startRevision")]
    pub start_revision: Int,
    /// If true, report the current revision while there are no events, every 10 minutes by default.
    #[serde(
        alias = "progressNotify",
        deserialize_with = "nullable",
        skip_serializing_if = "is_default"
    )]
    pub progress_notify: bool,
    /// Event types to omit.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<FilterType>)]
    pub filters: Vec<Enum<FilterType>>,
    /// If true, include the previous key-value pair in each event.
    #[serde(alias = "prevKv", deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub prev_kv: bool,
    /// ID for the watch, unique within the stream. 0 lets the server choose.
    #[serde(alias = "watchId", skip_serializing_if = "is_default")]
    pub watch_id: Int,
    /// If true, split responses larger than about 1 MiB into several messages.
    #[serde(deserialize_with = "nullable", skip_serializing_if = "is_default")]
    pub fragment: bool,
}

/// Request to cancel a watch.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct WatchCancelRequest {
    /// ID of the watch.
    #[serde(alias = "watchId")]
    pub watch_id: Int,
}

/// Request for a progress notification. It has no fields.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct WatchProgressRequest {}

proto_enum! {
    /// Event type that a watch omits.
    FilterType {
        NoPut = "NOPUT",
        NoDelete = "NODELETE",
    }
}

/// One message on a watch stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct WatchResponse {
    /// Response header.
    #[serde(default)]
    #[schema(required = true)]
    pub header: Header,
    /// ID of the watch, or -1 if the message does not belong to one.
    #[serde(default, skip_serializing_if = "is_default")]
    pub watch_id: Int,
    /// True in the response to a create request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub created: bool,
    /// True if the watch has ended or could not be created.
    #[serde(default, skip_serializing_if = "is_default")]
    pub canceled: bool,
    /// Set if the watch ended because its history was compacted: the oldest revision from which a
    /// watch can start.
    #[serde(default, skip_serializing_if = "is_default")]
    pub compact_revision: Int,
    /// Reason why the watch was canceled.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cancel_reason: String,
    /// True if the events continue in the next message.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fragment: bool,
    /// The changes, in revision order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Event>)]
    pub events: Vec<EncodedEvent>,
}

/// One message on a gRPC watch stream, with its events decoded.
///
/// The protobuf encoding of a [`WatchResponse`] has no events, because those are JSON. A server
/// appends them as field [`WatchEvents::EVENTS_FIELD`].
#[derive(Clone, Debug, Default)]
pub struct WatchEvents {
    /// All fields except the events.
    pub response: WatchResponse,
    /// The changes, in revision order.
    pub events: Vec<Event>,
}

impl WatchEvents {
    /// The protobuf field number of the events.
    pub const EVENTS_FIELD: u32 = 11;
}

/// An [`Event`] serialized as JSON. The server encodes an event once and shares it among all watchers.
pub type EncodedEvent = Arc<RawValue>;

/// One change to a key.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// Event type. Absent for `PUT`.
    #[serde(default, rename = "type", skip_serializing_if = "is_default")]
    #[schema(value_type = EventType)]
    pub kind: Enum<EventType>,
    /// The key after the change. For a delete, only `key` and `mod_revision` are set.
    #[serde(default)]
    #[schema(required = true)]
    pub kv: KeyValue,
    /// The key before the change, if `prev_kv` was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev_kv: Option<KeyValue>,
}

impl Event {
    /// Serializes the event for [`WatchResponse::events`].
    #[must_use]
    pub fn encode(&self) -> EncodedEvent {
        to_raw_value(self).expect("serializing an event cannot fail").into()
    }
}

proto_enum! {
    /// Type of a change.
    EventType {
        Put = "PUT",
        Delete = "DELETE",
    }
}

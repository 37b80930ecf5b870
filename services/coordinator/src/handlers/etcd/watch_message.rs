//! Encodes watch responses with events. A large revision is encoded in several parts of one message.

use api::etcd::protobuf::{Field as _, Message as _};
use api::etcd::{EncodedEvent, WatchEvents, WatchResponse};
use bytes::Bytes;

use super::super::App;
use super::convert;
use super::grpc::frame;
use super::response::json_line;
use crate::store::Event;

/// Encodes a part of a JSON message, with at least one event. Only the first part has a `head`.
pub(super) fn json_part(
    app: &App,
    head: Option<WatchResponse>,
    events: &[Event],
    is_last: bool,
) -> Bytes {
    const END: &[u8] = b"]}}\n";
    let events = events.iter().map(|event| json_event(app, event));
    let mut part = match head {
        Some(head) => json_line(WatchResponse { events: events.collect(), ..head }),
        None => {
            let mut part = Vec::new();
            for event in events {
                part.push(b',');
                part.extend_from_slice(event.get().as_bytes());
            }
            part.extend_from_slice(END);
            Bytes::from(part)
        }
    };
    if !is_last {
        part.truncate(part.len() - END.len());
    }
    part
}

fn json_event(app: &App, event: &Event) -> EncodedEvent {
    let encode = || convert::event(event).encode();
    match event.previous {
        None => app.inner.etcd_events.get(&event.record, encode),
        Some(_) => encode(),
    }
}

/// Encodes the start of a gRPC message, which `later_bytes` of [`grpc_events`] complete.
pub(super) fn grpc_start(head: &WatchResponse, events: &[Event], later_bytes: usize) -> Bytes {
    let events: Vec<_> = events.iter().map(convert::event).collect();
    let len = head.encoded_len() + events.field_len(WatchEvents::EVENTS_FIELD);
    let mut part = Vec::with_capacity(frame::PREFIX_BYTES + len);
    part.extend_from_slice(&frame::prefix(len + later_bytes));
    head.encode(&mut part);
    events.encode_field(WatchEvents::EVENTS_FIELD, &mut part);
    part.into()
}

/// Encodes further events of a gRPC message.
pub(super) fn grpc_events(events: &[Event]) -> Bytes {
    let mut part = Vec::new();
    for event in events {
        convert::event(event).encode_field(WatchEvents::EVENTS_FIELD, &mut part);
    }
    part.into()
}

/// Returns the length of [`grpc_events`].
pub(super) fn grpc_events_len(events: &[Event]) -> usize {
    events.iter().map(|event| convert::event(event).field_len(WatchEvents::EVENTS_FIELD)).sum()
}

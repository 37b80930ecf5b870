//! One watch of a `/v3/watch` stream.

use std::sync::Arc;

use api::etcd::{EncodedEvent, FilterType, Int, WatchCreateRequest, WatchResponse};
use bytes::Bytes;

use super::super::App;
use super::EtcdError;
use super::convert::{self, encode_event, key_range};
use super::error::GrpcCode;
use super::response::chunk;
use crate::store::{Event, HistoryCompacted, KeyRange, Position, Revision, Store, WatchFilter};
use crate::watch::cache::{Encoding, Read, WatchSpec};

/// With `fragment`, messages are split at about this size.
const FRAGMENT_BYTES: usize = 1 << 20;

pub(super) struct Watcher {
    id: i64,
    spec: Arc<WatchSpec>,
    /// The first change that has not been read.
    next: Position,
    fragment: bool,
    pub(super) progress_notify: bool,
    /// True if events were sent since the last progress notification.
    pub(super) active: bool,
}

impl Watcher {
    /// Creates a watch. `now` is the store's revision when the client requested it.
    pub(super) fn new(
        id: i64,
        request: WatchCreateRequest,
        now: Revision,
    ) -> Result<Self, EtcdError> {
        // As in etcd, an empty key means the smallest possible key.
        let key = request.key.0;
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        let range = key_range(key, request.range_end.0);
        if range.is_empty() {
            const EMPTY: &str = "mvcc: watcher range is empty";
            return Err(EtcdError::new(GrpcCode::InvalidArgument, EMPTY));
        }
        let without = |kind| request.filters.iter().any(|filter| filter.0 == kind);
        let filter = WatchFilter {
            range,
            puts: !without(FilterType::NoPut),
            deletes: !without(FilterType::NoDelete),
            previous: request.prev_kv,
        };

        Ok(Self {
            id,
            spec: Arc::new(WatchSpec { filter, encoding: Encoding::Message { watch_id: id } }),
            next: Position::start_of(
                convert::revision(request.start_revision).unwrap_or(now.next()),
            ),
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            active: false,
        })
    }

    pub(super) fn range(&self) -> &KeyRange {
        &self.spec.filter.range
    }

    /// Returns true if the watch has read all of `store`. A watch that starts in a lost history has
    /// not, so that its next read cancels it.
    pub(super) fn is_caught_up(&self, store: &Store) -> bool {
        store.revision() < self.next.revision && store.mvcc.check_watch(self.next.revision).is_ok()
    }

    /// Returns the messages for the next events, if there are any.
    pub(super) fn read(
        &mut self,
        app: &App,
        store: &Store,
    ) -> Result<Vec<Bytes>, HistoryCompacted> {
        let encode = |events: &[Event]| self.encode_message(app, store, events, false);
        // A cached chunk is smaller than a fragment.
        match app.watch_cache().read(&self.spec, self.next, store, encode)? {
            Read::Encoded { chunk, next, .. } => {
                self.next = Position::start_of(next);
                self.active = true;
                Ok(vec![chunk])
            }
            Read::Batch(batch, end) => {
                let start = std::mem::replace(&mut self.next, end);
                self.active |= !batch.events.is_empty();
                Ok(self.messages(app, store, &batch.events, start))
            }
        }
    }

    /// Returns true if only a part of a revision has been sent. The stream must send the rest next.
    pub(super) const fn is_inside_revision(&self) -> bool {
        self.next.is_inside_revision()
    }

    /// Encodes the events that were read from `start` up to the watch's current position.
    fn messages(&self, app: &App, store: &Store, events: &[Event], start: Position) -> Vec<Bytes> {
        if events.is_empty() {
            return Vec::new();
        }
        if !self.fragment {
            return vec![self.message_part(app, store, events, start)];
        }
        let parts = split(events, FRAGMENT_BYTES);
        let last = parts.len() - 1;
        let continues = |at| at < last || self.is_inside_revision();
        let parts = parts.into_iter().enumerate();
        parts.map(|(at, events)| self.encode_message(app, store, events, continues(at))).collect()
    }

    /// Without `fragment`, a revision is one message. If it is read in several batches, each
    /// becomes one part of that message.
    fn message_part(&self, app: &App, store: &Store, events: &[Event], start: Position) -> Bytes {
        const END: &[u8] = b"]}}\n";
        let mut part = if start.is_inside_revision() {
            let mut part = Vec::new();
            for event in events {
                part.push(b',');
                part.extend_from_slice(encoded(app, event).get().as_bytes());
            }
            part.extend_from_slice(END);
            Bytes::from(part)
        } else {
            self.encode_message(app, store, events, false)
        };
        if self.is_inside_revision() {
            part.truncate(part.len() - END.len());
        }
        part
    }

    fn encode_message(&self, app: &App, store: &Store, events: &[Event], fragment: bool) -> Bytes {
        chunk(WatchResponse {
            events: events.iter().map(|event| encoded(app, event)).collect(),
            fragment,
            ..self.message(app, store)
        })
    }

    /// Returns an empty response for this watch.
    pub(super) fn message(&self, app: &App, store: &Store) -> WatchResponse {
        WatchResponse {
            header: app.header(store.revision()),
            watch_id: Int(self.id),
            ..WatchResponse::default()
        }
    }
}

fn encoded(app: &App, event: &Event) -> EncodedEvent {
    match event.previous {
        None => app.inner.etcd_events.get(&event.record, || encode_event(event)),
        Some(_) => encode_event(event),
    }
}

/// Splits events into parts of about `limit` bytes, each with at least one event.
fn split(events: &[Event], limit: usize) -> Vec<&[Event]> {
    let mut parts = Vec::new();
    let (mut from, mut bytes) = (0, 0);
    for (at, event) in events.iter().enumerate() {
        let previous = event.previous.as_ref().map_or(0, |previous| previous.value.len());
        let size = event.record.key.len() + event.record.value.len() + previous;
        if from < at && bytes + size > limit {
            parts.push(&events[from..at]);
            (from, bytes) = (at, 0);
        }
        bytes += size;
    }
    parts.push(&events[from..]);
    parts
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::store::{LeaseId, Record};

    fn event(bytes: usize) -> Event {
        let record = Record {
            key: "".into(),
            value: vec![0; bytes].into(),
            create_revision: Revision(2),
            mod_revision: Revision(2),
            version: 1,
            lease: LeaseId::NONE,
            order: 0,
        };
        Event { record: Arc::new(record), previous: None }
    }

    #[test]
    fn split_respects_limit_and_yields_no_empty_part() {
        let events: Vec<_> = [4, 4, 4, 20, 1].into_iter().map(event).collect();
        let parts: Vec<usize> = split(&events, 8).iter().map(|part| part.len()).collect();
        assert_eq!(parts, [2, 1, 1, 1]);
        assert_eq!(split(&events, usize::MAX).len(), 1);
    }
}

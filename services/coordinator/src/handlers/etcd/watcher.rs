//! One watch of a stream.

use std::sync::Arc;

use bytes::Bytes;

use super::super::App;
use super::EtcdError;
use super::error::GrpcCode;
use super::message::codec::Int;
use super::message::{
    EncodedEvent, FilterType, WatchCreateRequest, WatchResponse, encode_event, key_range,
};
use super::response::chunk;
use crate::store::{Event, HistoryCompacted, KeyRange, Position, Revision, Store, WatchFilter};
use crate::watch::cache::{Encoding, Form, Read};

/// With `fragment`, messages are cut at about this size.
const FRAGMENT_BYTES: usize = 1 << 20;

pub(super) struct Watcher {
    id: i64,
    form: Arc<Form>,
    /// The first change that has not been read.
    next: Position,
    fragment: bool,
    pub(super) progress_notify: bool,
    /// Whether anything was sent since the last progress notification.
    pub(super) active: bool,
}

impl Watcher {
    /// `now` is the store's revision when the watch was asked for.
    pub(super) fn new(
        id: i64,
        request: WatchCreateRequest,
        now: Revision,
    ) -> Result<Self, EtcdError> {
        // No key is the first possible one.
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
        let start = u64::try_from(request.start_revision.0).ok().filter(|start| *start > 0);
        Ok(Self {
            id,
            form: Arc::new(Form { filter, encoding: Encoding::Message { watch_id: id } }),
            next: Position::start_of(start.map_or(now.next(), Revision)),
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            active: false,
        })
    }

    pub(super) fn range(&self) -> &KeyRange {
        &self.form.filter.range
    }

    /// Returns whether the watch has read all of `store`. A watch that starts in a lost history has
    /// not, so that its next read cancels it.
    pub(super) fn has_seen(&self, store: &Store) -> bool {
        store.revision() < self.next.revision && store.mvcc.check_watch(self.next.revision).is_ok()
    }

    /// The messages for the next events, if there are any.
    pub(super) fn read(
        &mut self,
        app: &App,
        store: &Store,
    ) -> Result<Vec<Bytes>, HistoryCompacted> {
        let encode = |events: &[Event]| self.tell(app, store, events, false);
        // What goes into one run needs no fragments.
        match app.runs().read(&self.form, self.next, store, encode)? {
            Read::Run { run, next, .. } => {
                self.next = Position::start_of(next);
                self.active = true;
                Ok(vec![run])
            }
            Read::Batch(batch, end) => {
                let start = std::mem::replace(&mut self.next, end);
                self.active |= !batch.events.is_empty();
                Ok(self.messages(app, store, &batch.events, start))
            }
        }
    }

    /// Whether only a part of a revision has been sent. The stream must send the rest next.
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
        parts.map(|(at, events)| self.tell(app, store, events, continues(at))).collect()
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
            self.tell(app, store, events, false)
        };
        if self.is_inside_revision() {
            part.truncate(part.len() - END.len());
        }
        part
    }

    fn tell(&self, app: &App, store: &Store, events: &[Event], fragment: bool) -> Bytes {
        chunk(WatchResponse {
            events: events.iter().map(|event| encoded(app, event)).collect(),
            fragment,
            ..self.message(app, store)
        })
    }

    /// A message about this watch that says nothing yet.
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
        None => app.encoded_etcd().get(&event.record, || encode_event(event)),
        Some(_) => encode_event(event),
    }
}

/// Cuts events into parts of about `limit` bytes, one event at least.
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
    fn parts_stay_below_the_limit_and_hold_at_least_one_event() {
        let events: Vec<_> = [4, 4, 4, 20, 1].into_iter().map(event).collect();
        let parts: Vec<usize> = split(&events, 8).iter().map(|part| part.len()).collect();
        assert_eq!(parts, [2, 1, 1, 1]);
        assert_eq!(split(&events, usize::MAX).len(), 1);
    }
}

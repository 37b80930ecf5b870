//! One watch of a watch stream.

use std::sync::Arc;

use api::etcd::{FilterType, Int, WatchCreateRequest, WatchResponse};
use bytes::Bytes;

use super::super::App;
use super::convert;
use super::grpc::frame::MAX_RESPONSE_BYTES;
use super::protocol::Protocol;
use super::watch_message;
use crate::state_machine::recent_history::HistoryReader;
use crate::store::{Event, HistoryCompacted, KeyRange, Position, Revision, Store, WatchFilter};
use crate::watch::cache::{Encoding, Read, WatchSpec, read_batch};
use crate::watch::large_events::Format;

/// With `fragment`, messages are split at about this size.
const FRAGMENT_BYTES: usize = 1 << 20;

pub(super) struct Watcher {
    id: i64,
    spec: Arc<WatchSpec>,
    /// The first change that has not been read.
    next: Position,
    /// The revision of the store when the watch was created.
    created_at: Revision,
    /// Its first revision was not compacted at that time.
    has_valid_start: bool,
    fragment: bool,
    /// The bytes that a gRPC message has announced and that are not encoded yet.
    announced_bytes: usize,
    pub(super) progress_notify: bool,
    /// True if events were sent since the last progress notification.
    pub(super) active: bool,
}

impl Watcher {
    /// Creates a watch. `store` is the state in which the client requested it.
    pub(super) fn new(
        id: i64,
        request: WatchCreateRequest,
        store: &Store,
        protocol: Protocol,
    ) -> Self {
        // As in etcd, an empty key means the smallest possible key.
        let key = request.key.0;
        let key = if key.is_empty() { Bytes::from_static(b"\0") } else { key };
        let range = KeyRange::with_etcd_end(key, request.range_end.0);
        let without = |kind| request.filters.iter().any(|filter| filter.0 == kind);
        let filter = WatchFilter {
            range,
            puts: !without(FilterType::NoPut),
            deletes: !without(FilterType::NoDelete),
            previous: request.prev_kv,
        };
        let encoding = match protocol {
            Protocol::Json => Encoding::Message { watch_id: id },
            Protocol::Grpc => Encoding::Grpc { watch_id: id },
        };
        let from = convert::revision(request.start_revision).unwrap_or(store.revision().next());
        Self {
            id,
            spec: Arc::new(WatchSpec { filter, encoding }),
            next: Position::start_of(from),
            created_at: store.revision(),
            has_valid_start: store.mvcc.check_watch(from).is_ok(),
            fragment: request.fragment,
            announced_bytes: 0,
            progress_notify: request.progress_notify,
            active: false,
        }
    }

    pub(super) fn range(&self) -> &KeyRange {
        &self.spec.filter.range
    }

    pub(super) const fn created_at(&self) -> Revision {
        self.created_at
    }

    /// Returns the first revision that the watch has not read completely.
    pub(super) const fn next_revision(&self) -> Revision {
        self.next.revision
    }

    /// Skips the revisions before `revision`, which have no unread changes for this watch.
    pub(super) fn skip_to(&mut self, revision: Revision) {
        self.next.skip_to(revision);
    }

    /// Returns true if the watch has read all of `store`. A watch that starts in a lost history has
    /// not, so that its next read cancels it. A published snapshot from before the watch cannot decide
    /// that: until the first write after a restore, all later revisions count as lost.
    pub(super) fn is_caught_up(&self, store: &Store) -> bool {
        store.revision() < self.next.revision
            && (store.revision() < self.created_at
                || store.mvcc.check_watch(self.next.revision).is_ok())
    }

    /// Returns true if the watch has read exactly up to the revision of `store`. Only then may it be
    /// told that revision: a client resumes after it, even if it asked to start later.
    pub(super) fn is_at(&self, store: &Store) -> bool {
        self.next.revision == store.revision().next() && self.is_caught_up(store)
    }

    /// Returns the messages for the next events, if there are any.
    pub(super) fn read(
        &mut self,
        app: &App,
        history: &HistoryReader,
        store: &Store,
    ) -> Result<Vec<Bytes>, HistoryCompacted> {
        let earlier = history.before_compaction(self.next.revision, store);
        let store = match earlier.as_deref() {
            Some(earlier) if self.has_valid_start => earlier,
            _ => store,
        };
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
                self.messages(app, store, &batch.events, start)
            }
        }
    }

    /// Returns true if only a part of a revision has been sent. The stream must send the rest next.
    pub(super) const fn is_inside_revision(&self) -> bool {
        self.next.is_inside_revision()
    }

    /// Encodes the events that were read from `start` up to the watch's current position.
    fn messages(
        &mut self,
        app: &App,
        store: &Store,
        events: &[Event],
        start: Position,
    ) -> Result<Vec<Bytes>, HistoryCompacted> {
        if events.is_empty() {
            return Ok(Vec::new());
        }
        if !self.fragment {
            if !start.is_inside_revision() && !self.is_inside_revision() {
                return Ok(self.shared_message(app, store, events, false));
            }
            return Ok(vec![self.message_part(app, store, events, start)?]);
        }
        let parts = split(events, FRAGMENT_BYTES);
        let last = parts.len() - 1;
        let continues = |at| at < last || self.is_inside_revision();
        let encode = |(at, events)| self.shared_message(app, store, events, continues(at));
        Ok(parts.into_iter().enumerate().flat_map(encode).collect())
    }

    /// Without `fragment`, a revision is one message. If it is read in several batches, each
    /// becomes one part of that message.
    fn message_part(
        &mut self,
        app: &App,
        store: &Store,
        events: &[Event],
        start: Position,
    ) -> Result<Bytes, HistoryCompacted> {
        let head = (!start.is_inside_revision()).then(|| self.message(app, store));
        let is_last = !self.is_inside_revision();
        if app.protocol == Protocol::Json {
            return Ok(watch_message::json_part(app, head, events, is_last));
        }
        let Some(head) = head else {
            let part = watch_message::grpc_events(events);
            // A compaction at this revision removes the previous values, and so shortens the events.
            // The announced length must be used up by the last part, and not before it.
            match self.announced_bytes.checked_sub(part.len()) {
                Some(left) if is_last == (left == 0) => self.announced_bytes = left,
                _ => return Err(HistoryCompacted { oldest: start.revision }),
            }
            return Ok(part);
        };
        self.announced_bytes = self.measure_rest_of_revision(store)?;
        Ok(watch_message::grpc_start(&head, events, self.announced_bytes))
    }

    /// Returns the protobuf length of the unread events of a partly read revision.
    ///
    /// No client can receive a revision of about 2 GiB as one message. It is reported as compacted, so
    /// that the client reads the keys again.
    fn measure_rest_of_revision(&self, store: &Store) -> Result<usize, HistoryCompacted> {
        let mut next = self.next;
        let mut bytes = 0;
        while next.is_inside_revision() {
            let (batch, end) = read_batch(&self.spec.filter, next, store)?;
            bytes += watch_message::grpc_events_len(&batch.events);
            if bytes > MAX_RESPONSE_BYTES {
                return Err(HistoryCompacted { oldest: next.revision.next() });
            }
            next = end;
        }
        Ok(bytes)
    }

    /// Returns the parts of a large message, whose events share their memory with other watchers.
    fn shared_message(
        &self,
        app: &App,
        store: &Store,
        events: &[Event],
        fragment: bool,
    ) -> Vec<Bytes> {
        let cache = &app.inner.large_events;
        if app.protocol == Protocol::Json {
            let format = Format::Json { watch_id: self.id, fragment };
            let encode = || self.encode_message(app, store, events, fragment);
            return vec![cache.get(format, events, &encode)];
        }
        let encoded = cache.get(Format::Protobuf, events, &|| watch_message::grpc_events(events));
        let head = WatchResponse { fragment, ..self.message(app, store) };
        vec![watch_message::grpc_start(&head, &[], encoded.len()), encoded]
    }

    fn encode_message(&self, app: &App, store: &Store, events: &[Event], fragment: bool) -> Bytes {
        let head = WatchResponse { fragment, ..self.message(app, store) };
        match app.protocol {
            Protocol::Json => watch_message::json_part(app, Some(head), events, true),
            Protocol::Grpc => watch_message::grpc_start(&head, events, 0),
        }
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

/// Splits events into parts of about `limit` bytes, each with at least one event.
fn split(events: &[Event], limit: usize) -> Vec<&[Event]> {
    let mut parts = Vec::new();
    let mut from = 0;
    let mut bytes = 0;
    for (at, event) in events.iter().enumerate() {
        let previous = event.previous.as_ref().map_or(0, |previous| previous.value.len());
        let size = event.record.key.len() + event.record.value.len() + previous;
        if from < at && bytes + size > limit {
            parts.push(&events[from..at]);
            from = at;
            bytes = 0;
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

//! Applies commands to a stream group.

use std::sync::Arc;

use bytes::Bytes;
use consensus::Index;
use imbl::Vector;
use serde::{Deserialize, Serialize};

use super::producers::{Producers, SequenceCheck};
use super::{
    Closed, MAX_PIECE_APPENDS, MAX_PIECE_BYTES, MAX_PIECES, MAX_PRODUCERS, MAX_STREAMS, Overdue,
    Piece, Position, Stream, StreamCommand, StreamConfig, StreamId, StreamPath, Streams, expiry,
    media_type,
};
use crate::dedup;
use crate::frame::{self, Decoded, RequestEntry};
use crate::ids::RequestId;
use crate::partition::Producer;
use crate::suspension::decode_retention;

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamDone {
    /// The stream was created.
    Created {
        /// The position of the next append.
        tail: Position,
    },
    /// The stream already exists with the requested settings.
    Exists {
        /// The content type given at creation.
        content_type: String,
        /// The position of the next append.
        tail: Position,
    },
    /// Appended, closed, or both.
    Appended {
        /// The position of the next append.
        tail: Position,
        /// True if the stream is closed.
        closed: bool,
    },
    /// The request is a duplicate and had no effect.
    Repeated {
        /// The position of the next append.
        tail: Position,
        /// True if the stream is closed.
        closed: bool,
        /// The producer's highest accepted sequence number.
        seq: u64,
    },
    /// The stream was deleted.
    Deleted,
    /// This many expired streams were removed.
    Expired(u64),
}

/// The reason why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum StreamRejection {
    /// The stream does not exist.
    #[error("no stream exists at this path; create it with PUT")]
    NoStream,
    /// A stream with different settings exists at the path.
    #[error(
        "a stream with a different {what} already exists at this path; delete it or use another \
         path"
    )]
    Differs {
        /// The setting that differs.
        what: String,
    },
    /// The stream is closed.
    #[error("the stream is closed")]
    Closed {
        /// Its final position.
        tail: Position,
    },
    /// The content type differs from the stream's.
    #[error("Content-Type must match the stream's content type, {stream}")]
    ContentType {
        /// The stream's content type.
        stream: String,
    },
    /// `Stream-Seq` did not increase.
    #[error("Stream-Seq must be lexicographically greater than the previous value, {last}")]
    Seq {
        /// The previous value.
        last: String,
    },
    /// A newer instance of the producer has appended.
    #[error(
        "the producer is fenced by a newer instance with epoch {known}; to take over, continue \
         with the next epoch and sequence 0"
    )]
    Stale {
        /// The current epoch.
        known: u64,
    },
    /// A new producer epoch does not start at sequence number 0.
    #[error("a new producer epoch must start with Producer-Seq 0")]
    Epoch,
    /// The producer skipped a sequence number.
    #[error("expected Producer-Seq {expected}, got {received}; send the missing requests first")]
    Gap {
        /// The expected number.
        expected: u64,
        /// The received number.
        received: u64,
    },
    /// The stream has too many producers.
    #[error("the limit of {MAX_PRODUCERS} producers per stream is reached; use fewer producer ids")]
    Producers,
    /// The group has too many streams.
    #[error("the limit on the number of streams is reached; delete some streams first")]
    Streams,
    /// The group's index is full.
    #[error(
        "the limit on the number of stored appends is reached; append in larger batches or delete \
         some streams"
    )]
    Pieces,
    /// The entry is not a command of this version.
    #[error("cannot decode the stream command")]
    NotUnderstood,
    /// The group has no room for the result of another request.
    #[error(
        "the memory for idempotency keys is full, and nothing was stored; retry when earlier keys \
         have expired, or append in larger batches"
    )]
    KeyLimit,
}

/// The reply to a command.
pub type StreamReply = Result<StreamDone, StreamRejection>;

struct Append {
    content_type: Option<String>,
    seq: Option<String>,
    producer: Option<Producer>,
    close: bool,
    bytes: u64,
}

impl Streams {
    /// Applies one log entry, deterministically.
    pub fn apply(&mut self, index: Index, payload: &Bytes) -> StreamReply {
        self.touched.clear();
        self.requests.expire(self.state.now);
        let Some(mut entry) = frame::request_entry(payload) else {
            return self.apply_command(index, payload);
        };
        let stream = self.appended_stream(payload);
        if let Some(stream) = stream {
            entry.request = self.request_in_stream(&entry, stream);
        }
        if let Some(done) = self.requests.reply_to_retry(&entry, self.state.now) {
            return Ok(done);
        }
        if self.requests.is_full(self.state.now.max(entry.stamp)) {
            return Err(StreamRejection::KeyLimit);
        }
        let done = self.apply_command(index, payload)?;
        match stream {
            // A retry decodes only the reply, and ignores the ID after it.
            Some(stream) => self.requests.insert_reply(&entry, &(&done, stream), self.state.now),
            None => self.requests.insert_reply(&entry, &done, self.state.now),
        }
        Ok(done)
    }

    /// Returns the target of an append of [`dedup::VERSION`] or later, if that stream exists.
    fn appended_stream(&self, payload: &[u8]) -> Option<StreamId> {
        if frame::needed(payload) < u32::from(dedup::VERSION) {
            return None;
        }
        let Decoded { stamp, command, .. } = frame::decode(payload).ok()?;
        let StreamCommand::Append { path, .. } = command else { return None };
        Some(self.get(&path, self.state.now.max(stamp))?.id)
    }

    /// Returns the ID under which the result of an append to `stream` is stored. It differs from the
    /// entry's own if that has appended to an earlier stream with the same path.
    fn request_in_stream(&self, entry: &RequestEntry<'_>, stream: StreamId) -> RequestId {
        let now = self.state.now.max(entry.stamp);
        // The entry's own step is 0.
        let scoped = entry.request.step(stream.0 as u32 | (1 << 31));
        let first: Option<(StreamDone, StreamId)> = self.requests.reply(entry.request, now);
        let is_taken = first.is_some_and(|(_, first_stream)| first_stream != stream);
        if is_taken || self.requests.get(scoped, now).is_some() { scoped } else { entry.request }
    }

    fn apply_command(&mut self, index: Index, payload: &Bytes) -> StreamReply {
        let Ok(Decoded { stamp, command, records }) = frame::decode(payload) else {
            if let Some(is_suspended) = decode_retention(payload, &mut self.state.now) {
                self.is_retention_suspended = is_suspended;
                return Ok(StreamDone::Expired(0));
            }
            return self.skip_ids(payload);
        };
        let bytes = (payload.len() - records) as u64;
        self.state.now = self.state.now.max(stamp);
        match command {
            StreamCommand::Create { path, config, closed } => {
                self.create(index, bytes, path, config, closed)
            }
            StreamCommand::Append { path, content_type, seq, producer, close } => {
                self.append(index, &path, Append { content_type, seq, producer, close, bytes })
            }
            StreamCommand::Delete { path } => {
                self.remove_if_expired(&path);
                self.remove(&path).then_some(StreamDone::Deleted).ok_or(StreamRejection::NoStream)
            }
            StreamCommand::Expire { streams } => Ok(self.expire(&streams)),
        }
    }

    fn create(
        &mut self,
        index: Index,
        bytes: u64,
        path: StreamPath,
        config: StreamConfig,
        closed: bool,
    ) -> StreamReply {
        self.remove_if_expired(&path);
        if let Some(stream) = self.state.streams.get(&path) {
            return exists(stream, &config, closed);
        }
        if self.state.streams.len() >= MAX_STREAMS {
            return Err(StreamRejection::Streams);
        }
        if self.state.pieces >= MAX_PIECES {
            return Err(StreamRejection::Pieces);
        }
        let lifetime = config.lifetime;
        let mut stream = Stream {
            id: StreamId(self.state.next_id),
            config: Arc::new(config),
            tail: Position { appends: self.first_append, bytes: 0 },
            closed: closed.then_some(Closed { by: None }),
            pieces: Vector::new(),
            seq: None,
            producers: Producers::default(),
            changes: 0,
        };
        self.state.next_id += 1;
        if bytes != 0 {
            self.state.pieces += u64::from(extend(&mut stream, index, bytes));
            self.live.insert(index.0, index.0);
        }
        let tail = stream.tail;
        self.timers.set(&path, expiry::at(lifetime, self.state.now));
        self.touched.push(path.clone());
        self.state.streams.insert(path, Arc::new(stream));
        Ok(StreamDone::Created { tail })
    }

    fn append(&mut self, index: Index, path: &StreamPath, append: Append) -> StreamReply {
        self.remove_if_expired(path);
        let now = self.state.now;
        let stream = self.state.streams.get_mut(path).ok_or(StreamRejection::NoStream)?;
        let lifetime = stream.config.lifetime;
        if let Some(done) = check(stream, &append)? {
            self.timers.set(path, expiry::at(lifetime, now));
            return Ok(done);
        }
        if self.state.pieces >= MAX_PIECES && append.bytes != 0 {
            return Err(StreamRejection::Pieces);
        }
        let stream = Arc::make_mut(stream);
        stream.changes += 1;
        if append.bytes != 0 {
            self.state.pieces += u64::from(extend(stream, index, append.bytes));
            self.live.insert(index.0, index.0);
        }
        if let Some(producer) = &append.producer {
            stream.producers.record(producer);
        }
        if append.seq.is_some() {
            stream.seq = append.seq;
        }
        if append.close {
            stream.closed = Some(Closed { by: append.producer });
        }
        let tail = stream.tail;
        let closed = stream.is_closed();
        self.touched.push(path.clone());
        self.timers.set(path, expiry::at(lifetime, now));
        Ok(StreamDone::Appended { tail, closed })
    }

    fn expire(&mut self, overdue: &[Overdue]) -> StreamDone {
        let mut removed = 0;
        for Overdue { path, id, changes } in overdue {
            let stream = self.state.streams.get(path);
            if stream.is_some_and(|stream| (stream.id, stream.changes) == (*id, *changes)) {
                removed += u64::from(self.remove(path));
            }
        }
        StreamDone::Expired(removed)
    }

    /// Removes a stream whose fixed expiry time has passed, without waiting for the leader's
    /// command.
    fn remove_if_expired(&mut self, path: &StreamPath) {
        if self
            .state
            .streams
            .get(path)
            .is_some_and(|stream| self.is_expired(stream, self.state.now))
        {
            self.remove(path);
        }
    }

    fn remove(&mut self, path: &StreamPath) -> bool {
        self.timers.set(path, None);
        let Some(stream) = self.state.streams.remove(path) else { return false };
        self.touched.push(path.clone());
        if stream.tail.bytes > 0 {
            self.deleted.insert(path.as_str());
        }
        self.state.pieces -= stream.pieces.len() as u64;
        for piece in &stream.pieces {
            self.live.remove(*piece.indexes().start(), *piece.indexes().end());
        }
        true
    }
}

fn has_media_type(stream: &Stream, content_type: &str) -> bool {
    media_type(content_type).eq_ignore_ascii_case(media_type(&stream.config.content_type))
}

/// Compares an existing stream with a request to create it.
fn exists(stream: &Stream, config: &StreamConfig, closed: bool) -> StreamReply {
    let what = if !has_media_type(stream, &config.content_type) {
        "content type"
    } else if stream.config.lifetime != config.lifetime {
        "lifetime"
    } else if stream.is_closed() != closed {
        "closed state"
    } else {
        let content_type = stream.config.content_type.clone();
        return Ok(StreamDone::Exists { content_type, tail: stream.tail });
    };
    Err(StreamRejection::Differs { what: what.to_owned() })
}

/// Validates an append. Returns the reply if there is nothing to do, or `None` to proceed.
fn check(stream: &Stream, append: &Append) -> Result<Option<StreamDone>, StreamRejection> {
    let tail = stream.tail;
    if let Some(closed) = &stream.closed {
        return on_closed(stream, closed, append).map(Some);
    }
    let is_same_type = append
        .content_type
        .as_ref()
        .is_none_or(|content_type| has_media_type(stream, content_type));
    if append.bytes != 0 && !is_same_type {
        return Err(StreamRejection::ContentType { stream: stream.config.content_type.clone() });
    }
    if let Some(producer) = &append.producer
        && let SequenceCheck::Duplicate { seq } = stream.producers.check(producer)?
    {
        return Ok(Some(StreamDone::Repeated { tail, closed: false, seq }));
    }
    match (&stream.seq, &append.seq) {
        (Some(last), Some(seq)) if seq.as_bytes() <= last.as_bytes() => {
            Err(StreamRejection::Seq { last: last.clone() })
        }
        _ => Ok(None),
    }
}

/// Rejects an append to a closed stream, unless it is a retry of the close.
fn on_closed(stream: &Stream, closed: &Closed, append: &Append) -> StreamReply {
    let tail = stream.tail;
    match &append.producer {
        Some(producer) if append.close && closed.by.as_ref() == Some(producer) => {
            Ok(StreamDone::Repeated { tail, closed: true, seq: producer.seq })
        }
        Some(producer) => match stream.producers.newer_than(producer) {
            Some(known) => Err(StreamRejection::Stale { known }),
            None => Err(StreamRejection::Closed { tail }),
        },
        None if append.close && append.bytes == 0 => {
            Ok(StreamDone::Appended { tail, closed: true })
        }
        None => Err(StreamRejection::Closed { tail }),
    }
}

/// Indexes an append. Returns true if it started a new piece.
fn extend(stream: &mut Stream, index: Index, bytes: u64) -> bool {
    let start = stream.tail;
    stream.tail = Position { appends: start.appends + 1, bytes: start.bytes + bytes };
    if let Some(last) = stream.pieces.back_mut()
        && last.indexes().end() + 1 == index.0
        && last.count < MAX_PIECE_APPENDS
        && start.bytes - last.start.bytes < MAX_PIECE_BYTES
    {
        last.count += 1;
        return false;
    }
    stream.pieces.push_back(Piece { start, first: index, count: 1 });
    true
}

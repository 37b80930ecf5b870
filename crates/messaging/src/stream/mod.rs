//! The state machine of Durable Streams: append-only byte streams that can be read from any
//! position and closed permanently.
//!
//! The protocol is <https://github.com/durable-streams/durable-streams> (`PROTOCOL.md`). Creating,
//! appending, closing, deleting and expiring each take one log entry, so each is atomic. A Raft
//! group holds all streams whose paths hash to it: a new stream costs one entry, and an idle one
//! costs only memory.
//!
//! An entry's body is exactly what readers receive (for a JSON stream, comma-separated messages),
//! so a read is a concatenation.
//!
//! **Invariant:** the content at a position never changes while its stream exists.
//!
//! **Invariant:** a closed stream never grows.
//!
//! **Invariant:** an idempotent producer's request is appended once, by the entry that records its
//! sequence number.

mod apply;
mod expiry;
mod path;
mod position;
mod producers;
mod salvage;
mod skip;

use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::Index;
use imbl::{OrdMap, Vector};
use serde::{Deserialize, Serialize};

use crate::deleted_names::DeletedNames;
use crate::export::Export;
use crate::ids::{Epoch, Millis};
use crate::partition::Producer;
use crate::ranges::Ranges;
use crate::request_results::RequestResults;
use crate::snapshot;
use crate::suspension::{mark_snapshot, split_mark};
use expiry::ExpiryTimers;
use producers::Producers;

pub use apply::{StreamDone, StreamRejection, StreamReply};
pub use expiry::Overdue;
pub use path::{InvalidPath, RESERVED, StreamPath};
pub use position::{InvalidPosition, Position};
pub use producers::MAX_PRODUCERS;

/// Maximum number of streams per group.
pub const MAX_STREAMS: usize = 16_384;
/// Maximum number of [`Piece`]s per group, which bounds the memory of the index.
pub const MAX_PIECES: u64 = 2_000_000;
/// Maximum number of appends per piece, which bounds the entries read to find one.
pub const MAX_PIECE_APPENDS: u32 = 64;
/// Size at which a piece is closed.
pub const MAX_PIECE_BYTES: u64 = 256 * 1024;
/// Longest content type, producer id or `Stream-Seq`, in bytes.
pub const MAX_TEXT: usize = 256;

/// The id of a stream in its group. A re-created stream gets a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StreamId(pub u64);

/// The settings of a stream, which are fixed at creation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamConfig {
    /// The content type as given, at most [`MAX_TEXT`] bytes.
    pub content_type: String,
    /// The expiry rule.
    pub lifetime: Lifetime,
}

/// The expiry rule of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lifetime {
    /// It never expires.
    #[default]
    Unbounded,
    /// It expires this many seconds after the last read or append.
    Idle(u64),
    /// It expires at this time.
    Until(Millis),
}

impl StreamConfig {
    /// Returns true if messages are JSON values.
    #[must_use]
    pub fn is_json(&self) -> bool {
        media_type(&self.content_type).eq_ignore_ascii_case("application/json")
    }

    /// Returns true if SSE events carry the content as text instead of base64.
    #[must_use]
    pub fn is_text(&self) -> bool {
        let media_type = media_type(&self.content_type).to_ascii_lowercase();
        media_type.starts_with("text/") || media_type == "application/json"
    }
}

/// A content type without its parameters.
#[must_use]
pub fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

/// A command in a stream group's log, followed by the content to append. The order of the variants
/// is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StreamCommand {
    /// Creates a stream, optionally with initial content.
    Create {
        /// The stream's path.
        path: StreamPath,
        /// Its settings.
        config: StreamConfig,
        /// Closes the stream after the initial content.
        closed: bool,
    },
    /// Appends to a stream, closes it, or both.
    Append {
        /// The stream's path.
        path: StreamPath,
        /// The content type of the appended bytes.
        content_type: Option<String>,
        /// The `Stream-Seq` value, which must exceed the previous one.
        seq: Option<String>,
        /// The idempotent producer and its sequence number.
        producer: Option<Producer>,
        /// Closes the stream after this append.
        close: bool,
    },
    /// Removes a stream with everything in it.
    Delete {
        /// The stream's path.
        path: StreamPath,
    },
    /// Removes expired streams, except those that changed after the leader checked them.
    Expire {
        /// The streams as the leader observed them.
        streams: Vec<Overdue>,
    },
}

impl crate::frame::Command for StreamCommand {
    fn since(&self) -> u8 {
        match self {
            Self::Create { .. }
            | Self::Append { .. }
            | Self::Delete { .. }
            | Self::Expire { .. } => 3,
        }
    }
}

/// A run of consecutive log entries that append to one stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The position of the first append.
    pub start: Position,
    /// The entry of the first append. The others follow it without a gap.
    pub first: Index,
    /// The number of appends.
    pub count: u32,
}

impl Piece {
    /// Its entries.
    #[must_use]
    pub fn indexes(&self) -> RangeInclusive<u64> {
        self.first.0..=self.first.0 + u64::from(self.count) - 1
    }
}

/// A stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    pub id: StreamId,
    /// Its settings.
    pub config: Arc<StreamConfig>,
    /// The position of the next append.
    pub tail: Position,
    closed: Option<Closed>,
    pieces: Vector<Piece>,
    seq: Option<String>,
    producers: Producers,
    /// The number of appends and closes, by which a stale expiry is detected.
    changes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Closed {
    /// The idempotent producer's request that closed it, so that a retry succeeds.
    by: Option<Producer>,
}

impl Stream {
    /// Returns true if the stream is closed.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closed.is_some()
    }

    /// Returns the pieces from the one that contains `from`, until they cover at least `bytes`.
    #[must_use]
    pub fn from(&self, from: Position, bytes: u64) -> Vec<Piece> {
        let mut found: Vec<Piece> = Vec::new();
        if from.appends >= self.tail.appends {
            return found;
        }
        // Find the last piece that starts at or before `from`.
        let mut at =
            match self.pieces.binary_search_by_key(&from.appends, |piece| piece.start.appends) {
                Ok(at) => at,
                Err(after) => after.saturating_sub(1),
            };
        while let Some(piece) = self.pieces.get(at)
            && (found.is_empty() || piece.start.bytes.saturating_sub(from.bytes) < bytes)
        {
            found.push(*piece);
            at += 1;
        }
        found
    }
}

/// The replicated state, as stored in a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    /// The highest stamp applied.
    now: Millis,
    next_id: u64,
    streams: OrdMap<StreamPath, Arc<Stream>>,
    pieces: u64,
}

/// The streams of one group.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    state: State,
    /// The append number at which a new stream starts: 0 until the group skips ids.
    /// Replicated, but stored only in the snapshots of such a group.
    first_append: u64,
    /// The streams with content that were removed since the last skip.
    deleted: DeletedNames,
    requests: RequestResults,
    /// Replicated. A mark before the snapshot stores it.
    is_retention_suspended: bool,
    /// The log entries that hold content. Derived from the state.
    live: Ranges,
    timers: ExpiryTimers,
    /// The streams that the last entry changed.
    touched: Vec<StreamPath>,
}

impl Streams {
    /// Returns the stream at `path`, unless its fixed expiry time has passed.
    #[must_use]
    pub fn get(&self, path: &StreamPath, now: Millis) -> Option<&Arc<Stream>> {
        self.state
            .streams
            .get(path)
            .filter(|stream| !self.is_expired(stream, now.max(self.state.now)))
    }

    /// Returns true if retention and expiry are suspended.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_retention_suspended(&self) -> bool {
        self.is_retention_suspended
    }

    /// Returns true if the stream's fixed expiry time has passed. Only the leader detects idle expiry.
    fn is_expired(&self, stream: &Stream, now: Millis) -> bool {
        !self.is_retention_suspended
            && matches!(stream.config.lifetime, Lifetime::Until(end) if end <= now)
    }

    /// Iterates over the streams whose paths start with `prefix`, including expired ones that are
    /// not removed yet.
    pub fn under<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a StreamPath, &'a Arc<Stream>)> {
        let from_prefix = self.state.streams.range(StreamPath::lower_bound(prefix)..);
        from_prefix.take_while(move |(path, _)| path.as_str().starts_with(prefix))
    }

    /// Returns the streams that the last entry changed.
    #[must_use]
    pub fn touched(&self) -> &[StreamPath] {
        &self.touched
    }

    /// Returns the number of streams, including expired ones that are not removed yet.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state.streams.len()
    }

    /// Returns the size of the content of all streams. O(streams).
    #[must_use]
    pub fn content_bytes(&self) -> u64 {
        self.state.streams.values().map(|stream| stream.tail.bytes).sum()
    }

    /// Returns true if there are no streams.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.state.streams.is_empty()
    }

    /// Takes over expiry as the leader. Reads are not replicated, so all idle timers restart.
    pub fn lead(&mut self, _epoch: Epoch) {
        self.timers.restart();
    }

    /// Restarts a stream's idle timer for a read. Only the leader's timers have an effect.
    pub fn touch(&mut self, path: &StreamPath, now: Millis) {
        if let Some(stream) = self.state.streams.get(path) {
            self.timers.set(path, expiry::at(stream.config.lifetime, now));
        }
    }

    /// Returns up to `max` streams that have expired at `now`, and the next expiry time.
    pub fn overdue(&mut self, now: Millis, max: usize) -> (Vec<Overdue>, Option<Millis>) {
        if self.is_retention_suspended {
            return (Vec::new(), None);
        }
        if self.timers.take_restart() {
            for (path, stream) in &self.state.streams {
                self.timers.set(path, expiry::at(stream.config.lifetime, now));
            }
        }
        let (paths, next) = self.timers.until(now, max);
        let overdue = paths.into_iter().filter_map(|path| {
            let stream = self.state.streams.get(&path)?;
            Some(Overdue { id: stream.id, changes: stream.changes, path })
        });
        (overdue.collect(), next)
    }

    /// The entries that are read from the log.
    #[must_use]
    pub fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.live.iter().map(|range| Index(*range.start())..=Index(*range.end())).collect()
    }

    /// Captures the replicated state and returns a closure that encodes it, for use on another
    /// thread.
    pub fn snapshot(&self) -> impl FnOnce() -> Vec<u8> + Send + 'static {
        let state = self.state.clone();
        let first_append = self.first_append;
        let deleted = self.deleted.clone();
        let requests = self.requests.clone();
        let is_suspended = self.is_retention_suspended;
        move || {
            let bytes = requests.prepend_to(match first_append {
                0 => snapshot::encode(snapshot::VERSION, &(state, deleted)),
                _ => snapshot::encode(snapshot::WITH_GAPS, &(state, first_append, deleted)),
            });
            mark_snapshot(bytes, is_suspended)
        }
    }

    /// The current state, for a backup.
    #[must_use]
    pub fn export(&self) -> Export {
        let state = self.state.clone();
        let first_append = self.first_append;
        Export::new(self.retained(), move |writer| match first_append {
            0 => writer.serialize(&(snapshot::VERSION, state)),
            _ => writer.serialize(&(snapshot::WITH_GAPS, state, first_append)),
        })
    }

    /// Replaces the state with a snapshot.
    pub fn restore(&mut self, snapshot: &[u8]) -> Result<(), snapshot::SnapshotError> {
        let (is_suspended, snapshot) = split_mark(snapshot);
        let (requests, snapshot) = RequestResults::split_from(snapshot)?;
        let (state, first_append, deleted) =
            match snapshot::decode_version(snapshot::WITH_GAPS, snapshot)? {
                Some(with_gaps) => with_gaps,
                None => {
                    let (state, deleted) = snapshot::decode(snapshot)?;
                    (state, 0, deleted)
                }
            };
        self.state = state;
        self.first_append = first_append;
        self.deleted = deleted;
        self.requests = requests;
        self.is_retention_suspended = is_suspended;
        self.live = Ranges::default();
        self.timers = ExpiryTimers::default();
        for (path, stream) in &self.state.streams {
            for piece in &stream.pieces {
                self.live.insert(*piece.indexes().start(), *piece.indexes().end());
            }
            self.timers.set(path, expiry::at(stream.config.lifetime, self.state.now));
        }
        self.timers.restart();
        Ok(())
    }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::StreamRefused;

//! The gap that a restore, a forced recovery or a re-created stream leaves in stream positions.
//!
//! Only the append number skips. The byte count stays that of the stored content.

use std::sync::Arc;

use consensus::GroupId;

use super::{Position, Stream, StreamDone, StreamPath, StreamRejection, StreamReply, Streams};
use crate::catalog::Catalog;
use crate::deleted_names::DeletedNames;
use crate::ids::Millis;
use crate::skip::Skip;

/// Re-created streams cause no skip above this append number, which must fit in 16 digits. A group
/// reaches it after more than a million skips.
const MAX_FIRST_APPEND: u64 = 9_000_000_000_000_000;

impl Streams {
    /// Returns true if `group`, whose state this is, must skip ids before it creates a stream at
    /// `path`, because clients may hold positions of an earlier stream there.
    #[must_use]
    pub fn needs_gap(&self, group: GroupId, path: &StreamPath, now: Millis) -> bool {
        if self.get(path, now).is_some() || self.first_append > MAX_FIRST_APPEND {
            return false;
        }
        let has_expired = self.state.streams.contains_key(path);
        let may_have_been_deleted = self.deleted.may_contain(path.as_str());
        let may_have_been_lost = self.first_append == 0 && Catalog::follows_lost_history(group);
        has_expired || may_have_been_deleted || may_have_been_lost
    }

    /// Applies an entry that is not a [`StreamCommand`](super::StreamCommand).
    ///
    /// Streams that are created later also start after the gap, because the lost history may have
    /// had a stream at the same path.
    #[cold]
    pub(super) fn skip_ids(&mut self, payload: &[u8]) -> StreamReply {
        let state = &mut self.state;
        let skip = Skip::decode(payload, &mut state.now).ok_or(StreamRejection::NotUnderstood)?;
        let tails = state.streams.values().map(|stream| stream.tail.appends);
        self.first_append = skip.advance(tails.fold(self.first_append, u64::max));
        state.next_id = skip.advance(state.next_id);
        for (path, mut stream) in std::mem::take(&mut state.streams) {
            if !stream.is_closed() {
                Arc::make_mut(&mut stream).tail.appends = self.first_append;
            }
            state.streams.insert(path, stream);
        }
        self.deleted = DeletedNames::default();
        // No client waits for this reply.
        Ok(StreamDone::Expired(0))
    }
}

impl Stream {
    /// The first position after the gap that contains `position`, or else `position` itself.
    #[must_use]
    pub fn skip_gap(&self, position: Position) -> Position {
        if position.appends >= self.tail.appends {
            return position;
        }
        let found =
            self.pieces.binary_search_by_key(&position.appends, |piece| piece.start.appends);
        let Err(after) = found else { return position };
        if after > 0 {
            let previous = &self.pieces[after - 1];
            let previous_end = previous.start.appends + u64::from(previous.count);
            if position.appends < previous_end {
                return position;
            }
        }
        self.pieces.get(after).map_or(self.tail, |piece| piece.start)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::Index;

    use super::*;
    use crate::frame;
    use crate::skip::SkipIds;
    use crate::stream::{Lifetime, StreamCommand, StreamConfig};

    const FIRST: u64 = 1_800_000_000_000_000;

    fn create(path: &str, closed: bool) -> Bytes {
        let config = StreamConfig { content_type: "a/b".into(), lifetime: Lifetime::Unbounded };
        let command = StreamCommand::Create { path: path.parse().unwrap(), config, closed };
        frame::encode_with(1, &command, b"abc")
    }

    fn at(appends: u64, bytes: u64) -> Position {
        Position { appends, bytes }
    }

    #[test]
    fn deleted_path_needs_gap_until_next_skip_also_after_snapshot() {
        let needs_gap = |streams: &Streams, path: &str| {
            streams.needs_gap(GroupId(2), &path.parse().unwrap(), 1)
        };
        let delete = StreamCommand::Delete { path: "a".parse().unwrap() };
        let mut streams = Streams::default();
        for index in [1, 4] {
            streams.apply(Index(index), &create("a", false)).unwrap();
            streams.apply(Index(index + 1), &frame::encode_with(1, &delete, &[])).unwrap();
            let snapshot = std::mem::take(&mut streams).snapshot()();
            streams.restore(&snapshot).unwrap();
            assert!(needs_gap(&streams, "a") && !needs_gap(&streams, "b"));
            streams.apply(Index(index + 2), &SkipIds::payload(1, 1)).unwrap();
            assert!(!needs_gap(&streams, "a"));
        }
    }

    #[test]
    fn open_and_new_streams_continue_behind_gap_after_snapshot() {
        let mut original = Streams::default();
        original.apply(Index(1), &create("closed", true)).unwrap();
        original.apply(Index(2), &create("open", false)).unwrap();
        assert_eq!(original.snapshot()()[0], 4);
        original.apply(Index(3), &SkipIds::payload(1, FIRST / 1_000)).unwrap();
        let snapshot = original.snapshot()();
        assert_eq!((snapshot[0], &original.export().restored()), (6, &snapshot));

        let mut streams = Streams::default();
        streams.restore(&snapshot).unwrap();
        streams.apply(Index(4), &create("new", false)).unwrap();
        let get = |path: &str| streams.get(&path.parse().unwrap(), 1).unwrap();
        assert_eq!(get("closed").tail, at(1, 3));
        assert_eq!(get("new").tail, at(FIRST + 1, 3));
        assert_eq!(get("new").skip_gap(at(2, 9)), at(FIRST, 0));
        for (position, expected) in [
            (at(0, 0), at(0, 0)),
            (at(1, 3), at(FIRST, 3)),
            (at(5, 70), at(FIRST, 3)),
            (at(FIRST + 1, 4), at(FIRST + 1, 4)),
        ] {
            assert_eq!(get("open").skip_gap(position), expected);
        }
    }
}

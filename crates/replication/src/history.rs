//! The hash chain that identifies a log's history, and the epoch boundaries within it.
//!
//! `hash[i] = H(hash[i-1], epoch, index, command)`. Two logs with the same hash at an index are
//! identical up to it, so a binary search finds where they diverge (see [`crate::handshake`]).

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::{Epoch, Index, Position};

/// A chained hash.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hash(pub u128);

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The seeds separate the hash domains: the chain, request fingerprints and record digests.
const CHAIN_SEED: u64 = 0x5175_6172_7465_7401;
const REQUEST_SEED: u64 = 0x5175_6172_7465_7404;

/// The end of a history: its last position and chained hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// Position of the last entry. The index is 0 for an empty history.
    pub position: Position,
    /// The chained hash, including that entry.
    pub hash: Hash,
}

impl Head {
    /// Returns the empty history of a group. Groups with different names share no hash.
    #[must_use]
    pub fn genesis(group: &str) -> Self {
        let mut hasher = Xxh3::with_seed(CHAIN_SEED);
        hasher.update(group.as_bytes());
        Self { position: Position::default(), hash: Hash(hasher.digest128()) }
    }

    /// Returns the index of the last entry.
    #[must_use]
    pub const fn index(&self) -> Index {
        self.position.index
    }

    /// Returns the entry that appends `command` to this history.
    #[must_use]
    pub fn extend(&self, epoch: Epoch, command: Bytes) -> Entry {
        let position = Position { epoch, index: self.index().next() };
        let hash = chain(self.hash, position, &command);
        Entry { position, hash, command }
    }
}

fn chain(previous: Hash, position: Position, command: &[u8]) -> Hash {
    let mut header = [0; 32];
    header[..16].copy_from_slice(&previous.0.to_le_bytes());
    header[16..24].copy_from_slice(&position.epoch.0.to_le_bytes());
    header[24..].copy_from_slice(&position.index.0.to_le_bytes());
    let mut hasher = Xxh3::with_seed(CHAIN_SEED);
    hasher.update(&header);
    hasher.update(command);
    Hash(hasher.digest128())
}

/// Hashes a sequence of length-prefixed byte strings. Used to recognize a retried request.
pub fn fingerprint<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let mut hasher = Xxh3::with_seed(REQUEST_SEED);
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.digest128()
}

/// A log entry with its chained hash.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's epoch and index.
    pub position: Position,
    /// The chained hash, including this entry.
    pub hash: Hash,
    /// The encoded [`Command`](crate::command::Command).
    pub command: Bytes,
}

/// Error for a log record that is too short to be an entry.
#[derive(Debug, thiserror::Error)]
#[error("the log record at index {0} is not a valid replication entry")]
pub struct InvalidPayload(Index);

const HASH_BYTES: usize = size_of::<u128>();

impl Entry {
    /// Returns the head of the history that ends with this entry.
    #[must_use]
    pub const fn head(&self) -> Head {
        Head { position: self.position, hash: self.hash }
    }

    /// Returns true if this entry directly follows `head` and its hash is valid.
    #[must_use]
    pub fn follows(&self, head: &Head) -> bool {
        self.position.index == head.index().next()
            && head.position.epoch <= self.position.epoch
            && self.hash == chain(head.hash, self.position, &self.command)
    }

    /// Encodes the WAL payload: the hash (16 bytes, little endian), then the command. The WAL
    /// record itself holds epoch and index.
    #[must_use]
    pub fn to_payload(&self) -> Bytes {
        let mut payload = BytesMut::with_capacity(HASH_BYTES + self.command.len());
        payload.put_u128_le(self.hash.0);
        payload.put_slice(&self.command);
        payload.freeze()
    }

    /// Decodes a WAL payload.
    pub fn from_payload(position: Position, payload: &Bytes) -> Result<Self, InvalidPayload> {
        let (hash, _) =
            payload.split_first_chunk::<HASH_BYTES>().ok_or(InvalidPayload(position.index))?;
        let hash = Hash(u128::from_le_bytes(*hash));
        Ok(Self { position, hash, command: payload.slice(HASH_BYTES..) })
    }
}

/// The first index of each epoch in a history. It determines whether a position belongs to that
/// history.
///
/// The list is bounded: the oldest epochs are dropped first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Epochs(Vec<EpochStart>);

/// An epoch and the index of its first entry. It is stored and sent as a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Epoch, Index)", into = "(Epoch, Index)")]
struct EpochStart {
    epoch: Epoch,
    first: Index,
}

impl EpochStart {
    const fn at(position: Position) -> Self {
        Self { epoch: position.epoch, first: position.index }
    }

    /// The start of the indexes that a restore skipped after `snapshot`.
    fn gap_after(snapshot: Position) -> Self {
        Self { epoch: SKIPPED, first: snapshot.index.next() }
    }
}

impl From<(Epoch, Index)> for EpochStart {
    fn from((epoch, first): (Epoch, Index)) -> Self {
        Self { epoch, first }
    }
}

impl From<EpochStart> for (Epoch, Index) {
    fn from(start: EpochStart) -> Self {
        (start.epoch, start.first)
    }
}

/// Maximum number of epochs kept. Each start of a primary adds one.
const EPOCHS_MAX: usize = 4096;

/// Marks the indexes that a restore skipped. No entry has this epoch.
const SKIPPED: Epoch = Epoch(0);

impl Epochs {
    /// The epochs of a history that was restored from a snapshot at `snapshot` and continues at
    /// `first`. The indexes in between belong to no epoch.
    #[must_use]
    pub fn restored(snapshot: Position, first: Position) -> Self {
        Self(vec![EpochStart::at(snapshot), EpochStart::gap_after(snapshot), EpochStart::at(first)])
    }

    /// Like [`Self::restored`], but keeps these epochs of the snapshot's history, so that positions
    /// which an earlier recovery lost stay lost. Returns `None` unless they lead up to `snapshot`.
    #[must_use]
    pub fn continued(&self, snapshot: Position, first: Position) -> Option<Self> {
        let newest = self.0.last()?;
        let is_sorted = self.0.is_sorted_by_key(|start| start.first);
        let leads_to_snapshot = newest.epoch == snapshot.epoch && newest.first <= snapshot.index;
        if !is_sorted || !leads_to_snapshot {
            return None;
        }
        let mut epochs = self.newest(EPOCHS_MAX - 2);
        epochs.0.push(EpochStart::gap_after(snapshot));
        epochs.0.push(EpochStart::at(first));
        Some(epochs)
    }

    /// Returns the number of entries after `after` up to `last`, without the indexes that a
    /// restore skipped.
    #[must_use]
    pub fn entries_between(&self, after: Index, last: Index) -> u64 {
        let start = after.next();
        let end = last.next();
        let mut skipped = 0;
        for (gap, following) in self.0.iter().zip(self.0.iter().skip(1)) {
            if gap.epoch == SKIPPED {
                // Only the part of the gap within the range counts.
                let gap_start = gap.first.max(start);
                let gap_end = following.first.min(end);
                skipped += gap_end.0.saturating_sub(gap_start.0);
            }
        }
        last.0.saturating_sub(after.0) - skipped
    }

    /// Returns true if `position` is on this history, given that the history has reached its index.
    /// Positions before the remembered epochs were committed long ago.
    pub(crate) fn contains(&self, position: Position) -> bool {
        match self.at(position.index) {
            Some(epoch) => epoch == position.epoch,
            None => self.0.first().is_none_or(|oldest| position.epoch <= oldest.epoch),
        }
    }

    /// Records the position of the next entry.
    pub fn push(&mut self, position: Position) {
        if self.0.last().is_none_or(|newest| position.epoch > newest.epoch) {
            if self.0.len() == EPOCHS_MAX {
                self.0.remove(0);
            }
            self.0.push(EpochStart::at(position));
        }
    }

    /// Drops the epochs that start after `last`.
    pub fn truncate(&mut self, last: Index) {
        self.0.retain(|start| start.first <= last);
    }

    /// Returns the newest `count` epochs.
    #[must_use]
    pub fn newest(&self, count: usize) -> Self {
        Self(self.0[self.0.len().saturating_sub(count)..].to_vec())
    }

    /// Returns the last epoch with entries before `epoch`, if one is known.
    #[must_use]
    pub fn before(&self, epoch: Epoch) -> Option<Epoch> {
        self.0.iter().rev().map(|start| start.epoch).find(|known| *known < epoch)
    }

    /// Returns the epoch of the entry at `index`, or `None` if it precedes the oldest known epoch.
    #[must_use]
    pub fn at(&self, index: Index) -> Option<Epoch> {
        let after = self.0.partition_point(|start| start.first <= index);
        Some(self.0[after.checked_sub(1)?].epoch)
    }

    /// Returns the last position that this history can share with a history that contains `lost`, a
    /// position that is not on this one.
    ///
    /// The result is exact if this history has entries of `lost`'s epoch, because those are the
    /// same in both.
    #[must_use]
    pub fn common(&self, lost: Position) -> Position {
        // The shared entries end before `lost`, and before the first entry of a later epoch.
        let later = self.0.iter().find(|start| start.epoch > lost.epoch);
        let mut end = later.map_or(lost.index, |later| lost.index.min(later.first));
        // Skipped indexes have no entries, so the shared ones end before such a gap.
        if let Some(previous) = self.0.iter().rfind(|start| start.first < end)
            && previous.epoch == SKIPPED
        {
            end = previous.first;
        }
        let index = Index(end.0.saturating_sub(1));
        Position { epoch: self.at(index).unwrap_or_default(), index }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(head: &Head, epoch: u64, command: &'static str) -> Entry {
        head.extend(Epoch(epoch), Bytes::from_static(command.as_bytes()))
    }

    #[test]
    fn second_restore_keeps_gap_of_first() {
        let at = |epoch, index| Position { epoch: Epoch(epoch), index: Index(index) };
        let first = Epochs::restored(at(1, 10), at(50, 1000));
        assert_eq!(first.continued(at(49, 1005), at(60, 9000)), None);
        let second = first.continued(at(50, 1005), at(60, 9000)).unwrap();
        assert!(second.contains(at(1, 10)) && !second.contains(at(1, 11)));
        assert_eq!(second.common(at(1, 15)), at(1, 10));
        assert_eq!(second.common(at(50, 1009)), at(50, 1005));
        assert_eq!(second.entries_between(Index::ZERO, Index(9001)), 10 + 6 + 2);
        assert_eq!(second.entries_between(Index(9000), Index(9001)), 1);
    }

    #[test]
    fn restored_history_contains_only_positions_up_to_its_snapshot() {
        let at = |epoch, index| Position { epoch: Epoch(epoch), index: Index(index) };
        let epochs = Epochs::restored(at(3, 10), at(50, 1000));
        for kept in [at(1, 2), at(3, 10), at(50, 1000)] {
            assert!(epochs.contains(kept), "{kept}");
        }
        for lost in [at(3, 11), at(40, 5), at(50, 500), at(40, 1000)] {
            assert!(!epochs.contains(lost), "{lost}");
        }
        assert_eq!(epochs.common(at(3, 20)), at(3, 10));
        assert_eq!(epochs.common(at(40, 5000)), at(3, 10));
    }

    #[test]
    fn entry_follows_only_its_own_history() {
        let genesis = Head::genesis("orders");
        let first = entry(&genesis, 1, "a");
        let second = entry(&first.head(), 1, "b");
        assert!(first.follows(&genesis) && second.follows(&first.head()));
        assert!(!second.follows(&genesis));
        assert!(!first.follows(&Head::genesis("carts")));
        let other = entry(&genesis, 1, "x");
        assert!(!second.follows(&other.head()));
    }

    #[test]
    fn changed_command_or_epoch_invalidates_hash() {
        let genesis = Head::genesis("orders");
        let valid = entry(&genesis, 1, "a");
        assert!(!Entry { command: Bytes::from_static(b"b"), ..valid }.follows(&genesis));
        let later = Position { epoch: Epoch(2), ..valid.position };
        assert!(!Entry { position: later, ..valid }.follows(&genesis));
    }

    #[test]
    fn entry_with_lower_epoch_does_not_follow() {
        let first = entry(&Head::genesis("orders"), 5, "a");
        assert!(!entry(&first.head(), 4, "b").follows(&first.head()));
    }

    #[test]
    fn payload_encoding_round_trips() {
        let first = entry(&Head::genesis("orders"), 1, "abc");
        let payload = first.to_payload();
        assert_eq!(Entry::from_payload(first.position, &payload).unwrap(), first);
        assert!(Entry::from_payload(first.position, &payload.slice(..15)).is_err());
    }

    #[test]
    fn epoch_lookup_and_common_position_follow_boundaries() {
        let mut epochs = Epochs::default();
        for (epoch, index) in [(1, 1), (1, 2), (3, 3), (3, 4), (4, 5)] {
            epochs.push(Position { epoch: Epoch(epoch), index: Index(index) });
        }
        let at = |index| epochs.at(Index(index)).map(|epoch| epoch.0);
        assert_eq!(
            [at(0), at(1), at(2), at(3), at(4), at(5), at(9)],
            [None, Some(1), Some(1), Some(3), Some(3), Some(4), Some(4)]
        );
        let common = |epoch, index| {
            let lost = Position { epoch: Epoch(epoch), index: Index(index) };
            let common = epochs.common(lost);
            (common.epoch.0, common.index.0)
        };
        assert_eq!(common(1, 9), (1, 2), "epoch 1 continued in the other history");
        assert_eq!(common(2, 2), (1, 1), "this history has no entry of epoch 2");
        assert_eq!(common(9, 5), (3, 4));
        epochs.truncate(Index(4));
        assert_eq!(epochs.at(Index(5)), Some(Epoch(3)));
    }
}

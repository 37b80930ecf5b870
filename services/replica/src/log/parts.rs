//! A write that spans log entries. Each entry has one part of the encoded command.
//!
//! The write takes effect at its last part, whose position is its version. The *leading* parts before it
//! change nothing. If any other entry follows them, the write is abandoned.
//!
//! Layout: the byte [`FORMAT`], a [`Part`] in the postcard format, and an [`Annotation`].
//!
//! **Invariant:** no engine applies a leading part, so a replay or a snapshot never starts inside a write.

use std::collections::BTreeMap;

use bytes::Bytes;
use replication::command::Command;
use replication::{Entry, Index};
use serde::{Deserialize, Serialize};

use super::annotation::Annotation;

/// The first byte of a part. That of a whole command is 1.
const FORMAT: u8 = 2;
/// A larger command is split. Every write that release 0.3.0 accepts is smaller.
pub(crate) const SPLIT_ABOVE_BYTES: usize = 13 << 20;
const PART_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
struct Part<'a> {
    /// The number of parts before this one.
    number: u64,
    is_last: bool,
    #[serde(serialize_with = "serialize_bytes")]
    bytes: &'a [u8],
}

/// Serde writes a slice byte by byte otherwise.
fn serialize_bytes<S: serde::Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Returns the part in the payload of an entry, and its encoded annotation.
fn parse(payload: &[u8]) -> Option<(Part<'_>, &[u8])> {
    postcard::take_from_bytes(payload.strip_prefix(&[FORMAT])?).ok()
}

pub(crate) fn is_part(entry: &Entry) -> bool {
    entry.command.first() == Some(&FORMAT)
}

fn is_leading(payload: &[u8]) -> bool {
    parse(payload).is_some_and(|(part, _)| !part.is_last)
}

/// Returns the index at which the write of `entry` starts.
pub(crate) fn first_index(entry: &Entry) -> Index {
    let number = parse(&entry.command).map_or(0, |(part, _)| part.number);
    Index(entry.position.index.0.saturating_sub(number))
}

pub(super) fn encoded_annotation(payload: &[u8]) -> Option<&[u8]> {
    parse(payload).map(|(_, annotation)| annotation)
}

/// Splits an encoded command into payloads. All have its time, and the first has its deletion.
pub(crate) fn split(command: &[u8], mut annotation: Annotation) -> Vec<Bytes> {
    let count = command.len().div_ceil(PART_BYTES);
    let mut payloads = Vec::with_capacity(count);
    for (number, bytes) in command.chunks(PART_BYTES).enumerate() {
        let part = Part { number: number as u64, is_last: number + 1 == count, bytes };
        let payload = postcard::to_stdvec(&(FORMAT, part, &annotation));
        let payload = payload.expect("a part is always serializable");
        payloads.push(Bytes::from(payload.into_boxed_slice()));
        annotation.deletion = None;
    }
    payloads
}

/// The payloads of the leading parts that a reader has passed.
#[derive(Default)]
pub(crate) struct LeadingParts(BTreeMap<Index, Bytes>);

impl LeadingParts {
    /// Keeps the payload of the entry at `index` if it is a leading part.
    pub(crate) fn record(&mut self, index: Index, payload: &Bytes) {
        if is_leading(payload) {
            self.0.insert(index, payload.clone());
        }
    }

    /// Returns `entry` with the command that takes effect at its position: a no-op for a leading part,
    /// and the whole write for a last one. If a part is missing, the entry stays an undecodable part.
    pub(crate) fn resolve(&self, entry: &Entry) -> Entry {
        let command = match parse(&entry.command) {
            Some((part, _)) if part.is_last => self.join(first_index(entry), &part),
            Some(_) => Some(Command::Begin.encode()),
            None => None,
        };
        let command = command.unwrap_or_else(|| entry.command.clone());
        Entry { position: entry.position, hash: entry.hash, command }
    }

    fn join(&self, first: Index, last: &Part<'_>) -> Option<Bytes> {
        let mut slices = Vec::new();
        for number in 0..last.number {
            let (part, _) = parse(self.0.get(&Index(first.0 + number))?)?;
            if part.number != number {
                return None;
            }
            slices.push(part.bytes);
        }
        slices.push(last.bytes);
        Some(Bytes::from(slices.concat()))
    }

    /// Records and resolves the next entry of a reader that never goes back.
    pub(crate) fn advance(&mut self, entry: &Entry) -> Entry {
        let index = entry.position.index;
        self.record(index, &entry.command);
        let resolved = self.resolve(entry);
        if !self.contains(index) {
            self.0.clear();
        }
        resolved
    }

    pub(crate) fn contains(&self, index: Index) -> bool {
        self.0.contains_key(&index)
    }

    /// Returns the last index up to `index` that is not inside a write.
    pub(crate) fn boundary(&self, mut index: Index) -> Index {
        while self.contains(index) {
            index = Index(index.0 - 1);
        }
        index
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(Index) -> bool) {
        self.0.retain(|index, _| keeps(*index));
    }
}

#[cfg(test)]
mod tests {
    use replication::{Epoch, Head};

    use super::*;

    /// Fixture of format 2: the command `abc` in two parts, at the time 7.
    const LEADING: &[u8] = &[2, 0, 0, 2, b'a', b'b', 7, 0];
    const LAST: &[u8] = &[2, 1, 1, 1, b'c', 7, 0];

    fn resolve_last(payloads: &[&'static [u8]]) -> Bytes {
        let mut head = Head::genesis("test");
        let mut parts = LeadingParts::default();
        let mut command = Bytes::new();
        for payload in payloads {
            let entry = head.extend(Epoch(1), Bytes::from_static(payload));
            head = entry.head();
            command = parts.advance(&entry).command;
        }
        command
    }

    #[test]
    fn format_2_is_stable() {
        let annotation = Annotation { unix_ms: 7, deletion: None };
        assert_eq!(resolve_last(&[LEADING, LAST]), "abc");
        assert_eq!(Annotation::of(LAST), Some(annotation.clone()));
        assert_eq!(split(b"c", annotation)[0], [2, 0, 1, 1, b'c', 7, 0][..]);
    }

    #[test]
    fn incomplete_write_has_no_effect() {
        assert_eq!(resolve_last(&[LEADING]), Command::Begin.encode());
        assert_eq!(resolve_last(&[LEADING, &[1, 1], LAST]), LAST);
        assert_eq!(resolve_last(&[LEADING, &[1, 1], LEADING, LAST]), "abc");
    }
}

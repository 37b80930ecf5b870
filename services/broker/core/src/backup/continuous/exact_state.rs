//! One group in a base backup: its snapshot at a log index, and the entries that hold its messages.
//!
//! The entries are in reusable parts. A state never retains an entry again once it has released it, and
//! relocation and the cleaner append new entries. A stored part therefore has every entry that is still
//! retained between its first and its last.

use std::fmt;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;

use archive::Frame;
use bytes::Bytes;
use consensus::{GroupId, Index, Term};
use erased::SortErased as _;
use raft_node::Encode;
use serde::{Deserialize, Serialize};
use storage::Wal;

use super::Record;
use crate::backup::format::{read_next, skip_through};
use crate::storage::capture::{Capturable, Capture};

/// A part of messages ends soon after this size. It is buffered, because its name describes its end.
const PART_BYTES: usize = 8 << 20;
/// Maximum size of a [`Record::State`].
const STATE_BYTES: usize = 256 << 10;
/// Maximum number of ranges in a [`Record::Retained`].
const RECORD_RANGES: usize = 16 << 10;

/// The name of a part of messages. It determines the content within one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartName {
    pub(super) group: GroupId,
    first: Index,
    last: Index,
    /// The term of the last entry, which differs if a forced recovery has replaced any of them.
    term: Term,
    count: u64,
}

impl PartName {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let numbers = name.strip_prefix("messages-")?.split('-').map(|number| number.parse().ok());
        let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
        let [group, first, last, term, count] = numbers.try_into().ok()?;
        let group = GroupId(group);
        Some(Self { group, first: Index(first), last: Index(last), term: Term(term), count })
    }
}

/// Returns the start of the names of a group's parts of messages.
pub fn part_prefix(group: GroupId) -> String {
    format!("messages-{}-", group.0)
}

impl fmt::Display for PartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, first, last, term, count } = self;
        write!(f, "{}{}-{}-{}-{count}", part_prefix(*group), first.0, last.0, term.0)
    }
}

/// The captured state of a replica.
pub(crate) struct ExactState {
    pub(crate) index: Index,
    encode: Encode,
    retained: Vec<RangeInclusive<Index>>,
    stored_parts: Vec<PartName>,
}

impl ExactState {
    /// Captures a machine that has applied the log up to `index`. The capture keeps its entries.
    pub(crate) fn capture<M: Capturable>(
        machine: &mut M,
        index: Index,
        stored_parts: Vec<PartName>,
    ) -> (Arc<Capture>, Self) {
        let applied = machine.message_entries().into_iter().filter(|range| *range.start() <= index);
        let retained: Vec<_> =
            applied.map(|range| *range.start()..=index.min(*range.end())).collect();
        let encode = machine.snapshot();
        let capture = machine.captures().retain(retained.clone());
        (capture, Self { index, encode, retained, stored_parts })
    }

    /// Writes the frames of the group. Blocks on the disk.
    pub(crate) fn write(self, output: &mut dyn Write, id: GroupId, wal: &Wal) -> io::Result<()> {
        let Self { index, encode, mut retained, mut stored_parts } = self;
        write_state(output, id, index, encode)?;
        for ranges in retained.chunks(RECORD_RANGES) {
            output.write_all(&Record::Retained(ranges.to_vec()).frame())?;
        }
        stored_parts
            .retain(|part| part.last <= index && wal.term(id, part.last) == Some(part.term));
        stored_parts.sort_erased_by_key(|part| part.first);
        let mut unused = stored_parts.as_slice();
        let mut remaining = retained.as_mut_slice();
        while let Some(next) = remaining.first().map(|range| *range.start()) {
            let (started, later) =
                unused.split_at(unused.partition_point(|part| part.first <= next));
            unused = later;
            match started.iter().max_by_key(|part| part.last).filter(|part| part.last >= next) {
                Some(part) => {
                    output
                        .write_all(&archive::encode(&Frame::Reused { name: part.to_string() }))?;
                    skip_through(&mut remaining, part.last);
                }
                None => {
                    let end = later.first().map_or(index.next(), |part| part.first);
                    write_part(output, wal, id, &mut remaining, next..=Index(end.0 - 1))?;
                }
            }
        }
        Ok(())
    }
}

/// Writes the part with a group's snapshot.
pub(super) fn write_state(
    output: &mut dyn Write,
    id: GroupId,
    index: Index,
    encode: Encode,
) -> io::Result<()> {
    let part = Frame::Part { name: format!("state-{}", id.0), is_reusable: false };
    output.write_all(&archive::encode(&part))?;
    output.write_all(&Record::Group { id, index }.frame())?;
    encode(&mut StateWriter(output))
}

/// Writes a part with the next entries, which start `within` a range. Its last read may exceed that.
fn write_part(
    output: &mut dyn Write,
    wal: &Wal,
    group: GroupId,
    remaining: &mut &mut [RangeInclusive<Index>],
    within: RangeInclusive<Index>,
) -> io::Result<()> {
    let first = *within.start();
    let mut name = PartName { group, first, last: first, term: Term(0), count: 0 };
    let mut frames = Vec::new();
    let mut bytes = 0;
    while bytes < PART_BYTES && remaining.first().is_some_and(|next| within.contains(next.start()))
    {
        let entries = read_next(wal, group, remaining)?;
        name.count += entries.len() as u64;
        name.last = entries.last().map_or(name.last, |(index, _)| *index);
        let frame = Record::Messages(entries).frame();
        bytes += frame.len();
        frames.push(frame);
    }
    let missing = || io::Error::other(format!("log entry {} is missing", name.last));
    name.term = wal.term(group, name.last).ok_or_else(missing)?;
    output
        .write_all(&archive::encode(&Frame::Part { name: name.to_string(), is_reusable: true }))?;
    frames.iter().try_for_each(|frame| output.write_all(frame))
}

/// Splits a snapshot into records.
struct StateWriter<'a>(&'a mut dyn Write);

impl Write for StateWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let piece = &bytes[..bytes.len().min(STATE_BYTES)];
        self.0.write_all(&Record::State(Bytes::copy_from_slice(piece)).frame())?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! The encoding of control records: operations, and the checkpoint at the start of each segment.

use std::collections::BTreeMap;

use consensus::{GroupId, HardState, Index, NodeId, Term};

use super::codec::{Decoder, Encoder};
use super::format::{Kind, RecordHeader};
use super::index::ranges::Ranges;
use super::index::runs::Run;
use super::index::state::{Group, Install, Op, RunTable, Segment, State};
use crate::error::Fault;

/// The state of the log before the first batch of a segment.
#[derive(Debug, Default)]
pub(crate) struct Checkpoint {
    pub(crate) groups: BTreeMap<GroupId, Group>,
    pub(crate) segments: Vec<ListedSegment>,
    /// The tables with the runs that `groups` omits, oldest first.
    pub(crate) run_tables: Vec<RunTable>,
}

/// A segment as the checkpoint lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListedSegment {
    pub(crate) number: u64,
    pub(crate) cold: bool,
    /// The offset after its last record.
    pub(crate) end: u64,
}

/// An encoded checkpoint.
pub(crate) struct EncodedCheckpoint {
    pub(crate) payload: Vec<u8>,
    pub(crate) uses_run_tables: bool,
}

/// Encodes the state as a checkpoint. The segment being written is listed with its end so far.
///
/// Runs that are in a run table are omitted. Without tables, the list of tables is omitted too, which
/// gives the format that every release reads.
pub(crate) fn encode(state: &State) -> EncodedCheckpoint {
    let mut encoder = Encoder::default();
    let segments: Vec<(&u64, &Segment)> = state.segments.iter().collect();
    encoder.list(&segments, |encoder, (number, segment)| {
        encoder.number(**number);
        encoder.flag(segment.cold);
        encoder.number(segment.end);
    });
    let uses_run_tables = !state.run_tables.current.is_empty();
    let unrecorded = state.unrecorded_segments();
    let groups: Vec<(&GroupId, &Group)> = state.groups.iter().collect();
    encoder.list(&groups, |encoder, (id, group)| {
        encoder.number(id.0);
        encode_group(encoder, group);
        let runs: Vec<&Run> = if uses_run_tables {
            group.runs_in(&unrecorded).collect()
        } else {
            group.runs.iter().collect()
        };
        encoder.list(&runs, |encoder, run| encoder.run(run));
    });
    if uses_run_tables {
        encoder.list(&state.run_tables.current, encode_run_table);
    }
    EncodedCheckpoint { payload: encoder.into_bytes(), uses_run_tables }
}

fn encode_run_table(encoder: &mut Encoder, table: &RunTable) {
    encoder.number(table.number);
    encoder.number(table.crc.into());
    encoder.number(table.bytes);
    encoder.number(table.recorded_segments);
    encoder.list(&table.segments, |encoder, number| encoder.number(*number));
}

fn decode_run_table(decoder: &mut Decoder<'_>) -> Option<RunTable> {
    Some(RunTable {
        number: decoder.number()?,
        crc: u32::try_from(decoder.number()?).ok()?,
        bytes: decoder.number()?,
        recorded_segments: decoder.number()?,
        segments: decoder.list(Decoder::number)?,
    })
}

/// Flags of an encoded group.
const HAS_FAULT: u64 = 1;
const IS_FILLING: u64 = 2;

/// Encodes a group up to its runs.
fn encode_group(encoder: &mut Encoder, group: &Group) {
    let HardState { term, commit, .. } = group.hard_state;
    encoder.number(term.0);
    encode_vote(encoder, &group.hard_state);
    encoder.number(commit.0);
    for number in [group.base, group.base_term, group.last, group.last_term] {
        encoder.number(number);
    }
    let has_fault = u64::from(group.fault.is_some());
    encoder.number(HAS_FAULT * has_fault + IS_FILLING * u64::from(group.filling));
    if let Some(fault) = &group.fault {
        encoder.text(&fault.file);
        encoder.number(fault.offset);
    }
    encoder.ranges(&group.retained);
}

/// Flags of an encoded vote.
const HAS_VOTED: u64 = 1;
const HAS_FORGOTTEN: u64 = 2;

/// Encodes the vote and the rarely set [`HardState::forgotten`].
fn encode_vote(encoder: &mut Encoder, hard_state: &HardState) {
    let HardState { voted_for, forgotten: (term, index), .. } = *hard_state;
    let has_forgotten = (term, index) != Default::default();
    encoder.number(
        HAS_VOTED * u64::from(voted_for.is_some()) + HAS_FORGOTTEN * u64::from(has_forgotten),
    );
    encoder.number(voted_for.unwrap_or_default().0);
    if has_forgotten {
        encoder.number(term.0);
        encoder.number(index.0);
    }
}

fn decode_vote(decoder: &mut Decoder<'_>) -> Option<(Option<NodeId>, (Term, Index))> {
    let flags = decoder.number()?;
    if flags > HAS_VOTED + HAS_FORGOTTEN {
        return None;
    }
    let node = NodeId(decoder.number()?);
    let forgotten = match flags & HAS_FORGOTTEN {
        0 => Default::default(),
        _ => (Term(decoder.number()?), Index(decoder.number()?)),
    };
    Some(((flags & HAS_VOTED != 0).then_some(node), forgotten))
}

/// Decodes a checkpoint, or returns `None` if the payload is invalid.
pub(crate) fn decode(payload: &[u8]) -> Option<Checkpoint> {
    let mut decoder = Decoder::new(payload);
    let segments = decoder.list(|decoder| {
        Some(ListedSegment {
            number: decoder.number()?,
            cold: decoder.flag()?,
            end: decoder.number()?,
        })
    })?;
    let groups =
        decoder.list(|decoder| Some((GroupId(decoder.number()?), decode_group(decoder)?)))?;
    let groups = groups.into_iter().collect();
    let run_tables =
        if decoder.is_empty() { Vec::new() } else { decoder.list(decode_run_table)? };
    decoder.is_empty().then_some(Checkpoint { groups, segments, run_tables })
}

fn decode_group(decoder: &mut Decoder<'_>) -> Option<Group> {
    let term = Term(decoder.number()?);
    let (voted_for, forgotten) = decode_vote(decoder)?;
    let hard_state = HardState { term, voted_for, commit: Index(decoder.number()?), forgotten };
    let mut group = Group {
        hard_state,
        base: decoder.number()?,
        base_term: decoder.number()?,
        last: decoder.number()?,
        last_term: decoder.number()?,
        ..Group::default()
    };
    let flags = decoder.number()?;
    if flags > HAS_FAULT + IS_FILLING {
        return None;
    }
    group.filling = flags & IS_FILLING != 0;
    if flags & HAS_FAULT != 0 {
        group.fault = Some(Fault { file: decoder.text()?, offset: decoder.number()? });
    }
    group.retained = decoder.ranges()?;
    group.runs = decoder.list(Decoder::run)?;
    Some(group)
}

/// Encodes an operation as a record header and payload.
pub(crate) fn encode_op(op: &Op) -> (RecordHeader, Vec<u8>) {
    let mut encoder = Encoder::default();
    let header = match op {
        Op::HardState { group, hard_state } => {
            encode_vote(&mut encoder, hard_state);
            RecordHeader::new(Kind::HardState, group.0, hard_state.term.0, hard_state.commit.0)
        }
        Op::Truncate { group, from } => RecordHeader::new(Kind::Truncate, group.0, 0, *from),
        Op::Compact { group, through, keep } => {
            encoder.ranges(keep);
            RecordHeader::new(Kind::Compact, group.0, 0, *through)
        }
        Op::Reset { group, next, term, keep, filling } => {
            encoder.ranges(keep);
            encoder.flag(*filling);
            RecordHeader::new(Kind::Reset, group.0, *term, *next)
        }
        Op::Filled { group } => RecordHeader::new(Kind::Filled, group.0, 0, 0),
        Op::Remove { group } => RecordHeader::new(Kind::Remove, group.0, 0, 0),
        Op::Install(install) => {
            encoder.number(install.end);
            encoder.list(&install.sources, |encoder, number| encoder.number(*number));
            encoder.list(&install.groups, |encoder, (group, runs)| {
                encoder.number(group.0);
                encoder.list(runs, Encoder::run);
            });
            RecordHeader::new(Kind::Install, 0, 0, install.cold)
        }
    };
    (header, encoder.into_bytes())
}

/// Decodes an operation, or returns `None` if the record is not a valid one.
pub(crate) fn decode_op(header: &RecordHeader, payload: &[u8]) -> Option<Op> {
    let mut decoder = Decoder::new(payload);
    let group = GroupId(header.group);
    Some(match header.kind {
        Kind::HardState => {
            let (voted_for, forgotten) = decode_vote(&mut decoder)?;
            let term = Term(header.term);
            let commit = Index(header.index);
            let hard_state = HardState { term, voted_for, commit, forgotten };
            Op::HardState { group, hard_state }
        }
        Kind::Truncate => Op::Truncate { group, from: header.index },
        Kind::Compact => Op::Compact { group, through: header.index, keep: decoder.ranges()? },
        Kind::Reset => {
            let next = header.index;
            let term = header.term;
            let (keep, filling) = if decoder.is_empty() {
                (Ranges::default(), false)
            } else {
                (decoder.ranges()?, decoder.flag()?)
            };
            Op::Reset { group, next, term, keep, filling }
        }
        Kind::Filled => Op::Filled { group },
        Kind::Remove => Op::Remove { group },
        Kind::Install => Op::Install(Install {
            cold: header.index,
            end: decoder.number()?,
            sources: decoder.list(Decoder::number)?,
            groups: decoder
                .list(|decoder| Some((GroupId(decoder.number()?), decoder.list(Decoder::run)?)))?,
        }),
        Kind::Entry | Kind::Commit | Kind::Checkpoint | Kind::Footer => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::index::ranges::Span;
    use super::*;

    #[test]
    fn every_operation_survives_its_encoding() {
        let group = GroupId(7);
        let forgotten = (Term(2), Index(300));
        let hard_state =
            HardState { term: Term(3), voted_for: Some(NodeId(2)), commit: Index(9), forgotten };
        let keep = Ranges::from_spans(vec![Span::new(2, 4), Span::new(90, 90)]);
        let runs = vec![Run { entries: 3, bytes: 200, ..Run::new(3, 8, 2) }];
        let install =
            Install { cold: 8, end: 4096, sources: vec![1, 2], groups: vec![(group, runs)] };
        for op in [
            Op::HardState { group, hard_state },
            Op::Truncate { group, from: 5 },
            Op::Compact { group, through: 100, keep: keep.clone() },
            Op::Reset { group, next: 12, term: 4, keep, filling: true },
            Op::Reset { group, next: 1, term: 0, keep: Ranges::default(), filling: false },
            Op::Filled { group },
            Op::Remove { group },
            Op::Install(install),
        ] {
            let (header, payload) = encode_op(&op);
            assert_eq!(decode_op(&header, &payload), Some(op));
        }
    }
}

//! Admission control: validates writes against the bounds that each log will have once all queued
//! writes are durable.
//!
//! **Invariant:** an admitted write can always be applied, so the writer never sees an invalid one.

use std::collections::BTreeMap;

use consensus::{Entry, GroupId, Index};

use super::format::{BATCH_OVERHEAD, RECORD_HEADER};
use super::index::state::{Group, State};
use crate::error::{Fault, SubmitError};
use crate::types::Write;

/// The bounds of each group's log after all admitted writes.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    bounds: BTreeMap<GroupId, LogBounds>,
}

#[derive(Clone, Debug, Default)]
struct LogBounds {
    base: u64,
    last: u64,
    fault: Option<Fault>,
    filling: bool,
}

impl Admission {
    pub(crate) fn new(state: &State) -> Self {
        let bounds_of = |log: &Group| {
            let Group { base, last, filling, .. } = *log;
            LogBounds { base, last, fault: log.fault.clone(), filling }
        };
        Self { bounds: state.groups.iter().map(|(group, log)| (*group, bounds_of(log))).collect() }
    }

    /// Marks a group in which corruption was found after the log was opened.
    pub(crate) fn mark(&mut self, group: GroupId, fault: Fault) {
        if let Some(bounds) = self.bounds.get_mut(&group) {
            bounds.fault.get_or_insert(fault);
        }
    }

    /// Admits all writes or none.
    pub(crate) fn admit(&mut self, writes: &[Write]) -> Result<(), SubmitError> {
        if let [write] = writes {
            let group = write.group();
            let bounds = check(write, self.bounds.get(&group).cloned())?;
            self.set(group, bounds);
            return Ok(());
        }
        let mut changed: BTreeMap<GroupId, Option<LogBounds>> = BTreeMap::new();
        for write in writes {
            let group = write.group();
            let bounds = match changed.get(&group) {
                Some(bounds) => bounds.clone(),
                None => self.bounds.get(&group).cloned(),
            };
            changed.insert(group, check(write, bounds)?);
        }
        for (group, bounds) in changed {
            self.set(group, bounds);
        }
        Ok(())
    }

    fn set(&mut self, group: GroupId, bounds: Option<LogBounds>) {
        match bounds {
            Some(bounds) => self.bounds.insert(group, bounds),
            None => self.bounds.remove(&group),
        };
    }
}

/// Validates a write and returns the resulting bounds, or `None` if it removes the group.
fn check(write: &Write, bounds: Option<LogBounds>) -> Result<Option<LogBounds>, SubmitError> {
    let group = write.group();
    let repairs = matches!(write, Write::Reset { .. } | Write::Remove { .. });
    if let Some(LogBounds { fault: Some(fault), .. }) = &bounds
        && !repairs
    {
        return Err(SubmitError::Faulty { group, fault: fault.clone() });
    }
    let mut bounds = bounds.unwrap_or_default();
    let out_of_order = |expected: u64, found: Index| {
        Err(SubmitError::OutOfOrder { group, expected: Index(expected), found })
    };
    match write {
        Write::Append { entries, .. } => {
            for entry in entries {
                if entry.index.0 != bounds.last + 1 {
                    return out_of_order(bounds.last + 1, entry.index);
                }
                bounds.last += 1;
            }
        }
        Write::HardState { .. } => (),
        Write::Truncate { from, .. } => {
            if from.0 <= bounds.base || from.0 > bounds.last + 1 {
                return out_of_order(from.0.clamp(bounds.base + 1, bounds.last + 1), *from);
            }
            bounds.last = from.0 - 1;
        }
        Write::Compact { through, .. } => {
            if through.0 > bounds.last {
                return out_of_order(bounds.last, *through);
            }
            bounds.base = bounds.base.max(through.0);
        }
        Write::Reset { next, filling, .. } => {
            if next.0 == 0 {
                return out_of_order(1, *next);
            }
            let base = next.0 - 1;
            let filling = *filling;
            bounds = LogBounds { base, last: base, fault: None, filling };
        }
        Write::Refill { entries, .. } => {
            if let Err((expected, found)) = check_refill(&bounds, entries) {
                return out_of_order(expected, found);
            }
        }
        Write::Filled { .. } => bounds.filling = false,
        Write::Remove { .. } => return Ok(None),
    }
    Ok(Some(bounds))
}

/// Checks that a backfill is in progress and that `entries` ascend below the start of the log. The
/// error contains the expected and the actual index.
fn check_refill(bounds: &LogBounds, entries: &[Entry]) -> Result<(), (u64, Index)> {
    let mut min_index = 1;
    for entry in entries {
        if !bounds.filling || entry.index.0 < min_index || entry.index.0 > bounds.base {
            return Err((min_index, entry.index));
        }
        min_index = entry.index.0 + 1;
    }
    Ok(())
}

/// Returns an upper bound on the size of these writes on disk, as a batch of their own.
pub(crate) fn encoded_len(writes: &[Write]) -> usize {
    BATCH_OVERHEAD + writes.iter().map(write_len).sum::<usize>()
}

fn write_len(write: &Write) -> usize {
    match write {
        Write::Append { entries, .. } | Write::Refill { entries, .. } => {
            entries.iter().map(|entry| RECORD_HEADER + entry.payload.len()).sum()
        }
        Write::Compact { keep, .. } | Write::Reset { keep, .. } => {
            RECORD_HEADER + 10 + 20 * keep.len()
        }
        _ => RECORD_HEADER + 16,
    }
}

/// The class of a submit, which determines how much of the space reserve it may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteClass {
    /// Ordinary entries. They never use the reserve.
    Grow,
    /// Space-reclaiming entries, such as acks and deletes. They may use part of the reserve.
    Free,
    /// Hard states, compactions and removals. They may use all of the reserve.
    Control,
}

impl WriteClass {
    /// Classifies writes. `entry_class` is the class that the caller declares for their entries.
    pub(crate) fn of(writes: &[Write], entry_class: Self) -> Self {
        let adds_entries = |write: &Write| match write {
            Write::Append { entries, .. } | Write::Refill { entries, .. } => !entries.is_empty(),
            _ => false,
        };
        if writes.iter().any(adds_entries) { entry_class } else { Self::Control }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use consensus::Term;

    const GROUP: GroupId = GroupId(1);

    fn append(indexes: std::ops::RangeInclusive<u64>) -> Write {
        let entry = |index| Entry::command(Term(1), Index(index), Bytes::new());
        Write::Append { group: GROUP, entries: indexes.map(entry).collect() }
    }

    #[test]
    fn gap_is_rejected_with_expected_index() {
        let mut admission = Admission::default();
        admission.admit(&[append(1..=3)]).unwrap();
        assert_eq!(
            admission.admit(&[append(5..=5)]),
            Err(SubmitError::OutOfOrder { group: GROUP, expected: Index(4), found: Index(5) })
        );
        admission.admit(&[append(4..=5)]).unwrap();
    }

    #[test]
    fn one_invalid_write_rejects_whole_submit() {
        let mut admission = Admission::default();
        let compact = Write::Compact { group: GROUP, through: Index(9), keep: vec![] };
        assert!(admission.admit(&[append(1..=3), compact]).is_err());
        admission.admit(&[append(1..=3)]).unwrap();
    }

    #[test]
    fn corrupt_group_rejects_appends_until_reset() {
        let mut admission = Admission::default();
        admission.admit(&[append(1..=3)]).unwrap();
        admission.mark(GROUP, Fault { file: "f".to_owned(), offset: 7 });
        let error = admission.admit(&[append(4..=4)]).unwrap_err();
        assert!(matches!(error, SubmitError::Faulty { .. }), "{error}");
        let reset = Write::reset(GROUP, Index(10), Term(2));
        admission.admit(&[reset, append(10..=10)]).unwrap();
    }

    #[test]
    fn compacted_entries_cannot_be_truncated() {
        let mut admission = Admission::default();
        let compact = Write::Compact { group: GROUP, through: Index(2), keep: vec![] };
        admission.admit(&[append(1..=3), compact]).unwrap();
        let truncate = |from| Write::Truncate { group: GROUP, from: Index(from) };
        assert!(admission.admit(&[truncate(2)]).is_err());
        admission.admit(&[truncate(3)]).unwrap();
        admission.admit(&[append(3..=3)]).unwrap();
    }
}

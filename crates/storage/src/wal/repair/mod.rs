//! Detection and repair of damaged segments.
//!
//! A scrub or a read lists a segment as damaged. The owner of the log obtains copies of its
//! [unreadable](Wal::unreadable) entries or compacts them away, and then
//! [replaces](Wal::replace_segment) the segment. The replacement is an ordinary rewrite into a cold
//! segment, so a crash at any point leaves either the old file or the new one in use.
//!
//! **Invariant:** a damaged segment is deleted only when no group has a live entry in it.

mod damage;
mod offline;
mod records;
mod verify;

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use consensus::{Entry, GroupId, Index};
use tokio::sync::oneshot;

pub(crate) use damage::DamageList;
pub use damage::RepairSession;
pub use offline::{OfflineGroup, OfflineLog};

use super::Wal;
use super::format::parse_name;
use super::rewrite::plans;
use super::run_table::file::parse_table_name;
use crate::error::{Fault, ReadError};
use crate::scrub::Scrub;

/// Intact copies of unreadable entries.
pub(crate) type Copies = BTreeMap<(GroupId, Index), Entry>;

/// A request to replace a segment or a run table.
pub(crate) struct Replacement {
    /// The number of the segment or the table.
    pub(crate) segment: u64,
    pub(crate) copies: Copies,
    /// Dropped when the attempt has ended.
    pub(crate) done: oneshot::Sender<()>,
}

impl Wal {
    /// Makes reads wait for the caller's repairs. A log has at most one session at a time.
    #[must_use]
    pub fn repair_session(&self) -> RepairSession {
        RepairSession::new(Arc::clone(&self.open.shared.view.damage))
    }

    /// Returns the first known damage of each damaged segment.
    #[must_use]
    pub fn damaged_segments(&self) -> Vec<Fault> {
        self.open.shared.view.damage.faults()
    }

    /// Like [`read_ranges`](Self::read_ranges), but fails with [`ReadError::Io`] instead of waiting
    /// for a repair. Use it to serve a peer, on which that repair may depend.
    pub fn try_read_ranges(
        &self,
        group: GroupId,
        ranges: &[RangeInclusive<Index>],
        max_bytes: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.checked(self.open.shared.view.without_waits().read_ranges(group, ranges, max_bytes))
    }

    /// Returns the live entries in the segment of `fault` that cannot be read, except those of
    /// faulty groups. Blocks on the disk.
    pub fn unreadable(
        &self,
        fault: &Fault,
    ) -> io::Result<BTreeMap<GroupId, Vec<RangeInclusive<Index>>>> {
        let segment = parse_name(&fault.file).map(|name| name.number);
        let plans = plans(&self.open.shared.view.state(), segment.as_slice());
        let mut unreadable: BTreeMap<_, Vec<RangeInclusive<Index>>> = BTreeMap::new();
        for plan in plans {
            plan.visit_damaged(&mut |index, entry| {
                if entry.is_none() {
                    let ranges = unreadable.entry(plan.group).or_default();
                    let adjacent = ranges.pop_if(|last| last.end().next() == index);
                    ranges.push(adjacent.map_or(index, |last| *last.start())..=index);
                }
                Ok(true)
            })?;
        }
        Ok(unreadable)
    }

    /// Moves the live entries out of the segment of `fault`, using `copies` for unreadable ones, and
    /// deletes the segment. A copy with another term than the local entry is ignored. A damaged
    /// run table is replaced from memory, and needs no copies.
    ///
    /// Returns false if the segment remains, because the disk is full or a group still has an
    /// unreadable entry in it. The other groups are moved nevertheless.
    pub async fn replace_segment(&self, fault: &Fault, copies: Vec<(GroupId, Entry)>) -> bool {
        let segment = parse_name(&fault.file).map(|name| name.number);
        let Some(segment) = segment.or_else(|| parse_table_name(&fault.file)) else { return false };
        let copies =
            copies.into_iter().map(|(group, entry)| ((group, entry.index), entry)).collect();
        let (done, ended) = oneshot::channel();
        self.open.shared.replace(Replacement { segment, copies, done });
        let _dropped = ended.await;
        let state = self.open.shared.view.state();
        let is_gone = !state.segments.contains_key(&segment) && !state.uses_run_table(segment);
        if is_gone {
            // A table that only an older checkpoint refers to is not deleted yet.
            self.open.shared.view.damage.remove(segment);
        }
        is_gone
    }
}

impl Scrub for Wal {
    fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> io::Result<()> {
        let shared = &self.open.shared;
        verify::scrub(&shared.view, &*shared.file_system, pace)
    }

    fn damaged_files(&self) -> Vec<String> {
        self.damaged_segments().iter().map(Fault::to_string).collect()
    }

    fn damage_found(&self) -> u64 {
        self.open.shared.view.damage.found()
    }
}

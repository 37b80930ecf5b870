//! Selects the prefix of each group's log that a restore keeps.
//!
//! An entry is *provisional* until a checkpoint covers its time. It stays so while it relies on a group
//! whose recovery point is earlier, and then *holds back* the rest of its own group.
//!
//! **Invariant:** if an entry is final, so is every write on which it relies. That write never has the
//! later time.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use consensus::{GroupId, Index};
use messaging::catalog::{Catalog, Kind};

use super::dependencies::{Dependency, DependencyFinder};

/// An archived entry. The times within one group never decrease.
pub struct TimedEntry<'a> {
    pub index: Index,
    pub time_ms: u64,
    pub payload: &'a Bytes,
}

/// The recovery point of a group that ends before the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierPoint {
    pub time_ms: u64,
    /// The lagging group because of which it is held back, or the group itself.
    pub cause: GroupId,
}

/// The provisional entries of a restore.
#[derive(Default)]
pub struct Cut {
    finder: DependencyFinder,
    provisional: BTreeMap<GroupId, VecDeque<Run>>,
    earlier: BTreeMap<GroupId, EarlierPoint>,
}

/// Consecutive entries that become final together.
struct Run {
    first_ms: u64,
    last: Index,
    /// Each with the time of the last entry that has it.
    dependencies: BTreeMap<Dependency, u64>,
    is_held: bool,
}

impl Run {
    fn append(&mut self, later: Self) {
        self.last = later.last;
        self.dependencies.extend(later.dependencies);
    }
}

impl Cut {
    /// Adds the next entry of a group.
    pub fn add(&mut self, group: GroupId, kind: &Kind, entry: &TimedEntry<'_>) {
        let mut dependencies = BTreeMap::new();
        for dependency in self.finder.find(group, kind, entry.payload) {
            dependencies.insert(dependency, entry.time_ms);
        }
        let run = Run { first_ms: entry.time_ms, last: entry.index, dependencies, is_held: false };
        let runs = self.provisional.entry(group).or_default();
        match runs.back_mut() {
            Some(last) if last.first_ms == entry.time_ms => last.append(run),
            _ => runs.push_back(run),
        }
    }

    /// Forgets a deleted group.
    pub fn remove(&mut self, group: GroupId) {
        self.provisional.remove(&group);
    }

    #[must_use]
    pub fn has_provisional_entries(&self, group: GroupId) -> bool {
        self.provisional.contains_key(&group)
    }

    /// Returns the groups that lag or are held back.
    #[must_use]
    pub const fn earlier_points(&self) -> &BTreeMap<GroupId, EarlierPoint> {
        &self.earlier
    }

    /// Makes the entries up to `time_ms` final, and returns the last one of each group that has advanced.
    ///
    /// `lagging` has the earlier times up to which some groups are archived. `catalogs` are those at the
    /// previous call and at this one.
    pub fn advance(
        &mut self,
        time_ms: u64,
        lagging: &BTreeMap<GroupId, u64>,
        catalogs: [&Catalog; 2],
    ) -> Vec<(GroupId, Index)> {
        self.earlier.clear();
        for (group, own_ms) in lagging {
            self.earlier.insert(*group, EarlierPoint { time_ms: *own_ms, cause: *group });
        }
        let mut resolved = BTreeMap::new();
        let mut has_changed = !lagging.is_empty();
        while has_changed {
            has_changed = self.hold_back(time_ms, catalogs, &mut resolved);
        }
        let mut advanced = Vec::new();
        self.provisional.retain(|group, runs| {
            let mut last = None;
            while let Some(run) = runs.pop_front_if(|run| run.first_ms <= time_ms && !run.is_held) {
                last = Some(run.last);
            }
            if let Some(last) = last {
                advanced.push((*group, last));
            }
            // One run for all held entries keeps the memory independent of the length of an outage.
            if let Some(mut held) = runs.pop_front_if(|run| run.is_held) {
                while let Some(later) = runs.pop_front_if(|run| run.first_ms <= time_ms) {
                    held.append(later);
                }
                runs.push_front(Run { is_held: false, ..held });
            }
            !runs.is_empty()
        });
        advanced
    }

    /// Holds each group at its first run that relies on a missing write. Returns true if it has found one.
    fn hold_back(
        &mut self,
        time_ms: u64,
        catalogs: [&Catalog; 2],
        resolved: &mut BTreeMap<Dependency, Vec<GroupId>>,
    ) -> bool {
        let Self { finder, provisional, earlier } = self;
        let mut has_changed = false;
        for (group, runs) in provisional {
            for run in runs.iter_mut().take_while(|run| run.first_ms <= time_ms && !run.is_held) {
                let mut missing = Vec::new();
                for (dependency, needed_ms) in &run.dependencies {
                    let others = resolved.entry(dependency.clone()).or_insert_with(|| {
                        let found = catalogs.map(|catalog| finder.resolve(dependency, catalog));
                        found.into_iter().flatten().flatten().collect()
                    });
                    for other in others.iter().filter(|other| *other != group) {
                        if earlier.get(other).is_some_and(|point| point.time_ms < *needed_ms) {
                            missing.push((*other, *needed_ms));
                        }
                    }
                }
                let Some((first, _)) = missing.first() else { continue };
                let cause = earlier[first].cause;
                let point = EarlierPoint { time_ms: run.first_ms.saturating_sub(1), cause };
                if earlier.get(group).is_none_or(|own| own.time_ms > point.time_ms) {
                    earlier.insert(*group, point);
                }
                // A later change of the bindings must not release the run.
                for (other, needed_ms) in missing {
                    let known_ms = run.dependencies.entry(Dependency::Group(other)).or_default();
                    *known_ms = needed_ms.max(*known_ms);
                }
                run.is_held = true;
                has_changed = true;
                break;
            }
        }
        has_changed
    }
}

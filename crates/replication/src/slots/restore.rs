//! Slot ownership across a backup and a restore.
//!
//! A restored group starts without a slot table, and with a [`Claim`] on the slots in its snapshot.
//! Its primary compares the claims and tables of all groups, and only then logs its table.
//!
//! **Invariant:** no group takes a slot for which another group has restored keys.

use serde::{Deserialize, Serialize};

use super::{SlotSet, Table};

/// The slots for which a restored group has the data. Stored and sent as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claim {
    /// The claimed slots.
    pub slots: SlotSet,
    /// The snapshot did not list its slots, so `slots` has only those with keys.
    pub is_inferred: bool,
    /// Identifies the backup, if it covered all groups.
    pub backup: Option<u64>,
}

impl Claim {
    /// Creates the claim of a snapshot that lists its slots.
    #[must_use]
    pub const fn listed(slots: SlotSet, backup: Option<u64>) -> Self {
        Self { slots, is_inferred: false, backup }
    }

    /// Creates the claim of a snapshot that has keys in `slots` and does not list its slots.
    #[must_use]
    pub const fn inferred(slots: SlotSet) -> Self {
        Self { slots, is_inferred: true, backup: None }
    }
}

/// A group's slot table and, until a restored group has logged one, its claim.
#[derive(Clone, Debug)]
pub struct Ownership {
    group: String,
    table: Table,
    claim: Option<Claim>,
}

impl Ownership {
    /// Describes `group`.
    #[must_use]
    pub const fn new(group: String, table: Table, claim: Option<Claim>) -> Self {
        Self { group, table, claim }
    }

    /// Returns true if `source` has completed a handover that preceded an import of this group.
    fn has_imported_from(&self, source: &str) -> bool {
        self.table.seen().any(|(group, _)| group == source)
    }

    fn claimed(&self) -> SlotSet {
        self.claim.as_ref().map(|claim| claim.slots).unwrap_or_default()
    }
}

/// The reason why the data of several groups does not form one store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CoverageError {
    /// The number of slots that no group has.
    #[error("no group has the data of {0} hash slots")]
    Missing(u32),
    /// Two groups have the same slot.
    #[error("groups `{0}` and `{1}` have some of the same hash slots")]
    Overlap(String, String),
    /// Two groups come from different backups.
    #[error("groups `{0}` and `{1}` were restored from different backups")]
    MixedBackups(String, String),
}

/// Checks that every slot belongs to exactly one of `groups`.
pub fn check_coverage(groups: &[(&str, SlotSet)]) -> Result<(), CoverageError> {
    let missing = SlotSet::ALL.without(&disjoint_union(groups)?);
    if missing.is_empty() { Ok(()) } else { Err(CoverageError::Missing(missing.len())) }
}

fn disjoint_union(groups: &[(&str, SlotSet)]) -> Result<SlotSet, CoverageError> {
    let mut all = SlotSet::default();
    for (index, (group, slots)) in groups.iter().enumerate() {
        let mut earlier = groups[..index].iter();
        let overlapping =
            earlier.find(|(_, other_slots)| !other_slots.intersection(slots).is_empty());
        if let Some((other, _)) = overlapping {
            return Err(CoverageError::Overlap((*other).to_owned(), (*group).to_owned()));
        }
        all = all.union(slots);
    }
    Ok(all)
}

/// Returns the first table of `me`, which is the first group or a restored one. `all` must be a
/// consistent view of every group, in the configured order.
pub fn initial_table(me: &str, all: &[Ownership]) -> Result<Table, CoverageError> {
    check_same_backup(all)?;
    let claims: Vec<_> =
        all.iter().map(|ownership| (&*ownership.group, ownership.claimed())).collect();
    let claimed = disjoint_union(&claims)?;
    let own = all.iter().find(|ownership| ownership.group == me);
    let own_claim = own.map(Ownership::claimed).unwrap_or_default();
    let others: Vec<&Ownership> = all.iter().filter(|ownership| ownership.group != me).collect();

    // A running group keeps the slots that moved to it after the snapshot. Only the first group can
    // have taken slots without their keys.
    let has_handed_over = others.iter().any(|other| other.has_imported_from(me));
    if let Some(first) = all.first()
        && !first.table.mine().intersection(&own_claim).is_empty()
        && !has_handed_over
    {
        return Err(CoverageError::Overlap(first.group.clone(), me.to_owned()));
    }

    let tables: Vec<_> = others.iter().map(|other| other.table.clone()).collect();
    let free = *Table::bootstrap(me, &tables).mine();
    let mut owned = own_claim.intersection(&free);
    let unclaimed = free.without(&claimed);
    if !unclaimed.is_empty() {
        let owner = default_owner(all).ok_or(CoverageError::Missing(unclaimed.len()))?;
        if owner.group == me {
            owned = owned.union(&unclaimed);
        }
    }
    let elsewhere =
        others.iter().map(|other| (&*other.group, other.table.mine().union(&other.claimed())));
    Ok(Table::owning(&owned, &tables).with_other_owners(elsewhere, &own_claim))
}

fn check_same_backup(all: &[Ownership]) -> Result<(), CoverageError> {
    let mut backups = all
        .iter()
        .filter_map(|ownership| Some((&ownership.group, ownership.claim.as_ref()?.backup?)));
    let Some((group, backup)) = backups.next() else { return Ok(()) };
    match backups.find(|(_, other)| *other != backup) {
        Some((other, _)) => Err(CoverageError::MixedBackups(group.clone(), other.clone())),
        None => Ok(()),
    }
}

/// Returns the group that gets the unclaimed slots, or `None` if a snapshot that was not restored
/// may have keys in them.
fn default_owner(all: &[Ownership]) -> Option<&Ownership> {
    let mut claims = all.iter().filter_map(|ownership| ownership.claim.as_ref());
    let is_empty = claims.all(|claim| claim.is_inferred && claim.slots.is_empty());
    if is_empty && all.first()?.table.is_new() {
        return all.first();
    }
    if all.iter().any(|ownership| ownership.claim.is_none() && ownership.table.is_new()) {
        return None;
    }
    all.iter().find(|ownership| ownership.claim.as_ref().is_some_and(|claim| claim.is_inferred))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;
    use crate::slots::Arrival;

    fn set(text: &str) -> SlotSet {
        text.parse().unwrap()
    }

    fn listed(slots: &str) -> Claim {
        Claim::listed(set(slots), None)
    }

    fn inferred(slots: &str) -> Claim {
        Claim::inferred(set(slots))
    }

    fn groups(a: Option<Claim>, b: Option<Claim>) -> [Ownership; 2] {
        [("a", a), ("b", b)]
            .map(|(name, claim)| Ownership::new(name.into(), Table::default(), claim))
    }

    #[test]
    fn complete_set_gives_same_owners_in_any_start_order() {
        for (a, b, expected) in [
            (listed("0-9"), listed("10-1023"), ["0-9", "10-1023"]),
            (listed(""), listed("0-1023"), ["", "0-1023"]),
            (inferred("3"), inferred("7"), ["0-6,8-1023", "7"]),
            (inferred(""), inferred("7"), ["0-6,8-1023", "7"]),
            (inferred("3"), inferred(""), ["0-1023", ""]),
            (listed("0-9"), inferred("77"), ["0-9", "10-1023"]),
            (listed("0-9"), inferred(""), ["0-9", "10-1023"]),
        ] {
            for order in [[0, 1], [1, 0]] {
                let mut all = groups(Some(a.clone()), Some(b.clone()));
                for index in order {
                    let table = initial_table(&all[index].group, &all).unwrap();
                    assert!(!table.is_new());
                    assert_eq!(*table.mine(), set(expected[index]));
                    all[index].table = table;
                    all[index].claim = None;
                }
            }
        }
    }

    #[test]
    fn incomplete_or_inconsistent_set_is_rejected_by_every_group() {
        let of_backup = |slots, id| Some(Claim::listed(set(slots), Some(id)));
        let overlap = CoverageError::Overlap("a".into(), "b".into());
        let mixed = CoverageError::MixedBackups("a".into(), "b".into());
        for (a, b, expected) in [
            (Some(listed("0-1019")), None, CoverageError::Missing(4)),
            (None, Some(listed("4-1023")), CoverageError::Missing(4)),
            (Some(inferred("3")), None, CoverageError::Missing(1023)),
            (Some(listed("0-9")), Some(listed("11-1023")), CoverageError::Missing(1)),
            (Some(listed("0-9")), Some(listed("9-1023")), overlap),
            (of_backup("0-9", 1), of_backup("10-1023", 2), mixed),
        ] {
            let all = groups(a, b);
            for group in ["a", "b"] {
                assert_eq!(initial_table(group, &all), Err(expected.clone()));
            }
        }
    }

    #[test]
    fn restored_group_yields_slots_only_if_they_were_moved() {
        let mut all = groups(None, Some(listed("10-1023")));
        all[0].table = Table::owning(&set("0-19"), &[]);
        assert!(matches!(initial_table("b", &all), Err(CoverageError::Overlap(..))));

        let arrival = Arrival { id: 1, from: "b".into(), slots: set("10-19"), unwanted: false };
        let importing = Table::owning(&set("0-9"), &[]).expect(vec![arrival]).unwrap();
        all[0].table = importing.claim(1, &Table::default(), Position::default()).unwrap();
        let table = initial_table("b", &all).unwrap();
        assert_eq!((*table.mine(), table.litter()), (set("20-1023"), set("10-19")));
    }
}

//! Decides which group restores each slot.
//!
//! Each group is replayed up to the target by its own clock, so a slot that was moving may have no owner
//! or two. The source of a move therefore keeps its final records during the replay: its cleanup is
//! skipped. Every slot goes to the group with the newest complete copy, and the others drop theirs.

use replication::slots::{Slot, SlotSet, Table};

/// The slots of which a group has all records, as of the last replayed entry.
#[derive(Debug)]
pub(super) struct SlotCopies {
    table: Table,
    /// The slots that the group has given away, and whose records are as it left them.
    retained: SlotSet,
}

impl SlotCopies {
    pub(super) fn new(table: Table) -> Self {
        Self { table, retained: SlotSet::default() }
    }

    pub(super) const fn retains(&self, slot: Slot) -> bool {
        self.retained.contains(slot)
    }

    /// Continues with the next version of the table. Returns the retained slots that are about to be
    /// imported again, whose records the caller must delete.
    pub(super) fn advance(&mut self, table: Table) -> SlotSet {
        let given = self.table.mine().without(table.mine());
        let arrivals = table.arrivals().iter();
        let returning = arrivals.fold(*table.mine(), |slots, arrival| slots.union(&arrival.slots));
        let obsolete = self.retained.intersection(&returning);
        self.retained = self.retained.without(&obsolete).union(&given);
        self.table = table;
        obsolete
    }

    /// Returns the ownership epoch of the group's complete copy of `slot`.
    fn epoch(&self, slot: Slot) -> Option<u64> {
        if self.table.owns(slot) {
            return Some(self.table.epoch(slot));
        }
        // The handover has incremented the epoch.
        self.retains(slot).then(|| self.table.epoch(slot).saturating_sub(1))
    }
}

/// Returns the slots of each group, or a slot of which no group has a complete copy.
pub(super) fn assign(groups: &[&SlotCopies]) -> Result<Vec<SlotSet>, Slot> {
    let mut assigned = vec![SlotSet::default(); groups.len()];
    for slot in Slot::all() {
        let copies = groups.iter().zip(&mut assigned);
        let copies = copies.filter_map(|(group, slots)| Some((group.epoch(slot)?, slots)));
        let (_, slots) = copies.max_by_key(|(epoch, _)| *epoch).ok_or(slot)?;
        slots.insert(slot);
    }
    Ok(assigned)
}

#[cfg(test)]
mod tests {
    use replication::Position;
    use replication::slots::Arrival;

    use super::*;

    #[test]
    fn moving_slots_go_to_destination_only_after_its_claim() {
        let moved: SlotSet = "0-9".parse().unwrap();
        let owner = Table::owning(&SlotSet::ALL, &[]);
        let given = owner.give("b", &moved).unwrap();
        let arrival = Arrival { id: 1, from: "a".to_owned(), slots: moved, unwanted: false };
        let expecting = Table::default().expect(vec![arrival]).unwrap();
        let claimed = expecting.claim(1, &given, Position::default()).unwrap();
        for source_table in [owner.clone(), given.clone(), given.swept(&moved)] {
            let mut source = SlotCopies::new(owner.clone());
            assert!(source.advance(source_table).is_empty());
            let before = assign(&[&source, &SlotCopies::new(expecting.clone())]).unwrap();
            assert_eq!(before, [SlotSet::ALL, SlotSet::default()]);
            let after = assign(&[&source, &SlotCopies::new(claimed.clone())]).unwrap();
            assert_eq!(after, [SlotSet::ALL.without(&moved), moved]);
        }
    }

    #[test]
    fn retained_copy_is_dropped_when_slots_return() {
        let moved: SlotSet = "0-9".parse().unwrap();
        let owner = Table::owning(&SlotSet::ALL, &[]);
        let given = owner.give("b", &moved).unwrap();
        let mut source = SlotCopies::new(owner);
        source.advance(given.clone());
        let arrival = Arrival { id: 2, from: "b".to_owned(), slots: moved, unwanted: false };
        assert_eq!(source.advance(given.expect(vec![arrival]).unwrap()), moved);
        assert_eq!(assign(&[&source]), Err(Slot::new(0).unwrap()));
    }
}

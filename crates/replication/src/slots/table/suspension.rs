//! Slot ownership across a forced recovery.
//!
//! The survivor may have missed handovers, so its table is suspended: the group serves and imports
//! nothing until its primary has compared the table with those of all other groups.
//!
//! **Invariant:** a resumed table neither owns nor expects a slot that another group has received since.

use super::{Refused, SUSPENDED, Table};
use crate::slots::{Slot, SlotSet};

impl Table {
    /// Returns the table of a group that may have missed changes of it.
    #[must_use]
    pub fn suspend(&self) -> Self {
        let mut table = self.clone();
        table.transferred.insert(SUSPENDED.to_owned(), self.held_slots());
        table.owned = SlotSet::default();
        table
    }

    /// Returns true between [`Self::suspend`] and [`Self::resume`].
    #[must_use]
    pub fn is_suspended(&self) -> bool {
        self.transferred.contains_key(SUSPENDED)
    }

    /// Returns the slots that the group owns, or has owned until its suspension.
    pub(super) fn held_slots(&self) -> SlotSet {
        self.transferred.get(SUSPENDED).map_or(self.owned, |slots| slots.union(&self.owned))
    }

    /// Ends the suspension of the group `me`. It keeps its slots and imports, except those that have
    /// moved on to another group. `all` must be a consistent snapshot of every group's table.
    pub fn resume(&self, me: &str, all: &[(String, Self)]) -> Result<Self, Refused> {
        let mut table = self.clone();
        let mut kept = table.transferred.remove(SUSPENDED).ok_or(Refused::NoMove)?;
        let tables: Vec<_> = all.iter().map(|(_, table)| table.clone()).collect();
        let newest_epoch = |slot| tables.iter().map(|table| table.epoch(slot)).max();

        let is_outdated = |slot: &Slot| newest_epoch(*slot) > Some(self.epoch(*slot));
        let outdated: SlotSet = kept.iter().filter(is_outdated).collect();
        for (group, other) in all.iter().filter(|(group, _)| group != me) {
            // An import from this group that is still pending has not taken the slots.
            let imports = other.arrivals.iter().filter(|arrival| arrival.from != me);
            let theirs = imports.fold(other.held_slots(), |all, arrival| all.union(&arrival.slots));
            let moved = outdated.intersection(&theirs);
            kept = kept.without(&moved);
            table.pending_cleanup = table.pending_cleanup.union(&moved);
            let transferred = table.transferred.entry(group.clone()).or_default();
            *transferred = transferred.union(&moved);
        }
        table.take_ownership(&kept, &tables);

        // The lost members may have completed an import, and have handed the slots on.
        for arrival in &mut table.arrivals {
            let source = all.iter().find(|(group, _)| *group == arrival.from);
            let source_epoch = |slot| source.map(|(_, source)| source.epoch(slot));
            let has_moved_on = |slot: &Slot| newest_epoch(*slot) > source_epoch(*slot);
            let moved: SlotSet = arrival.slots.iter().filter(has_moved_on).collect();
            arrival.slots = arrival.slots.without(&moved);
            table.pending_cleanup = table.pending_cleanup.union(&moved);
        }
        table.arrivals.retain(|arrival| !arrival.slots.is_empty());
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Position;
    use crate::slots::{Arrival, HandoverState};

    fn slots(text: &str) -> SlotSet {
        text.parse().unwrap()
    }

    fn expecting(table: &Table, from: &str, text: &str) -> Table {
        let arrival = Arrival { id: 1, from: from.to_owned(), slots: slots(text), unwanted: false };
        table.expect(vec![arrival]).unwrap()
    }

    /// Returns the tables of the source and of a new destination after a move.
    fn moved(source: &Table, from: &str, to: &str, text: &str) -> (Table, Table) {
        let source = source.give(to, &slots(text)).unwrap();
        let destination = expecting(&Table::default(), from, text);
        let destination = destination.claim(1, &source, Position::default()).unwrap();
        (source, destination)
    }

    fn resume(me: &str, tables: &[&Table]) -> Table {
        let names = ["a", "b", "c"].map(str::to_owned);
        let all: Vec<_> = names.into_iter().zip(tables.iter().copied().cloned()).collect();
        let (_, own) = all.iter().find(|(group, _)| group == me).unwrap();
        own.resume(me, &all).unwrap()
    }

    #[test]
    fn survivor_yields_slots_that_its_group_has_given_away() {
        let before = Table::bootstrap("a", &[]);
        let (_, b) = moved(&before, "a", "b", "0-9");
        let a = before.suspend();
        assert!(a.mine().is_empty() && a.litter().is_empty() && !a.is_new());
        assert!(Table::lost(&[a.clone(), b.clone()]).is_empty(), "no group may adopt them");
        assert_eq!(a.suspend(), a, "an interrupted recovery suspends the table again");

        let (between, c) = moved(&b, "b", "c", "0-4");
        let in_transit = expecting(&Table::default(), "b", "0-4");
        let forced = b.suspend();
        for all in
            [&[&a, &b][..], &[&a, &forced], &[&a, &between, &c], &[&a, &between, &in_transit]]
        {
            let resumed = resume("a", all);
            assert_eq!((*resumed.mine(), resumed.litter()), (slots("10-1023"), slots("0-9")));
            assert!(!resumed.is_suspended());
        }
        assert_eq!(*resume("b", &[&a, &forced]).mine(), slots("0-9"));
    }

    #[test]
    fn survivor_keeps_slots_that_have_come_back_with_newest_epoch() {
        let before = Table::bootstrap("a", &[]);
        let (_, b) = moved(&before, "a", "b", "0-9");
        let b = b.give("a", &slots("0-9")).unwrap();
        let a = resume("a", &[&before.suspend(), &b]);
        assert_eq!(*a.mine(), SlotSet::ALL);
        let slot = Slot::new(0).unwrap();
        assert!(a.epoch(slot) > b.epoch(slot));
    }

    #[test]
    fn recorded_handover_completes_during_suspension() {
        let a = Table::bootstrap("a", &[]).give("b", &slots("0-9")).unwrap().suspend();
        let b = expecting(&Table::default(), "a", "0-9");
        assert_eq!(a.handover_state("b", &slots("0-9"), &b), HandoverState::Given);
    }

    #[test]
    fn survivor_does_not_import_slots_that_its_group_has_handed_on() {
        let (a, b) = moved(&Table::bootstrap("a", &[]), "a", "b", "0-9");
        let (_, c) = moved(&b, "b", "c", "0-4");
        let survivor = expecting(&Table::default(), "a", "0-9").suspend();
        let resumed = resume("b", &[&a, &survivor, &c]);
        assert_eq!((resumed.arrivals()[0].slots, resumed.litter()), (slots("5-9"), slots("0-4")));
    }
}

//! The slot table: a group's replicated record of slot ownership.

mod suspension;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{SLOTS, Slot, SlotSet};
use crate::Position;
use crate::mutants::{self, Mutant};

/// Maximum number of queued migrations to one group.
const ARRIVALS_MAX: usize = 64;
/// The first byte of an encoded table.
const FORMAT: u8 = 1;

/// The key in `transferred` under which a [suspended](Table::suspend) table keeps its slots. No group has
/// this name, so a release that does not know the key neither serves nor deletes them.
const SUSPENDED: &str = "";

/// The slots that a group owns, has given away and expects. The table is stored as a record in its
/// own namespace, so it is replicated, digested and snapshotted like any other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    #[serde(rename = "mine")]
    owned: SlotSet,
    /// Slots that this group gave away, by destination.
    #[serde(rename = "given")]
    transferred: BTreeMap<String, SlotSet>,
    /// Each slot's ownership epoch (the number of owner changes) when this group last owned it or
    /// gave it away.
    epochs: Vec<u64>,
    arrivals: Vec<Arrival>,
    /// Slots owned elsewhere whose records still have to be deleted here.
    #[serde(rename = "litter")]
    pending_cleanup: SlotSet,
    /// For each direct or indirect source group, a position at or after its last handover.
    #[serde(rename = "seen")]
    handover_positions: BTreeMap<String, Position>,
}

/// A pending migration of slots to this group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias = "PendingImport")]
pub struct Arrival {
    /// A random ID.
    pub id: u64,
    /// The source group.
    pub from: String,
    /// The slots to import.
    pub slots: SlotSet,
    /// True if the migration was cancelled. The slots stay at the source unless it has already
    /// handed them over.
    #[doc(alias = "cancelled")]
    pub unwanted: bool,
}

/// The state of a handover, according to the source's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverState {
    /// The source still owns the slots.
    Here,
    /// The source has handed the slots to this destination.
    #[doc(alias = "Transferred")]
    Given,
    /// Another group owns some or all of the slots.
    Gone,
}

/// A rejected slot operation. The table is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The group does not own the slots.
    #[error("the group does not own these slots")]
    NotMine,
    /// The group already owns or expects the slots.
    #[error("the group already owns these slots or is already importing them")]
    Mine,
    /// The fence has expired or never existed.
    #[error("the write fence on these slots has expired")]
    NotFenced,
    /// Another migration must finish first.
    #[error("other slot moves must finish first")]
    Busy,
    /// The migration does not exist or has ended.
    #[error("the slot move does not exist or has ended")]
    NoMove,
}

/// Error for a table that this version cannot decode.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode the slot table; it is corrupt or was written by a newer version")]
pub struct InvalidTable(#[source] Option<postcard::Error>);

impl Default for Table {
    /// Returns the table of a group that has never owned a slot.
    fn default() -> Self {
        Self {
            owned: SlotSet::default(),
            transferred: BTreeMap::new(),
            epochs: vec![0; usize::from(SLOTS)],
            arrivals: Vec::new(),
            pending_cleanup: SlotSet::default(),
            handover_positions: BTreeMap::new(),
        }
    }
}

impl Table {
    /// Encodes the table for the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![FORMAT]).expect("a slot table is always serializable")
    }

    /// Decodes the output of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidTable> {
        let [FORMAT, rest @ ..] = bytes else { return Err(InvalidTable(None)) };
        let table: Self = postcard::from_bytes(rest).map_err(|error| InvalidTable(Some(error)))?;
        if table.epochs.len() != usize::from(SLOTS) {
            return Err(InvalidTable(None));
        }
        Ok(table)
    }

    /// Returns true if the group has never owned or expected a slot.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.owned.is_empty()
            && self.transferred.is_empty()
            && self.arrivals.is_empty()
            && self.pending_cleanup.is_empty()
            && self.handover_positions.is_empty()
    }

    /// Returns true if the group owns `slot`.
    #[must_use]
    pub const fn owns(&self, slot: Slot) -> bool {
        self.owned.contains(slot)
    }

    /// Returns the slots that the group owns.
    #[must_use]
    #[doc(alias = "owned")]
    pub const fn mine(&self) -> &SlotSet {
        &self.owned
    }

    /// Returns the slot's last known ownership epoch, or 0 if this group has never owned it.
    #[must_use]
    pub fn epoch(&self, slot: Slot) -> u64 {
        self.epochs[usize::from(slot.number())]
    }

    /// Returns the slot's last known owner and ownership epoch. `me` is this group's name.
    #[must_use]
    pub fn holder<'a>(&'a self, me: &'a str, slot: Slot) -> Option<(&'a str, u64)> {
        if self.owns(slot) {
            return Some((me, self.epoch(slot)));
        }
        let (destination, _) = self.transferred.iter().find(|(_, slots)| slots.contains(slot))?;
        Some((destination.as_str(), self.epoch(slot)))
    }

    /// Returns the queued migrations to this group. The first one is in progress.
    #[must_use]
    pub fn arrivals(&self) -> &[Arrival] {
        &self.arrivals
    }

    /// Returns the slots whose leftover records can be deleted.
    #[must_use]
    #[doc(alias = "slots_to_clean_up")]
    pub fn litter(&self) -> SlotSet {
        // The records of a slot that is being imported again must stay.
        self.pending_cleanup.without(&self.expected_slots())
    }

    /// Returns the slots of all queued migrations to this group.
    fn expected_slots(&self) -> SlotSet {
        self.arrivals.iter().fold(SlotSet::default(), |slots, arrival| slots.union(&arrival.slots))
    }

    /// Returns, for each direct or indirect source group, a position at or after its last handover.
    /// A client that has read imported records must not read an older state of that group.
    #[doc(alias = "handover_positions")]
    pub fn seen(&self) -> impl Iterator<Item = (&str, Position)> {
        self.handover_positions.iter().map(|(group, position)| (&**group, *position))
    }

    /// Returns the initial table of the first group, `me`: all slots that no other group owns or
    /// expects. `others` must hold every other group's table, because `me` may be restarting after
    /// losing its log.
    #[must_use]
    pub fn bootstrap(me: &str, others: &[Self]) -> Self {
        let mut theirs = SlotSet::default();
        for other in others {
            theirs = theirs.union(&other.held_slots());
            for arrival in &other.arrivals {
                // Slots that another group expects from `me` belong to `me` until the handover.
                if arrival.from != me {
                    theirs = theirs.union(&arrival.slots);
                }
            }
        }
        Self::owning(&SlotSet::ALL.without(&theirs), others)
    }

    /// Returns a table that owns `slots`, with epochs higher than any in `others`.
    #[must_use]
    pub fn owning(slots: &SlotSet, others: &[Self]) -> Self {
        let mut table = Self::default();
        table.take_ownership(slots, others);
        table
    }

    /// Records the other groups' slots, so that a table without slots is not [new](Self::is_new).
    /// They have epoch 0, which routing ignores. Schedules the cleanup of those that are `stored`.
    pub(super) fn with_other_owners<'a>(
        mut self,
        owners: impl Iterator<Item = (&'a str, SlotSet)>,
        stored: &SlotSet,
    ) -> Self {
        let owners = owners.filter(|(_, slots)| !slots.is_empty());
        self.transferred = owners.map(|(group, slots)| (group.to_owned(), slots)).collect();
        self.pending_cleanup = stored.without(&self.owned);
        self
    }

    /// Returns the slots that no group owns or expects, because their owner lost its log. `all`
    /// must be a consistent snapshot of every group's table.
    #[must_use]
    pub fn lost(all: &[Self]) -> SlotSet {
        let mut lost = SlotSet::ALL;
        for table in all {
            lost = lost.without(&table.held_slots()).without(&table.expected_slots());
        }
        lost
    }

    /// Takes ownership of all [lost](Self::lost) slots. Only one designated group may do this: two
    /// concurrent adopters would both own them.
    pub fn adopt(&self, all: &[Self]) -> Result<Self, Refused> {
        let lost = Self::lost(all);
        // `all` may be stale.
        if !all.contains(self)
            || self.is_suspended()
            || !lost.intersection(&self.pending_cleanup).is_empty()
        {
            return Err(Refused::Busy);
        }
        let mut table = self.clone();
        table.take_ownership(&lost, all);
        Ok(table)
    }

    /// Takes ownership of `slots`, with epochs higher than any in `all`.
    fn take_ownership(&mut self, slots: &SlotSet, all: &[Self]) {
        self.owned = self.owned.union(slots);
        self.forget_transferred(slots);
        for slot in slots.iter() {
            let newest = all.iter().map(|table| table.epoch(slot)).max().unwrap_or_default();
            self.epochs[usize::from(slot.number())] = newest + 1;
        }
    }

    fn forget_transferred(&mut self, slots: &SlotSet) {
        for transferred in self.transferred.values_mut() {
            *transferred = transferred.without(slots);
        }
        self.transferred.retain(|_, transferred| !transferred.is_empty());
    }

    /// Queues migrations from other groups.
    #[doc(alias = "schedule_imports")]
    pub fn expect(&self, arrivals: Vec<Arrival>) -> Result<Self, Refused> {
        let mut table = self.clone();
        for arrival in arrivals {
            let taken = table.held_slots().union(&table.expected_slots());
            if !taken.intersection(&arrival.slots).is_empty() || arrival.slots.is_empty() {
                return Err(Refused::Mine);
            }
            if table.arrivals.len() >= ARRIVALS_MAX {
                return Err(Refused::Busy);
            }
            table.arrivals.push(arrival);
        }
        Ok(table)
    }

    /// Cancels all queued migrations.
    #[must_use]
    pub fn cancel_arrivals(&self) -> Self {
        let mut table = self.clone();
        for arrival in &mut table.arrivals {
            arrival.unwanted = true;
        }
        table
    }

    /// Hands `slots` over to the group `to`.
    #[doc(alias = "transfer")]
    pub fn give(&self, to: &str, slots: &SlotSet) -> Result<Self, Refused> {
        if !self.owned.has_all(slots) || slots.is_empty() {
            return Err(Refused::NotMine);
        }
        let mut table = self.clone();
        table.owned = self.owned.without(slots);
        table.pending_cleanup = self.pending_cleanup.union(slots);
        let transferred = table.transferred.entry(to.to_owned()).or_default();
        *transferred = transferred.union(slots);
        for slot in slots.iter() {
            table.epochs[usize::from(slot.number())] += 1;
        }
        Ok(table)
    }

    /// Returns the state of the handover of `slots` from this group to `to`, whose table is
    /// `theirs`.
    #[must_use]
    pub fn handover_state(&self, to: &str, slots: &SlotSet, theirs: &Self) -> HandoverState {
        if self.owned.has_all(slots) {
            if mutants::is(Mutant::ClaimsWithoutGift) {
                return HandoverState::Given;
            }
            return HandoverState::Here;
        }
        let transferred =
            self.transferred.get(to).is_some_and(|transferred| transferred.has_all(slots));
        let is_newer = |slot: Slot| theirs.epoch(slot) < self.epoch(slot);
        if transferred && slots.iter().all(is_newer) {
            HandoverState::Given
        } else {
            HandoverState::Gone
        }
    }

    /// Completes migration `id`. `from` is the source's table, and `at` a source position at or
    /// after the handover.
    pub fn claim(&self, id: u64, from: &Self, at: Position) -> Result<Self, Refused> {
        let mut table = self.clone();
        let arrival = table.remove_arrival(id)?;
        table.owned = table.owned.union(&arrival.slots);
        table.pending_cleanup = table.pending_cleanup.without(&arrival.slots);
        table.forget_transferred(&arrival.slots);
        for slot in arrival.slots.iter() {
            table.epochs[usize::from(slot.number())] = from.epoch(slot);
        }
        // The source may itself have imported the slots from a third group.
        for (group, at) in from.seen().chain([(&*arrival.from, at)]) {
            let position = table.handover_positions.entry(group.to_owned()).or_default();
            *position = at.max(*position);
        }
        Ok(table)
    }

    /// Ends a failed migration. The records copied so far become garbage.
    pub fn abandon(&self, id: u64) -> Result<Self, Refused> {
        let mut table = self.clone();
        let arrival = table.remove_arrival(id)?;
        table.pending_cleanup = table.pending_cleanup.union(&arrival.slots);
        Ok(table)
    }

    fn remove_arrival(&mut self, id: u64) -> Result<Arrival, Refused> {
        let found = self.arrivals.iter().position(|arrival| arrival.id == id);
        let position = found.ok_or(Refused::NoMove)?;
        Ok(self.arrivals.remove(position))
    }

    /// Records that the leftover records of `slots` are deleted.
    #[must_use]
    pub fn swept(&self, slots: &SlotSet) -> Self {
        Self { pending_cleanup: self.pending_cleanup.without(slots), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Epoch, Index};

    const AT: Position = Position { epoch: Epoch(1), index: Index(9) };

    fn slots(text: &str) -> SlotSet {
        text.parse().unwrap()
    }

    fn arrival(id: u64, from: &str, text: &str) -> Arrival {
        Arrival { id, from: from.to_owned(), slots: slots(text), unwanted: false }
    }

    #[test]
    fn destination_inherits_handover_positions_of_its_source() {
        let moving = slots("0-9");
        let later = Position { epoch: Epoch(2), index: Index(4) };
        let a = Table::bootstrap("a", &[]).give("b", &moving).unwrap();
        let b = Table::default().expect(vec![arrival(1, "a", "0-9")]).unwrap();
        let b = b.claim(1, &a, AT).unwrap().give("c", &moving).unwrap();
        let c = Table::default().expect(vec![arrival(2, "b", "0-9")]).unwrap();
        let c = c.claim(2, &b, later).unwrap();
        assert_eq!(c.seen().collect::<Vec<_>>(), [("a", AT), ("b", later)]);
    }

    #[test]
    fn each_handover_increments_slot_epoch() {
        let a = Table::bootstrap("a", &[Table::default()]);
        let b = Table::default().expect(vec![arrival(1, "a", "0-9")]).unwrap();
        let slot = Slot::new(5).unwrap();
        let moving = slots("0-9");
        assert_eq!(a.handover_state("b", &moving, &b), HandoverState::Here);
        let a = a.give("b", &moving).unwrap();
        assert_eq!(a.give("c", &moving), Err(Refused::NotMine));
        assert_eq!(a.handover_state("b", &moving, &b), HandoverState::Given);
        assert_eq!(a.handover_state("c", &moving, &Table::default()), HandoverState::Gone);
        let b = b.claim(1, &a, AT).unwrap();
        assert_eq!((a.holder("a", slot), b.holder("b", slot)), (Some(("b", 2)), Some(("b", 2))));
        assert_eq!(
            a.handover_state("b", &moving, &b),
            HandoverState::Gone,
            "the handover was already claimed"
        );
        assert_eq!(b.seen().collect::<Vec<_>>(), [("a", AT)]);
        assert_eq!((a.litter(), b.litter()), (moving, SlotSet::default()));
        let a = a.swept(&moving).expect(vec![arrival(2, "b", "5")]).unwrap();
        let b = b.give("a", &slots("5")).unwrap();
        let a = a.claim(2, &b, AT).unwrap();
        assert_eq!(a.holder("a", slot), Some(("a", 3)));
        assert_eq!(Table::decode(&a.encode()).unwrap(), a);
    }

    #[test]
    fn group_that_lost_its_log_takes_only_unowned_slots() {
        let first = Table::bootstrap("a", &[]);
        let expecting = Table::default().expect(vec![arrival(1, "a", "0-99")]).unwrap();
        let b = expecting.claim(1, &first.give("b", &slots("0-99")).unwrap(), AT).unwrap();
        let restarted = Table::bootstrap("a", std::slice::from_ref(&b));
        assert_eq!(*restarted.mine(), slots("100-1023"));
        assert_eq!(restarted.holder("a", Slot::new(0).unwrap()), None);
    }

    #[test]
    fn lost_slots_are_adopted_only_with_current_tables() {
        let a = Table::bootstrap("a", &[]).give("b", &slots("0-99")).unwrap();
        let b = Table::default().expect(vec![arrival(1, "a", "0-99")]).unwrap();
        assert!(Table::lost(&[a.clone(), b]).is_empty(), "the slots are being migrated");
        let all = [a.clone(), Table::default()];
        assert_eq!(Table::lost(&all), slots("0-99"));
        assert_eq!(a.adopt(&all), Err(Refused::Busy), "there are old records");
        let a = a.swept(&slots("0-99"));
        assert_eq!(a.adopt(&all), Err(Refused::Busy), "the tables are stale");
        let adopted = a.adopt(&[a.clone(), Table::default()]).unwrap();
        assert_eq!(*adopted.mine(), SlotSet::ALL);
        assert_eq!(adopted.holder("a", Slot::new(5).unwrap()), Some(("a", 3)));
    }

    #[test]
    fn duplicate_import_is_rejected_and_abandoned_import_leaves_garbage() {
        let table = Table::default().expect(vec![arrival(1, "a", "0-9")]).unwrap();
        assert_eq!(table.expect(vec![arrival(2, "c", "9")]), Err(Refused::Mine));
        assert!(table.cancel_arrivals().arrivals()[0].unwanted);
        let table = table.abandon(1).unwrap();
        assert_eq!(table.litter(), slots("0-9"));
        assert_eq!(table.abandon(1), Err(Refused::NoMove));
    }
}

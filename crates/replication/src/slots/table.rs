//! What a group's log says about slots.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{SLOTS, Slot, SlotSet};
use crate::Position;
use crate::mutants::{self, Mutant};

/// Moves to one group that may wait for each other.
const ARRIVALS_MAX: usize = 64;
/// The first byte of an encoded table.
const FORMAT: u8 = 1;

/// The slots of a group, those it gave away and those it expects. A record of its own space in the group's
/// state: replicated, digested and in snapshots like any other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    mine: SlotSet,
    /// Former slots of this group, by who got them.
    given: BTreeMap<String, SlotSet>,
    /// By slot: how often it had changed hands when this group had to do with it last.
    epochs: Vec<u64>,
    arrivals: Vec<Arrival>,
    /// Slots of others of which there are still records here.
    litter: SlotSet,
    /// By group: up to where its history has to be known to know what it gave to this one.
    seen: BTreeMap<String, Position>,
}

/// Slots that are on their way to a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrival {
    /// Random.
    pub id: u64,
    /// Who has them.
    pub from: String,
    /// Which.
    pub slots: SlotSet,
    /// Somebody has changed their mind: if it is not too late, they stay.
    pub unwanted: bool,
}

/// What has become of slots that were to be given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// They are still with the group that was asked.
    Here,
    /// They are given.
    Given,
    /// Others have them, or some of them.
    Gone,
}

/// A change of slots that is not possible. Nothing happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// By now, or always.
    #[error("the group does not own these slots")]
    NotMine,
    /// It has them, or expects them.
    #[error("the group already owns these slots or is already importing them")]
    Mine,
    /// The fence is down, or was never up.
    #[error("the write fence on these slots has expired")]
    NotFenced,
    /// Another move has to end first.
    #[error("other slot moves must finish first")]
    Busy,
    /// It has ended.
    #[error("the slot move does not exist or has ended")]
    NoMove,
}

/// A table that this version cannot read.
#[derive(Debug, thiserror::Error)]
#[error("cannot decode the slot table; it is corrupt or was written by a newer version")]
pub struct InvalidTable(#[source] Option<postcard::Error>);

impl Default for Table {
    /// That of a group that never had a slot.
    fn default() -> Self {
        Self {
            mine: SlotSet::default(),
            given: BTreeMap::new(),
            epochs: vec![0; usize::from(SLOTS)],
            arrivals: Vec::new(),
            litter: SlotSet::default(),
            seen: BTreeMap::new(),
        }
    }
}

impl Table {
    /// For the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, vec![FORMAT]).expect("a slot table is always serializable")
    }

    /// From the log.
    pub fn decode(bytes: &[u8]) -> Result<Self, InvalidTable> {
        let table = match bytes.split_first() {
            Some((&FORMAT, rest)) => postcard::from_bytes::<Self>(rest),
            Some(_) | None => return Err(InvalidTable(None)),
        };
        let table = table.map_err(|error| InvalidTable(Some(error)))?;
        match table.epochs.len() == usize::from(SLOTS) {
            true => Ok(table),
            false => Err(InvalidTable(None)),
        }
    }

    /// Whether the group never had to do with slots.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.mine.is_empty()
            && self.given.is_empty()
            && self.arrivals.is_empty()
            && self.litter.is_empty()
            && self.seen.is_empty()
    }

    /// Whether the group has this slot.
    #[must_use]
    pub const fn owns(&self, slot: Slot) -> bool {
        self.mine.contains(slot)
    }

    /// All that it has.
    #[must_use]
    pub const fn mine(&self) -> &SlotSet {
        &self.mine
    }

    /// How often the slot had changed hands, as far as this group knows; 0: it never had to do with it.
    #[must_use]
    pub fn epoch(&self, slot: Slot) -> u64 {
        self.epochs[usize::from(slot.number())]
    }

    /// Who has the slot as far as this group, whose name is `me`, can tell, and since which epoch.
    #[must_use]
    pub fn holder<'a>(&'a self, me: &'a str, slot: Slot) -> Option<(&'a str, u64)> {
        let given = || self.given.iter().find(|(_, slots)| slots.contains(slot));
        let holder = if self.owns(slot) { Some(me) } else { given().map(|(to, _)| &**to) };
        holder.map(|holder| (holder, self.epoch(slot)))
    }

    /// Moves to this group, the first of which is under way.
    #[must_use]
    pub fn arrivals(&self) -> &[Arrival] {
        &self.arrivals
    }

    /// Slots whose records nobody needs here.
    #[must_use]
    pub fn litter(&self) -> SlotSet {
        self.arrivals.iter().fold(self.litter, |litter, arrival| litter.without(&arrival.slots))
    }

    /// By group: whoever has read what came from there must not see it older than this.
    pub fn seen(&self) -> impl Iterator<Item = (&str, Position)> {
        self.seen.iter().map(|(group, position)| (&**group, *position))
    }

    /// The slots that nobody else has, for the group that begins with them and whose name is `me`. `others`
    /// are the tables of every other group: it may be one that came back without its log.
    #[must_use]
    pub fn found(me: &str, others: &[Self]) -> Self {
        let theirs = others.iter().fold(SlotSet::default(), |all, other| {
            let expected = other.arrivals.iter().filter(|arrival| arrival.from != me);
            expected.fold(all.and(&other.mine), |all, arrival| all.and(&arrival.slots))
        });
        let mut table = Self::default();
        table.begin(&SlotSet::ALL.without(&theirs), others);
        table
    }

    /// The slots that no group has or expects any more, because one has lost its log. `all` are the tables of
    /// every group, at one moment.
    #[must_use]
    pub fn lost(all: &[Self]) -> SlotSet {
        all.iter().fold(SlotSet::ALL, |lost, table| {
            let expected = table.arrivals.iter().map(|arrival| arrival.slots);
            expected.fold(lost.without(&table.mine), |lost, slots| lost.without(&slots))
        })
    }

    /// Begins anew with all [lost](Self::lost) slots. For one group only, always the same: two that do so at the
    /// same time would both have them.
    pub fn adopt(&self, all: &[Self]) -> Result<Self, Refused> {
        let lost = Self::lost(all);
        // It may be long ago that `all` was true.
        if !all.contains(self) || !lost.common(&self.litter).is_empty() {
            return Err(Refused::Busy);
        }
        let mut table = self.clone();
        table.begin(&lost, all);
        Ok(table)
    }

    /// Has `slots` from now on, with epochs that nobody has heard of.
    fn begin(&mut self, slots: &SlotSet, all: &[Self]) {
        self.mine = self.mine.and(slots);
        self.forget_given(slots);
        for slot in slots.iter() {
            let newest = all.iter().map(|table| table.epoch(slot)).max().unwrap_or_default();
            self.epochs[usize::from(slot.number())] = newest + 1;
        }
    }

    fn forget_given(&mut self, slots: &SlotSet) {
        self.given.values_mut().for_each(|given| *given = given.without(slots));
        self.given.retain(|_, given| !given.is_empty());
    }

    /// Expects slots of other groups.
    pub fn expect(&self, arrivals: Vec<Arrival>) -> Result<Self, Refused> {
        let mut table = self.clone();
        for arrival in arrivals {
            let expected = table.arrivals.iter().map(|it| it.slots);
            let taken = expected.fold(table.mine, |all, slots| all.and(&slots));
            if !taken.common(&arrival.slots).is_empty() || arrival.slots.is_empty() {
                return Err(Refused::Mine);
            }
            if table.arrivals.len() >= ARRIVALS_MAX {
                return Err(Refused::Busy);
            }
            table.arrivals.push(arrival);
        }
        Ok(table)
    }

    /// Nobody wants the slots any more that are on their way.
    #[must_use]
    pub fn refuse(&self) -> Self {
        let mut table = self.clone();
        table.arrivals.iter_mut().for_each(|arrival| arrival.unwanted = true);
        table
    }

    /// Gives slots to another group.
    pub fn give(&self, to: &str, slots: &SlotSet) -> Result<Self, Refused> {
        if !self.mine.has_all(slots) || slots.is_empty() {
            return Err(Refused::NotMine);
        }
        let mut table = self.clone();
        table.mine = self.mine.without(slots);
        table.litter = self.litter.and(slots);
        let given = table.given.entry(to.to_owned()).or_default();
        *given = given.and(slots);
        slots.iter().for_each(|slot| table.epochs[usize::from(slot.number())] += 1);
        Ok(table)
    }

    /// What has become of `slots` that this group was to give to `to`, whose own table is `theirs`.
    #[must_use]
    pub fn fate(&self, to: &str, slots: &SlotSet, theirs: &Self) -> Fate {
        if self.mine.has_all(slots) {
            return if mutants::is(Mutant::ClaimsWithoutGift) { Fate::Given } else { Fate::Here };
        }
        let given = self.given.get(to).is_some_and(|given| given.has_all(slots));
        let is_news = |slot: Slot| theirs.epoch(slot) < self.epoch(slot);
        match given && slots.iter().all(is_news) {
            true => Fate::Given,
            false => Fate::Gone,
        }
    }

    /// Takes what `from`, a group with this table, has given. `at`: where its history says so, or later.
    pub fn claim(&self, id: u64, from: &Self, at: Position) -> Result<Self, Refused> {
        let mut table = self.clone();
        let arrival = table.end(id)?;
        table.mine = table.mine.and(&arrival.slots);
        table.litter = table.litter.without(&arrival.slots);
        table.forget_given(&arrival.slots);
        for slot in arrival.slots.iter() {
            table.epochs[usize::from(slot.number())] = from.epoch(slot);
        }
        let seen = table.seen.entry(arrival.from).or_default();
        *seen = at.max(*seen);
        Ok(table)
    }

    /// Ends a move that came to nothing.
    pub fn abandon(&self, id: u64) -> Result<Self, Refused> {
        let mut table = self.clone();
        let arrival = table.end(id)?;
        table.litter = table.litter.and(&arrival.slots);
        Ok(table)
    }

    fn end(&mut self, id: u64) -> Result<Arrival, Refused> {
        let found = self.arrivals.iter().position(|arrival| arrival.id == id);
        found.map(|at| self.arrivals.remove(at)).ok_or(Refused::NoMove)
    }

    /// There is nothing left here of these slots.
    #[must_use]
    pub fn swept(&self, slots: &SlotSet) -> Self {
        Self { litter: self.litter.without(slots), ..self.clone() }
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
    fn a_slot_goes_from_hand_to_hand_with_a_higher_epoch_each_time() {
        let a = Table::found("a", &[Table::default()]);
        let b = Table::default().expect(vec![arrival(1, "a", "0-9")]).unwrap();
        let (slot, moving) = (Slot::new(5).unwrap(), slots("0-9"));
        assert_eq!(a.fate("b", &moving, &b), Fate::Here);
        let a = a.give("b", &moving).unwrap();
        assert_eq!(a.give("c", &moving), Err(Refused::NotMine));
        assert_eq!(a.fate("b", &moving, &b), Fate::Given);
        assert_eq!(a.fate("c", &moving, &Table::default()), Fate::Gone);
        let b = b.claim(1, &a, AT).unwrap();
        assert_eq!((a.holder("a", slot), b.holder("b", slot)), (Some(("b", 2)), Some(("b", 2))));
        assert_eq!(a.fate("b", &moving, &b), Fate::Gone, "that was the last time");
        assert_eq!(b.seen().collect::<Vec<_>>(), [("a", AT)]);
        assert_eq!((a.litter(), b.litter()), (moving, SlotSet::default()));
        let a = a.swept(&moving).expect(vec![arrival(2, "b", "5")]).unwrap();
        let b = b.give("a", &slots("5")).unwrap();
        let a = a.claim(2, &b, AT).unwrap();
        assert_eq!(a.holder("a", slot), Some(("a", 3)));
        assert_eq!(Table::decode(&a.encode()).unwrap(), a);
    }

    #[test]
    fn a_group_that_lost_its_log_takes_only_what_nobody_has() {
        let first = Table::found("a", &[]);
        let expecting = Table::default().expect(vec![arrival(1, "a", "0-99")]).unwrap();
        let b = expecting.claim(1, &first.give("b", &slots("0-99")).unwrap(), AT).unwrap();
        let again = Table::found("a", std::slice::from_ref(&b));
        assert_eq!(*again.mine(), slots("100-1023"));
        assert_eq!(again.holder("a", Slot::new(0).unwrap()), None);
    }

    #[test]
    fn what_a_group_has_lost_goes_to_who_asks_for_it_while_nothing_changes() {
        let a = Table::found("a", &[]).give("b", &slots("0-99")).unwrap();
        let b = Table::default().expect(vec![arrival(1, "a", "0-99")]).unwrap();
        assert!(Table::lost(&[a.clone(), b]).is_empty(), "it is on its way");
        let all = [a.clone(), Table::default()];
        assert_eq!(Table::lost(&all), slots("0-99"));
        assert_eq!(a.adopt(&all), Err(Refused::Busy), "there are old records");
        let a = a.swept(&slots("0-99"));
        assert_eq!(a.adopt(&all), Err(Refused::Busy), "it was another table");
        let adopted = a.adopt(&[a.clone(), Table::default()]).unwrap();
        assert_eq!(*adopted.mine(), SlotSet::ALL);
        assert_eq!(adopted.holder("a", Slot::new(5).unwrap()), Some(("a", 3)));
    }

    #[test]
    fn what_is_not_wanted_is_litter_and_what_is_here_does_not_arrive() {
        let table = Table::default().expect(vec![arrival(1, "a", "0-9")]).unwrap();
        assert_eq!(table.expect(vec![arrival(2, "c", "9")]), Err(Refused::Mine));
        assert!(table.refuse().arrivals()[0].unwanted);
        let table = table.abandon(1).unwrap();
        assert_eq!(table.litter(), slots("0-9"));
        assert_eq!(table.abandon(1), Err(Refused::NoMove));
    }
}

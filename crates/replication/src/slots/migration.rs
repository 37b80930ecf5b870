//! The destination's part of a move.

use super::{Arrival, Fate, Table};
use crate::Position;
use crate::mutants::{self, Mutant};

/// What to do next. Whatever does not succeed: [`Course::failed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Ask the source's primary for its table. It lifts our fence first, and a quorum of its group confirms
    /// an entry that is younger than the question: so nothing is given from then on that is not in the
    /// answer. Then [`Course::settled`].
    Settle,
    /// Copy what is committed there; all of it, or up to `through`. What has come goes on from where it
    /// was. A quorum of this group must have confirmed an entry since the copy reached its end, also if
    /// there was nothing to copy. Then [`Course::copied`].
    Copy {
        /// The last entry that has to be there.
        through: Option<Position>,
    },
    /// Have the source's primary raise a fence. Then [`Course::fenced`].
    Fence,
    /// Have it give away what is behind the fence. Then [`Course::given`].
    Give,
    /// Log that the slots are ours: [`Table::claim`] with these.
    Claim {
        /// The source's.
        table: Box<Table>,
        /// Where it says so, or later.
        at: Position,
    },
    /// Log that nothing came of it: [`Table::abandon`].
    Abandon,
}

/// Where a move is. Begins anew with every primary of the destination.
#[derive(Clone, Debug)]
pub struct Course {
    me: String,
    arrival: Arrival,
    next: Next,
}

impl Course {
    /// The move to the group `me` that its table expects.
    #[must_use]
    pub const fn new(me: String, arrival: Arrival) -> Self {
        Self { me, arrival, next: Next::Settle }
    }

    /// What is moved.
    #[must_use]
    pub const fn arrival(&self) -> &Arrival {
        &self.arrival
    }

    /// What to do.
    #[must_use]
    pub const fn next(&self) -> &Next {
        &self.next
    }

    /// It did not succeed, or nobody knows.
    pub fn failed(&mut self) {
        self.next = Next::Settle;
    }

    /// The source's table, and ours.
    pub fn settled(&mut self, theirs: Table, ours: &Table, at: Position) {
        let expected = ours.arrivals().iter().find(|arrival| arrival.id == self.arrival.id);
        self.arrival.unwanted |= expected.is_some_and(|arrival| arrival.unwanted);
        self.next = match theirs.fate(&self.me, &self.arrival.slots, ours) {
            Fate::Given => Next::Claim { table: Box::new(theirs), at },
            Fate::Here if !self.arrival.unwanted => Next::Copy { through: None },
            Fate::Here | Fate::Gone => Next::Abandon,
        };
    }

    /// A quorum has the copy up to here.
    pub fn copied(&mut self, at: Position) {
        match self.next {
            Next::Copy { through: None } => self.next = Next::Fence,
            Next::Copy { through: Some(through) } if through.index <= at.index => {
                self.next = Next::Give;
            }
            _ => (),
        }
    }

    /// No write is accepted behind `last`, for a while.
    pub fn fenced(&mut self, last: Position) {
        let early = mutants::is(Mutant::GivesBeforeTheEnd);
        self.next = if early { Next::Give } else { Next::Copy { through: Some(last) } };
    }

    /// The slots are given: this is the source's table since.
    pub fn given(&mut self, theirs: Table, at: Position) {
        self.next = Next::Claim { table: Box::new(theirs), at };
    }
}

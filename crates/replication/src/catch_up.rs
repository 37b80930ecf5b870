//! A member that is getting its entries again: its disk was replaced, or its log damaged.
//!
//! It may have confirmed what it does not have yet, so its word counts for no majority
//! ([`crate::promotion`]) until it has everything that its primary had when it joined: what it once
//! confirmed and was committed is among that.

use crate::Index;

/// How far it has come. Whether it is over is kept on disk, how much is missing is not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Filling {
    Done,
    /// The primary has not said yet how much it has.
    Begun,
    Until(Index),
}

impl Filling {
    pub(crate) const fn of(is_filling: bool) -> Self {
        if is_filling { Self::Begun } else { Self::Done }
    }

    pub(crate) fn is_over(self) -> bool {
        self == Self::Done
    }

    /// What another primary had says nothing about what this one has.
    pub(crate) fn joins(&mut self) {
        *self = Self::of(!self.is_over());
    }

    /// The primary's log goes up to `last`.
    pub(crate) fn told(&mut self, last: Index) {
        if *self == Self::Begun {
            *self = Self::Until(last);
        }
    }

    /// Our disk has everything up to `durable`. Whether that ends it.
    pub(crate) fn reached(&mut self, durable: Index) -> bool {
        let ends = matches!(*self, Self::Until(last) if last <= durable);
        if ends {
            *self = Self::Done;
        }
        ends
    }
}

//! The ready set, in strict priority order, and message counts by state.

use serde::{Deserialize, Serialize};

use super::{LEVELS, State, Tracked};
use crate::bits::Bits;

/// Message counts by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Depth {
    /// Deliverable now, or blocked by an earlier message of their group.
    pub ready: u64,
    /// Leased or reserved.
    pub in_flight: u64,
    /// Not due yet.
    pub delayed: u64,
    /// Waiting to be dead-lettered or discarded.
    pub doomed: u64,
}

/// The ready messages by priority. Levels are allocated on demand, because most queues use one and
/// thousands of queues and subscriptions may be empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Ready {
    levels: Vec<Level>,
}

#[derive(Clone, Debug, Default)]
struct Level {
    ready: Bits,
    depth: Depth,
}

impl Ready {
    pub(super) fn insert(&mut self, priority: u8, id: u64) {
        self.level(priority).ready.insert(id);
    }

    pub(super) fn remove(&mut self, priority: u8, id: u64) {
        self.level(priority).ready.remove(id);
    }

    pub(super) fn first(&self) -> Option<u64> {
        self.levels.iter().rev().find_map(|level| level.ready.first())
    }

    /// Iterates over the first message of each priority, from 0 up.
    pub(super) fn heads(&self) -> impl Iterator<Item = Option<u64>> + '_ {
        self.levels.iter().map(|level| level.ready.first())
    }

    /// Returns the priority of a message, if it is ready.
    pub(super) fn priority(&self, id: u64) -> Option<u8> {
        let at = self.levels.iter().rposition(|level| level.ready.contains(id))?;
        u8::try_from(at).ok()
    }

    /// Returns the lowest ready message, if it is below `id`.
    pub(super) fn below(&self, id: u64) -> Option<u64> {
        let firsts = self.levels.iter().filter_map(|level| level.ready.first());
        firsts.min().filter(|first| *first < id)
    }

    /// Iterates over `(priority, id)` in strict priority order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, u64)> + '_ {
        let levels = self.levels.iter().enumerate().rev();
        levels.flat_map(|(priority, level)| level.ready.iter().map(move |id| (priority, id)))
    }

    /// Iterates over the messages of one priority, in delivery order.
    pub(super) fn of(&self, priority: usize) -> impl Iterator<Item = u64> + '_ {
        self.levels.get(priority).into_iter().flat_map(|level| level.ready.iter())
    }

    /// Iterates over the counts of all [`LEVELS`], lowest first.
    pub(super) fn depths(&self) -> impl Iterator<Item = Depth> + '_ {
        (0..LEVELS).map(|at| self.levels.get(at).map_or_else(Depth::default, |level| level.depth))
    }

    fn level(&mut self, priority: u8) -> &mut Level {
        let at = usize::from(priority);
        if self.levels.len() <= at {
            self.levels.resize_with(at + 1, Level::default);
        }
        &mut self.levels[at]
    }

    /// Adds `change` to the counter of the message's state.
    pub(super) fn count(&mut self, message: &Tracked, change: i64) {
        let depth = &mut self.level(message.spec.priority).depth;
        let counter = match message.state {
            State::Ready | State::Blocked => &mut depth.ready,
            State::Leased { .. } => &mut depth.in_flight,
            State::Delayed { .. } => &mut depth.delayed,
            State::DeadLettering(_) => &mut depth.doomed,
        };
        *counter =
            counter.checked_add_signed(change).expect("a depth counter never becomes negative");
    }
}

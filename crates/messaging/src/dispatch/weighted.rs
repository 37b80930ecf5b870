//! Weighted priorities, as in RabbitMQ's quorum queues.
//!
//! There are two classes, and each is delivered in the order of its IDs. While both have messages,
//! every third delivery takes the oldest message of either class, so normal messages never starve. A
//! redelivery precedes both classes.

use super::{Dispatcher, LEVELS};

/// The lowest priority of the high class.
pub(crate) const HIGH_PRIORITY: u8 = 5;
/// The number of consecutive deliveries that prefer the high class.
const WEIGHT: u8 = 2;

/// The position in the cycle of first deliveries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn(u8);

impl Turn {
    pub(super) const fn next(self) -> Self {
        Self((self.0 + 1) % (WEIGHT + 1))
    }
}

/// The first ready message of a priority.
#[derive(Clone, Copy)]
struct Head {
    priority: usize,
    id: u64,
}

impl Dispatcher {
    /// Selects weighted or strict priorities.
    pub(crate) fn set_weighted(&mut self, is_weighted: bool) {
        self.turn = is_weighted.then(|| self.turn.unwrap_or_default());
    }

    /// Returns the ready message that is delivered next.
    pub(super) fn next_ready(&self) -> Option<u64> {
        match self.turn {
            Some(turn) => self.choose(self.ready.heads(), turn).map(|head| head.id),
            None => self.ready.first(),
        }
    }

    /// Iterates over the priority and the ID of the ready messages, in delivery order.
    pub(super) fn ready_in_order(&self) -> impl Iterator<Item = (usize, u64)> + '_ {
        let strict = self.turn.is_none().then(|| self.ready.iter());
        let weighted = self.turn.map(|turn| self.weighted_order(turn));
        strict.into_iter().flatten().chain(weighted.into_iter().flatten())
    }

    fn weighted_order(&self, mut turn: Turn) -> impl Iterator<Item = (usize, u64)> + '_ {
        let mut levels: Vec<_> =
            (0..LEVELS).map(|priority| self.ready.of(priority).peekable()).collect();
        std::iter::from_fn(move || {
            let heads = levels.iter_mut().map(|level| level.peek().copied());
            let Head { priority, id } = self.choose(heads, turn)?;
            levels[priority].next();
            if self.attempts(id) == 0 {
                turn = turn.next();
            }
            Some((priority, id))
        })
    }

    /// Selects one of `heads`, which has the first message of each priority from 0 up.
    fn choose(&self, heads: impl Iterator<Item = Option<u64>>, turn: Turn) -> Option<Head> {
        let mut normal: Option<Head> = None;
        let mut high: Option<Head> = None;
        for (priority, id) in heads.enumerate() {
            let Some(id) = id else { continue };
            let class =
                if priority >= usize::from(HIGH_PRIORITY) { &mut high } else { &mut normal };
            if class.is_none_or(|head| id < head.id) {
                *class = Some(Head { priority, id });
            }
        }
        let (Some(normal), Some(high)) = (normal, high) else { return normal.or(high) };
        let is_high_older = high.id < normal.id;
        let takes_high = match (self.attempts(high.id), self.attempts(normal.id)) {
            (0, 0) => turn.0 < WEIGHT || is_high_older,
            (0, _) => false,
            (_, 0) => true,
            _ => is_high_older,
        };
        Some(if takes_high { high } else { normal })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{PerGroup, Release, Spec};
    use super::*;
    use crate::config::Policy;
    use crate::ids::Epoch;

    /// The IDs start at 0.
    fn weighted(priorities: &[u8]) -> Dispatcher {
        let mut dispatcher = Dispatcher::default();
        dispatcher.set_weighted(true);
        for (id, priority) in (0..).zip(priorities) {
            dispatcher.add(id, Spec { priority: *priority, ..Spec::default() });
        }
        dispatcher
    }

    fn take(dispatcher: &mut Dispatcher, max: usize) -> Vec<u64> {
        let upcoming: Vec<u64> = dispatcher.upcoming().take(max).collect();
        let taken = dispatcher.take(max, PerGroup::Many, 100, Epoch(1));
        assert_eq!(Vec::from_iter(taken.iter().map(|taken| taken.id)), upcoming);
        upcoming
    }

    #[test]
    fn every_third_delivery_takes_older_normal_message() {
        let mut dispatcher = weighted(&[0, 4, 1, 5, 9, 5, 6, 5]);
        assert_eq!(take(&mut dispatcher, 1), [3]);
        assert_eq!(take(&mut dispatcher, 9), [4, 0, 5, 6, 1, 7, 2]);
    }

    #[test]
    fn normal_message_never_overtakes_high_one() {
        assert_eq!(take(&mut weighted(&[5, 5, 5, 5, 0]), 9), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn redelivery_precedes_high_message() {
        let mut dispatcher = weighted(&[0]);
        take(&mut dispatcher, 1);
        dispatcher.add(1, Spec { priority: 5, ..Spec::default() });
        dispatcher.release(0, Release::Free { delay_ms: 0 }, &Policy::default());
        assert_eq!(take(&mut dispatcher, 9), [0, 1]);
    }

    #[test]
    fn weighting_outlasts_purge() {
        let mut dispatcher = weighted(&[]);
        dispatcher.clear();
        dispatcher.add(0, Spec::default());
        dispatcher.add(1, Spec { priority: 4, ..Spec::default() });
        assert_eq!(take(&mut dispatcher, 9), [0, 1]);
    }
}

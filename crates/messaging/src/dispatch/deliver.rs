//! Handing out: what goes next, and what of its group goes with it.
//!
//! A message of a group goes when every one before it is gone, or goes to the same consumer in the
//! same take. So a batch holds as many of a group as there are, in order, and nobody else gets
//! more of that group before the first of them is settled or given back; then it begins with that
//! one again. FIFO queues of SQS do the same.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Dispatcher, State};
use crate::ids::{Epoch, Millis};

/// A message handed to a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Taken {
    /// Its number.
    pub id: u64,
    /// Which delivery this is; the first is 1.
    pub delivery: u32,
    /// Until when it is the consumer's.
    pub until: Millis,
}

/// How many messages of one group a consumer takes at a time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PerGroup {
    /// As many as there are: it works through them in order.
    #[default]
    Many,
    /// One: it works on all that it takes at once.
    One,
}

impl Dispatcher {
    /// Hands out up to `max` messages, to be held until then. Call [`Self::advance`] first.
    pub fn take(
        &mut self,
        max: usize,
        per_group: PerGroup,
        until: Millis,
        epoch: Epoch,
    ) -> Vec<Taken> {
        let mut taken = Vec::new();
        // What this take made ready, because it goes with the one before it.
        let mut followers = Vec::new();
        let mut follower = None;
        while taken.len() < max
            && let Some(id) = self.next_after(follower)
        {
            taken.push(self.hand_out(id, until, epoch));
            follower = match per_group {
                PerGroup::Many => self.follower_of(id),
                PerGroup::One => None,
            };
            followers.extend(follower);
        }
        for id in followers {
            if self.work[&id].state == State::Ready {
                self.enter(id, State::Behind);
            }
        }
        taken
    }

    /// Messages in the order in which one consumer that takes them all would get them.
    pub fn upcoming(&self) -> impl Iterator<Item = u64> + '_ {
        let mut ready = self.ready.iter().map(|(priority, id)| (Reverse(priority), id)).peekable();
        // What the ones before it made ready.
        let mut followers = BTreeSet::new();
        let mut follower: Option<(Reverse<usize>, u64)> = None;
        std::iter::from_fn(move || {
            let firsts = ready.peek().into_iter().chain(followers.first());
            let first = firsts.min().copied()?;
            let next = follower.filter(|(priority, _)| *priority == first.0).unwrap_or(first);
            if !followers.remove(&next) {
                ready.next();
            }
            follower = self.behind(next.1).map(|id| {
                let priority = usize::from(self.work[&id].spec.priority);
                (Reverse(priority), id)
            });
            followers.extend(follower);
            Some(next.1)
        })
    }

    /// Hands out one message that is ready.
    pub(crate) fn hand_out(&mut self, id: u64, until: Millis, epoch: Epoch) -> Taken {
        self.enter(id, State::Held { until, epoch, since: self.now });
        let work = self.work.get_mut(&id).expect("the message was just leased");
        work.attempts = work.attempts.saturating_add(1);
        work.told = false;
        if work.first_ms == 0 {
            work.first_ms = self.now;
        }
        let delivery = work.attempts;
        self.report(id);
        Taken { id, delivery, until }
    }

    /// One group before the next, which is left to others; unless that has a higher priority.
    fn next_after(&self, follower: Option<u64>) -> Option<u64> {
        let first = self.ready.first()?;
        let goes_on = |id: &u64| self.ready.priority(*id) == self.ready.priority(first);
        follower.filter(goes_on).or(Some(first))
    }

    /// Makes ready what stands right behind a message that has just been handed out, if it is due.
    fn follower_of(&mut self, id: u64) -> Option<u64> {
        let next = self.behind(id)?;
        self.enter(next, State::Ready);
        Some(next)
    }

    /// What may go with this message: what stands right behind it, if it is due.
    fn behind(&self, id: u64) -> Option<u64> {
        let group = self.work.get(&id)?.spec.group?;
        let next = self.groups.after(group, id)?;
        let work = &self.work[&next];
        (work.state == State::Behind && work.spec.due <= self.now).then_some(next)
    }
}

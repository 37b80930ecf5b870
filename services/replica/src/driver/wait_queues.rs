//! The queues of the waiters of each key, and the order in which the driver serves them.
//!
//! A change of a key makes the oldest waiter of each of its queues a candidate. When a candidate leaves,
//! the next waiter of that queue becomes one. A change therefore costs one step for each waiter that it
//! serves and one for each queue of its key, however many waiters stay idle.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::Instant;

use crate::blocking_write::AwaitedKey;

/// The number of a waiter, in order of arrival.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WaiterId(u64);

/// The oldest waiter of a queue whose key has changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Candidate {
    pub(super) waiter: WaiterId,
    pub(super) awaited: AwaitedKey,
}

struct Waiter<T> {
    value: T,
    keys: Vec<AwaitedKey>,
    deadline: Option<Instant>,
}

/// The queues of one key, by their condition. None is empty.
type KeyQueues = BTreeMap<Bytes, BTreeSet<WaiterId>>;

pub(super) struct WaitQueues<T> {
    waiters: BTreeMap<WaiterId, Waiter<T>>,
    queues: BTreeMap<Bytes, KeyQueues>,
    /// Oldest first, so that the order of arrival also holds among waiters with several keys.
    candidates: BTreeSet<Candidate>,
    deadlines: BTreeSet<(Instant, WaiterId)>,
    last_id: WaiterId,
}

impl<T> WaitQueues<T> {
    pub(super) const fn new() -> Self {
        Self {
            waiters: BTreeMap::new(),
            queues: BTreeMap::new(),
            candidates: BTreeSet::new(),
            deadlines: BTreeSet::new(),
            last_id: WaiterId(0),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub(super) fn is_awaited(&self, key: &Bytes) -> bool {
        self.queues.contains_key(key)
    }

    pub(super) fn get(&self, id: WaiterId) -> Option<&T> {
        self.waiters.get(&id).map(|waiter| &waiter.value)
    }

    /// Returns up to `limit` queues of `key`, each with up to `limit` of its oldest waiters.
    pub(super) fn oldest_of_queues(&self, key: &Bytes, limit: usize) -> Vec<Vec<WaiterId>> {
        let Some(queues) = self.queues.get(key) else { return Vec::new() };
        let queues = queues.values().take(limit);
        queues.map(|queue| queue.iter().copied().take(limit).collect()).collect()
    }

    /// Adds a waiter to the end of the queues of `keys`.
    pub(super) fn push(&mut self, value: T, keys: Vec<AwaitedKey>, deadline: Option<Instant>) {
        self.last_id.0 += 1;
        let id = self.last_id;
        for AwaitedKey { key, condition } in &keys {
            let queues = self.queues.entry(key.clone()).or_default();
            queues.entry(condition.clone()).or_default().insert(id);
        }
        if let Some(deadline) = deadline {
            self.deadlines.insert((deadline, id));
        }
        self.waiters.insert(id, Waiter { value, keys, deadline });
    }

    /// Records a put or a deletion of `key`.
    pub(super) fn wake(&mut self, key: &Bytes) {
        if let Some(queues) = self.queues.get(key) {
            add_candidates(&mut self.candidates, key, queues);
        }
    }

    /// Records that any key may have changed.
    pub(super) fn wake_all(&mut self) {
        for (key, queues) in &self.queues {
            add_candidates(&mut self.candidates, key, queues);
        }
    }

    pub(super) fn has_candidates(&self) -> bool {
        !self.candidates.is_empty()
    }

    /// Returns the oldest candidate. It stays one until it is removed or dismissed.
    pub(super) fn next_candidate(&self) -> Option<(Candidate, &T)> {
        let candidate = self.candidates.first()?;
        let waiter = self.waiters.get(&candidate.waiter)?;
        Some((candidate.clone(), &waiter.value))
    }

    /// Leaves a candidate and the rest of its queue waiting until their key changes again.
    pub(super) fn dismiss(&mut self, candidate: &Candidate) {
        self.candidates.remove(candidate);
    }

    /// Removes a waiter from all its queues.
    pub(super) fn remove(&mut self, id: WaiterId) -> Option<T> {
        let Waiter { value, keys, deadline } = self.waiters.remove(&id)?;
        if let Some(deadline) = deadline {
            self.deadlines.remove(&(deadline, id));
        }
        for awaited in keys {
            let successor = self.leave_queue(id, &awaited);
            let candidate = Candidate { waiter: id, awaited };
            if self.candidates.remove(&candidate)
                && let Some(successor) = successor
            {
                self.candidates.insert(Candidate { waiter: successor, ..candidate });
            }
        }
        Some(value)
    }

    /// Removes a waiter from one queue, and returns the oldest that remains.
    fn leave_queue(&mut self, id: WaiterId, awaited: &AwaitedKey) -> Option<WaiterId> {
        let queues = self.queues.get_mut(&awaited.key)?;
        let queue = queues.get_mut(&awaited.condition)?;
        queue.remove(&id);
        if let Some(oldest) = queue.first() {
            return Some(*oldest);
        }
        queues.remove(&awaited.condition);
        if queues.is_empty() {
            self.queues.remove(&awaited.key);
        }
        None
    }

    pub(super) fn remove_oldest(&mut self) -> Option<T> {
        let id = *self.waiters.keys().next()?;
        self.remove(id)
    }

    pub(super) fn remove_matching(&mut self, matches: impl Fn(&T) -> bool) {
        let matching = self.waiters.iter().filter(|(_, waiter)| matches(&waiter.value));
        let ids: Vec<WaiterId> = matching.map(|(id, _)| *id).collect();
        for id in ids {
            self.remove(id);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Removes the waiter with the earliest deadline, if that has passed.
    pub(super) fn remove_expired(&mut self, now: Instant) -> Option<T> {
        let &(deadline, id) = self.deadlines.first()?;
        if deadline > now { None } else { self.remove(id) }
    }
}

fn add_candidates(candidates: &mut BTreeSet<Candidate>, key: &Bytes, queues: &KeyQueues) {
    for (condition, queue) in queues {
        if let Some(&waiter) = queue.first() {
            let awaited = AwaitedKey { key: key.clone(), condition: condition.clone() };
            candidates.insert(Candidate { waiter, awaited });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn keys(condition: &'static str, names: &[&'static str]) -> Vec<AwaitedKey> {
        let awaited = |name| AwaitedKey { key: Bytes::from(name), condition: condition.into() };
        names.iter().copied().map(awaited).collect()
    }

    /// Removes each candidate that `is_ready`, and returns all candidates in order.
    fn serve(queues: &mut WaitQueues<u32>, is_ready: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut checked = Vec::new();
        while let Some((candidate, &value)) = queues.next_candidate() {
            checked.push(value);
            if is_ready(value) {
                queues.remove(candidate.waiter);
            } else {
                queues.dismiss(&candidate);
            }
        }
        checked
    }

    #[test]
    fn change_checks_only_served_waiters_and_one_more_per_queue() {
        let mut queues = WaitQueues::new();
        for number in 0..1000 {
            let condition = if number < 500 { "zset" } else { "list" };
            queues.push(number, keys(condition, &["jobs"]), None);
        }
        queues.wake(&"other".into());
        assert!(!queues.has_candidates());
        queues.wake(&"jobs".into());
        let checked = serve(&mut queues, |number| (500..502).contains(&number));
        assert_eq!(checked, [0, 500, 501, 502]);
    }

    #[test]
    fn waiters_of_several_keys_are_served_in_order_of_arrival_and_leave_nothing_behind() {
        let mut queues = WaitQueues::new();
        queues.push(1, keys("list", &["b"]), None);
        queues.push(2, keys("list", &["b", "a", "b"]), Some(Instant::now()));
        queues.push(3, keys("list", &["a"]), None);
        queues.wake_all();
        assert_eq!(serve(&mut queues, |_| true), [1, 2, 3]);
        assert!(queues.is_empty() && queues.queues.is_empty());
        assert_eq!(queues.next_deadline(), None);
    }

    #[test]
    fn candidate_that_expires_or_is_cancelled_passes_its_turn_on() {
        let now = Instant::now();
        let later = now + Duration::from_secs(1);
        let mut queues = WaitQueues::new();
        queues.push(1, keys("list", &["jobs"]), Some(now));
        queues.push(2, keys("list", &["jobs"]), None);
        queues.push(3, keys("list", &["jobs"]), Some(later));
        queues.wake(&"jobs".into());
        assert_eq!(queues.remove_expired(now), Some(1));
        assert_eq!(queues.remove_expired(now), None);
        queues.remove_matching(|number| *number == 2);
        assert_eq!(queues.next_deadline(), Some(later));
        assert_eq!(serve(&mut queues, |_| true), [3]);
    }
}

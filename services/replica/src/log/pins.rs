//! Who besides the members still reads the log, and from where: it is not compacted under them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use replication::Index;

/// Readers that are remembered; the log is not kept for more.
const READERS_MAX: usize = 10_000;

/// All readers. Clones share them.
#[derive(Clone)]
pub(crate) struct Holds {
    readers: Arc<Mutex<Readers>>,
    clock: Clock,
}

#[derive(Default)]
struct Readers {
    last: u64,
    held: BTreeMap<u64, Held>,
}

struct Held {
    after: Index,
    /// A node that follows this one.
    follower: Option<Arc<str>>,
    until: Option<Instant>,
}

/// Entries behind some index stay. Dropped, it lets them go.
pub(crate) struct Hold {
    holds: Holds,
    id: u64,
    lingers: Duration,
}

impl Holds {
    pub(crate) fn new(clock: Clock) -> Self {
        Self { readers: Arc::default(), clock }
    }

    fn lock(&self) -> MutexGuard<'_, Readers> {
        self.readers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps what follows `after`, for a reader that is here.
    pub(crate) fn hold(&self, after: Index) -> Hold {
        self.add(after, None)
    }

    /// The same for a node that follows this one.
    pub(crate) fn hold_for(&self, follower: &str, after: Index) -> Hold {
        self.add(after, Some(follower.into()))
    }

    fn add(&self, after: Index, follower: Option<Arc<str>>) -> Hold {
        let mut readers = self.lock();
        readers.last += 1;
        let id = readers.last;
        if readers.held.len() < READERS_MAX {
            readers.held.insert(id, Held { after, follower, until: None });
        }
        Hold { holds: self.clone(), id, lingers: Duration::ZERO }
    }

    /// The last entry that the slowest reader has, if there is a reader.
    pub(crate) fn slowest(&self) -> Option<Index> {
        let now = self.clock.now();
        let mut readers = self.lock();
        readers.held.retain(|_, held| held.until.is_none_or(|until| now < until));
        readers.held.values().map(|held| held.after).min()
    }

    /// The nodes that follow this one, and what they have.
    pub(crate) fn followers(&self) -> Vec<(Arc<str>, Index)> {
        let readers = self.lock();
        let follower = |held: &Held| Some((held.follower.clone()?, held.after));
        readers.held.values().filter_map(follower).collect()
    }
}

impl Hold {
    /// The reader has everything up to `after` by now.
    pub(crate) fn advance(&self, after: Index) {
        if let Some(held) = self.holds.lock().held.get_mut(&self.id) {
            held.after = held.after.max(after);
        }
    }

    /// Lets go only a while after it was dropped: the reader may come back for the rest.
    pub(crate) const fn lingering(mut self, lingers: Duration) -> Self {
        self.lingers = lingers;
        self
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let until = self.holds.clock.now() + self.lingers;
        let mut readers = self.holds.lock();
        match readers.held.get_mut(&self.id) {
            Some(held) if !self.lingers.is_zero() => held.until = Some(until),
            _ => drop(readers.held.remove(&self.id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_kept_for_the_slowest_reader_and_for_one_that_comes_back() {
        let clock = Clock::manual(0);
        let holds = Holds::new(clock.clone());
        assert_eq!(holds.slowest(), None);
        let (slow, fast) = (holds.hold_for("replica-4", Index(3)), holds.hold(Index(7)));
        slow.advance(Index(5));
        assert_eq!(holds.slowest(), Some(Index(5)));
        assert_eq!(holds.followers(), [("replica-4".into(), Index(5))]);
        drop(slow);
        assert_eq!(holds.slowest(), Some(Index(7)));
        drop(fast.lingering(Duration::from_secs(60)));
        clock.advance(Duration::from_secs(59));
        assert_eq!(holds.slowest(), Some(Index(7)));
        clock.advance(Duration::from_secs(1));
        assert_eq!(holds.slowest(), None);
    }
}

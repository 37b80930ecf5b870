//! The local expiry timers of streams. Only the leader acts on them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Lifetime, StreamId, StreamPath};
use crate::ids::Millis;

/// A stream that the leader found expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overdue {
    pub path: StreamPath,
    pub id: StreamId,
    /// Its change count. If it has changed since, the stream is not removed.
    pub changes: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ExpiryTimers {
    by_path: BTreeMap<StreamPath, Millis>,
    by_time: BTreeSet<(Millis, StreamPath)>,
    /// True if the idle timers must restart at the next check, when the time is known.
    restart: bool,
}

/// Returns the expiry time of a stream that was last used at `used`.
pub(super) fn at(lifetime: Lifetime, used: Millis) -> Option<Millis> {
    match lifetime {
        Lifetime::Unbounded => None,
        Lifetime::Idle(seconds) => Some(used.saturating_add(seconds.saturating_mul(1_000))),
        Lifetime::Until(end) => Some(end),
    }
}

impl ExpiryTimers {
    pub(super) fn set(&mut self, path: &StreamPath, at: Option<Millis>) {
        if let Some(previous) = self.by_path.remove(path) {
            self.by_time.remove(&(previous, path.clone()));
        }
        if let Some(at) = at {
            self.by_path.insert(path.clone(), at);
            self.by_time.insert((at, path.clone()));
        }
    }

    pub(super) fn restart(&mut self) {
        self.restart = true;
    }

    pub(super) fn take_restart(&mut self) -> bool {
        std::mem::take(&mut self.restart)
    }

    /// Returns up to `max` streams that have expired at `now`, and the next expiry time.
    pub(super) fn until(&self, now: Millis, max: usize) -> (Vec<StreamPath>, Option<Millis>) {
        let due = self.by_time.iter().take_while(|(at, _)| *at <= now).take(max);
        let due: Vec<_> = due.map(|(_, path)| path.clone()).collect();
        let next = self.by_time.iter().nth(due.len()).map(|(at, _)| *at);
        (due, next)
    }
}

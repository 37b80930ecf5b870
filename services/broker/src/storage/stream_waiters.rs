//! Per-stream change notifications, so that an entry wakes only the readers of its own stream.

use std::collections::BTreeMap;

use messaging::stream::StreamPath;
use tokio::sync::watch;

/// Bells that nobody hears are thrown away when there are so many, and twice as many as were heard
/// the last time.
const MIN_SWEEP: usize = 256;

/// One bell for each stream somebody waits for.
#[derive(Debug, Default)]
pub(crate) struct StreamWaiters {
    waiters: BTreeMap<StreamPath, watch::Sender<u64>>,
    heard: usize,
}

impl StreamWaiters {
    /// Resolves at every change from now on. The receiver ends with the copy of the group.
    pub(crate) fn subscribe(&mut self, path: &StreamPath) -> watch::Receiver<u64> {
        if MIN_SWEEP.max(2 * self.heard) <= self.waiters.len() {
            self.waiters.retain(|_, bell| bell.receiver_count() > 0);
            self.heard = self.waiters.len();
        }
        self.waiters.entry(path.clone()).or_default().subscribe()
    }

    /// Something happened to these streams.
    pub(crate) fn notify(&mut self, paths: &[StreamPath]) {
        if self.waiters.is_empty() {
            return;
        }
        for path in paths {
            if let Some(bell) = self.waiters.get(path)
                && bell.receiver_count() == 0
            {
                self.waiters.remove(path);
            } else if let Some(bell) = self.waiters.get(path) {
                bell.send_modify(|count| *count += 1);
            }
        }
    }

    /// Something may have happened to any stream.
    pub(crate) fn notify_all(&mut self) {
        for bell in self.waiters.values() {
            bell.send_modify(|count| *count += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bell_is_heard_by_those_who_wait_and_forgotten_after_them() {
        let path = |number: usize| format!("s{number}").parse::<StreamPath>().unwrap();
        let mut waiters = StreamWaiters::default();
        let (one, other) = (waiters.subscribe(&path(1)), waiters.subscribe(&path(2)));
        waiters.notify(&[path(1), path(3)]);
        assert!(one.has_changed().unwrap() && !other.has_changed().unwrap());
        waiters.notify_all();
        assert!(other.has_changed().unwrap());
        drop(one);
        waiters.notify(&[path(1)]);
        assert_eq!(waiters.waiters.len(), 1);
        for number in 0..10 * MIN_SWEEP {
            waiters.subscribe(&path(number));
        }
        assert!(waiters.waiters.len() <= MIN_SWEEP, "{}", waiters.waiters.len());
        drop(waiters);
        assert!(other.has_changed().is_err());
    }
}

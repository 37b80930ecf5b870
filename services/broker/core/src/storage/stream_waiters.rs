//! Per-stream change notifications, so that an entry wakes only the readers of its own stream.

use std::collections::BTreeMap;

use messaging::stream::StreamPath;
use tokio::sync::watch;

/// Unused channels are removed when the map has this size, and twice its size after the last sweep.
const MIN_SWEEP: usize = 256;

/// One watch channel per stream that has a live reader.
#[derive(Debug, Default)]
pub(crate) struct StreamWaiters {
    waiters: BTreeMap<StreamPath, watch::Sender<u64>>,
    len_after_sweep: usize,
}

impl StreamWaiters {
    /// Subscribes to the changes of a stream. The channel closes when the replica is dropped.
    pub(crate) fn subscribe(&mut self, path: &StreamPath) -> watch::Receiver<u64> {
        if self.waiters.len() >= MIN_SWEEP.max(2 * self.len_after_sweep) {
            self.waiters.retain(|_, sender| sender.receiver_count() > 0);
            self.len_after_sweep = self.waiters.len();
        }
        self.waiters.entry(path.clone()).or_default().subscribe()
    }

    /// Wakes the readers of these streams.
    pub(crate) fn notify(&mut self, paths: &[StreamPath]) {
        if self.waiters.is_empty() {
            return;
        }
        for path in paths {
            let Some(sender) = self.waiters.get(path) else { continue };
            if sender.receiver_count() == 0 {
                self.waiters.remove(path);
            } else {
                sender.send_modify(|count| *count += 1);
            }
        }
    }

    pub(crate) fn notify_all(&mut self) {
        for sender in self.waiters.values() {
            sender.send_modify(|count| *count += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_are_notified_and_unused_channels_removed() {
        let path = |number: usize| format!("s{number}").parse::<StreamPath>().unwrap();
        let mut waiters = StreamWaiters::default();
        let one = waiters.subscribe(&path(1));
        let other = waiters.subscribe(&path(2));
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

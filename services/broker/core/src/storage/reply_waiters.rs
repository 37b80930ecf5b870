//! The requests that wait on a queue's leader for a message with a given correlation id.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

/// The waiting requests, by the hash of their correlation id.
#[derive(Debug, Default)]
pub(crate) struct ReplyWaiters {
    by_correlation: BTreeMap<u64, Vec<oneshot::Sender<()>>>,
    /// The size at which cancelled waiters are removed.
    sweep_at: usize,
}

impl ReplyWaiters {
    /// Returns a channel that resolves when the message arrives, and closes if leadership is lost.
    pub(crate) fn wait(&mut self, correlation: u64) -> oneshot::Receiver<()> {
        const MIN: usize = 64;
        if self.by_correlation.len() >= self.sweep_at.max(MIN) {
            self.by_correlation.retain(|_, waiters| {
                waiters.retain(|waiter| !waiter.is_closed());
                !waiters.is_empty()
            });
            self.sweep_at = 2 * self.by_correlation.len();
        }
        let (sender, receiver) = oneshot::channel();
        let waiters = self.by_correlation.entry(correlation).or_default();
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(sender);
        receiver
    }

    pub(crate) fn wake(&mut self, correlation: u64) {
        for waiter in self.by_correlation.remove(&correlation).into_iter().flatten() {
            // The waiter may have been cancelled.
            let _ = waiter.send(());
        }
    }

    pub(crate) fn clear(&mut self) {
        self.by_correlation.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_waiters_are_woken_and_cancelled_ones_removed() {
        let mut waiters = ReplyWaiters::default();
        let mut first = waiters.wait(1);
        let mut second = waiters.wait(1);
        let mut other = waiters.wait(2);
        waiters.wake(1);
        assert_eq!((first.try_recv(), second.try_recv()), (Ok(()), Ok(())));
        assert!(other.try_recv().is_err());
        for correlation in 10..1_000 {
            drop(waiters.wait(correlation));
        }
        assert!(waiters.by_correlation.len() <= 64);
        waiters.clear();
        assert!(other.try_recv().is_err());
    }
}

//! The requests that wait on a queue's leader for a message with a given correlation id.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

/// Those who wait for answers, at the leader.
#[derive(Debug, Default)]
pub(crate) struct ReplyWaiters {
    by_correlation: BTreeMap<u64, Vec<oneshot::Sender<()>>>,
    /// When there are so many, those that have left are looked for.
    sweep_at: usize,
}

impl ReplyWaiters {
    /// Told when there is an answer, or when nobody can tell any more.
    pub(crate) fn wait(&mut self, correlation: u64) -> oneshot::Receiver<()> {
        const MIN: usize = 64;
        if self.sweep_at.max(MIN) <= self.by_correlation.len() {
            self.by_correlation.retain(|_, waiters| {
                waiters.retain(|waiter| !waiter.is_closed());
                !waiters.is_empty()
            });
            self.sweep_at = 2 * self.by_correlation.len();
        }
        let (sender, told) = oneshot::channel();
        let waiters = self.by_correlation.entry(correlation).or_default();
        waiters.retain(|waiter| !waiter.is_closed());
        waiters.push(sender);
        told
    }

    pub(crate) fn wake(&mut self, correlation: u64) {
        for waiter in self.by_correlation.remove(&correlation).into_iter().flatten() {
            // It may have left.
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
    fn everybody_who_waits_is_told_and_who_left_is_forgotten() {
        let mut waiters = ReplyWaiters::default();
        let (mut first, mut second, mut other) =
            (waiters.wait(1), waiters.wait(1), waiters.wait(2));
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

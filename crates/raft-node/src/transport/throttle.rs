//! How fast copies travel, whatever they consist of and however many groups they are of: bringing a
//! member up must not take disk and network from those who work.

use std::sync::{Mutex, PoisonError};

use tokio::time::{Duration, Instant};

/// One direction, for all groups of a node. Who asks first goes first.
#[derive(Debug)]
pub(crate) struct Pace {
    bytes_per_second: u64,
    /// When the next bytes may go.
    next: Mutex<Instant>,
}

impl Pace {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), next: Mutex::new(Instant::now()) }
    }

    /// Waits until so many bytes may go.
    pub(crate) async fn take(&self, bytes: usize) {
        tokio::time::sleep_until(self.place(bytes, Instant::now())).await;
    }

    /// When so many bytes may go that somebody asks for now. What did not go in quiet times is not made
    /// up for.
    fn place(&self, bytes: usize, now: Instant) -> Instant {
        let takes = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        let at = (*next).max(now);
        *next = at + takes;
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_together_go_no_faster_than_one() {
        let pace = Pace::new(1_000);
        let begun = Instant::now();
        let after = |ms: u64| begun + Duration::from_millis(ms);
        let places = [100, 200, 100].map(|bytes| pace.place(bytes, begun));
        assert_eq!(places, [after(0), after(100), after(300)]);
        let later = after(60_000);
        assert_eq!(pace.place(100, later), later);
        assert_eq!(pace.place(100, later), after(60_100), "a pause earns nothing");
    }
}

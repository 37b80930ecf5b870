//! Bandwidth limit for replica catch-up, so that it does not starve foreground traffic of disk and
//! network.

use mutex::Mutex;
use resilience::bandwidth::BandwidthThrottle;
use tokio::sync::watch;
use tokio::time::Instant;

/// A FIFO throttle for one direction, shared by all groups of a node.
#[derive(Debug)]
pub(crate) struct Throttle {
    schedule: Mutex<BandwidthThrottle>,
    bytes_per_second: watch::Sender<u64>,
}

impl Throttle {
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self {
            schedule: Mutex::new(BandwidthThrottle::new(bytes_per_second)),
            bytes_per_second: watch::Sender::new(bytes_per_second),
        }
    }

    /// Changes the rate. Transfers that are waiting are scheduled again at the new rate.
    pub(crate) fn set_rate(&self, bytes_per_second: u64) {
        let mut schedule = self.schedule.lock();
        if *self.bytes_per_second.borrow() != bytes_per_second {
            *schedule = BandwidthThrottle::new(bytes_per_second);
            self.bytes_per_second.send_replace(bytes_per_second);
        }
    }

    /// Waits until `bytes` may be transferred.
    pub(crate) async fn take(&self, bytes: usize) {
        let mut rate = self.bytes_per_second.subscribe();
        loop {
            let slot = self.schedule.lock().reserve(bytes, Instant::now().into_std());
            tokio::select! {
                () = tokio::time::sleep_until(slot.start.into()) => return,
                _ = rate.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn new_rate_applies_to_waiting_and_later_transfers() {
        let throttle = Throttle::new(1);
        let started = Instant::now();
        throttle.take(1_000).await;
        let raise = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            throttle.set_rate(500);
        };
        tokio::join!(throttle.take(1_000), raise);
        assert_eq!(started.elapsed().as_secs(), 1);
        throttle.take(1_000).await;
        assert_eq!(started.elapsed().as_secs(), 3);
    }
}

//! Bandwidth throttle for bulk transfers, such as snapshots.

use std::ops::Range;
use std::time::{Duration, Instant};

/// Schedules the chunks of one or more transfers so that together they stay within a byte rate.
///
/// Chunks are scheduled in request order. Idle time earns no burst credit.
#[derive(Debug)]
pub struct BandwidthThrottle {
    bytes_per_second: u64,
    max_delay: Option<Duration>,
    /// End of the last reserved interval.
    busy_until: Option<Instant>,
}

impl BandwidthThrottle {
    /// Creates a throttle. A rate of 0 is treated as 1 byte per second.
    #[must_use]
    pub fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.max(1), max_delay: None, busy_until: None }
    }

    /// Ends every reservation within `max_delay`, even if the transfer then exceeds the rate. Use
    /// it when the receiver has an idle timeout.
    #[must_use]
    pub fn with_max_delay(self, max_delay: Duration) -> Self {
        Self { max_delay: Some(max_delay), ..self }
    }

    /// Reserves the interval that a chunk of `bytes` occupies. The caller either waits for its
    /// start before it sends the chunk, or waits for its end before it sends the next one.
    pub fn reserve(&mut self, bytes: usize, now: Instant) -> Range<Instant> {
        let start = self.busy_until.map_or(now, |busy_until| busy_until.max(now));
        let end = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        let end = self.max_delay.map_or(end, |max_delay| end.min(now + max_delay));
        self.busy_until = Some(end);
        start..end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn now() -> Instant {
        tokio::time::Instant::now().into_std()
    }

    #[test]
    fn concurrent_transfers_share_rate_and_idle_time_earns_no_credit() {
        let mut throttle = BandwidthThrottle::new(1_000);
        let start = now();
        let after = |ms: u64| start + Duration::from_millis(ms);
        let starts = [100, 200, 100].map(|bytes| throttle.reserve(bytes, start).start);
        assert_eq!(starts, [after(0), after(100), after(300)]);
        let later = after(60_000);
        assert_eq!(throttle.reserve(100, later), later..after(60_100));
        assert_eq!(throttle.reserve(100, later).start, after(60_100));
    }

    #[test]
    fn sequential_chunks_run_at_configured_rate() {
        let mut throttle = BandwidthThrottle::new(64 << 20);
        let start = now();
        let end = (0..64).fold(start, |now, _| throttle.reserve(MIB, now).end);
        assert_eq!(end - start, Duration::from_secs(1));
    }

    #[test]
    fn large_chunk_waits_at_most_max_delay() {
        let max_delay = Duration::from_millis(500);
        let now = now();
        let mut throttle = BandwidthThrottle::new(1 << 20).with_max_delay(max_delay);
        assert_eq!(throttle.reserve(8 * MIB, now).end, now + max_delay);
    }
}

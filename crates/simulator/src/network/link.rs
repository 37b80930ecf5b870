//! One direction of the path between two machines.

use std::time::Duration;

use sim::Rng;

/// The quality of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The shortest time that a segment takes.
    pub delay: Duration,
    /// The longest additional time, which is drawn for each segment.
    pub jitter: Duration,
    /// The bandwidth that the link's connections share, or `None` if it is unlimited.
    pub bytes_per_second: Option<u64>,
    /// True if the link drops everything.
    pub is_cut: bool,
}

impl Link {
    /// A healthy link. Tokio's timers have no finer resolution.
    pub const LAN: Self = Self {
        delay: Duration::from_millis(1),
        jitter: Duration::from_millis(1),
        bytes_per_second: None,
        is_cut: false,
    };

    /// A link that drops everything.
    pub const CUT: Self = Self { is_cut: true, ..Self::LAN };

    /// Returns a healthy link with a limited bandwidth.
    #[must_use]
    pub const fn megabits(per_second: u64) -> Self {
        Self { bytes_per_second: Some(per_second * 125_000), ..Self::LAN }
    }
}

pub(super) struct LinkState {
    link: Link,
    /// The time at which the link has transmitted all segments that it has accepted.
    busy_until: Duration,
    pub(super) bytes_sent: u64,
}

impl Default for LinkState {
    fn default() -> Self {
        Self { link: Link::LAN, busy_until: Duration::ZERO, bytes_sent: 0 }
    }
}

impl LinkState {
    pub(super) const fn set(&mut self, link: Link) {
        self.link = link;
    }

    pub(super) const fn is_cut(&self) -> bool {
        self.link.is_cut
    }

    pub(super) fn draw_delay(&self, rng: &mut Rng) -> Duration {
        let jitter_ms = rng.range(0..self.link.jitter.as_millis() as u64 + 1);
        self.link.delay + Duration::from_millis(jitter_ms)
    }

    /// Queues `len` bytes, and returns the time at which the last one leaves.
    pub(super) fn transmit(&mut self, now: Duration, len: usize) -> Duration {
        self.bytes_sent += len as u64;
        let Some(rate) = self.link.bytes_per_second else { return now };
        let duration = Duration::from_nanos(len as u64 * 1_000_000_000 / rate);
        self.busy_until = self.busy_until.max(now) + duration;
        self.busy_until
    }
}

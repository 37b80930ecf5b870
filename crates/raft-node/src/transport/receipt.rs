//! Receipts: the receiver of a stream reports how much of it has arrived.
//!
//! ```text
//! +{received bytes} {delay µs} {load} {best other delay µs}\n
//! ```
//!
//! They are lines of the response body, so they never wait behind frames. A stream has them if both its
//! request and its response have the header [`RECEIPTS`]. A reader ignores further fields.

use std::time::Duration;

pub(super) const RECEIPTS: &str = "x-quartet-receipts";
/// The receiver sends a receipt after this many bytes, without waiting for the receipt interval.
pub(super) const RECEIPT_BYTES: u64 = 128 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Receipt {
    /// The bytes that have arrived since the hello.
    pub(super) received: u64,
    pub(super) report: PeerReport,
}

/// A node's view of its own links, as it reports it to one peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerReport {
    /// Its stream to that peer.
    pub(crate) stream: StreamQuality,
    /// The lowest delay of its streams to other nodes. `None` if it has none, or if it is slow itself.
    pub(crate) best_other_delay: Option<Duration>,
}

/// The measurements of an outbound stream over one period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamQuality {
    /// The median time from the write of a byte to its receipt.
    pub(crate) delay: Duration,
    pub(crate) load: Load,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Load {
    /// The stream carries little more than heartbeats.
    #[default]
    Idle = 0,
    Busy = 1,
    /// Data waits for the link, although the rate is low.
    Saturated = 2,
}

impl Receipt {
    pub(super) fn encode(self) -> String {
        let PeerReport { stream, best_other_delay } = self.report;
        let delay = stream.delay.as_micros();
        let other = best_other_delay.map_or(0, |delay| delay.as_micros().max(1));
        format!("+{} {delay} {} {other}\n", self.received, stream.load as u8)
    }

    /// Returns `None` for any other line.
    pub(super) fn decode(line: &[u8]) -> Option<Self> {
        let mut fields = str::from_utf8(line).ok()?.strip_prefix('+')?.split_ascii_whitespace();
        let mut number = || fields.next()?.parse::<u64>().ok();
        let received = number()?;
        let delay = Duration::from_micros(number()?);
        let load = match number()? {
            0 => Load::Idle,
            2 => Load::Saturated,
            _ => Load::Busy,
        };
        let other = number()?;
        let best_other_delay = (other > 0).then(|| Duration::from_micros(other));
        let stream = StreamQuality { delay, load };
        Some(Self { received, report: PeerReport { stream, best_other_delay } })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_round_trips_and_other_lines_are_ignored() {
        let receipt = Receipt::decode(b"+7 1500 2 30 newer\n").unwrap();
        assert_eq!(receipt.encode(), "+7 1500 2 30\n");
        for line in ["\n", "idle timeout\n", "+7 1500\n", "+7 x 2 30\n"] {
            assert_eq!(Receipt::decode(line.as_bytes()), None, "{line}");
        }
    }
}

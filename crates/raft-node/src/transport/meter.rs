//! Measures the link to one peer from its [receipts](super::receipt), and sizes the window of entries.
//!
//! The buffers of the kernels and of proxies can hold many seconds of a slow link's data, so a completed
//! write says little. The window is a fixed allowance plus the bytes that the link has recently delivered.
//! It doubles with each round trip on a fast link, and keeps the queue of a slow one short.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use consensus::NodeId;
use erased::SortErased as _;
use tokio::time::{Duration, Instant};

use super::Transport;
use super::receipt::{Load, PeerReport, RECEIPT_BYTES, Receipt, StreamQuality};

/// The allowance admits a burst after an idle period.
const ALLOWANCE_BYTES: usize = 2 << 20;
/// The allowance of a link that was saturated within [`SATURATION_MEMORY`].
const SATURATED_ALLOWANCE_BYTES: usize = RECEIPT_BYTES as usize;
const SATURATION_MEMORY: Duration = Duration::from_secs(30);
/// The window includes the bytes that were delivered within this time.
const WINDOW_TIME: Duration = Duration::from_millis(300);
/// A stream with a lower rate is idle.
const BUSY_BYTES_PER_SECOND: f64 = 8e3;
/// A stream with a higher rate is not slow, whatever its queue: 100 Mbit/s.
const FAST_BYTES_PER_SECOND: f64 = 12.5e6;
/// A stream has a queue if its delay exceeds twice its lowest delay by this much.
const MIN_QUEUE_DELAY: Duration = Duration::from_millis(10);
/// Maximum number of delays that are kept per period.
const SAMPLES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct LinkMeter {
    /// The outbound stream, while it is open and has receipts.
    stream: Option<MeteredStream>,
    lowest_delay: Option<Duration>,
    /// The delays and the delivered bytes of the current period.
    delays: Vec<Duration>,
    period_bytes: u64,
    saturated_at: Option<Instant>,
    activity: Activity,
    peer_report: PeerReport,
    /// The report for the receipts that this node sends.
    pub(super) own_report: PeerReport,
}

#[derive(Default)]
struct MeteredStream {
    connection: u64,
    written: u64,
    delivered: u64,
    /// The frames without a complete receipt, oldest first.
    frames: VecDeque<WrittenFrame>,
    /// The total of their `entry_bytes`.
    entry_bytes: usize,
    /// The time of each recent receipt, with the bytes that were delivered before it.
    recent: VecDeque<(Instant, u64)>,
}

struct WrittenFrame {
    end: u64,
    entry_bytes: usize,
    written_at: Instant,
}

/// The last times at which the two streams of a peer advanced.
#[derive(Clone, Copy, Default)]
pub(crate) struct Activity {
    /// Data other than a keepalive arrived from the peer.
    pub(crate) received_at: Option<Instant>,
    /// A receipt arrived from the peer.
    pub(crate) delivered_at: Option<Instant>,
}

/// Both directions of the link to a peer over one period.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkQuality {
    pub(crate) node: NodeId,
    pub(crate) outbound: StreamQuality,
    pub(crate) report: PeerReport,
}

impl LinkMeter {
    pub(super) fn open(&mut self, connection: u64) {
        self.stream = Some(MeteredStream { connection, ..MeteredStream::default() });
    }

    pub(super) fn close(&mut self) {
        self.stream = None;
    }

    pub(super) fn note_received(&mut self, now: Instant) {
        self.activity.received_at = Some(now);
    }

    pub(super) fn note_written(&mut self, connection: u64, bytes: usize, entry_bytes: usize) {
        if let Some(stream) = &mut self.stream
            && stream.connection == connection
        {
            stream.written += bytes as u64;
            stream.entry_bytes += entry_bytes;
            let written_at = Instant::now();
            stream.frames.push_back(WrittenFrame { end: stream.written, entry_bytes, written_at });
        }
    }

    pub(super) fn note_receipt(&mut self, receipt: Receipt) {
        let Some(stream) = &mut self.stream else { return };
        let received = receipt.received;
        if received <= stream.delivered {
            return;
        }
        let Some(newest) = stream.frames.iter().find(|frame| frame.end >= received) else { return };
        let now = Instant::now();
        let delay = now - newest.written_at;
        self.lowest_delay = Some(self.lowest_delay.map_or(delay, |lowest| lowest.min(delay)));
        if self.delays.len() < SAMPLES_MAX {
            self.delays.push(delay);
        }
        self.period_bytes += received - stream.delivered;
        self.activity.delivered_at = Some(now);
        self.peer_report = receipt.report;
        stream.advance(received, now);
    }

    /// Returns the bytes of entries that may still be written. The window is at most `max_window`.
    fn budget(&self, max_window: usize) -> usize {
        let Some(stream) = &self.stream else { return max_window };
        let allowance =
            if self.saturated_at.is_some() { SATURATED_ALLOWANCE_BYTES } else { ALLOWANCE_BYTES };
        let recent = stream.recent.front().map_or(0, |(_, before)| stream.delivered - before);
        let window = max_window.min(allowance + recent as usize);
        // Only entries count, so that forwarded proposals cannot starve them.
        let in_flight = stream.entry_bytes.min((stream.written - stream.delivered) as usize);
        window.saturating_sub(in_flight)
    }

    /// Ends a period of this `length`. Returns `None` if no receipt arrived in it.
    fn end_period(&mut self, length: Duration) -> Option<StreamQuality> {
        let rate = std::mem::take(&mut self.period_bytes) as f64 / length.as_secs_f64();
        let is_fast = rate >= FAST_BYTES_PER_SECOND;
        self.saturated_at.take_if(|since| is_fast || since.elapsed() >= SATURATION_MEMORY);
        let mut delays = std::mem::take(&mut self.delays);
        delays.sort_erased();
        let delay = *delays.get(delays.len() / 2)?;
        let load = if rate < BUSY_BYTES_PER_SECOND {
            Load::Idle
        } else if is_fast || delay < 2 * self.lowest_delay? + MIN_QUEUE_DELAY {
            Load::Busy
        } else {
            Load::Saturated
        };
        // A shorter delay may come from a longer route, which needs the full allowance.
        if load == Load::Saturated && delay >= WINDOW_TIME {
            self.saturated_at = Some(Instant::now());
        }
        Some(StreamQuality { delay, load })
    }
}

impl MeteredStream {
    fn advance(&mut self, delivered: u64, now: Instant) {
        while let Some(frame) = self.frames.pop_front_if(|frame| frame.end <= delivered) {
            self.entry_bytes -= frame.entry_bytes;
        }
        let expired = self.recent.partition_point(|(time, _)| now - *time > WINDOW_TIME);
        self.recent.drain(..expired);
        self.recent.push_back((now, self.delivered));
        self.delivered = delivered;
    }
}

impl Transport {
    /// Passes each peer to `visit`, with the bytes of entries that its link accepts now.
    pub(crate) fn for_each_link(&self, mut visit: impl FnMut(NodeId, usize, Activity)) {
        // The rest of the outbox is for an oversized append, other messages and forwards.
        let max_window = self.shared.config.outbox_bytes / 2;
        for peer in self.shared.peers.load().values() {
            let queued = peer.outbox.entry_bytes();
            let meter = peer.meter.lock();
            visit(peer.node, meter.budget(max_window).saturating_sub(queued), meter.activity);
        }
    }

    /// Resolves when a link may accept more entries.
    pub(crate) async fn link_advanced(&self) {
        self.shared.link_advanced.notified().await;
    }

    /// Ends a period of this `length`, and returns the links that delivered anything in it.
    pub(crate) fn measure_links(&self, length: Duration) -> Vec<LinkQuality> {
        let mut links = Vec::new();
        for peer in self.shared.peers.load().values() {
            let mut meter = peer.meter.lock();
            match meter.end_period(length) {
                Some(outbound) => {
                    links.push(LinkQuality {
                        node: peer.node,
                        outbound,
                        report: meter.peer_report,
                    });
                }
                None => meter.own_report = PeerReport::default(),
            }
        }
        links
    }

    /// Sets the report for the next receipts to `node`.
    pub(crate) fn report_to(&self, node: NodeId, report: PeerReport) {
        if let Some(peer) = self.shared.peer(node) {
            peer.meter.lock().own_report = report;
        }
    }

    /// Returns true while this node counts as being behind a slow link.
    pub(crate) fn is_slow(&self) -> bool {
        self.shared.is_slow.load(Ordering::Relaxed)
    }

    pub(crate) fn set_slow(&self, is_slow: bool) {
        self.shared.is_slow.store(is_slow, Ordering::Relaxed);
    }
}

//! Carries the generation of the other members across the switchover from a primary that stops.
//!
//! 1. The primary sends [`Downstream::Leaving`], and the other nodes hold their clients' messages.
//! 2. When its writes are paused and committed, it *seals* the bus: it sends [`Downstream::End`], and
//!    delivers nothing further. A node that gets this frame has every message of the epoch.
//! 3. The successor keeps the first messages of the next epoch, and replays them to each node that
//!    opens its link with [`Upstream::Resume`](super::frames::Upstream::Resume).
//!
//! If a step fails or takes too long, the generation ends as in a failover.

use std::time::Duration;

use bytes::Bytes;
use replication::Epoch;
use tokio::time::Instant;

use super::frames::Downstream;
use super::{Bus, UpstreamLink};

/// The time for which a node waits for each step.
pub(crate) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REPLAY_BYTES: usize = 8 << 20;

/// A node's part in a handover.
#[derive(Default)]
pub(super) enum Handover {
    #[default]
    None,
    /// This primary has sent [`Downstream::Leaving`].
    Announced,
    /// This primary has sent [`Downstream::End`].
    Sealed,
    /// This node has received [`Downstream::End`], and may be the successor.
    Recording(Replay),
}

/// All frames that a node has delivered since the end of the previous epoch.
pub(super) struct Replay {
    pub(super) frames: Vec<Bytes>,
    bytes: usize,
    until: Instant,
}

impl Handover {
    /// Returns whether a node that is connected in the epoch `connected` has all messages before `epoch`.
    pub(super) fn continues(&self, connected: Epoch, epoch: Epoch) -> bool {
        matches!(self, Self::Recording(_)) && epoch == connected.next()
    }

    pub(super) fn record(&mut self, frame: &Bytes) {
        let Self::Recording(replay) = self else { return };
        replay.bytes += size_of::<Bytes>() + frame.len();
        replay.frames.push(frame.clone());
        if replay.bytes > MAX_REPLAY_BYTES || Instant::now() > replay.until {
            *self = Self::None;
        }
    }
}

/// The first message that a new connection to the bus gets.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StartAt {
    /// The next one, which starts a new generation.
    NextMessage,
    /// The first one of the epoch, which continues the generation.
    EpochStart,
}

impl Bus {
    pub(crate) fn announce_handover(&self) {
        let mut links = self.links();
        links.handover = Handover::Announced;
        for queue in &links.downstream {
            queue.push(Downstream::Leaving.encode());
        }
    }

    /// Stops forwarding, because the primary might leave without a reply.
    pub(crate) fn hold_forwarding(&self) {
        if let Some(link) = &mut self.links().upstream {
            link.held_until = Some(Instant::now() + HANDOVER_TIMEOUT);
        }
    }

    /// Returns whether this node has received [`Downstream::Leaving`], and still expects the last messages.
    pub(crate) fn awaits_end(&self) -> bool {
        self.links().upstream.as_ref().is_some_and(UpstreamLink::is_held)
    }

    /// Ends the epoch's messages if a handover is announced. The primary must then accept no more writes.
    pub(crate) fn seal_if_announced(&self) {
        let mut links = self.links();
        if !matches!(links.handover, Handover::Announced) {
            return;
        }
        links.handover = Handover::Sealed;
        for queue in links.downstream.drain(..) {
            queue.push(Downstream::End.encode());
            queue.close();
        }
    }

    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.links().handover, Handover::Sealed)
    }

    /// Ends all links but not the generation, after the last message of an epoch.
    pub(crate) fn suspend(&self) {
        let mut links = self.links();
        links.close();
        let until = Instant::now() + HANDOVER_TIMEOUT;
        links.handover = Handover::Recording(Replay { frames: Vec::new(), bytes: 0, until });
    }
}

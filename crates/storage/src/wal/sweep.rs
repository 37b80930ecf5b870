//! The periodic sweep, which bounds the size of the sealed segments by their live bytes.
//!
//! The rules in [`rewrite`](super::rewrite) act immediately, but only on segments that are almost
//! empty, and never on the newest ones. A sweep rewrites the emptiest segments until at most a third
//! of all space is dead. Each segment that it takes is at least that empty, so it writes at most 2
//! bytes for each byte that it frees.

use super::housekeeping::SPARES;
use super::index::state::Segment;
use super::log::Log;
use super::rewrite::Candidate;

/// A sweep leaves at most one dead byte for this many live ones.
const LIVE_BYTES_PER_DEAD_BYTE: u64 = 2;
/// Maximum number of segments per rewrite, which bounds the time until the first one is released.
const MAX_SOURCES: usize = 8;

/// The progress of the sweeps.
#[derive(Default)]
pub(crate) struct Sweep {
    /// True until the current sweep finds nothing more to rewrite.
    is_running: bool,
    /// The active segment when the previous sweep started. This one and later ones are skipped,
    /// because short-lived entries die there at no cost.
    young_from: u64,
    /// The active segment when the current sweep started, or when the log was opened.
    active: u64,
}

impl Sweep {
    pub(crate) fn new(active: u64) -> Self {
        Self { active, ..Self::default() }
    }

    /// Returns the sources of the sweep's next rewrite. Their live entries fit into one segment,
    /// unless there is only one source.
    pub(crate) fn choose(&self, sealed: &[Candidate<'_>], segment_bytes: u64) -> Vec<u64> {
        if !self.is_running {
            return Vec::new();
        }
        let mut live = 0;
        let mut dead = 0;
        let mut candidates = Vec::new();
        for &Candidate { number, segment } in sealed {
            let is_young = !segment.cold && number >= self.young_from;
            if is_young {
                continue;
            }
            live += segment.live_bytes;
            dead += dead_bytes(segment);
            if is_wasteful(segment.live_bytes, dead_bytes(segment)) {
                candidates.push(Candidate { number, segment });
            }
        }
        // The emptiest segments come first.
        let live_per_dead = |segment: &Segment| segment.live_bytes * 1000 / dead_bytes(segment);
        candidates.sort_by_key(|candidate| live_per_dead(candidate.segment));
        let mut sources = Vec::new();
        let mut moved = 0;
        for Candidate { number, segment } in candidates.into_iter().take(MAX_SOURCES) {
            moved += segment.live_bytes;
            if !is_wasteful(live, dead) || (moved > segment_bytes && !sources.is_empty()) {
                break;
            }
            dead -= dead_bytes(segment);
            sources.push(number);
        }
        sources
    }

    pub(crate) fn finish(&mut self) {
        self.is_running = false;
    }
}

fn is_wasteful(live: u64, dead: u64) -> bool {
    dead * LIVE_BYTES_PER_DEAD_BYTE > live
}

/// Returns the bytes that a rewrite of the segment would free. It would not free the header and
/// footer of a cold segment.
fn dead_bytes(segment: &Segment) -> u64 {
    let size = if segment.cold { segment.end - segment.start } else { segment.size };
    size.saturating_sub(segment.live_bytes)
}

impl Log {
    /// Starts a sweep, whose rewrites [`next_job`](Self::next_job) then issues. Call it periodically.
    /// A segment is swept once it has been sealed for a whole period.
    pub fn start_sweep(&mut self) {
        let active = self.active.number;
        let young_from = self.housekeeping.sweep.active;
        self.housekeeping.sweep = Sweep { is_running: true, young_from, active };
        self.housekeeping.note_change();
        if young_from == active {
            // The log grows too slowly to need an additional recycled segment.
            self.release_spares(SPARES);
        }
    }
}

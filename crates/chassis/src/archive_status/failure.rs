//! The failing jobs of the archiver, as its latest request has described them.

use std::time::{Duration, Instant};

use mutex::Mutex;

use crate::clock::Clock;

/// Time for which a report is valid. The archiver may have moved to another node, or have stopped.
const LIFETIME: Duration = Duration::from_secs(30);
/// Maximum length of a description, in characters.
const MAX_CHARS: usize = 600;

#[derive(Debug)]
pub(super) struct ReportedFailure {
    clock: Clock,
    latest: Mutex<Option<Report>>,
}

#[derive(Debug)]
struct Report {
    description: String,
    received_at: Instant,
}

impl ReportedFailure {
    pub(super) const fn new(clock: Clock) -> Self {
        Self { clock, latest: Mutex::new(None) }
    }

    pub(super) fn record(&self, description: &str) {
        let printable = |character: char| if character.is_control() { ' ' } else { character };
        let description: String = description.chars().take(MAX_CHARS).map(printable).collect();
        let report = Report { description, received_at: self.clock.now() };
        *self.latest.lock() = Some(report).filter(|report| !report.description.is_empty());
    }

    pub(super) fn notice(&self) -> Result<(), String> {
        let now = self.clock.now();
        match &*self.latest.lock() {
            Some(report) if now.saturating_duration_since(report.received_at) < LIFETIME => {
                Err(report.description.clone())
            }
            _ => Ok(()),
        }
    }
}

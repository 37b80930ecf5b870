//! Messages that this broker has recently failed to store, for the readiness notice `lost_messages`.
//!
//! The publishers of these messages usually get no error, and a counter cannot show whether the losses
//! continue. The notice names each source with its latest cause, and ends by itself.

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use chassis::health::Health;

/// Time after its last loss for which a source is reported.
const RETENTION: Duration = Duration::from_secs(300);
/// Maximum number of sources. A new one replaces the source whose last loss is the oldest.
const MAX_SOURCES: usize = 5;

/// The latest sources of lost messages.
pub struct RecentLosses {
    clock: Clock,
    /// Ordered by the time of the last loss.
    sources: Mutex<Vec<Source>>,
}

struct Source {
    name: String,
    count: u64,
    last_at: Instant,
    last_cause: String,
}

impl RecentLosses {
    pub(crate) fn register(health: &Health, clock: &Clock) -> Arc<Self> {
        let losses = Arc::new(Self { clock: clock.clone(), sources: Mutex::default() });
        let noticed = losses.clone();
        health.transient_notice("lost_messages", move || noticed.notice());
        losses
    }

    /// Records one message of `source`, such as "the capture of queue `jobs`".
    #[cold]
    pub fn record(&self, source: &dyn Display, cause: &dyn Display) {
        let name = source.to_string();
        let last_cause = cause.to_string();
        let mut sources = self.recent();
        let known = sources.iter().position(|source| source.name == name);
        let count = known.map_or(0, |index| sources.remove(index).count) + 1;
        if sources.len() == MAX_SOURCES {
            sources.remove(0);
        }
        sources.push(Source { name, count, last_at: self.clock.now(), last_cause });
    }

    fn notice(&self) -> Result<(), String> {
        let mut reasons = Vec::new();
        for Source { name, count, last_cause, .. } in self.recent().iter() {
            let noun = if *count == 1 { "message" } else { "messages" };
            reasons.push(format!("could not store {count} {noun} of {name}: {last_cause}"));
        }
        if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
    }

    fn recent(&self) -> MutexGuard<'_, Vec<Source>> {
        let now = self.clock.now();
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        sources.retain(|source| now.saturating_duration_since(source.last_at) < RETENTION);
        sources
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_reported_until_its_losses_have_stopped() {
        let clock = Clock::manual(0);
        let health = Health::default();
        let losses = RecentLosses::register(&health, &clock);
        losses.record(&"a", &"full");
        losses.record(&"b", &"full");
        clock.advance(RETENTION / 2);
        losses.record(&"a", &"no leader");
        clock.advance(RETENTION / 2);
        assert_eq!(losses.notice().unwrap_err(), "could not store 2 messages of a: no leader");
        assert!(health.is_ready());
        clock.advance(RETENTION / 2);
        assert_eq!(health.findings(), []);
    }

    #[test]
    fn only_latest_sources_are_kept() {
        let losses = RecentLosses::register(&Health::default(), &Clock::manual(0));
        for source in 0..100 {
            losses.record(&source, &"full");
        }
        let names: Vec<_> = losses.recent().iter().map(|source| source.name.clone()).collect();
        assert_eq!(names, ["95", "96", "97", "98", "99"]);
    }
}

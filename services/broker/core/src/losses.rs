//! Messages that this broker has recently lost, for one readiness notice per kind of loss.
//!
//! The publishers of these messages usually get no error, and a counter cannot show whether the losses
//! continue. A notice names each source with its latest cause, and ends by itself. `/readyz` needs no
//! token, so a cause must not quote an error.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chassis::clock::Clock;
use chassis::health::Health;
use mutex::{Mutex, MutexGuard};

/// Time after its last loss for which a source is reported.
const RETENTION: Duration = Duration::from_secs(300);
/// Maximum number of sources of one kind. A new one replaces the source whose last loss is the oldest.
const MAX_SOURCES: usize = 5;
/// Maximum length of a source's name, in characters. A client may have chosen a part of it.
const MAX_NAME_CHARS: usize = 600;

/// The ways to lose a message. Each has its own notice, because each has its own remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossKind {
    /// A topic or queue has not stored the message.
    Unstored,
    /// A live subscriber was disconnected with its backlog. The unit is a disconnect.
    SlowSubscriber,
    /// The link to another broker has dropped a live message.
    LinkDrop,
    /// A dead letter had no destination.
    Discarded,
    /// Retention has deleted a message that a subscription had not settled.
    Retention,
}

impl LossKind {
    const ALL: [Self; 5] =
        [Self::Unstored, Self::SlowSubscriber, Self::LinkDrop, Self::Discarded, Self::Retention];

    const fn notice_name(self) -> &'static str {
        match self {
            Self::Unstored => "lost_messages",
            Self::SlowSubscriber => "slow_subscribers",
            Self::LinkDrop => "live_link_drops",
            Self::Discarded => "discarded_messages",
            Self::Retention => "retention_losses",
        }
    }
}

/// The latest sources of lost messages.
pub struct RecentLosses {
    clock: Clock,
    /// Ordered by the time of the last loss.
    sources: Mutex<Vec<Source>>,
}

struct Source {
    kind: LossKind,
    name: String,
    count: u64,
    last_at: Instant,
    last_cause: String,
}

impl Source {
    fn describe(&self) -> String {
        let Self { kind, name, count, last_cause, .. } = self;
        let plural = if *count == 1 { "" } else { "s" };
        let loss = match kind {
            LossKind::Unstored => format!("could not store {count} message{plural} of {name}"),
            LossKind::SlowSubscriber => format!("disconnected {name} {count} time{plural}"),
            LossKind::LinkDrop => format!("dropped {count} live message{plural} for {name}"),
            LossKind::Discarded => format!("discarded {count} message{plural} of {name}"),
            LossKind::Retention => {
                format!("deleted {count} unacknowledged message{plural} of {name}")
            }
        };
        format!("{loss}: {last_cause}")
    }
}

impl RecentLosses {
    pub(crate) fn register(health: &Health, clock: &Clock) -> Arc<Self> {
        let losses = Arc::new(Self { clock: clock.clone(), sources: Mutex::default() });
        for kind in LossKind::ALL {
            let noticed = losses.clone();
            health.transient_notice(kind.notice_name(), move || noticed.notice(kind));
        }
        losses
    }

    /// Records one message of `source`, such as "the capture of queue `jobs`", that was not stored.
    pub fn record(&self, source: &dyn Display, cause: &dyn Display) {
        self.add(LossKind::Unstored, source, 1, cause);
    }

    /// Records `count` losses of `source`. A count of 0 has no effect.
    #[cold]
    pub(crate) fn add(
        &self,
        kind: LossKind,
        source: &dyn Display,
        count: u64,
        cause: &dyn Display,
    ) {
        if count == 0 {
            return;
        }
        let printable = |character: char| if character.is_control() { ' ' } else { character };
        let name: String = source.to_string().chars().take(MAX_NAME_CHARS).map(printable).collect();
        let last_cause = cause.to_string();
        let mut sources = self.recent();
        let known = sources.iter().position(|source| source.kind == kind && source.name == name);
        let count = known.map_or(0, |index| sources.remove(index).count) + count;
        if sources.iter().filter(|source| source.kind == kind).count() == MAX_SOURCES
            && let Some(oldest) = sources.iter().position(|source| source.kind == kind)
        {
            sources.remove(oldest);
        }
        sources.push(Source { kind, name, count, last_at: self.clock.now(), last_cause });
    }

    fn notice(&self, kind: LossKind) -> Result<(), String> {
        let sources = self.recent();
        let of_kind = sources.iter().filter(|source| source.kind == kind);
        let reasons: Vec<String> = of_kind.map(Source::describe).collect();
        if reasons.is_empty() { Ok(()) } else { Err(reasons.join("; ")) }
    }

    fn recent(&self) -> MutexGuard<'_, Vec<Source>> {
        let now = self.clock.now();
        let mut sources = self.sources.lock();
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
        let notice = losses.notice(LossKind::Unstored).unwrap_err();
        assert_eq!(notice, "could not store 2 messages of a: no leader");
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

//! Decides whether a failed webhook request is the fault of its message or of the endpoint.
//!
//! A 502, 503, 504, 429, timeout or reset has two explanations: the receiver is down, or it cannot
//! process this one message. Counting every such failure against `max_deliveries` would dead-letter
//! the backlog during an outage, and counting none would retry a poison message forever. The
//! results of the other messages tell the two cases apart. A failure counts if:
//!
//! - the endpoint has accepted another message since this one first failed, or
//! - no other message can be tried. Without a success in between, each further such message waits
//!   twice as long before its failures count, so an outage costs only a few messages.
//!
//! The state is local to the broker that sends the requests. A new leader starts with none.

use std::collections::BTreeMap;

use messaging::ids::Millis;

/// Maximum number of failed messages that are tracked per webhook.
const MAX_TRACKED: usize = 4_096;
/// Time without a success after which a second message may be charged. To charge a message is to
/// count its failures without evidence that the endpoint works.
const FIRST_PAUSE_MS: Millis = 10_000;
/// When this many messages fail for the first time with no success in between, the endpoint is
/// assumed to be down, and earlier evidence against a message no longer applies.
const OUTAGE_MESSAGES: u32 = 3;
/// Maximum time for which throttling explains the failures of one message.
const MAX_THROTTLED_MS: Millis = 15 * 60_000;

/// A message of the subscription's topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MessageKey {
    pub(super) partition: u32,
    pub(super) offset: u64,
}

/// The other unsettled messages of the partition when a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Others {
    /// No other message can be tried.
    None,
    /// Other messages are tried regardless of this one.
    Independent,
    /// Other messages can be tried, but the subscription is ordered, so some may be blocked.
    Ordered,
}

/// A request that reached the endpoint and failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Failure {
    pub(super) message: MessageKey,
    pub(super) now: Millis,
    pub(super) others: Others,
    /// The status was 429 or 503, which a rate limiter returns for arbitrary messages.
    pub(super) is_overload: bool,
    /// The subscription dead-letters or discards a message after one counted failure.
    pub(super) is_only_delivery: bool,
}

/// The explanation of a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The endpoint accepts other messages. The failure counts.
    Message,
    /// There is no evidence either way. The failure counts.
    Presumed,
    /// The endpoint is down or throttling. The failure does not count.
    Endpoint,
}

/// A message that has failed and has not been delivered since.
#[derive(Clone, Copy, Debug)]
struct Suspect {
    first_ms: Millis,
    failures: u32,
    /// Number of its failures that counted.
    counted: u32,
    /// [`Attribution::successes`] at its first failure.
    successes_at_first: u64,
    /// [`Attribution::successes`] at its latest failure.
    successes_at_latest: u64,
    /// [`Attribution::recoveries`] at its latest failure.
    recoveries: u64,
    /// [`Attribution::failures`] at its latest failure.
    sequence: u64,
}

/// The failures since the latest success.
#[derive(Debug, Default)]
struct Streak {
    since_ms: Millis,
    /// Number of distinct messages that have failed.
    messages: u32,
    /// Number of them that had not failed before.
    new_messages: u32,
    /// The oldest failing message.
    oldest: Option<MessageKey>,
    /// The message whose failures count without evidence.
    charged: Option<MessageKey>,
    /// Number of messages that have been charged.
    charges: u32,
    /// Time from which another message may be charged.
    next_charge_ms: Millis,
}

/// The recent results of one webhook.
#[derive(Debug, Default)]
pub(super) struct Attribution {
    successes: u64,
    /// Number of successes of messages that had failed before.
    recoveries: u64,
    failures: u64,
    latest_failure_ms: Option<Millis>,
    suspects: BTreeMap<MessageKey, Suspect>,
    streak: Streak,
}

impl Attribution {
    /// Records a delivered message.
    pub(super) fn succeeded(&mut self, message: MessageKey) {
        self.successes += 1;
        self.recoveries += u64::from(self.suspects.remove(&message).is_some());
        self.streak = Streak::default();
    }

    /// Returns true if the message has failed before.
    pub(super) fn is_suspect(&self, message: MessageKey) -> bool {
        self.suspects.contains_key(&message)
    }

    /// Returns true for the oldest message that has failed since the latest success.
    pub(super) fn is_oldest_failing(&self, message: MessageKey) -> bool {
        self.streak.oldest == Some(message)
    }

    /// Number of distinct messages that have failed since the latest success.
    pub(super) const fn failing_messages(&self) -> u32 {
        self.streak.messages
    }

    /// Number of failures of a message that have counted.
    pub(super) fn counted(&self, message: MessageKey) -> u32 {
        self.suspects.get(&message).map_or(0, |suspect| suspect.counted)
    }

    /// Records a failure and explains it.
    pub(super) fn failed(&mut self, failure: &Failure) -> Fault {
        let fault = self.explain(failure);
        if let Some(suspect) = self.suspects.get_mut(&failure.message) {
            suspect.counted = suspect.counted.saturating_add(u32::from(fault != Fault::Endpoint));
        }
        fault
    }

    fn explain(&mut self, failure: &Failure) -> Fault {
        let previous = self.suspects.get(&failure.message).copied();
        let was_healthy = self.streak.messages == 0
            && self.latest_failure_ms.is_none_or(|at| failure.now >= at + FIRST_PAUSE_MS);
        self.track(failure, previous);
        if previous.is_some_and(|suspect| self.is_singled_out(&suspect, failure)) {
            return Fault::Message;
        }
        // An isolated first failure counts, so that a poison message among healthy traffic is sent
        // exactly `max_deliveries` times. It may also start an outage, so it must not be final.
        let is_isolated = was_healthy && previous.is_none() && !failure.is_only_delivery;
        if self.streak.charge(failure) || is_isolated { Fault::Presumed } else { Fault::Endpoint }
    }

    /// Returns true if the endpoint accepts other messages but keeps failing this one.
    fn is_singled_out(&self, suspect: &Suspect, failure: &Failure) -> bool {
        // A rate limiter also accepts some messages and rejects others, but it accepts their
        // retries. That shows by the third attempt.
        let is_throttled = failure.is_overload
            && (suspect.failures < 2 || self.recoveries > suspect.recoveries)
            && failure.now < suspect.first_ms + MAX_THROTTLED_MS;
        // During an outage, only a success since its previous failure is evidence against it.
        let since = if self.streak.new_messages >= OUTAGE_MESSAGES {
            suspect.successes_at_latest
        } else {
            suspect.successes_at_first
        };
        self.successes > since && !is_throttled
    }

    fn track(&mut self, failure: &Failure, previous: Option<Suspect>) {
        if self.streak.messages == 0 {
            self.streak.since_ms = failure.now;
        }
        if previous.is_none_or(|suspect| suspect.successes_at_latest < self.successes) {
            self.streak.messages = self.streak.messages.saturating_add(1);
        }
        self.streak.new_messages =
            self.streak.new_messages.saturating_add(u32::from(previous.is_none()));
        self.streak.oldest = self.streak.oldest.into_iter().chain([failure.message]).min();
        self.failures += 1;
        self.latest_failure_ms = Some(failure.now);
        if self.suspects.len() >= MAX_TRACKED {
            // Dead-lettered messages are never removed, so the least recent failures are evicted.
            let oldest = self.failures - (MAX_TRACKED / 2) as u64;
            self.suspects.retain(|_, suspect| suspect.sequence > oldest);
        }
        let suspect = Suspect {
            first_ms: previous.map_or(failure.now, |suspect| suspect.first_ms),
            failures: previous.map_or(1, |suspect| suspect.failures.saturating_add(1)),
            counted: previous.map_or(0, |suspect| suspect.counted),
            successes_at_first: previous
                .map_or(self.successes, |previous| previous.successes_at_first),
            successes_at_latest: self.successes,
            recoveries: self.recoveries,
            sequence: self.failures,
        };
        self.suspects.insert(failure.message, suspect);
    }
}

impl Streak {
    /// Returns true if the failure counts although no other message has succeeded.
    fn charge(&mut self, failure: &Failure) -> bool {
        let is_eligible = match failure.others {
            Others::None => true,
            Others::Independent => false,
            // Several keys may each be blocked by a poison message.
            Others::Ordered => failure.now >= self.since_ms + FIRST_PAUSE_MS,
        };
        if !is_eligible {
            return false;
        }
        if self.charged != Some(failure.message) {
            if failure.now < self.next_charge_ms {
                return false;
            }
            self.charged = Some(failure.message);
            self.charges += 1;
        }
        let pause_ms = FIRST_PAUSE_MS << (self.charges - 1).min(20);
        self.next_charge_ms = failure.now.saturating_add(pause_ms);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn key(offset: u64) -> MessageKey {
        MessageKey { partition: 0, offset }
    }

    const fn failure(offset: u64, seconds: u64, others: Others) -> Failure {
        let message = key(offset);
        let now = seconds * 1_000;
        Failure { message, now, others, is_overload: false, is_only_delivery: false }
    }

    #[test]
    fn only_message_counts_every_failure() {
        let mut state = Attribution::default();
        for second in 0..5 {
            assert_eq!(state.failed(&failure(0, second, Others::None)), Fault::Presumed);
        }
        assert_eq!(state.failing_messages(), 1);
    }

    #[test]
    fn poison_messages_count_after_another_message_succeeds() {
        let mut state = Attribution::default();
        assert_eq!(state.failed(&failure(0, 0, Others::Independent)), Fault::Presumed);
        assert_eq!(state.failed(&failure(1, 0, Others::Independent)), Fault::Endpoint);
        state.succeeded(key(2));
        for offset in [0, 1, 0, 1] {
            assert_eq!(state.failed(&failure(offset, 1, Others::Independent)), Fault::Message);
        }
    }

    #[test]
    fn outage_with_backlog_exhausts_no_message() {
        let mut state = Attribution::default();
        state.succeeded(key(99));
        for second in 0..10_000 {
            let failure = failure(second % 3, second, Others::Independent);
            let fault = state.failed(&Failure { is_only_delivery: true, ..failure });
            assert_eq!(fault, Fault::Endpoint);
        }
    }

    #[test]
    fn second_outage_does_not_exhaust_message_that_failed_in_first() {
        let mut state = Attribution::default();
        state.failed(&failure(0, 0, Others::Independent));
        state.failed(&failure(1, 0, Others::Independent));
        state.succeeded(key(0));
        for offset in [2, 3, 4, 1, 1, 1, 1] {
            state.failed(&failure(offset, 1, Others::Independent));
        }
        assert_eq!(state.counted(key(1)), 1);
    }

    #[test]
    fn outage_of_ordered_key_exhausts_messages_at_doubling_intervals() {
        let mut state = Attribution::default();
        let mut exhausted = Vec::new();
        for second in 0..600 {
            let head = failure(exhausted.len() as u64, second, Others::None);
            if state.failed(&head) != Fault::Endpoint {
                exhausted.push(second);
            }
        }
        assert_eq!(exhausted, [0, 10, 30, 70, 150, 310]);
    }

    #[test]
    fn two_blocked_keys_charge_one_message_after_pause() {
        let mut state = Attribution::default();
        let mut fail = |offset, second| state.failed(&failure(offset, second, Others::Ordered));
        fail(0, 0);
        assert_eq!([fail(1, 0), fail(0, 9)], [Fault::Endpoint; 2]);
        assert_eq!([fail(1, 10), fail(0, 10)], [Fault::Presumed, Fault::Endpoint]);
    }

    #[test]
    fn rate_limited_messages_do_not_count_while_retries_succeed() {
        let mut state = Attribution::default();
        let throttled = |offset, second| Failure {
            is_overload: true,
            is_only_delivery: true,
            ..failure(offset, second, Others::Independent)
        };
        for round in 0..20 {
            for offset in round + 1..30 {
                assert_eq!(state.failed(&throttled(offset, round)), Fault::Endpoint);
            }
            state.succeeded(key(round));
        }
        state.failed(&throttled(29, 20));
        state.succeeded(key(100));
        assert_eq!(state.failed(&throttled(29, 21)), Fault::Message);
    }

    #[test]
    fn tracked_messages_are_bounded() {
        let mut state = Attribution::default();
        for offset in 0..3 * MAX_TRACKED as u64 {
            state.failed(&failure(offset, 0, Others::Independent));
            assert!(state.suspects.len() <= MAX_TRACKED && state.is_suspect(key(offset)));
        }
    }
}

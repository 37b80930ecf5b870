//! Validated topic, subscription and queue settings, with all defaults filled in.

use serde::{Deserialize, Serialize};

use crate::filter::Filter;
use crate::ids::{Millis, Name, stable_hash};

/// The delivery policy of a subscription or queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The lease duration of a delivery (visibility timeout).
    pub ack_timeout_ms: u64,
    /// Number of failed deliveries after which a message is dead-lettered or discarded. `None`
    /// means unlimited.
    pub max_deliveries: Option<u32>,
    /// The redelivery delay after a failure.
    pub backoff: Backoff,
}

impl Default for Policy {
    fn default() -> Self {
        Self { ack_timeout_ms: 30_000, max_deliveries: None, backoff: Backoff::default() }
    }
}

impl Policy {
    /// Returns true if a message with `failed` failures has no deliveries left.
    #[must_use]
    pub fn is_exhausted(&self, failed: u32) -> bool {
        self.max_deliveries.is_some_and(|max| failed >= max)
    }
}

/// The redelivery delay after a failed delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Backoff {
    /// Exponential backoff with jitter. The delay is 50% to 100% of the nominal value, so messages
    /// that failed together are not redelivered together.
    Doubling {
        /// The delay after the first failure. 0 disables backoff.
        initial_ms: u64,
        /// The maximum delay.
        max_ms: u64,
    },
    /// An explicit schedule, without jitter.
    Listed(Delays),
}

impl Default for Backoff {
    fn default() -> Self {
        Self::Doubling { initial_ms: 0, max_ms: Self::DEFAULT_MAX_MS }
    }
}

impl Backoff {
    /// The default maximum delay: 1 hour.
    pub const DEFAULT_MAX_MS: u64 = 3_600_000;

    /// Returns the delay in milliseconds after `failed` failures of `message`. The jitter is a hash
    /// of both arguments, because a state machine must be deterministic.
    #[must_use]
    pub fn after(&self, message: u64, failed: u32) -> u64 {
        match self {
            Self::Doubling { initial_ms, max_ms } => {
                let doubled = 1_u64.checked_shl(failed.saturating_sub(1)).unwrap_or(u64::MAX);
                let wait = initial_ms.saturating_mul(doubled).min(*max_ms);
                wait - jitter(message, failed) % (wait / 2 + 1)
            }
            Self::Listed(delays) => delays.after(failed),
        }
    }
}

fn jitter(message: u64, failed: u32) -> u64 {
    let mut seed = [0; 12];
    seed[..8].copy_from_slice(&message.to_le_bytes());
    seed[8..].copy_from_slice(&failed.to_le_bytes());
    stable_hash(&seed)
}

/// The delays after the first, second and later failures. The last one repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delays {
    ms: [u32; Self::MAX],
    len: u8,
}

impl Delays {
    /// Maximum number of delays.
    pub const MAX: usize = 16;

    /// Returns `None` if `delays` is empty, too long, or contains a delay above 49 days.
    #[must_use]
    pub fn new(delays: &[u64]) -> Option<Self> {
        let mut ms = [0; Self::MAX];
        if !(1..=Self::MAX).contains(&delays.len()) {
            return None;
        }
        for (at, delay) in delays.iter().enumerate() {
            ms[at] = u32::try_from(*delay).ok()?;
        }
        Some(Self { ms, len: u8::try_from(delays.len()).ok()? })
    }

    /// Iterates over the delays, in milliseconds.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        self.ms.iter().take(usize::from(self.len)).map(|ms| u64::from(*ms))
    }

    fn after(&self, failed: u32) -> u64 {
        let at = usize::try_from(failed.saturating_sub(1)).unwrap_or(usize::MAX);
        self.iter().nth(at).or_else(|| self.iter().last()).unwrap_or_default()
    }
}

/// The retention limits of a topic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// Maximum age of a message.
    pub age_ms: Option<u64>,
    /// Maximum size of a partition. The oldest messages are removed first.
    pub bytes: Option<u64>,
}

/// The settings of a subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionConfig {
    /// The delivery policy.
    pub policy: Policy,
    /// Selects the messages to deliver.
    pub filter: Filter,
    /// Delivers messages with the same key in order.
    pub ordered_by_key: bool,
    /// The dead-letter queue.
    pub dead_letter: Option<Name>,
}

impl SubscriptionConfig {
    /// Returns true if the leader must read a message's envelope before it can deliver the message.
    #[must_use]
    pub fn needs_envelopes(&self) -> bool {
        self.ordered_by_key || !self.filter.is_empty()
    }
}

/// The start position of a new subscription.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Start {
    /// The oldest retained message.
    Earliest,
    /// The next message to be published.
    #[default]
    Latest,
    /// This offset, or the oldest retained one if it has been removed.
    Offset(u64),
    /// The first message published at or after this time.
    Time(Millis),
}

/// The settings of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueConfig {
    /// Capacity in messages.
    pub max_messages: u64,
    /// Capacity in bytes, including envelopes.
    pub max_bytes: u64,
    /// Highest priority.
    pub max_priority: u8,
    /// The delivery policy.
    pub policy: Policy,
    /// The dead-letter queue.
    pub dead_letter: Option<Name>,
    /// Maximum age of a message. A change also applies to the messages that the queue holds.
    pub ttl_ms: Option<u64>,
    /// Duration of the deduplication window.
    pub dedup_window_ms: u64,
    /// Messages without a group form one group.
    pub fifo: bool,
    /// Maximum number of leased messages. `None` means unlimited.
    pub max_in_flight: Option<u64>,
    /// The delay of messages that do not specify their own.
    pub delay_ms: u64,
    /// The behavior of a full queue.
    pub overflow: Overflow,
    /// Drops expired messages even if there is a dead-letter queue.
    pub drop_expired: bool,
}

/// The behavior of a queue when a send exceeds its capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// Rejects the send.
    #[default]
    Reject,
    /// Evicts the oldest messages, lowest priority first, but none with a higher priority than the
    /// send. Leased messages are evicted too, and none is dead-lettered, because space is what is
    /// lacking. The send is rejected if eviction cannot free enough.
    DropOldest,
}

impl QueueConfig {
    /// Checks that a message with this delay and TTL of its own becomes due before it expires.
    ///
    /// # Errors
    ///
    /// Returns the delay and the TTL that would apply if the delay is not the shorter one.
    pub fn check_deliverable(
        &self,
        delay_ms: Option<u64>,
        ttl_ms: Option<u64>,
    ) -> Result<(), Undeliverable> {
        let delay_ms = delay_ms.unwrap_or(self.delay_ms);
        match ttl_ms.into_iter().chain(self.ttl_ms).min() {
            // A TTL of 0 still lets a waiting consumer take the message.
            Some(ttl_ms) if delay_ms > 0 && delay_ms >= ttl_ms => {
                Err(Undeliverable { delay_ms, ttl_ms })
            }
            _ => Ok(()),
        }
    }
}

/// A message that would expire before its first delivery is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("it would be delayed for {delay_ms} ms but expire after {ttl_ms} ms")]
pub struct Undeliverable {
    /// The message's own delay, or else the queue's.
    pub delay_ms: u64,
    /// The shorter of the message's and the queue's TTL.
    pub ttl_ms: u64,
}

impl Default for QueueConfig {
    fn default() -> Self {
        Self {
            max_messages: 1_000_000,
            max_bytes: 1 << 30,
            max_priority: 9,
            policy: Policy::default(),
            dead_letter: None,
            ttl_ms: None,
            dedup_window_ms: 300_000,
            fifo: false,
            max_in_flight: None,
            delay_ms: 0,
            overflow: Overflow::Reject,
            drop_expired: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_maximum() {
        let backoff = Backoff::Doubling { initial_ms: 100, max_ms: 1_000 };
        for message in 0..100 {
            for (failed, full) in [(1, 100), (2, 200), (4, 800), (5, 1_000), (200, 1_000)] {
                let wait = backoff.after(message, failed);
                assert!((full / 2..=full).contains(&wait), "{wait} after {failed}");
            }
        }
        assert_eq!(Backoff::default().after(1, 9), 0);
    }

    #[test]
    fn jitter_spreads_simultaneous_failures() {
        let backoff = Backoff::Doubling { initial_ms: 1_000, max_ms: 1_000 };
        let mut waits: Vec<_> = (0..100).map(|message| backoff.after(message, 1)).collect();
        waits.sort_unstable();
        waits.dedup();
        assert!(waits.len() > 80, "{} different waits", waits.len());
    }

    #[test]
    fn listed_backoff_is_exact_and_repeats_last_delay() {
        let backoff = Backoff::Listed(Delays::new(&[10, 500, 20]).unwrap());
        let waits: Vec<_> = [1, 2, 3, 4, 900].map(|failed| backoff.after(7, failed)).into();
        assert_eq!(waits, [10, 500, 20, 20, 20]);
        assert_eq!((Delays::new(&[]), Delays::new(&[1; 17])), (None, None));
        assert_eq!(Delays::new(&[u64::MAX]), None);
    }
}

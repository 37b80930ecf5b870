//! The queue settings of entry version 12: lifetimes, length limits and dead-letter exchanges.
//!
//! They are stored beside the [`QueueConfig`], whose encoding is fixed. The default value changes
//! nothing about a queue.

use serde::{Deserialize, Serialize};

use super::Declaration;
use crate::config::QueueConfig;
use crate::dispatch::{HIGH_PRIORITY, LEVELS};
use crate::ids::{Name, SessionId};
use crate::routing::virtual_host::{self, NameCollision};

/// The highest priority level of a queue.
pub(super) const TOP_LEVEL: u8 = LEVELS as u8 - 1;
/// The number of priorities that keep a level of their own when a range is scaled down.
const EXACT_PRIORITIES: u8 = 16;

/// The optional settings of a queue. The order of the fields is part of the log format.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueueOptions {
    /// The declaration that created the queue. Later declarations must be equivalent to it.
    pub declaration: Option<Declaration>,
    /// The session that has exclusive use of the queue. The queue is deleted when it closes.
    pub owner: Option<SessionId>,
    /// Deletes the queue when its last consumer leaves.
    pub auto_delete: bool,
    /// Deletes the queue after this time without a consumer, a receive or a declaration.
    pub expires_after_ms: Option<u64>,
    /// The limit on ready messages.
    pub length_limit: Option<LengthLimit>,
    /// Takes the place of the dead-letter queue.
    pub dead_letter_exchange: Option<DeadLetterExchange>,
    /// Delivers to one consumer at a time.
    pub single_active_consumer: bool,
    /// The time that a consumer has to settle a delivery, instead of its protocol's default.
    pub consumer_timeout_ms: Option<u64>,
    /// The highest priority that publishers use, if it exceeds the queue's levels.
    pub priority_range: Option<u8>,
    /// The prefix of the names that the dead-letter exchange and its routing key refer to.
    pub namespace: String,
}

/// A limit on the messages that wait for a consumer. Unlike the capacity, it does not count the
/// messages in flight, and counts only the bytes of bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LengthLimit {
    /// Maximum number of ready messages.
    pub messages: Option<u64>,
    /// Maximum total size of their bodies.
    pub bytes: Option<u64>,
    /// The behavior at the limit.
    pub overflow: LengthOverflow,
}

/// The behavior of a queue at its [`LengthLimit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LengthOverflow {
    /// Dead-letters or drops the messages that would be delivered next.
    #[default]
    DropHead,
    /// Rejects the send.
    RejectPublish,
    /// Rejects the send, and dead-letters its messages.
    RejectPublishDlx,
}

impl LengthOverflow {
    /// Returns the name that the APIs use.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::DropHead => "drop-head",
            Self::RejectPublish => "reject-publish",
            Self::RejectPublishDlx => "reject-publish-dlx",
        }
    }

    /// The inverse of [`Self::as_str`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::DropHead, Self::RejectPublish, Self::RejectPublishDlx];
        all.into_iter().find(|overflow| overflow.as_str() == name)
    }
}

/// The exchange that receives a queue's dead letters. It is resolved at each move, so it need not
/// exist.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeadLetterExchange {
    /// The name within the queue's namespace. The empty name is the default exchange.
    pub exchange: String,
    /// Replaces the routing keys of the message.
    pub routing_key: Option<String>,
}

impl DeadLetterExchange {
    /// Creates the setting from its fields.
    #[must_use]
    pub const fn new(exchange: String, routing_key: Option<String>) -> Self {
        Self { exchange, routing_key }
    }
}

impl QueueOptions {
    /// The entry version that introduced the options.
    pub const VERSION: u8 = 12;

    /// Returns true if the queue is deleted without a request.
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        self.owner.is_some() || self.auto_delete || self.expires_after_ms.is_some()
    }

    /// Returns true if the queue rejects sends at its length limit.
    #[must_use]
    pub fn rejects_at_limit(&self) -> bool {
        self.length_limit.is_some_and(|limit| limit.overflow != LengthOverflow::DropHead)
    }

    /// Checks that the virtual host with this `namespace` may use the queue `name`.
    ///
    /// # Errors
    ///
    /// Fails if another virtual host has created it.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn check_virtual_host(&self, name: &Name, namespace: &str) -> Result<(), NameCollision> {
        let Some(declaration) = &self.declaration else { return Ok(()) };
        virtual_host::check(declaration.arguments(), name, namespace)
    }

    /// Returns true if the queue still has the default priorities of a quorum queue.
    pub(super) fn has_weighted_priorities(&self, config: &QueueConfig) -> bool {
        config.max_priority == HIGH_PRIORITY
            && self.declaration.as_ref().is_some_and(Declaration::has_weighted_priorities)
    }

    /// Maps a priority from 0 to 255 to one of the queue's levels. A higher priority never gets a
    /// lower level.
    ///
    /// A range with more priorities than the queue has levels keeps the first 16, which most
    /// applications use, and spreads the others evenly over the remaining levels.
    #[must_use]
    pub fn priority_level(&self, config: &QueueConfig, priority: u8) -> u8 {
        let top = config.max_priority;
        let is_scaled = |range: &u8| *range > top && top > EXACT_PRIORITIES;
        match self.priority_range.filter(is_scaled) {
            Some(range) if priority > EXACT_PRIORITIES => {
                let above = u32::from(priority.min(range) - EXACT_PRIORITIES);
                let levels = u32::from(top - EXACT_PRIORITIES);
                let scaled = above * levels / u32::from(range - EXACT_PRIORITIES);
                u8::try_from(scaled).map_or(top, |scaled| EXACT_PRIORITIES + scaled)
            }
            _ => priority.min(top),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(max_priority: u8, priority_range: Option<u8>) -> Vec<u8> {
        let config = QueueConfig { max_priority, ..QueueConfig::default() };
        let options = QueueOptions { priority_range, ..QueueOptions::default() };
        (0..=u8::MAX).map(|priority| options.priority_level(&config, priority)).collect()
    }

    #[test]
    fn priority_above_maximum_is_clamped() {
        assert_eq!(levels(2, None)[..5], [0, 1, 2, 2, 2]);
        assert!(levels(0, Some(255)).iter().all(|level| *level == 0));
    }

    #[test]
    fn wide_priority_range_keeps_order_and_uses_every_level() {
        for range in TOP_LEVEL + 1..=u8::MAX {
            let mut levels = levels(TOP_LEVEL, Some(range));
            assert!(levels.is_sorted(), "{range}");
            assert_eq!(levels[10], 10);
            assert_eq!(
                levels[usize::from(range) - 1],
                TOP_LEVEL - 1,
                "the maximum has its own level"
            );
            levels.dedup();
            assert_eq!(levels, Vec::from_iter(0..=TOP_LEVEL), "{range}");
        }
    }
}

//! Live subjects: the grammar of subjects and patterns, and the index of subscriptions.
//!
//! A live message goes to the subscriptions that exist when it is published, and is never stored.
//! Nothing in this module is replicated. Each broker has one [`Index`] with its own subscriptions
//! and the interest of the other brokers.
//!
//! # Example
//!
//! ```
//! use messaging::live::{InboxRule, Index, Match};
//!
//! let mut index = Index::new(0);
//! index.subscribe("orders.*", None, 1, "audit");
//! index.subscribe("orders.>", Some("workers"), 2, "worker");
//! index.subscribe("users.*", None, 3, "mailer");
//!
//! let mut receivers = Vec::new();
//! index.matches(b"orders.created", InboxRule::Private, |found| {
//!     if let Match::Local { value, .. } = found {
//!         receivers.push(*value);
//!     }
//! });
//! receivers.sort_unstable();
//! assert_eq!(receivers, ["audit", "worker"]);
//! ```

mod grammar;
mod index;
#[cfg(test)]
mod tests;
mod trie;

pub use grammar::{
    INBOX_PREFIX, InvalidSubject, MAX_PATTERN_TOKENS, MAX_SUBJECT_BYTES, MIN_INBOX_ID_BYTES,
    check_group, check_pattern, check_subject, inbox_id, is_inbox, is_literal, literal_prefix,
    matches, overlaps,
};
pub use index::{InboxRule, Index, InterestEntry, Match, PeerId};

//! Applies a change of the queue's TTL to its backlog.
//!
//! A message expires at the earlier of two times: the end of its own TTL and the end of the queue's.
//! The table stores only that earlier time. If it differs from the end of the queue's TTL, it is the
//! message's own expiry. Otherwise [`MaskedExpiries`] has the own expiry, if there is one.
//!
//! A message from before the [upgrade](crate::extension) has no entry there. The queue cannot tell
//! whether it had a TTL beyond the queue's, and assumes that it had none.

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::{Queue, deferral};
use crate::ids::Millis;

/// The own expiry times, by message id, that the queue's TTL masks because it ends no later.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct MaskedExpiries(OrdMap<u64, Millis>);

impl MaskedExpiries {
    /// Records the own expiry of a message if the queue's expiry masks it.
    pub(super) fn insert(&mut self, id: u64, own: Option<Millis>, of_queue: Option<Millis>) {
        if let Some(own) = own
            && let Some(of_queue) = of_queue
            && own >= of_queue
        {
            self.0.insert(id, own);
        }
    }

    pub(super) fn remove(&mut self, id: u64) -> Option<Millis> {
        if self.0.is_empty() { None } else { self.0.remove(&id) }
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

/// The end of a TTL that starts at `sent_ms`.
pub(super) fn expiry(sent_ms: Millis, ttl_ms: Option<u64>) -> Option<Millis> {
    ttl_ms.map(|ttl| sent_ms.saturating_add(ttl))
}

/// The earlier of two expiry times, or 0 if there is neither.
pub(super) fn earlier(own: Option<Millis>, of_queue: Option<Millis>) -> Millis {
    own.into_iter().chain(of_queue).min().unwrap_or(0)
}

impl Queue {
    /// Returns true if the queue follows the rules of [entry version 7](crate::extension).
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.state.masked_expiries.is_some()
    }

    /// Returns true if retention and expiry are suspended.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_retention_suspended(&self) -> bool {
        self.dispatcher.is_expiry_suspended()
    }

    /// Recomputes the expiry of every message after the queue's TTL changed from `previous_ttl_ms`.
    pub(super) fn apply_ttl_to_backlog(&mut self, previous_ttl_ms: Option<u64>) {
        let Self { state, dispatcher, .. } = self;
        let ttl_ms = state.config.ttl_ms;
        if ttl_ms == previous_ttl_ms {
            return;
        }
        let Some(masked) = &mut state.masked_expiries else { return };
        state.table.for_each_mut(|id, slot| {
            let stored = Some(slot.spec().expires).filter(|expires| *expires != 0);
            let is_deferred = deferral::was_deferred(&slot.stored());
            let previous_of_queue =
                expiry(slot.sent_ms, deferral::ttl(previous_ttl_ms, is_deferred));
            let own = match masked.remove(id) {
                Some(own) => Some(own),
                // The stored time came from the queue's TTL, so the message has none of its own.
                None if stored == previous_of_queue => None,
                None => stored,
            };
            let of_queue = expiry(slot.sent_ms, deferral::ttl(ttl_ms, is_deferred));
            masked.insert(id, own, of_queue);
            let expires = earlier(own, of_queue);
            slot.set_expiry(expires);
            dispatcher.set_expiry(id, expires);
        });
    }
}

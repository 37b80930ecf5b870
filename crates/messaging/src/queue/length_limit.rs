//! Enforces a [`LengthLimit`] on the ready messages of a queue.
//!
//! Only the leader knows which messages are in flight, and `apply` must not depend on that. The two
//! kinds of overflow therefore count differently:
//!
//! - To drop the head, the leader withholds the excess from consumers, as it does with expired
//!   messages, and a later entry removes it. This count is exact.
//! - A send is rejected in `apply`, by the leases that the log has reported so far. A message counts
//!   until its delivery is reported, while it is delayed, and until it enters the outbox. After a
//!   release, it counts again once that is reported.
//!
//! The same limit applies separately to the blocked dead letters, which would otherwise grow without bound.

use super::table::{Slot, Table};
use super::{
    DeadLetterCause, LengthLimit, LengthOverflow, Outgoing, Queue, SendRejection, SendReply, State,
};
use crate::frame::RecordSize;
use crate::ids::MessageId;

/// A number of messages, and the size of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Length {
    messages: u64,
    bytes: u64,
}

impl Length {
    fn add(&mut self, size: RecordSize) {
        self.messages += 1;
        self.bytes += u64::from(size.body);
    }

    fn subtract(&mut self, size: RecordSize) {
        self.messages -= 1;
        self.bytes -= u64::from(size.body);
    }

    fn with<'a>(mut self, new: impl Iterator<Item = &'a Outgoing>) -> Self {
        for message in new {
            self.add(message.size);
        }
        self
    }

    /// Fails if this length exceeds the limit. The rejection reports the length `current`.
    fn check(self, limit: LengthLimit, current: Self) -> Result<(), SendRejection> {
        match (limit.messages, limit.bytes) {
            (Some(max), _) if self.messages > max => {
                Err(SendRejection::TooMany { len: current.messages, max })
            }
            (_, Some(max)) if self.bytes > max => {
                Err(SendRejection::TooBig { bytes: current.bytes, max })
            }
            _ => Ok(()),
        }
    }

    fn exceeds(self, limit: LengthLimit) -> bool {
        limit.messages.is_some_and(|max| self.messages > max)
            || limit.bytes.is_some_and(|max| self.bytes > max)
    }
}

/// The lengths of a queue that has a limit. Derived from the replicated state.
#[derive(Clone, Debug, Default)]
pub(super) struct LengthCounter {
    all: Length,
    /// The messages that the log shows neither as leased nor as dead letters.
    waiting: Length,
}

impl LengthCounter {
    /// Counts the messages, or returns `None` if the queue has no limit.
    pub(super) fn of(state: &State) -> Option<Self> {
        state.control.options.length_limit?;
        let mut counter = Self::default();
        for (id, slot) in state.table.iter() {
            counter.all.add(slot.size);
            if !slot.is_reported_leased() && !state.is_withheld(id) {
                counter.waiting.add(slot.size);
            }
        }
        Some(counter)
    }

    pub(super) fn insert(&mut self, size: RecordSize) {
        self.all.add(size);
        self.waiting.add(size);
    }

    pub(super) fn remove(&mut self, slot: &Slot, is_withheld: bool) {
        self.all.subtract(slot.size);
        if !is_withheld {
            self.withhold(slot);
        }
    }

    /// Stops counting a message as waiting for a consumer.
    pub(super) fn withhold(&mut self, slot: &Slot) {
        if !slot.is_reported_leased() {
            self.waiting.subtract(slot.size);
        }
    }

    /// Accounts for a report on a message, before the slot stores it.
    pub(super) fn report(&mut self, slot: &Slot, is_leased: bool) {
        match (slot.is_reported_leased(), is_leased) {
            (false, true) => self.waiting.subtract(slot.size),
            (true, false) => self.waiting.add(slot.size),
            _ => {}
        }
    }
}

impl Queue {
    /// Returns true if a message is in flight, and the log does not show that yet.
    #[must_use]
    pub fn has_unlogged_lease(&self, id: MessageId) -> bool {
        let is_unlogged = self.state.table.get(id.0).is_some_and(|slot| !slot.is_reported_leased());
        is_unlogged && self.dispatcher.held(id.0).is_some()
    }

    /// Fails if the queue rejects sends at its length limit, and the `new` messages exceed it.
    pub(super) fn check_length<'a>(
        &self,
        new: impl Iterator<Item = &'a Outgoing>,
    ) -> Result<(), SendRejection> {
        let Some(counter) = &self.length else { return Ok(()) };
        let Some(limit) = self.options().length_limit else { return Ok(()) };
        let before = counter.waiting;
        let after = before.with(new);
        if limit.overflow == LengthOverflow::DropHead || after == before {
            return Ok(());
        }
        after.check(limit, before)
    }

    /// Fails while the blocked dead letters exceed the length limit. A queue that drops its head still
    /// accepts the messages that displace none.
    pub(super) fn check_blocked_length<'a>(
        &self,
        new: impl Iterator<Item = &'a Outgoing>,
    ) -> Result<(), SendRejection> {
        let Some(counter) = &self.length else { return Ok(()) };
        let Some(limit) = self.options().length_limit else { return Ok(()) };
        let blocked = self.state.outbox.blocked;
        let blocked = Length { messages: blocked.messages, bytes: blocked.body_bytes };
        if !blocked.exceeds(limit) {
            return Ok(());
        }
        let after = counter.waiting.with(new);
        let displaces_none = limit.overflow == LengthOverflow::DropHead && !after.exceeds(limit);
        if after == counter.waiting || displaces_none {
            return Ok(());
        }
        blocked.check(limit, counter.all)
    }

    /// Returns the copies to dead-letter of a send that the length limit has rejected.
    ///
    /// There are none for a batch, because a sender that batches independent messages retries them in
    /// smaller sends. A moved message has none either, because its source keeps it and retries.
    pub(super) fn overflow_copy(&self, messages: &[Outgoing]) -> Option<Outgoing> {
        let overflow = self.options().length_limit?.overflow;
        let [message] = messages else { return None };
        let is_copied = overflow == LengthOverflow::RejectPublishDlx && message.source.is_none();
        is_copied.then(|| Outgoing { dedup_id: None, correlation: None, ..message.clone() })
    }

    /// Withholds the stored copies of a rejected send from consumers, on every replica.
    pub(super) fn mark_overflowed(&mut self, stored: &[SendReply]) {
        for SendReply { id, .. } in stored {
            self.state.control.overflowed.insert(id.0);
            self.dispatcher.withhold(id.0);
            if let Some(counter) = &mut self.length
                && let Some(slot) = self.state.table.get(id.0)
            {
                counter.withhold(slot);
            }
        }
    }

    /// Dead-letters the head of the queue while its ready messages exceed the limit. Does nothing
    /// unless this node leads.
    pub(super) fn enforce_length_limit(&mut self) {
        let Some(mut ready) = self.excessive_length() else { return };
        let Some(limit) = self.options().length_limit else { return };
        while ready.exceeds(limit) {
            let Some(head) = self.dispatcher.head() else { return };
            let Some(slot) = self.state.table.get(head) else { return };
            ready.messages -= 1;
            ready.bytes = ready.bytes.saturating_sub(slot.size.body.into());
            self.condemn(head, DeadLetterCause::MaxLength);
        }
    }

    /// Returns true if [`Self::enforce_length_limit`] would drop a message.
    pub(super) fn must_drop_head(&self) -> bool {
        self.excessive_length().is_some()
    }

    /// Returns the length of the ready messages, if this node leads and must drop some of them.
    fn excessive_length(&self) -> Option<Length> {
        let counter = self.length.as_ref()?;
        let limit = self.options().length_limit?;
        if limit.overflow != LengthOverflow::DropHead
            || self.epoch.is_none()
            || !counter.all.exceeds(limit)
        {
            return None;
        }
        let blocked_delays = self.dispatcher.blocked_delays().len() as u64;
        let mut ready =
            Length { messages: self.dispatcher.depth().ready - blocked_delays, bytes: 0 };
        if limit.bytes.is_some() {
            ready.bytes = counter.all.bytes - self.unready_bytes();
        }
        ready.exceeds(limit).then_some(ready)
    }

    /// Returns the size of the bodies that are in flight, are delayed or await dead-lettering.
    fn unready_bytes(&self) -> u64 {
        let table = &self.state.table;
        // A stalled dead-letter target can leave many condemned messages, whose size is known.
        let known = self.condemned.len() + self.state.outbox.len();
        let doomed = if known as u64 == self.dispatcher.depth().doomed {
            self.condemned.bytes() + self.state.outbox.body_bytes
        } else {
            body_bytes(table, self.dispatcher.doomed_ids())
        };
        doomed + body_bytes(table, self.dispatcher.timed().chain(self.dispatcher.blocked_delays()))
    }
}

fn body_bytes(table: &Table, ids: impl Iterator<Item = u64>) -> u64 {
    ids.filter_map(|id| table.get(id)).map(|slot| u64::from(slot.size.body)).sum()
}

//! Deferred messages, which arrive in their queue only at the end of their delay.
//!
//! They come from an `x-delayed-message` exchange. The send time of such a message is its due time, so
//! its own TTL, the queue's TTL and its age all start then. Until then, AMQP's purge leaves it.
//!
//! In a send of entry version 14, bit 62 of [`Outgoing::delay_ms`] marks the delay as a deferral. The
//! stored message needs no mark, because no other message is due at its send time.
//!
//! This module is internal to Quartet.

use super::{Outgoing, QueuedMessage};
use crate::routing::PLUGIN_VERSION;

const MARK: u64 = 1 << 62;
/// Larger delays are ordinary ones, which never end.
const MAX_MS: u64 = (1 << 48) - 1;
/// The shortest TTL of a deferred message. A waiting consumer gets the message only at its next poll,
/// and must not miss it with a TTL of 0.
const MIN_TTL_MS: u64 = 250;

/// Returns the [`Outgoing::delay_ms`] that defers a message by `delay_ms`.
#[must_use]
pub fn encode(delay_ms: u64) -> u64 {
    MARK | delay_ms.min(MAX_MS)
}

/// Returns the time by which an [`Outgoing::delay_ms`] defers its message, if it does.
#[must_use]
pub fn decode(delay_ms: Option<u64>) -> Option<u64> {
    delay_ms?.checked_sub(MARK).filter(|delay_ms| *delay_ms <= MAX_MS)
}

/// Returns true if a message was deferred, even if it has arrived since.
#[must_use]
pub const fn was_deferred(message: &QueuedMessage) -> bool {
    message.due_ms != 0 && message.due_ms == message.sent_ms
}

/// Returns the entry version that a send needs for its deferrals, or 0.
pub(super) fn version(messages: &[Outgoing]) -> u8 {
    let is_deferred = |message: &Outgoing| decode(message.delay_ms).is_some();
    if messages.iter().any(is_deferred) { PLUGIN_VERSION } else { 0 }
}

/// Returns the TTL that applies to a message.
pub(super) fn ttl(ttl_ms: Option<u64>, is_deferred: bool) -> Option<u64> {
    if is_deferred { ttl_ms.map(|ttl_ms| ttl_ms.max(MIN_TTL_MS)) } else { ttl_ms }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use consensus::Index;

    use super::super::{Queue, QueueCommand, QueueReply};
    use super::*;
    use crate::config::QueueConfig;
    use crate::extension::ExtensionCommand;
    use crate::frame::{self, Decoded, Envelope, Records};
    use crate::ids::{Epoch, MessageId};
    use crate::sparse::{MessageLocations as _, MovedMessage, Owner, Relocate, Relocated};

    const NOW: u64 = 1_000;
    const DUE: u64 = 61_000;

    fn configure(version: u64, ttl_ms: Option<u64>) -> Bytes {
        let config = QueueConfig { ttl_ms, ..QueueConfig::default() };
        frame::encode(NOW, &QueueCommand::Configure { version, config }, &Records::default())
    }

    fn send(delay_ms: Option<u64>, ttl_ms: Option<u64>) -> Bytes {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"x");
        let message = Outgoing { size: records.sizes[0], delay_ms, ttl_ms, ..Outgoing::default() };
        let send = QueueCommand::Send { idempotency_key: None, messages: vec![message] };
        frame::encode(NOW, &send, &records)
    }

    fn with_deferred_message(queue_ttl_ms: Option<u64>, own_ttl_ms: Option<u64>) -> Queue {
        let mut queue = Queue::new();
        let upgrade = ExtensionCommand::Upgrade.payload(NOW, &Records::default());
        queue.apply(Index(1), &upgrade);
        queue.apply(Index(2), &configure(1, queue_ttl_ms));
        queue.apply(Index(3), &send(Some(encode(DUE - NOW)), own_ttl_ms));
        queue.lead(Epoch(1));
        queue
    }

    fn expiry(queue: &Queue) -> u64 {
        queue.get(MessageId(1)).unwrap().expires_ms
    }

    /// Existing logs contain the bytes of this fixture.
    #[test]
    fn deferred_send_has_version_14_and_is_stable() {
        let fixture = include_bytes!("../../tests/fixtures/deferred-send-v14.bin");
        assert_eq!(send(Some(encode(5)), None)[..], fixture[..]);
        assert_eq!(send(Some(u64::MAX), None)[0], 3);
    }

    #[test]
    fn both_ttls_start_when_message_arrives() {
        assert_eq!(expiry(&with_deferred_message(None, Some(500))), DUE + 500);
        let mut queue = with_deferred_message(Some(0), Some(500));
        assert_eq!(expiry(&queue), DUE + MIN_TTL_MS);
        queue.apply(Index(4), &configure(2, Some(400)));
        assert_eq!(expiry(&queue), DUE + 400);
        queue.apply(Index(5), &configure(3, None));
        assert_eq!(expiry(&queue), DUE + 500);
    }

    #[test]
    fn restored_queue_delivers_message_at_its_due_time() {
        let mut queue = Queue::new();
        queue.restore(&with_deferred_message(Some(0), None).snapshot()()).unwrap();
        queue.lead(Epoch(2));
        assert!(queue.receive(DUE - 1, 1, None).unwrap().receipts.is_empty());
        assert_eq!(queue.receive(DUE + 1, 1, None).unwrap().receipts.len(), 1);
    }

    #[test]
    fn salvaged_relocation_keeps_due_time_and_clock() {
        let original = with_deferred_message(None, Some(500));
        let stored = original.get(MessageId(1)).unwrap();
        let details = original.details(1);
        let moved = MovedMessage { id: 1, from: stored.index, size: stored.size, details };
        let messages = Relocated::Single { owner: Owner::Queue, messages: vec![moved] };
        let entry = Decoded {
            stamp: NOW + 5,
            command: Relocate { origin: stored.index, messages },
            records: 0,
        };
        let mut queue = Queue::new();
        queue.adopt_relocated(Index(9), &entry, &|_| true);
        assert_eq!(queue.now(), NOW + 5);
        assert_eq!(queue.get(MessageId(1)).unwrap().sent_ms, DUE);
        assert_eq!(expiry(&queue), DUE + 500);
    }

    #[test]
    fn message_has_no_age_and_survives_amqp_purge_until_it_arrives() {
        let mut queue = with_deferred_message(None, None);
        assert_eq!(queue.oldest_ms(), None);
        queue.apply(Index(4), &send(None, None));
        assert_eq!(queue.oldest_ms(), Some(NOW));
        for (index, now, remaining) in [(5, DUE - 1, 1), (6, DUE, 0)] {
            let purge = queue.purge_of_ready().payload(now);
            assert_eq!(queue.apply(Index(index), &purge), QueueReply::Purged(1));
            assert_eq!(queue.len(), remaining);
        }
    }
}

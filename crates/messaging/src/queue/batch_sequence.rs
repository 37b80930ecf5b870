//! Deduplicates the retries of a broker's own batches, with one record per broker.
//!
//! A broker has at most one batch in flight per queue, and numbers its batches in ascending order.
//! The queue therefore needs only the latest number. An `Idempotency-Key` would cost memory for each
//! batch, and would displace the keys of clients from their window.
//!
//! A numbered batch is a [`QueueCommand::Send`] of entry version 12 whose key starts with a NUL
//! character. Backups and salvage read it like any other send.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::{RecordLocation, Run, runs};
use super::cyclic_send::BlockedDeadLetters;
use super::{Outgoing, Queue, QueueCommand, QueueReply, SendRejection};
use crate::frame::{self, Records};
use crate::ids::Millis;
use crate::routing::VERSION;
use crate::snapshot::{SnapshotError, WITH_ROUTING, append_section, take_section};

/// Follows the version of a snapshot that has [`LatestBatches`].
const SECTION_TAG: u8 = 114;
/// Maximum number of brokers that a queue remembers, which is the maximum size of a cluster.
const MAX_BROKERS: usize = 64;

/// Starts the key of a numbered batch. No HTTP header can contain it.
const KEY_PREFIX: char = '\0';

/// Identifies one batch of one broker.
///
/// A queue replies to a repeated batch with [`QueueReply::Sent`] if it has stored the batch, and with
/// [`QueueReply::OtherMessages`] if it has rejected it or has seen a later one. No copy of that batch
/// is stored after such a reply. The reply has no IDs if the replica knows the batch from a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchSequence {
    broker: u64,
    /// Differs between the processes of a broker.
    run: u64,
    number: u64,
}

/// A send with the entry version of numbered batches.
#[derive(Serialize)]
struct NumberedSend(QueueCommand);

impl frame::Command for NumberedSend {
    fn since(&self) -> u8 {
        frame::Command::since(&self.0).max(VERSION)
    }
}

impl BatchSequence {
    #[must_use]
    pub const fn new(broker: u64, run: u64, number: u64) -> Self {
        Self { broker, run, number }
    }

    /// Encodes the log entry that sends `messages` as this batch.
    #[must_use]
    pub fn payload(self, stamp: Millis, messages: Vec<Outgoing>, records: &Records) -> Bytes {
        let Self { broker, run, number } = self;
        let idempotency_key = Some(format!("{KEY_PREFIX}{broker:x}.{run:x}.{number:x}"));
        let send = NumberedSend(QueueCommand::Send { idempotency_key, messages });
        frame::encode(stamp, &send, records)
    }

    /// Returns `None` for a send that is not numbered.
    pub(super) fn of(payload: &[u8], key: Option<&str>) -> Option<Self> {
        if frame::needed(payload) < u32::from(VERSION) {
            return None;
        }
        let mut fields = key?.strip_prefix(KEY_PREFIX)?.split('.');
        let mut next = || u64::from_str_radix(fields.next()?, 16).ok();
        Some(Self { broker: next()?, run: next()?, number: next()? })
    }
}

/// The latest batch of each broker.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct LatestBatches(BTreeMap<u64, LatestBatch>);

/// The order of the fields is part of the snapshot format.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct LatestBatch {
    run: u64,
    number: u64,
    is_stored: bool,
    applied_ms: Millis,
    /// The IDs of the stored messages. They affect replies but not state.
    #[serde(skip)]
    ids: Vec<Run>,
}

impl LatestBatches {
    /// Puts the records before a snapshot, if there are any.
    pub(super) fn prepend_to(&self, rest: Vec<u8>) -> Vec<u8> {
        if self.0.is_empty() {
            return rest;
        }
        let mut bytes = vec![WITH_ROUTING];
        append_section(&mut bytes, SECTION_TAG, self);
        bytes.extend(rest);
        bytes
    }

    /// Reverses [`Self::prepend_to`].
    pub(super) fn split_from(snapshot: &[u8]) -> Result<(Self, &[u8]), SnapshotError> {
        if let Some(mut rest) = snapshot.strip_prefix(&[WITH_ROUTING])
            && let Some(batches) = take_section(&mut rest, SECTION_TAG)?
        {
            return Ok((batches, rest));
        }
        Ok((Self::default(), snapshot))
    }

    /// Returns `None` if the batch is new.
    fn reply_to_retry(&self, batch: BatchSequence) -> Option<QueueReply> {
        let latest = self.0.get(&batch.broker)?;
        if latest.run != batch.run || batch.number > latest.number {
            return None;
        }
        if batch.number < latest.number || !latest.is_stored {
            return Some(QueueReply::OtherMessages);
        }
        Some(QueueReply::Sent(latest.ids.iter().flat_map(Run::replies).collect()))
    }

    fn record(&mut self, batch: BatchSequence, reply: &QueueReply, now: Millis) {
        let BatchSequence { broker, run, number } = batch;
        let is_stored = matches!(reply, QueueReply::Sent(_));
        let ids = if let QueueReply::Sent(replies) = reply { runs(replies) } else { Vec::new() };
        self.0.insert(broker, LatestBatch { run, number, is_stored, applied_ms: now, ids });
        // Only brokers that were removed from the cluster can exceed the limit.
        if self.0.len() > MAX_BROKERS
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, latest)| latest.applied_ms)
        {
            self.0.remove(&oldest);
        }
    }
}

impl Queue {
    /// Stores a numbered batch, unless the queue has seen it or a later one.
    pub(super) fn send_numbered(
        &mut self,
        location: RecordLocation,
        batch: BatchSequence,
        messages: &[Outgoing],
    ) -> QueueReply {
        if let Some(reply) = self.batches.reply_to_retry(batch) {
            return reply;
        }
        let reply = self.send(location, None, messages, BlockedDeadLetters::Counted);
        // The broker retries the same batch until the queue is configured.
        if reply != QueueReply::Refused(SendRejection::Unconfigured) {
            self.batches.record(batch, &reply, self.state.now);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use consensus::Index;

    use super::*;
    use crate::config::QueueConfig;
    use crate::frame::Envelope;

    fn configure(queue: &mut Queue, version: u64, max_messages: u64) {
        let config = QueueConfig { max_messages, ..QueueConfig::default() };
        let configure = QueueCommand::Configure { version, config };
        queue.apply(Index(1), &frame::encode(1, &configure, &Records::default()));
    }

    fn send(queue: &mut Queue, broker: u64, run: u64, number: u64) -> QueueReply {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"body");
        let messages = vec![Outgoing { size: records.sizes[0], ..Outgoing::default() }];
        let payload = BatchSequence::new(broker, run, number).payload(1, messages, &records);
        queue.apply(Index(2 + queue.len()), &payload)
    }

    #[test]
    fn repeated_and_overtaken_batches_are_not_stored_after_snapshot() {
        let mut original = Queue::new();
        configure(&mut original, 1, 10);
        send(&mut original, 1, 7, 5);
        let snapshot = original.snapshot()();
        assert_eq!(snapshot[0], 12);
        let mut queue = Queue::new();
        queue.restore(&snapshot).unwrap();

        assert_eq!(send(&mut queue, 1, 7, 5), QueueReply::Sent(Vec::new()));
        assert_eq!(send(&mut queue, 1, 7, 4), QueueReply::OtherMessages);
        assert_eq!(queue.len(), 1);
        send(&mut queue, 2, 7, 5);
        send(&mut queue, 1, 7, 6);
        send(&mut queue, 1, 8, 1);
        assert_eq!(queue.len(), 4, "another broker, a later batch and a restart are new");
    }

    #[test]
    fn repeated_batch_gets_its_ids_again() {
        let mut queue = Queue::new();
        configure(&mut queue, 1, 10);
        let first = send(&mut queue, 1, 7, 1);
        send(&mut queue, 2, 7, 1);
        assert!(matches!(&first, QueueReply::Sent(replies) if replies.len() == 1));
        assert_eq!(send(&mut queue, 1, 7, 1), first);
    }

    #[test]
    fn late_copy_of_rejected_batch_is_not_stored() {
        let mut queue = Queue::new();
        configure(&mut queue, 1, 1);
        send(&mut queue, 1, 7, 1);
        assert!(matches!(send(&mut queue, 1, 7, 2), QueueReply::Refused(_)));
        configure(&mut queue, 2, 10);
        assert_eq!(send(&mut queue, 1, 7, 2), QueueReply::OtherMessages);
        assert_eq!(queue.len(), 1);
    }
}

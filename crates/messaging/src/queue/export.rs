//! A queue in a backup: its state at one moment, plus the messages that arrive until a later one.

use std::io::Write as _;
use std::ops::RangeInclusive;

use consensus::Index;

use super::apply::RecordLocation;
use super::{Queue, QueueCommand, QueueReply, State};
use crate::export::{Export, StatePart};
use crate::frame::{self, Decoded};
use crate::snapshot::{EXTENDED, VERSION};

/// A clone of a queue that also stores the original's later sends, and removes no message.
///
/// It ignores the capacity, because it does not see the acks that made room in the original.
#[derive(Debug)]
pub struct QueueDraft {
    queue: Queue,
    entries: Vec<RangeInclusive<Index>>,
}

impl Queue {
    /// Starts an export from the current state.
    #[must_use]
    pub fn draft(&self) -> QueueDraft {
        let queue = Self { state: self.state.clone(), ..Self::new() };
        QueueDraft { queue, entries: self.retained() }
    }
}

impl QueueDraft {
    /// Adds the messages that the original stored when it applied this entry with this reply.
    pub fn observe(&mut self, index: Index, payload: &[u8], reply: &QueueReply) {
        let QueueReply::Sent(replies) = reply else { return };
        let Ok(Decoded { stamp, command: QueueCommand::Send { messages, .. }, records: mut at }) =
            frame::decode(payload)
        else {
            return;
        };
        let queue = &mut self.queue;
        let first = queue.state.next;
        queue.state.now = queue.state.now.max(stamp);
        for (message, reply) in messages.iter().zip(replies) {
            // The reply to a duplicate names an earlier message. A forced recovery skips ids.
            if reply.id >= queue.state.next {
                queue.state.next = reply.id;
                queue.store_one(RecordLocation { index, at }, message);
            }
            at += usize::try_from(message.size.total()).expect("a record fits into an entry");
        }
        if queue.state.next > first {
            self.entries.push(index..=index);
        }
    }

    /// The log entries that hold its messages, ascending and disjoint.
    #[must_use]
    pub fn entries(&self) -> &[RangeInclusive<Index>] {
        &self.entries
    }

    /// Freezes the draft into an export.
    #[must_use]
    pub fn finish(self) -> Export {
        let trailer = self.queue.state.trailer();
        let sections = self.queue.state.sections();
        let State {
            version,
            config,
            table,
            next,
            bytes,
            now,
            dedup,
            results,
            counters,
            tasks,
            replies,
            masked_expiries,
            dead_bytes: _,
            control: _,
            outbox: _,
            sources: _,
        } = self.queue.state;
        let format = if masked_expiries.is_some() { EXTENDED } else { VERSION };
        // Postcard encodes a struct as the concatenation of its fields.
        Export::new(self.entries, move |writer| {
            let digests = results.digests();
            writer.write_all(&sections)?;
            writer.serialize(&(format, version, config, table))?;
            writer.emit(StatePart::NextMessageId(next))?;
            writer.serialize(&(bytes, now, dedup, results, counters))?;
            writer.emit(StatePart::RedriveTasks(tasks))?;
            writer.serialize(&replies)?;
            if let Some(masked) = masked_expiries {
                writer.serialize(&masked)?;
            }
            writer.serialize(&digests)?;
            writer.write_all(&trailer)
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::config::QueueConfig;
    use crate::frame::{Envelope, Records};
    use crate::ids::MessageId;
    use crate::queue::{MoveOrder, Outgoing, SendReply, SettleReason};
    use crate::skip::SkipIds;

    const RESTORED_MS: u64 = 1_800_000_000_000;

    fn command(command: &QueueCommand) -> Bytes {
        frame::encode(1, command, &Records::default())
    }

    fn send(key: &str) -> Bytes {
        let mut records = Records::default();
        records.push(&Envelope::default(), b"body");
        let messages = vec![Outgoing { size: records.sizes[0], ..Outgoing::default() }];
        let idempotency_key = Some(key.to_owned());
        frame::encode(1, &QueueCommand::Send { idempotency_key, messages }, &records)
    }

    fn configured() -> Queue {
        let mut queue = Queue::new();
        let configure = QueueCommand::Configure { version: 1, config: QueueConfig::default() };
        queue.apply(Index(1), &command(&configure));
        queue
    }

    fn restored(draft: QueueDraft) -> Queue {
        let mut queue = Queue::new();
        queue.restore(&draft.finish().restored()).unwrap();
        queue.apply(Index(9), &SkipIds::payload(1, RESTORED_MS));
        queue
    }

    #[test]
    fn draft_gains_later_sends_once_and_ignores_later_removals() {
        let mut queue = configured();
        queue.apply(Index(2), &send("a"));
        let mut draft = queue.draft();
        let settle =
            QueueCommand::Settle { why: SettleReason::Redriven, items: vec![(1, 0), (2, 0)] };
        for (index, payload) in (3..).zip([send("a"), send("b"), send("b"), command(&settle)]) {
            let reply = queue.apply(Index(index), &payload);
            draft.observe(Index(index), &payload, &reply);
        }
        assert!(queue.is_empty());
        let entries = [Index(2)..=Index(2), Index(4)..=Index(4)];
        assert_eq!(draft.entries(), entries);
        let restored = restored(draft);
        assert_eq!((restored.len(), restored.retained()), (2, entries.to_vec()));
    }

    #[test]
    fn draft_gains_sends_that_follow_forced_recovery() {
        let mut queue = configured();
        let mut draft = queue.draft();
        for (index, payload) in (2..).zip([SkipIds::payload(1, RESTORED_MS), send("a")]) {
            let reply = queue.apply(Index(index), &payload);
            draft.observe(Index(index), &payload, &reply);
        }
        let stored = restored(draft).get(MessageId(RESTORED_MS * 1_000));
        assert_eq!(stored.map(|stored| stored.index), Some(Index(3)));
    }

    #[test]
    fn restored_queue_assigns_new_message_and_task_ids() {
        let mut queue = restored(configured().draft());
        assert_eq!(queue.tasks().count(), 0);
        let sent = SendReply { id: MessageId(RESTORED_MS * 1_000), duplicate: false };
        assert_eq!(queue.apply(Index(2), &send("a")), QueueReply::Sent(vec![sent]));
        queue.apply(Index(3), &command(&QueueCommand::BeginMove(MoveOrder::default())));
        let ids: Vec<u64> = queue.tasks().map(|task| task.id).collect();
        assert_eq!(ids, [RESTORED_MS * 1_000 + 1]);
    }
}

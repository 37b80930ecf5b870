//! Commands of entry version 7, which upgrade a queue or partition to the rules of that version.
//!
//! A group applies its log as the 0.1.0 preview did until it applies its first [`ExtensionCommand`].
//! A leader can propose one only when every broker supports it, so all replicas switch at the same
//! entry, also when they replay the log. From that entry on,
//!
//! * a change of a queue's TTL applies to the messages that the queue already holds;
//! * a subscription counts the messages that it loses unsettled, and accepts redriven dead letters;
//! * the group writes snapshot version 7.
//!
//! Entry version 8 adds [`ExtensionCommand::Purge`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::frame::{self, Decoded, RecordSize, Records};
use crate::ids::{MessageId, Millis, Offset, SubscriptionId};

/// Replaces the variant index, so that no state machine's own command decodes from the entry.
const TAG: u8 = 126;

/// A command of entry version 7 or later. The order of the variants is part of the log format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ExtensionCommand {
    /// Upgrades a queue or partition, and does nothing else.
    Upgrade,
    /// Returns dead letters to one subscription of a partition. Their records follow the command.
    ///
    /// The reply is [`Published`](crate::partition::PartitionReply::Published). Its `count` is the
    /// number of leading dead letters that the subscription has accepted, now or earlier.
    Redrive(Redrive),
    /// Removes the oldest messages of a partition. A compacted partition removes a limited number
    /// per entry, so the leader proposes the command until none is left.
    ///
    /// The reply is [`Published`](crate::partition::PartitionReply::Published), with the offset of
    /// the oldest remaining message and the number of removed messages.
    Purge(Purge),
}

/// The first message that a purge keeps. The state machine does not know the sizes and times of
/// single messages, so the leader reads them from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Purge {
    /// Its offset.
    pub before: Offset,
    /// The total size of the removed messages in the [span](crate::partition::Span) of the last one.
    pub span_bytes: u64,
    /// Its publish time, or that of the previous message if it was not published yet.
    pub at_ms: Millis,
}

impl Purge {
    /// The entry version that introduced this command.
    pub const VERSION: u8 = 8;

    /// Returns true if the log entry `payload` is a purge.
    #[must_use]
    pub fn is_in(payload: &[u8]) -> bool {
        let decoded = ExtensionCommand::decode(payload);
        decoded.is_some_and(|decoded| matches!(decoded.command, ExtensionCommand::Purge(_)))
    }

    /// A purge without sizes and times, which suffices for a compacted partition.
    #[must_use]
    pub const fn before(before: Offset) -> Self {
        Self { before, span_bytes: 0, at_ms: 0 }
    }
}

/// Dead letters of one subscription and partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Redrive {
    /// The subscription that receives them.
    pub subscription: SubscriptionId,
    /// The group of the dead-letter queue.
    pub queue_group: u64,
    /// The dead letters, in the order of their records.
    pub letters: Vec<DeadLetter>,
}

/// One message of a [`Redrive`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// Its id in the dead-letter queue, by which a retried redrive is deduplicated.
    pub id: MessageId,
    /// The offset at which it was published.
    pub offset: Offset,
    /// The hash of its key.
    pub key_hash: Option<u64>,
    /// The lengths of its record.
    pub size: RecordSize,
}

#[derive(Serialize, Deserialize)]
struct Tagged<C> {
    tag: u8,
    command: C,
}

impl frame::Command for Tagged<&ExtensionCommand> {
    fn since(&self) -> u8 {
        match self.command {
            ExtensionCommand::Upgrade | ExtensionCommand::Redrive(_) => ExtensionCommand::VERSION,
            ExtensionCommand::Purge(_) => Purge::VERSION,
        }
    }
}

impl ExtensionCommand {
    /// The entry version that introduced these commands.
    pub const VERSION: u8 = 7;

    /// Encodes the log entry.
    #[must_use]
    pub fn payload(&self, stamp: Millis, records: &Records) -> Bytes {
        frame::encode(stamp, &Tagged { tag: TAG, command: self }, records)
    }

    /// Returns `None` for any other entry.
    pub(crate) fn decode(payload: &[u8]) -> Option<Decoded<Self>> {
        let Decoded { stamp, command: Tagged { tag, command }, records } =
            frame::decode(payload).ok()?;
        (tag == TAG && payload[0] >= Self::VERSION).then_some(Decoded { stamp, command, records })
    }
}

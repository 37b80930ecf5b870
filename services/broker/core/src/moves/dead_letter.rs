//! The note that a dead letter carries to its destinations.

use messaging::dispatch::PendingDeadLetter;
use messaging::frame::{DeadLetterNote, Record};
use messaging::ids::Millis;
use messaging::queue::{DeadLetterCause, Outgoing, Source};

use super::sink::MovedMessage;

/// The name of the dead-lettering jobs in health checks and metrics.
pub(super) const JOB_NAME: &str = "dead_lettering";
/// The cause of a discarded message in the readiness notice.
pub(super) const NO_DEAD_LETTER_QUEUE: &str =
    "the last delivery attempt has failed, and there is no dead-letter queue";
/// Maximum number of earlier moves in a dead letter's history.
const MAX_HISTORY: usize = 16;

pub(super) struct DeadLetterMove {
    pub(super) pending: PendingDeadLetter,
    pub(super) cause: DeadLetterCause,
    pub(super) record: Record,
    pub(super) from: Source,
    pub(super) source: String,
    pub(super) source_id: String,
    pub(super) priority: u8,
    pub(super) group: Option<u64>,
}

/// Formats an earlier move for the history.
fn history_line(DeadLetterNote { source, reason, failure, .. }: &DeadLetterNote) -> String {
    match failure {
        Some(failure) => format!("{source}: {reason}: {failure}"),
        None => format!("{source}: {reason}"),
    }
}

impl DeadLetterMove {
    /// Adds the note on this move to the message.
    pub(super) fn into_message(self, now: Millis, max_priority: u8) -> MovedMessage {
        let Record { mut envelope, body } = self.record;
        let priority = envelope.priority(self.priority);
        let mut history = Vec::new();
        // The message was a dead letter before.
        if let Some(earlier) = envelope.dead_letter.take() {
            history.clone_from(&earlier.history);
            history.push(history_line(&earlier));
        }
        history.drain(..history.len().saturating_sub(MAX_HISTORY));
        envelope.dead_letter = Some(Box::new(DeadLetterNote {
            source: self.source,
            source_id: self.source_id,
            reason: self.cause.as_str().to_owned(),
            failure: self.pending.failure.map(String::from),
            deliveries: self.pending.attempts,
            moved_ms: now,
            history,
            priority: Some(priority).filter(|priority| *priority > max_priority),
        }));
        let outgoing = Outgoing {
            priority: priority.min(max_priority),
            group: self.group,
            source: Some(self.from),
            dead_lettered: true,
            ..Outgoing::default()
        };
        MovedMessage::new(Record { envelope, body }, outgoing)
    }
}

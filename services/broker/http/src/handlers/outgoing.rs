//! Converts delivered and peeked messages to their API representations.

use api::broker::{AckOutcome, Delivery, PeekedMessage};
use broker_core::delivery::settle::SettleOutcome;
use broker_core::encoding::outgoing::Parts;
use broker_core::encoding::timestamp::rfc3339;
use broker_core::queues::peek::StoredMessage;
use broker_core::queues::receive::Job;
use broker_core::subscriptions::pull::PulledMessage;
use chassis::clock_file::Skew;
use messaging::ack::AckId;

/// A message of a pull or a receive. It shares its body until it is converted.
pub(super) enum LeasedMessage {
    Pulled(PulledMessage),
    Queued(Job),
}

impl LeasedMessage {
    pub(super) const fn ack_id(&self) -> AckId {
        match self {
            Self::Pulled(message) => message.ack_id,
            Self::Queued(message) => message.ack_id,
        }
    }

    pub(super) fn into_delivery(self, skew: Skew) -> Delivery {
        match self {
            Self::Pulled(message) => delivered(message, skew),
            Self::Queued(message) => job(message, skew),
        }
    }
}

/// Converts a message that was pulled from a subscription.
fn delivered(delivered: PulledMessage, skew: Skew) -> Delivery {
    let PulledMessage { ack_id, partition, taken, at_ms, record } = delivered;
    let parts = Parts::new(record, skew);
    Delivery {
        id: format!("{partition}:{}", taken.id),
        ack_id: ack_id.text(),
        delivery: taken.delivery,
        offset: Some(taken.id),
        partition: Some(partition),
        key: parts.key,
        group: None,
        priority: None,
        data: parts.data,
        data_base64: parts.data_base64,
        content_type: parts.content_type,
        attributes: parts.attributes,
        published_at: rfc3339(skew.to_wall(at_ms)),
        ack_deadline: rfc3339(skew.to_wall(taken.until)),
        dead_letter: parts.dead_letter,
    }
}

/// Converts a message that was received from a queue.
pub(super) fn job(job: Job, skew: Skew) -> Delivery {
    let Job { ack_id, receipt, record } = job;
    let parts = Parts::new(record, skew);
    Delivery {
        id: receipt.taken.id.to_string(),
        ack_id: ack_id.text(),
        delivery: receipt.taken.delivery,
        offset: None,
        partition: None,
        key: None,
        group: parts.key,
        priority: Some(receipt.stored.priority),
        data: parts.data,
        data_base64: parts.data_base64,
        content_type: parts.content_type,
        attributes: parts.attributes,
        published_at: rfc3339(skew.to_wall(receipt.stored.sent_ms)),
        ack_deadline: rfc3339(skew.to_wall(receipt.taken.until)),
        dead_letter: parts.dead_letter,
    }
}

pub(super) const fn ack_outcome(outcome: SettleOutcome) -> AckOutcome {
    match outcome {
        SettleOutcome::Ok => AckOutcome::Ok,
        SettleOutcome::Late => AckOutcome::Late,
        SettleOutcome::Unknown => AckOutcome::Unknown,
    }
}

/// Converts a peeked message.
pub(super) fn peeked(peeked: StoredMessage, skew: Skew) -> PeekedMessage {
    let StoredMessage { id, deliveries, stored, record } = peeked;
    let parts = Parts::new(record, skew);
    PeekedMessage {
        id: id.0.to_string(),
        deliveries,
        priority: stored.priority,
        group: parts.key,
        data: parts.data,
        data_base64: parts.data_base64,
        content_type: parts.content_type,
        attributes: parts.attributes,
        published_at: rfc3339(skew.to_wall(stored.sent_ms)),
        dead_letter: parts.dead_letter,
    }
}

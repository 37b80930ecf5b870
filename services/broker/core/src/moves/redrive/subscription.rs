//! Returns dead letters to the subscription that they came from.
//!
//! The partition stores a copy that only this subscription receives, so the original does not have to
//! be in the topic any longer. A dead letter that the partition does not accept stays in its queue.

use std::sync::Arc;

use messaging::extension::{DeadLetter, ExtensionCommand, Redrive};
use messaging::frame::{DeadLetterNote, Record, Records};
use messaging::ids::{MessageId, Name, Offset, SubscriptionId, stable_hash};
use messaging::partition::PartitionReply;
use messaging::subscription::MAX_REDRIVEN;

use super::RedriveTo;
use super::target::{Obstacle, Transfer};
use crate::directory::{Directory, PartitionHandle, QueueHandle};
use crate::error::{LogError, MessageError};
use crate::features::Feature;
use crate::route::served_by::RequestScope;
use crate::route::{OnFullDisk, OpContext};

/// A log entry ends with the dead letter that reaches this size.
const MAX_ENTRY_BYTES: usize = 1 << 20;
const OUTDATED: &str = "a broker runs an older release that cannot redrive to a subscription; \
    upgrade it and retry, or set `to` to a queue";

/// The position at which a dead letter was published, according to its note.
struct Origin {
    topic: Name,
    subscription: Name,
    partition: u32,
    offset: Offset,
}

impl Origin {
    /// Parses the note, because the group id of a source is outdated after a restore by release 0.4.0.
    fn of(record: &Record) -> Result<Self, LogError> {
        let parse = |note: &DeadLetterNote| {
            let Ok(RedriveTo::Subscription { topic, name }) = note.source.parse() else {
                return None;
            };
            let (partition, offset) = note.source_id.split_once(':')?;
            Some(Self {
                topic,
                subscription: name,
                partition: partition.parse().ok()?,
                offset: Offset(offset.parse().ok()?),
            })
        };
        let note = record.envelope.dead_letter.as_deref();
        note.and_then(parse).ok_or(LogError::Unreadable { source: None })
    }

    /// Returns `None` if the subscription was deleted, even if another one has its name.
    fn partition(&self, directory: &Directory, id: SubscriptionId) -> Option<Arc<PartitionHandle>> {
        let topic = directory.topic(&self.topic).ok()?;
        let subscription = topic.subscription(&self.subscription).ok()?;
        if subscription.entry.id != id {
            return None;
        }
        topic.partition(self.partition).ok().cloned()
    }

    fn deleted(&self) -> Obstacle {
        let Self { topic, subscription, .. } = self;
        Obstacle::Permanent(format!(
            "subscription `{subscription}` of topic `{topic}` was deleted after it dead-lettered \
             the message; set `to` to a queue"
        ))
    }

    fn full(&self) -> Obstacle {
        let Self { topic, subscription, partition, .. } = self;
        Obstacle::Temporary(format!(
            "subscription `{subscription}` of topic `{topic}` has {MAX_REDRIVEN} unsettled \
             redriven messages in partition {partition}; consume them first"
        ))
    }
}

/// Returns the topic from which a dead letter comes.
pub(super) fn topic_of(record: &Record) -> Result<Name, LogError> {
    Ok(Origin::of(record)?.topic)
}

/// Stores as many `letters` of the queue `from` as fit. All are from the same partition.
pub(super) async fn store(
    from: &OpContext<QueueHandle>,
    subscription: SubscriptionId,
    letters: &[(MessageId, Record)],
) -> Result<Transfer, MessageError> {
    let router = &from.router;
    let mut count = 0;
    let Some((_, first)) = letters.first() else { return Ok(Transfer::default()) };
    let origin = Origin::of(first)?;
    let directory = router.node.directory();
    directory.check_caught_up()?;
    let Some(partition) = origin.partition(&directory, subscription) else {
        return Ok(Transfer::prevented_by(origin.deleted()));
    };
    // The proposal may pass through an older broker, which does not check its own version.
    let feature = Feature::SubscriptionRedrive;
    let is_supported = router.node.supports(feature).await
        || feature.is_supported(&Box::pin(router.node.catalog_for(feature)).await?);
    let outdated = || Obstacle::Permanent(OUTDATED.to_owned());
    if !is_supported {
        return Ok(Transfer::prevented_by(outdated()));
    }
    let mut obstacle = None;
    while obstacle.is_none() && count < letters.len() {
        let (batch, records) = next_batch(&letters[count..])?;
        let len = batch.len();
        let queue_group = from.group.id().0;
        let command =
            ExtensionCommand::Redrive(Redrive { subscription, queue_group, letters: batch });
        let payload = command.payload(router.node.now_ms(), &records);
        match router.propose(&partition, payload, OnFullDisk::Reject, RequestScope).await {
            // The state machine reports the accepted dead letters in the reply of a publish.
            Ok(PartitionReply::Published(accepted)) => {
                let accepted = accepted.count as usize;
                count += accepted;
                if accepted < len {
                    obstacle = Some(origin.full());
                }
            }
            Ok(PartitionReply::NoSubscription) => obstacle = Some(origin.deleted()),
            Ok(_) => return Err(LogError::UnexpectedReply.into()),
            Err(MessageError::Log(LogError::Outdated { .. }, _)) => obstacle = Some(outdated()),
            Err(error) => return Err(error),
        }
    }
    Ok(Transfer { count, oversized: Vec::new(), obstacle })
}

/// Encodes the leading `letters` that fit into one log entry.
fn next_batch(letters: &[(MessageId, Record)]) -> Result<(Vec<DeadLetter>, Records), LogError> {
    let mut batch = Vec::new();
    let mut records = Records::default();
    for (id, record) in letters {
        records.push(&record.envelope, &record.body);
        batch.push(DeadLetter {
            id: *id,
            offset: Origin::of(record)?.offset,
            key_hash: record.envelope.key.as_deref().map(|key| stable_hash(key.as_bytes())),
            size: *records.sizes.last().expect("a record was just pushed"),
        });
        if records.len() >= MAX_ENTRY_BYTES {
            break;
        }
    }
    Ok((batch, records))
}

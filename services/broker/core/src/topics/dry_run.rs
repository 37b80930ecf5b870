//! Dry run of a publish: reports the partition and subscriptions of each message, and stores
//! nothing.

use api::broker::{WouldDeliver, WouldPublish};
use messaging::frame::Envelope;

use super::Topics;
use super::publish::{check_keys, check_retention_of, partition_for_key, partition_of};
use crate::directory::TopicHandle;
use crate::encoding::message::NewMessage;
use crate::error::MessageError;

impl Topics {
    /// Reports the destination of each message. Messages without a key are partitioned by
    /// `dedup_key`, the producer id or idempotency key.
    pub fn dry_run_publish(
        &self,
        topic: &TopicHandle,
        messages: Vec<NewMessage>,
        dedup_key: Option<&str>,
    ) -> Result<Vec<WouldPublish>, MessageError> {
        check_keys(topic, &messages)?;
        let partitions = topic.partition_count();
        let keyless = dedup_key.map_or_else(
            || self.first_up(topic, topic.peek_next_partition()),
            |text| partition_for_key(text, partitions),
        );
        check_retention_of(topic, &messages, keyless)?;
        let results = messages.into_iter().map(|message| {
            let by_key = message.key.is_some();
            let partition = partition_of(topic, &message).unwrap_or(keyless);
            let route = &topic.partition(partition)?.route;
            let subscriptions = subscription_matches(topic, message);
            Ok(WouldPublish {
                partition,
                by_key,
                leader: self.router.leader_name(route),
                replicas: self.router.replica_names(route),
                subscriptions,
            })
        });
        results.collect()
    }
}

fn subscription_matches(topic: &TopicHandle, message: NewMessage) -> Vec<WouldDeliver> {
    let NewMessage { key, content_type, attributes, .. } = message;
    let envelope = Envelope { key, content_type, attributes, dead_letter: None };
    let results = topic.subscriptions.values().map(|subscription| {
        let config = &subscription.entry.config;
        WouldDeliver {
            name: subscription.name.to_string(),
            wanted: config.filter.matches(&envelope),
            dead_letter: config.dead_letter.as_ref().map(|queue| format!("queue/{queue}")),
        }
    });
    results.collect()
}

//! Restores the subscriptions and consumer groups of a topic. One that the live cluster has is never moved.

use std::collections::BTreeMap;

use anyhow::Result;
use api::broker::{CONSUMER_GROUP, CONSUMER_GROUP_RESET, ConsumerGroup, SEEK, SUBSCRIPTION};
use archive::extract::{Consumer, Item, MessageImport};
use archive::partial::{Detail, GroupOffset, TopicImport};
use client::http::{Client, Method, Path};
use serde_json::{Value, json};

use super::{MessageRestore, PartitionCopy, drop_missing_dead_letter_queue, rejection_of};
use crate::partial::live::is_rejection;
use crate::partial::report::Report;

/// The fields with which a subscription delivers its messages by itself, and their receivers.
const RECEIVERS: [(&str, &str); 2] = [("push", "webhook"), ("forward", "exchange")];

#[derive(Default)]
pub(super) struct Consumers {
    /// The settings of each subscription.
    pub(super) subscriptions: BTreeMap<String, Value>,
    /// The number of messages that each consumer had consumed, by partition.
    pub(super) positions: BTreeMap<Consumer, BTreeMap<u32, u64>>,
    /// The positions of each subscription's [`Detail::Settled`] items in the extract.
    pub(super) settled: BTreeMap<String, Vec<u64>>,
    /// The metadata of each consumer group's offsets, by partition.
    pub(super) metadata: BTreeMap<String, BTreeMap<u32, String>>,
}

impl Consumers {
    /// Adds the consumers that can be restored to the report, and an omission for each other.
    pub(super) async fn plan(
        &mut self,
        restore: &MessageRestore<'_>,
        topic: Option<&Value>,
        report: &mut Report,
    ) -> Result<()> {
        let live = restore.job.live;
        let existing = topic.and_then(|topic| topic["subscriptions"].as_array());
        for name in existing.into_iter().flatten().filter_map(Value::as_str) {
            let archived = self.subscriptions.remove(name);
            let description = format!(
                "subscription {name:?} keeps its live settings and position, and receives all \
                 restored messages as new ones"
            );
            // A webhook may have received the messages after the target, under other IDs.
            if archived.is_some_and(|settings| settings.get("push").is_some()) {
                report.add_omission(description);
            } else {
                self.report_position(&Consumer::Subscription(name.to_owned()), description, report);
            }
        }
        for (name, settings) in &mut self.subscriptions {
            let receiver = RECEIVERS.iter().find(|(field, _)| settings.get(field).is_some());
            if let Some((_, receiver)) = receiver
                && restore.source != restore.target
            {
                report.add_omission(format!(
                    "subscription {name:?} is omitted, because its {receiver} would receive the \
                     messages of a copy"
                ));
                continue;
            }
            let position = self.positions.get(&Consumer::Subscription(name.clone()));
            let consumed: u64 = position.into_iter().flat_map(BTreeMap::values).sum();
            // The archived cluster may have delivered these messages after the target.
            if settings.get("push").is_some() && consumed < report.archived {
                report.add_omission(format!(
                    "the webhook of subscription {name:?} receives its pending messages with new \
                     values of `webhook-id`, by which it cannot detect duplicates"
                ));
            }
            drop_missing_dead_letter_queue(live, settings, report).await?;
            report.subscriptions.push(name.clone());
        }
        for consumer in self.positions.keys() {
            let Consumer::Group(name) = consumer else { continue };
            let group = live.find(&Path::fill(CONSUMER_GROUP, &[name])?).await?;
            let ConsumerGroup { members, offsets, .. } = group.unwrap_or_default();
            if offsets.iter().any(|offset| offset.topic == restore.target) {
                let description = format!(
                    "consumer group {name:?} has offsets in the topic, and receives all restored \
                     messages as new ones"
                );
                self.report_position(consumer, description, report);
            } else if members.is_empty() {
                report.consumer_groups.push(name.clone());
            } else {
                report.add_omission(format!(
                    "consumer group {name:?} has members, so its offsets are omitted"
                ));
            }
        }
        Ok(())
    }

    /// Reports a live consumer that keeps its position. That omits nothing if it had consumed nothing.
    fn report_position(&self, consumer: &Consumer, description: String, report: &mut Report) {
        if self.has_consumed(consumer) {
            report.add_omission(description);
        } else {
            report.warnings.push(description);
        }
    }

    /// Returns true if the consumer had consumed one of the archived messages.
    fn has_consumed(&self, consumer: &Consumer) -> bool {
        let mut counts = self.positions.get(consumer).into_iter().flat_map(BTreeMap::values);
        counts.any(|consumed| *consumed > 0)
            || matches!(consumer, Consumer::Subscription(name) if self.settled.contains_key(name))
    }

    /// Restores the consumers that [`Self::plan`] has selected.
    pub(super) async fn restore(
        &self,
        restore: &MessageRestore<'_>,
        partitions: &BTreeMap<u32, PartitionCopy>,
        report: &mut Report,
    ) -> Result<()> {
        let subscriptions = report.subscriptions.iter().cloned().map(Consumer::Subscription);
        let groups = report.consumer_groups.iter().cloned().map(Consumer::Group);
        let has_positions =
            subscriptions.chain(groups).any(|consumer| self.has_consumed(&consumer));
        if has_positions && !partitions.values().all(PartitionCopy::is_contiguous) {
            let omission = "the restored consumers start at the first message of each partition \
                            that also has live messages";
            report.add_omission(omission.to_owned());
        }
        for name in std::mem::take(&mut report.subscriptions) {
            let created = self.create_subscription(restore, &name, partitions, report).await;
            match created {
                Ok(()) => report.subscriptions.push(name),
                Err(error) if is_rejection(&error) => report.add_shortfall(format!(
                    "subscription {name:?} is missing or incomplete: {error:#}"
                )),
                Err(error) => return Err(error),
            }
        }
        for name in std::mem::take(&mut report.consumer_groups) {
            let position = self.position(&Consumer::Group(name.clone()), partitions);
            let request = json!({ "topic": restore.target, "to": position });
            let path = Path::fill(CONSUMER_GROUP_RESET, &[&name])?;
            let reset = |client: &Client| client.call(Method::POST, path.clone()).json(&request);
            match restore.job.live.write_once(reset).await {
                Ok(_) => {
                    self.commit_metadata(restore, &name, partitions, report).await?;
                    report.consumer_groups.push(name);
                }
                Err(error) if is_rejection(&error) => report.add_shortfall(format!(
                    "the offsets of consumer group {name:?} are omitted: {error:#}"
                )),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the new offset of a consumer in each partition.
    fn offsets(
        &self,
        consumer: &Consumer,
        partitions: &BTreeMap<u32, PartitionCopy>,
    ) -> Vec<(u32, u64)> {
        let mut offsets = Vec::new();
        for (number, consumed) in self.positions.get(consumer).into_iter().flatten() {
            if let Some(copy) = partitions.get(number) {
                let skipped = if copy.is_contiguous() { *consumed } else { 0 };
                offsets.push((*number, copy.first + skipped));
            }
        }
        offsets
    }

    /// Returns the new position of a consumer as `partition:offset,…`.
    fn position(&self, consumer: &Consumer, partitions: &BTreeMap<u32, PartitionCopy>) -> String {
        let offsets = self.offsets(consumer, partitions);
        let offsets: Vec<_> =
            offsets.iter().map(|(number, offset)| format!("{number}:{offset}")).collect();
        offsets.join(",")
    }

    /// Commits the offsets of a group again, with the metadata that a reset cannot set.
    async fn commit_metadata(
        &self,
        restore: &MessageRestore<'_>,
        group: &str,
        partitions: &BTreeMap<u32, PartitionCopy>,
        report: &mut Report,
    ) -> Result<()> {
        let Some(by_partition) = self.metadata.get(group) else { return Ok(()) };
        let mut offsets = Vec::new();
        for (partition, offset) in self.offsets(&Consumer::Group(group.to_owned()), partitions) {
            if let Some(metadata) = by_partition.get(&partition).cloned() {
                offsets.push(GroupOffset::new(partition, offset, metadata));
            }
        }
        let request =
            MessageImport::TopicState(TopicImport::Commit { group: group.to_owned(), offsets });
        if let Some(cause) = rejection_of(restore.import(&request).await)? {
            report.add_omission(format!(
                "the offsets of consumer group {group:?} lack their metadata: {cause}"
            ));
        }
        Ok(())
    }

    /// Settles the messages that a subscription had settled after its first unsettled one.
    async fn settle(
        &self,
        restore: &MessageRestore<'_>,
        name: &str,
        partitions: &BTreeMap<u32, PartitionCopy>,
        report: &mut Report,
    ) -> Result<()> {
        let Some(item_positions) = self.settled.get(name) else { return Ok(()) };
        for position in item_positions {
            let item = restore.job.extract.items_from(*position)?.next()?;
            let Some(Item::Detail(Detail::Settled(mut settled))) = item else { continue };
            let copy = partitions.get(&settled.partition).filter(|copy| copy.is_contiguous());
            let Some(copy) = copy else { continue };
            for offset in &mut settled.offsets {
                *offset += copy.first;
            }
            let request = MessageImport::TopicState(TopicImport::Settle(settled));
            if let Some(cause) = rejection_of(restore.import(&request).await)? {
                report.add_omission(format!(
                    "subscription {name:?} receives some settled messages again: {cause}"
                ));
                break;
            }
        }
        Ok(())
    }

    async fn create_subscription(
        &self,
        restore: &MessageRestore<'_>,
        name: &str,
        partitions: &BTreeMap<u32, PartitionCopy>,
        report: &mut Report,
    ) -> Result<()> {
        let live = restore.job.live;
        let path = Path::fill(SUBSCRIPTION, &[restore.target, name])?;
        let settings = &self.subscriptions[name];
        // The receiver is added after the seek, or it would receive the settled messages too.
        let mut initial = settings.clone();
        let mut remove = |field| initial.as_object_mut()?.remove(field);
        let receiver = RECEIVERS.iter().find_map(|(field, _)| remove(*field));
        initial["start"] = "earliest".into();
        live.write(|client| client.call(Method::PUT, path.clone()).json(&initial)).await?;

        let seek = Path::fill(SEEK, &[restore.target, name])?;
        let position = self.position(&Consumer::Subscription(name.to_owned()), partitions);
        let request = json!({ "to": position });
        live.write_once(|client| client.call(Method::POST, seek.clone()).json(&request)).await?;
        self.settle(restore, name, partitions, report).await?;
        if receiver.is_some() {
            live.write(|client| client.call(Method::PUT, path.clone()).json(settings)).await?;
        }
        Ok(())
    }
}

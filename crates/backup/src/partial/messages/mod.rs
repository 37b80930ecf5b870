//! Restores a topic or a queue: its settings, then its messages, then its consumers and bindings.
//!
//! The IDs that deduplicate the messages derive from the incarnation of the source and from the state of the
//! target. A second run therefore continues the first, while one after a purge or a deletion starts again.

mod capacity;
mod consumers;
mod definition;
mod routing;
mod verify;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use api::broker::{PURGE, QUEUE, TOPIC, TOPIC_PURGE};
use archive::extract::{
    Item, MessageImport, MessageImportResponse, QUEUE_IMPORT_ROUTE, TOPIC_IMPORT_ROUTE,
};
use archive::partial::Detail;
use bytes::Bytes;
use client::http::{Call, Client, Method, Path};
use http::StatusCode;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_128;

use self::capacity::{Capacity, Sizes};
use self::consumers::Consumers;
use self::definition::Definition;
use self::routing::{Routing, drop_unsafe_options};
use super::live::{LiveCluster, is_rejection, status};
use super::report::Report;
use super::{IfExists, Job};
use crate::progress::Progress;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Topic,
    Queue,
}

pub(super) struct MessageRestore<'a> {
    pub(super) job: Job<'a>,
    pub(super) kind: Kind,
    pub(super) source: &'a str,
    pub(super) target: &'a str,
}

/// The state of the copy into one partition.
struct PartitionCopy {
    /// The partition's first offset before the copy.
    first: u64,
    /// The offset of the first batch for which the broker has returned one.
    start: Option<u64>,
    /// The offset after the last batch, if the broker has returned it.
    end: Option<u64>,
    batches: u64,
    messages: u64,
}

impl PartitionCopy {
    /// Returns true if the partition starts with the archived messages, and has no other between them.
    fn is_contiguous(&self) -> bool {
        self.end == Some(self.first + self.messages)
    }
}

/// A number in the JSON of a topic or queue, or 0.
fn number(document: &Value, pointer: &str) -> u64 {
    document.pointer(pointer).and_then(Value::as_u64).unwrap_or_default()
}

impl MessageRestore<'_> {
    const fn noun(&self) -> &'static str {
        match self.kind {
            Kind::Topic => "topic",
            Kind::Queue => "queue",
        }
    }

    fn title(&self) -> String {
        format!("{} {:?}", self.noun(), self.target)
    }

    fn path(&self, of_topic: &'static str, of_queue: &'static str) -> Result<Path> {
        let pattern = if self.kind == Kind::Topic { of_topic } else { of_queue };
        Ok(Path::fill(pattern, &[self.target])?)
    }

    pub(super) async fn run(&self) -> Result<Report> {
        let Job { live, if_exists, .. } = self.job;
        let mut report =
            self.job.report(self.noun(), self.source.to_owned(), self.target.to_owned());
        let (mut definition, mut consumers, mut sizes) = self.survey(&mut report)?;
        let settings = &mut definition.settings;
        sizes.read_stored(settings);
        let mut routing = Routing::take(settings)?;
        let incarnation = settings.as_object_mut().and_then(|fields| fields.remove("incarnation"));
        // The extract of release 0.3.0 lacks the field, but a name has only one queue at a time.
        let incarnation = incarnation.unwrap_or_else(|| self.job.extract.time_ms.into());
        let is_copy = self.source != self.target;
        let path = self.path(TOPIC, QUEUE)?;
        let existing: Option<Value> = live.find(&path).await?;
        match &existing {
            Some(existing) => {
                let capacity =
                    Capacity { restore: self, live: existing, archived: settings, sizes: &sizes };
                Box::pin(capacity.check(&mut report)).await?;
                self.compare_settings(existing, &definition, &mut report).await?;
            }
            None => {
                drop_missing_dead_letter_queue(live, settings, &mut report).await?;
                drop_unsafe_options(settings, is_copy, &mut report);
            }
        }
        if existing.is_some() || is_copy {
            routing.omit(self, &mut report).await?;
        } else {
            routing.plan(live, &mut report).await?;
        }
        if self.kind == Kind::Topic {
            consumers.plan(self, existing.as_ref(), &mut report).await?;
        }
        if !report.approve() {
            report.deleted = 0;
            return Ok(report);
        }
        report.restored = report.archived;
        if self.job.is_dry_run {
            return Ok(report);
        }

        if existing.is_none() {
            let created = self.create(&path, definition, &mut report).await;
            created.with_context(|| format!("cannot create {}", self.title()))?;
        } else if if_exists == IfExists::Replace {
            report.deleted = Box::pin(self.clear(&report)).await?;
        }
        let target =
            live.find(&path).await?.context("the target was deleted during the restore")?;
        let partitions = self.copy(&incarnation, &target, &mut report).await?;
        self.verify(&target, &partitions, &mut report).await?;
        consumers.restore(self, &partitions, &mut report).await?;
        routing.restore(self, &mut report).await?;
        Ok(report)
    }

    /// Counts the messages, and returns the settings, the consumers and the sizes.
    fn survey(&self, report: &mut Report) -> Result<(Definition, Consumers, Sizes)> {
        let mut definition = Definition::default();
        let mut consumers = Consumers::default();
        let mut sizes = Sizes::default();
        let mut items = self.job.extract.items()?;
        let mut item_position = items.position()?;
        while let Some(item) = items.next()? {
            match item {
                Item::Settings(text) => definition.settings = serde_json::from_str(&text)?,
                Item::Detail(Detail::Topic(topic)) => definition.topic = Some(topic),
                Item::Detail(Detail::Sqs(sqs)) => definition.sqs = Some(sqs),
                Item::Detail(Detail::Settled(settled)) => {
                    consumers.settled.entry(settled.subscription).or_default().push(item_position);
                }
                Item::Detail(Detail::OffsetMetadata { group, partition, metadata }) => {
                    consumers.metadata.entry(group).or_default().insert(partition, metadata);
                }
                Item::Subscription { name, settings } => {
                    consumers.subscriptions.insert(name, serde_json::from_str(&settings)?);
                }
                Item::Position { consumer, partition, consumed } => {
                    consumers.positions.entry(consumer).or_default().insert(partition, consumed);
                }
                Item::Messages { count, body_bytes, data, .. } => {
                    sizes.largest_batch_bytes = sizes.largest_batch_bytes.max(data.len());
                    report.archived += count;
                    report.bytes += body_bytes;
                }
                Item::Warning(warning) => report.warnings.push(warning),
                Item::Omission(omission) => report.add_omission(omission),
                _ => bail!("the extract has an unknown item; use programs of the same release"),
            }
            item_position = items.position()?;
        }
        Ok((definition, consumers, sizes))
    }

    /// Purges the target, so that it takes the messages of an earlier run again. Returns the number of
    /// removed messages.
    async fn clear(&self, report: &Report) -> Result<u64> {
        let removed = if report.conflicts > 0 { self.purge().await? } else { 0 };
        if removed > 0 || self.kind == Kind::Topic || report.archived == 0 {
            return Ok(removed);
        }
        // The deduplication IDs derive from the queue's count of purged messages, where a later run can
        // find it. The purge of an empty queue does not change that count.
        let idempotency_key = client::idempotency_key();
        let dedup_prefix = idempotency_key.clone();
        let placeholder =
            MessageImport::Queue { dedup_prefix, idempotency_key, data: Bytes::new() };
        match self.import(&placeholder).await {
            Ok(_) => Ok(self.purge().await?.saturating_sub(1)),
            // Release 0.4.0 has no placeholder. If it ignores a message, the verification reports that.
            Err(error) if status(&error) == Some(StatusCode::BAD_REQUEST) => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Returns the number of removed messages.
    async fn purge(&self) -> Result<u64> {
        let path = self.path(TOPIC_PURGE, PURGE)?;
        let request =
            if self.kind == Kind::Topic { json!({ "before": "latest" }) } else { json!({}) };
        let purge = |client: &Client| client.call(Method::POST, path.clone()).json(&request);
        Ok(number(&self.job.live.write_once(purge).await?.json()?, "/removed"))
    }

    fn import_call(&self, request: &MessageImport) -> Result<impl Fn(&Client) -> Call> {
        let path = self.path(TOPIC_IMPORT_ROUTE, QUEUE_IMPORT_ROUTE)?;
        let body = archive::encode(request);
        Ok(move |client: &Client| {
            client.call(Method::POST, path.clone()).body(archive::MEDIA_TYPE, body.clone())
        })
    }

    async fn import(&self, request: &MessageImport) -> Result<MessageImportResponse> {
        let reply = self.job.live.write(self.import_call(request)?).await;
        Ok(reply.with_context(|| format!("cannot write to {}", self.title()))?.json()?)
    }

    /// Returns an ID that is the same in each run with this source and `state`.
    fn dedup_id(&self, state: &Value) -> String {
        let identity = json!([self.job.history, self.source, state]).to_string();
        format!("restore-{:032x}", xxh3_128(identity.as_bytes()))
    }

    async fn start_partition(&self, partition: u32) -> Result<PartitionCopy> {
        let producer = String::new();
        let request = MessageImport::Topic { partition, producer, sequence: 0, data: Bytes::new() };
        let first = self.import(&request).await?.offset.unwrap_or_default();
        Ok(PartitionCopy { first, start: None, end: Some(first), batches: 0, messages: 0 })
    }

    async fn copy(
        &self,
        incarnation: &Value,
        target: &Value,
        report: &mut Report,
    ) -> Result<BTreeMap<u32, PartitionCopy>> {
        let extract = self.job.extract;
        let mut partitions = BTreeMap::new();
        for partition in 0..number(target, "/partitions") as u32 {
            partitions.insert(partition, self.start_partition(partition).await?);
        }
        let mut progress = Progress::new("copying", extract.size_bytes);
        let mut items = extract.items()?;
        while let Some(item) = items.next()? {
            let Item::Messages { partition, count, data, .. } = item else { continue };
            let bytes = data.len() as u64;
            let response = if let Some(copy) = partitions.get_mut(&partition) {
                // The batches of a topic are the same only for the same time.
                let producer = self.dedup_id(&json!([extract.time_ms, copy.first]));
                let sequence = copy.batches;
                let request = MessageImport::Topic { partition, producer, sequence, data };
                let response = self.import(&request).await?;
                copy.batches += 1;
                copy.messages += count;
                copy.start = copy.start.or(response.offset.map(|end| end.saturating_sub(count)));
                copy.end = response.offset;
                response
            } else {
                // A re-created queue uses the message IDs of its predecessor again.
                let dedup_prefix = self.dedup_id(&json!([incarnation, target["stats"]["purged"]]));
                let idempotency_key = client::idempotency_key();
                self.import(&MessageImport::Queue { dedup_prefix, idempotency_key, data }).await?
            };
            report.restored -= response.duplicates;
            report.unchanged += response.duplicates;
            progress.advance(bytes);
        }
        Ok(partitions)
    }
}

/// Returns the reason why the broker has rejected a request that release 0.3.0 lacks, if it has.
fn rejection_of<T>(outcome: Result<T>) -> Result<Option<String>> {
    match outcome {
        Ok(_) => Ok(None),
        Err(error) if status(&error) == Some(StatusCode::BAD_REQUEST) => {
            Ok(Some(format!("{error:#}; the brokers must run 0.4.0 or later")))
        }
        Err(error) if is_rejection(&error) => Ok(Some(format!("{error:#}"))),
        Err(error) => Err(error),
    }
}

/// Removes a dead-letter queue that the live cluster lacks from the settings of a queue or subscription.
async fn drop_missing_dead_letter_queue(
    live: &LiveCluster,
    settings: &mut Value,
    report: &mut Report,
) -> Result<()> {
    let Some(name) = settings["dead_letter"].as_str() else { return Ok(()) };
    let name = name.trim_start_matches("queue/").to_owned();
    if live.find::<Value>(&Path::fill(QUEUE, &[&name])?).await?.is_none()
        && let Some(fields) = settings.as_object_mut()
    {
        fields.remove("dead_letter");
        // Without a dead-letter queue, the limit would discard messages.
        fields.remove("max_deliveries");
        report.add_omission(format!(
            "the dead-letter queue {name:?} does not exist, so the settings `dead_letter` and \
             `max_deliveries` are omitted"
        ));
    }
    Ok(())
}

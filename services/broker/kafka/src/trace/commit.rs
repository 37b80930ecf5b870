//! The span of `OffsetCommit`.
//!
//! A commit that advances its group by one record is the next hop of that record. Any other commit links
//! to the last record of each partition that it advances.

use std::collections::BTreeMap;
use std::time::Duration;

use broker_core::trace::Hop;
use chassis::operation_span::OperationSpan;
use erased::join_all;
use futures_util::future::BoxFuture;
use kafka::protocol::apis::offset_commit::OffsetCommitRequest;
use telemetry::trace::{ActiveSpan, MAX_LINKS, Span, Value, WithContext as _};

use super::request::RequestSpan;
use super::{DESTINATION, GROUP, OFFSET, OPERATION_TYPE, PARTITION, Partition, Tracer, shortened};

/// Maximum number of records that are read for the links of one commit.
const MAX_LINKED_PARTITIONS: usize = 16;
/// Maximum time to read the group's offsets. After that the span has no parent and no links.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The last record that a commit covers in one partition.
struct LastRecord<'a> {
    partition: Partition<'a>,
    offset: i64,
    /// The span in which this broker has delivered only this record to the client.
    delivery: Option<Hop>,
}

impl<'a> Tracer<'a> {
    /// The span of a commit has its only offset as an attribute, or an event for each offset.
    pub(crate) async fn commit_span(self, request: &'a OffsetCommitRequest) -> RequestSpan {
        let is_change = self.client.last_commit.replace(request);
        let mut span = Span::server("commit");
        if is_change && self.messages().joins_messages() {
            span = self.relate_to_records(span, request).await;
        }
        span = self
            .describe(span, "commit")
            .attr(OPERATION_TYPE, Value::constant("settle"))
            .attr(GROUP, shortened(&request.group_id));
        let mut has_one_offset = false;
        if let [topic] = &request.topics[..] {
            span = self.with_subject(span, &topic.name);
            if let [partition] = &topic.partitions[..] {
                span = span.attr(OFFSET, partition.committed_offset);
                has_one_offset = true;
            }
        }
        if !is_change {
            return RequestSpan::OnFailure(span);
        }
        let mut span = OperationSpan::start(span);
        if !has_one_offset && let Some(span) = span.recorded() {
            add_offset_events(span, request);
        }
        RequestSpan::Started(span)
    }

    /// Gives the span of a commit its parent or its links.
    fn relate_to_records(
        self,
        span: Span,
        request: &'a OffsetCommitRequest,
    ) -> BoxFuture<'a, Span> {
        Box::pin(async move {
            let mut records = self.last_records(request);
            if !span.is_recorded() && records.iter().all(|record| record.delivery.is_none()) {
                return span;
            }
            let read = self.committed_offsets(&request.group_id).untraced();
            let Ok(Some(committed)) = tokio::time::timeout(TIMEOUT, read).await else {
                return span;
            };
            let previous = |record: &LastRecord<'_>| {
                committed.get(&(record.partition.topic.to_owned(), record.partition.index)).copied()
            };
            records.retain(|record| previous(record).unwrap_or(0) <= record.offset);
            records.truncate(MAX_LINKED_PARTITIONS);
            let is_single = match &records[..] {
                [record] => match previous(record) {
                    Some(previous) => previous == record.offset,
                    // The position at which a new group has started is unknown.
                    None => record.offset == 0 || record.delivery.is_some(),
                },
                _ => false,
            };
            let mut hops = Vec::new();
            for record in records {
                hops.push(self.previous_hop(record));
            }
            let mut hops = join_all(hops).await.into_iter().flatten();
            if is_single && let Some(hop) = hops.next() {
                return hop.child(span);
            }
            hops.fold(span, |span, hop| span.link(hop.link()))
        })
    }

    fn last_records(self, request: &'a OffsetCommitRequest) -> Vec<LastRecord<'a>> {
        let mut records = Vec::new();
        for topic in &request.topics {
            for committed in &topic.partitions {
                let partition = Partition { topic: &topic.name, index: committed.partition_index };
                let offset = committed.committed_offset.saturating_sub(1);
                let delivery = self.messages().recall(self.delivery_key(partition, offset));
                records.push(LastRecord { partition, offset, delivery });
            }
        }
        records
    }

    /// Returns the offsets that a group has committed so far, by topic and partition.
    async fn committed_offsets(self, group: &str) -> Option<BTreeMap<(String, i32), i64>> {
        let groups = &self.client.broker().consumer_groups;
        let mut offsets = BTreeMap::new();
        let Some(shard) = groups.find(group).await.ok()? else { return Some(offsets) };
        let Ok(Ok(committed)) = groups.offsets(&shard, group).await else { return None };
        for (partition, committed) in committed {
            offsets.insert(partition, committed.offset);
        }
        Some(offsets)
    }

    async fn previous_hop(self, record: LastRecord<'a>) -> Option<Hop> {
        if record.delivery.is_some() {
            return record.delivery;
        }
        let Partition { topic, index } = record.partition;
        let offset = record.offset.try_into().ok()?;
        self.client.broker().topics.hop_at(topic, index.try_into().ok()?, offset).await
    }
}

fn add_offset_events(span: &mut ActiveSpan, request: &OffsetCommitRequest) {
    let offsets = request
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |partition| (topic, partition)));
    for (topic, partition) in offsets.take(MAX_LINKS) {
        let attributes = [
            (DESTINATION, shortened(&topic.name).into()),
            (PARTITION, partition.partition_index.to_string().into()),
            (OFFSET, partition.committed_offset.into()),
        ];
        span.event("offset", attributes);
    }
}

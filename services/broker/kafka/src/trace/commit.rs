//! The span of `OffsetCommit`.
//!
//! A commit that advances its group by one record is the next hop of that record. Any other commit links
//! to the last record of each partition that it advances. The previous offsets are those that this broker
//! remembers, because a read of the stored ones would have to precede the commit and so delay it.

use broker_core::trace::{DeliveryKey, Hop, HopLookup, PendingSpan};
use chassis::operation_span::OperationSpan;
use erased::join_all;
use futures_util::FutureExt as _;
use futures_util::future::ready;
use kafka::protocol::apis::offset_commit::OffsetCommitRequest;
use telemetry::trace::{MAX_LINKS, Span, Value};

use super::request::RequestSpan;
use super::{DESTINATION, GROUP, OFFSET, OPERATION_TYPE, PARTITION, Partition, Tracer, shortened};

/// Maximum number of records that are read for the links of one commit.
const MAX_LINKED_PARTITIONS: usize = 16;

/// The last record that a commit covers in one partition.
struct LastRecord<'a> {
    partition: Partition<'a>,
    offset: i64,
    /// The group's offset before the commit, if this broker remembers it.
    previous: Option<i64>,
    /// The span in which this broker has delivered only this record to the client.
    delivery: Option<Hop>,
}

impl LastRecord<'_> {
    /// Returns true if the commit covers no earlier record of the partition.
    fn is_only(&self) -> bool {
        match self.previous {
            Some(previous) => previous == self.offset,
            None => self.offset == 0 || self.delivery.is_some(),
        }
    }
}

/// The facts about a commit that its span needs.
struct CommitSummary {
    group: String,
    /// The topic, if the commit has only one.
    topic: Option<String>,
    /// The first [`MAX_LINKS`] offsets.
    offsets: Vec<CommittedOffset>,
}

struct CommittedOffset {
    topic: String,
    partition: i32,
    offset: i64,
}

impl CommitSummary {
    fn of(request: &OffsetCommitRequest) -> Self {
        let offsets = offsets(request).take(MAX_LINKS).map(|(partition, offset)| CommittedOffset {
            topic: shortened(partition.topic).to_owned(),
            partition: partition.index,
            offset,
        });
        let topic = match &request.topics[..] {
            [topic] => Some(shortened(&topic.name).to_owned()),
            _ => None,
        };
        Self { group: shortened(&request.group_id).to_owned(), topic, offsets: offsets.collect() }
    }

    fn only_offset(&self) -> Option<i64> {
        match &self.offsets[..] {
            [only] if self.topic.is_some() => Some(only.offset),
            _ => None,
        }
    }
}

fn offsets(request: &OffsetCommitRequest) -> impl Iterator<Item = (Partition<'_>, i64)> {
    request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|committed| {
            let partition = Partition { topic: &topic.name, index: committed.partition_index };
            (partition, committed.committed_offset)
        })
    })
}

/// Identifies the offset of a group in one partition.
fn position_key(group: &str, partition: Partition<'_>) -> DeliveryKey {
    DeliveryKey::new((group, partition.topic, partition.index))
}

impl<'a> Tracer<'a> {
    pub(crate) fn commit_span(self, request: &'a OffsetCommitRequest) -> RequestSpan {
        let is_change = self.client.last_commit.replace(request);
        let span = Span::server("commit");
        if is_change && self.messages().joins_messages() {
            let group = &request.group_id;
            let positions = offsets(request)
                .map(|(partition, offset)| (position_key(group, partition), offset))
                .collect();
            return RequestSpan::Commit { span: self.relate_to_records(span, request), positions };
        }
        if !span.is_recorded() {
            return RequestSpan::started(OperationSpan::start(span));
        }
        let summary = CommitSummary::of(request);
        if is_change {
            RequestSpan::started(self.start_commit(span, &summary))
        } else {
            RequestSpan::OnFailure(self.describe_commit(span, &summary))
        }
    }

    fn describe_commit(self, span: Span, commit: &CommitSummary) -> Span {
        let mut span = self
            .describe(span, "commit")
            .attr(OPERATION_TYPE, Value::constant("settle"))
            .attr(GROUP, &commit.group);
        if let Some(topic) = &commit.topic {
            span = self.with_subject(span, topic);
        }
        match commit.only_offset() {
            Some(offset) => span.attr(OFFSET, offset),
            None => span,
        }
    }

    /// Starts the span of a commit. It has its only offset as an attribute, or an event for each offset.
    fn start_commit(self, span: Span, commit: &CommitSummary) -> OperationSpan {
        let mut span = OperationSpan::start(self.describe_commit(span, commit));
        if commit.only_offset().is_none()
            && let Some(span) = span.recorded()
        {
            for committed in &commit.offsets {
                let attributes = [
                    (DESTINATION, committed.topic.as_str().into()),
                    (PARTITION, committed.partition.to_string().into()),
                    (OFFSET, committed.offset.into()),
                ];
                span.event("offset", attributes);
            }
        }
        span
    }

    /// Gives the span of a commit its parent or its links.
    fn relate_to_records(self, span: Span, request: &'a OffsetCommitRequest) -> PendingSpan {
        let records = self.last_records(request);
        let is_single = matches!(&records[..], [record] if record.is_only());
        let has_known_parent = is_single && records[0].delivery.is_some();
        if !span.is_recorded() && !has_known_parent {
            return PendingSpan::new(OperationSpan::start(span), None);
        }
        let summary = CommitSummary::of(request);
        let lookup = self.previous_hops(records);
        if !is_single {
            return PendingSpan::new(self.start_commit(span, &summary), Some(lookup));
        }
        let client = self.client.clone();
        let header = self.header.clone();
        let started = self.started;
        let start = move |hop: Option<Hop>| {
            let span = match hop {
                Some(hop) => hop.child(span),
                None => span,
            };
            Tracer { client: &client, header: &header, started }.start_commit(span, &summary)
        };
        PendingSpan::below(lookup, Box::new(start))
    }

    /// Returns the last records of the first partitions that a commit advances.
    fn last_records(self, request: &'a OffsetCommitRequest) -> Vec<LastRecord<'a>> {
        let records = offsets(request).filter_map(|(partition, committed)| {
            let offset = committed.saturating_sub(1);
            let previous =
                self.messages().recall_commit(position_key(&request.group_id, partition));
            if previous.unwrap_or(0) > offset {
                return None;
            }
            let delivery = self.messages().recall(self.delivery_key(partition, offset));
            Some(LastRecord { partition, offset, previous, delivery })
        });
        records.take(MAX_LINKED_PARTITIONS).collect()
    }

    fn previous_hops(self, records: Vec<LastRecord<'a>>) -> HopLookup {
        let topics = &self.client.broker().topics;
        let mut hops = Vec::new();
        for LastRecord { partition, offset, delivery, .. } in records {
            if delivery.is_some() {
                hops.push(ready(delivery).boxed());
            } else if let Ok(index) = partition.index.try_into()
                && let Ok(offset) = offset.try_into()
            {
                hops.extend(topics.hop_at(partition.topic, index, offset));
            }
        }
        Box::pin(async move { join_all(hops).await.into_iter().flatten().collect() })
    }
}

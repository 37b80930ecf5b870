//! `Fetch`: reads record batches, and waits for more if there are too few.
//!
//! The broker opens no fetch sessions (KIP-227), so each request names all of its partitions. A fetch
//! reads them in rounds. Between two rounds, it waits until one of them changes.

use std::sync::Arc;
use std::time::Duration;

use broker_core::delivery::long_poll::POLL_TIMEOUT_MS;
use broker_core::directory::{GroupVersion, PartitionHandle, TopicHandle};
use broker_core::error::{LogError, MessageError};
use broker_core::topics::batches::{Batches, MAX_FETCH_BYTES, ReadBatches};
use futures_util::future::select_all;
use kafka::protocol::Records;
use kafka::protocol::apis::NO_OFFSET;
use kafka::protocol::apis::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, FetchableTopicResponse, PartitionData,
};
use kafka::{Error, ErrorCode};
use telemetry::trace::WithContext as _;
use tokio::time::Instant;

use crate::client::Client;
use crate::trace::{MAX_PARTITION_SPANS, Partition, Tracer};
use crate::{errors, routing};

/// The progress of a fetch.
struct Fetch {
    topics: Vec<TopicFetch>,
    /// The size of the records that have been read.
    bytes: usize,
    min_bytes: usize,
    max_bytes: usize,
    /// A partition has failed. The client must learn of that without a wait.
    has_error: bool,
}

struct TopicFetch {
    name: String,
    partitions: Vec<PartitionFetch>,
}

struct PartitionFetch {
    index: i32,
    requested_offset: i64,
    cursor: Result<Cursor, Error>,
}

/// The progress of a fetch in one partition.
struct Cursor {
    topic: Arc<TopicHandle>,
    partition: Arc<PartitionHandle>,
    /// The offset at which the next read starts.
    next_offset: u64,
    /// The unused part of the partition's `partition_max_bytes`.
    remaining_bytes: usize,
    records: Records,
    record_count: u64,
    /// The version and the bounds of the partition at the last read.
    seen: GroupVersion,
    start_offset: u64,
    end_offset: u64,
}

/// A negative size counts as 0.
fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

impl Fetch {
    /// Returns the cursors of the partitions that have not failed.
    fn cursors(&self) -> impl Iterator<Item = &Cursor> {
        let partitions = self.topics.iter().flat_map(|topic| &topic.partitions);
        partitions.filter_map(|partition| partition.cursor.as_ref().ok())
    }

    /// Returns true if the response must not wait for further records.
    fn is_complete(&self) -> bool {
        // A size limit has ended a read, so waiting would only delay the consumer's backlog.
        let has_backlog =
            self.bytes > 0 && self.cursors().any(|cursor| cursor.next_offset < cursor.end_offset);
        self.has_error || has_backlog || self.bytes >= self.min_bytes
    }

    /// Records a span for each partition that has records or has failed.
    fn trace(&self, tracer: Tracer<'_>) {
        let mut span_count = 0;
        for topic in &self.topics {
            for fetched in &topic.partitions {
                let partition = Partition { topic: &topic.name, index: fetched.index };
                match &fetched.cursor {
                    Ok(cursor) if cursor.record_count == 0 => continue,
                    Ok(cursor) => tracer.received(partition, &cursor.records, cursor.record_count),
                    Err(error) => tracer.receive_failed(partition, fetched.requested_offset, error),
                }
                span_count += 1;
                if span_count == MAX_PARTITION_SPANS {
                    return;
                }
            }
        }
    }
}

impl Cursor {
    fn open(topic: &Arc<TopicHandle>, requested: &FetchPartition) -> Result<Self, Error> {
        let partition = routing::partition(topic, requested.partition)?;
        let next_offset =
            u64::try_from(requested.fetch_offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
        Ok(Self {
            topic: topic.clone(),
            partition: partition.clone(),
            next_offset,
            remaining_bytes: size(requested.partition_max_bytes),
            records: Records::default(),
            record_count: 0,
            seen: GroupVersion::default(),
            start_offset: 0,
            end_offset: 0,
        })
    }
}

impl Client {
    pub(super) async fn fetch(&self, request: FetchRequest, tracer: Tracer<'_>) -> FetchResponse {
        let fetch = self.read_rounds(request).untraced().await;
        fetch.trace(tracer);
        let topics = fetch.topics.into_iter().map(|topic| {
            let partitions =
                topic.partitions.into_iter().map(|partition| self.partition_data(partition));
            FetchableTopicResponse::default().topic(topic.name).partitions(partitions.collect())
        });
        FetchResponse::default().responses(topics.collect())
    }

    /// Reads until the response has `min_bytes`, a partition fails, or the wait ends.
    async fn read_rounds(&self, request: FetchRequest) -> Fetch {
        let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0).min(POLL_TIMEOUT_MS);
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let mut fetch = Fetch {
            topics: Vec::with_capacity(request.topics.len()),
            bytes: 0,
            min_bytes: size(request.min_bytes),
            max_bytes: size(request.max_bytes).min(MAX_FETCH_BYTES),
            has_error: false,
        };
        for topic in request.topics {
            fetch.topics.push(self.open_topic(topic).await);
        }
        loop {
            self.read_round(&mut fetch).await;
            if fetch.is_complete() || !self.wait_for_change(&fetch, deadline).await {
                return fetch;
            }
        }
    }

    async fn open_topic(&self, requested: FetchTopic) -> TopicFetch {
        let topic = match self.may_read(&requested.topic) {
            Ok(()) => self.topic(&requested.topic).await,
            Err(error) => Err(error),
        };
        let partitions = requested.partitions.iter().map(|partition| {
            let cursor = match &topic {
                Ok(topic) => Cursor::open(topic, partition),
                Err(error) => Err(error.clone()),
            };
            let requested_offset = partition.fetch_offset;
            PartitionFetch { index: partition.partition, requested_offset, cursor }
        });
        TopicFetch { partitions: partitions.collect(), name: requested.topic }
    }

    /// Reads each partition once, in the order of the request. Clients rotate that order, so that
    /// every partition gets its share of `max_bytes`.
    async fn read_round(&self, fetch: &mut Fetch) {
        for topic in &mut fetch.topics {
            for partition in &mut topic.partitions {
                let Ok(cursor) = &mut partition.cursor else {
                    fetch.has_error = true;
                    continue;
                };
                let read = ReadBatches {
                    from: cursor.next_offset,
                    max_bytes: fetch
                        .max_bytes
                        .saturating_sub(fetch.bytes)
                        .min(cursor.remaining_bytes),
                    // The first record of a response may exceed the limits, or it would block the
                    // consumer forever (KIP-74).
                    needs_one: fetch.bytes == 0,
                };
                match self.advance(cursor, read).await {
                    Ok(bytes) => fetch.bytes += bytes,
                    Err(error) => {
                        fetch.has_error = true;
                        // A partition has either records or an error. The next fetch meets it again.
                        if cursor.records.is_empty() {
                            partition.cursor = Err(error);
                        }
                    }
                }
            }
        }
    }

    /// Adds the next batches of a partition to its cursor, and returns their size.
    async fn advance(&self, cursor: &mut Cursor, read: ReadBatches) -> Result<usize, Error> {
        let partition = &cursor.partition;
        // The topic or the leader may have changed during the wait, so each round checks them.
        if partition.is_deleted() {
            return Err(ErrorCode::UnknownTopicOrPartition.into());
        }
        self.check_serves(partition).await?;

        let clock = &self.broker().node.clock;
        let started = clock.now();
        let batches = self.read_batches(partition, read).await.map_err(errors::of_read)?;
        let next_offset = batches.next.ok_or(ErrorCode::OffsetOutOfRange)?;
        let len = batches.bytes.len();
        chassis::budget::reserve(len as u64).map_err(|_| errors::of_read(LogError::Overloaded))?;
        if len > 0 {
            cursor.topic.metrics.consumed(batches.messages, clock.now() - started);
            cursor.records.push(batches.bytes);
            cursor.record_count += batches.messages;
            if next_offset < batches.end {
                let following = ReadBatches { from: next_offset, needs_one: false, ..read };
                self.read_ahead.start(&self.server, partition, following);
            }
        }
        cursor.next_offset = next_offset;
        cursor.remaining_bytes = cursor.remaining_bytes.saturating_sub(len);
        cursor.seen = batches.seen;
        cursor.start_offset = batches.start;
        cursor.end_offset = batches.end;
        Ok(len)
    }

    /// Returns the batches that were read ahead if they are still valid, and otherwise reads them.
    async fn read_batches(
        &self,
        partition: &Arc<PartitionHandle>,
        read: ReadBatches,
    ) -> Result<Batches, MessageError> {
        let topics = &self.broker().topics;
        if let Some(ahead) = self.read_ahead.take(partition.id(), read).await {
            // A purge may have deleted the messages since, and the response needs current bounds.
            let only_bounds = ReadBatches { max_bytes: 0, needs_one: false, ..read };
            let current = topics.read_batches(partition, only_bounds).await?;
            if read.from >= current.start {
                let Batches { start, end, seen, .. } = current;
                return Ok(Batches { start, end, seen, ..ahead });
            }
        }
        topics.read_batches(partition, read).await
    }

    /// Returns true when a partition may have new records, and false at the end of the wait.
    async fn wait_for_change(&self, fetch: &Fetch, deadline: Instant) -> bool {
        let broker = self.broker();
        let changes: Vec<_> = fetch
            .cursors()
            .map(|cursor| broker.topics.wait_for_batches(&cursor.partition, cursor.seen))
            .collect();
        let any_change = async {
            // A fetch without partitions waits for its deadline, and `select_all` would panic.
            if changes.is_empty() {
                std::future::pending::<()>().await;
            }
            select_all(changes).await;
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(deadline) => false,
            () = broker.node.draining.cancelled() => false,
            () = any_change => true,
        }
    }

    fn partition_data(&self, partition: PartitionFetch) -> PartitionData {
        // Without transactions, none is aborted, and the last stable offset is the end.
        let data = PartitionData::default()
            .partition_index(partition.index)
            .aborted_transactions(Some(Vec::new()));
        match partition.cursor {
            Ok(cursor) => data
                .high_watermark(cursor.end_offset.cast_signed())
                .last_stable_offset(cursor.end_offset.cast_signed())
                .log_start_offset(cursor.start_offset.cast_signed())
                .records(Some(cursor.records)),
            Err(error) => {
                self.report(&error);
                data.error_code(error.code.into())
                    .high_watermark(NO_OFFSET)
                    .records(Some(Records::default()))
            }
        }
    }
}

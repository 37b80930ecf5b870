//! `Fetch`: reads record batches, and waits for more if there are too few.
//!
//! The broker opens no fetch sessions (KIP-227), so each request names all of its partitions. A fetch
//! reads them in rounds. Between two rounds it waits, and the next one reads only those that have changed.

mod partition;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use broker_core::delivery::long_poll::POLL_TIMEOUT_MS;
use broker_core::directory::{GroupVersion, PartitionHandle};
use broker_core::topics::fetch::{FetchBatches, Fetched, Isolation, MAX_FETCH_BYTES};
use futures_util::future::{BoxFuture, poll_immediate, ready};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use kafka::protocol::Uuid;
use kafka::protocol::apis::fetch::{
    FetchRequest, FetchResponse, FetchTopic, FetchableTopicResponse,
};
use kafka::{Error, ErrorCode};
use telemetry::trace::WithContext as _;
use tokio::time::Instant;

use crate::client::Client;
use crate::trace::{MAX_PARTITION_SPANS, Partition, Tracer};
use partition::{Cursor, PartitionFetch};

/// The first version that names topics by their IDs.
const TOPIC_ID_VERSION: i16 = 13;
/// The values of `session_epoch` in a request that names all of its partitions.
const FULL_FETCH_EPOCHS: [i32; 2] = [-1, 0];
/// The `isolation_level` that hides open and aborted transactions.
const READ_COMMITTED: i8 = 1;
/// Maximum number of partitions that one fetch reads concurrently.
const MAX_CONCURRENT_READS: usize = 16;

pub(super) const fn isolation(level: i8) -> Isolation {
    if level == READ_COMMITTED { Isolation::ReadCommitted } else { Isolation::ReadUncommitted }
}

/// A negative size counts as 0.
fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

/// The progress of a fetch.
struct Fetch {
    version: i16,
    isolation: Isolation,
    topics: Vec<TopicFetch>,
    /// The partitions of all topics, in the order of the request.
    partitions: Vec<PartitionFetch>,
    /// The size of the records that have been read.
    bytes: usize,
    min_bytes: usize,
    max_bytes: usize,
    /// A partition has failed. The client must learn of that without a wait.
    has_error: bool,
    /// A size limit has ended a read, so waiting would only delay the consumer's backlog.
    has_backlog: bool,
    /// A read has listed an aborted transaction. A consumer drops its producer's batches up to the
    /// marker, so a further read must not add committed ones if that marker is missing.
    has_aborted: bool,
}

/// A topic as the request names it.
struct TopicFetch {
    name: String,
    id: Uuid,
    partition_count: usize,
}

/// A read that has started.
struct PendingRead<'a> {
    /// The position of its partition in the fetch.
    position: usize,
    max_bytes: usize,
    result: BoxFuture<'a, Result<Fetched, Error>>,
}

impl Fetch {
    /// Returns true if the response must not wait for further records.
    const fn is_complete(&self) -> bool {
        self.has_error
            || self.has_aborted
            || (self.has_backlog && self.bytes > 0)
            || self.bytes >= self.min_bytes
    }

    /// Waits for a read, and adds its result to its partition.
    async fn complete(&mut self, read: PendingRead<'_>) {
        let result = read.result.await;
        let partition = &mut self.partitions[read.position];
        let Ok(cursor) = &mut partition.cursor else { return };
        match result.and_then(|fetched| cursor.advance(fetched, self.version)) {
            Ok(bytes) => {
                self.bytes += bytes;
                self.has_backlog |= cursor.has_backlog(self.isolation);
                self.has_aborted |= !cursor.records.aborted.is_empty();
            }
            Err(error) => {
                self.has_error = true;
                partition.fail(error, self.version >= TOPIC_ID_VERSION);
            }
        }
    }

    /// Records a span for each partition that has records or has failed.
    fn trace(&self, tracer: Tracer<'_>) {
        let mut span_count = 0;
        let mut partitions = self.partitions.iter();
        for topic in &self.topics {
            for fetched in partitions.by_ref().take(topic.partition_count) {
                let partition = Partition { topic: &topic.name, index: fetched.index };
                let offset = fetched.requested_offset;
                match &fetched.cursor {
                    Ok(cursor) if cursor.records.record_count == 0 => continue,
                    Ok(cursor) => tracer.received(partition, offset, &cursor.records),
                    Err(error) => tracer.receive_failed(partition, offset, error),
                }
                span_count += 1;
                if span_count == MAX_PARTITION_SPANS {
                    return;
                }
            }
        }
    }
}

impl Client {
    pub(super) async fn fetch(&self, request: FetchRequest, tracer: Tracer<'_>) -> FetchResponse {
        // The client believes that it has a session, for example from a Kafka broker at this address.
        if !FULL_FETCH_EPOCHS.contains(&request.session_epoch) {
            let error = Error::from(ErrorCode::FetchSessionIdNotFound);
            self.report(&error);
            return FetchResponse::default().error_code(error.code.into());
        }
        let version = tracer.header.request_api_version;
        let fetch = self.read_rounds(request, version).untraced().await;
        fetch.trace(tracer);
        let isolation = fetch.isolation;
        let mut partitions = fetch.partitions.into_iter();
        let mut topics = Vec::with_capacity(fetch.topics.len());
        for TopicFetch { name, id, partition_count } in fetch.topics {
            let fetched = partitions.by_ref().take(partition_count);
            let data = fetched.map(|partition| partition.into_data(self, isolation));
            let topic = FetchableTopicResponse::default().topic(name).topic_id(id);
            topics.push(topic.partitions(data.collect()));
        }
        FetchResponse::default().responses(topics)
    }

    /// Reads until the response has `min_bytes`, a partition fails, or the wait ends.
    async fn read_rounds(&self, request: FetchRequest, version: i16) -> Fetch {
        let wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0).min(POLL_TIMEOUT_MS);
        let deadline = Instant::now() + Duration::from_millis(wait_ms);
        let mut fetch = Fetch {
            version,
            isolation: isolation(request.isolation_level),
            topics: Vec::with_capacity(request.topics.len()),
            partitions: Vec::new(),
            bytes: 0,
            min_bytes: size(request.min_bytes),
            max_bytes: size(request.max_bytes).min(MAX_FETCH_BYTES),
            has_error: false,
            has_backlog: false,
            has_aborted: false,
        };
        for topic in request.topics {
            self.open_topic(&mut fetch, topic).await;
        }
        let mut changed: Vec<usize> = (0..fetch.partitions.len()).collect();
        let mut waits = FuturesUnordered::new();
        loop {
            self.read_round(&mut fetch, &changed).await;
            if fetch.is_complete() || wait_ms == 0 {
                return fetch;
            }
            for position in changed.drain(..) {
                if let Ok(cursor) = &fetch.partitions[position].cursor {
                    waits.push(self.wait_for_change(
                        position,
                        cursor.partition.clone(),
                        cursor.seen,
                    ));
                }
            }
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(deadline) => return fetch,
                () = self.broker().node.draining.cancelled() => return fetch,
                Some(position) = waits.next() => changed.push(position),
            }
            while let Some(Some(position)) = poll_immediate(waits.next()).await {
                changed.push(position);
            }
            changed.sort_unstable();
        }
    }

    async fn open_topic(&self, fetch: &mut Fetch, requested: FetchTopic) {
        let FetchTopic { topic: mut name, topic_id: id, partitions, .. } = requested;
        let topic = if fetch.version >= TOPIC_ID_VERSION && id == Uuid::ZERO {
            Err(ErrorCode::UnknownTopicId.into())
        } else {
            self.requested_topic(&name, id, |name| self.may_read(name)).await
        };
        for partition in &partitions {
            let cursor = match &topic {
                Ok(topic) => Cursor::open(self, topic, partition),
                Err(error) => Err(error.clone()),
            };
            fetch.has_error |= cursor.is_err();
            let requested_offset = partition.fetch_offset;
            fetch.partitions.push(PartitionFetch {
                index: partition.partition,
                requested_offset,
                cursor,
            });
        }
        // Spans need the name.
        if let Ok(topic) = &topic
            && name.is_empty()
        {
            name = topic.name.to_string();
        }
        fetch.topics.push(TopicFetch { name, id, partition_count: partitions.len() });
    }

    /// Reads the partitions at `positions` once. They get their shares of `max_bytes` in the order of
    /// the request, which clients rotate.
    async fn read_round(&self, fetch: &mut Fetch, positions: &[usize]) {
        let mut pending: VecDeque<PendingRead<'_>> = VecDeque::new();
        for &position in positions {
            let Ok(cursor) = &fetch.partitions[position].cursor else { continue };
            let wanted_bytes = cursor.remaining_bytes;
            let read = FetchBatches::new(&cursor.topic, cursor.next_offset, fetch.isolation);
            let partition = cursor.partition.clone();
            // The pending reads may leave a part of their shares unused.
            let available_bytes = loop {
                let pending_bytes: usize = pending.iter().map(|read| read.max_bytes).sum();
                let available_bytes = fetch.max_bytes.saturating_sub(fetch.bytes + pending_bytes);
                let must_wait = available_bytes < wanted_bytes
                    || pending.len() >= MAX_CONCURRENT_READS
                    || fetch.bytes == 0;
                let Some(oldest) = pending.pop_front_if(|_| must_wait) else {
                    break available_bytes;
                };
                fetch.complete(oldest).await;
            };
            let max_bytes = available_bytes.min(wanted_bytes);
            // The first batch of a response may exceed the limits, or it would block the consumer
            // forever (KIP-74).
            let read = read.limited(max_bytes, fetch.bytes == 0);
            let mut result = self.read_partition(partition, read).boxed();
            // The first poll starts a read from the disk, which then continues by itself.
            match poll_immediate(&mut result).await {
                Some(outcome) => {
                    let result = ready(outcome).boxed();
                    fetch.complete(PendingRead { position, max_bytes, result }).await;
                }
                None => pending.push_back(PendingRead { position, max_bytes, result }),
            }
        }
        for read in pending {
            fetch.complete(read).await;
        }
    }

    /// Returns `position` when the partition may have new records.
    async fn wait_for_change(
        &self,
        position: usize,
        partition: Arc<PartitionHandle>,
        seen: GroupVersion,
    ) -> usize {
        self.broker().topics.wait_for_batches(&partition, seen).await;
        position
    }
}

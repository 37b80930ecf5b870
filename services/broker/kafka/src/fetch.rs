//! `Fetch` and `ListOffsets`.

use std::sync::Arc;
use std::time::Duration;

use broker_core::delivery::long_poll::POLL_TIMEOUT_MS;
use broker_core::directory::{GroupVersion, PartitionHandle, TopicHandle};
use broker_core::error::{LogError, MessageError};
use broker_core::topics::batches::{Batches, FindOffset, MAX_FETCH_BYTES, ReadBatches};
use futures_util::future::select_all;
use kafka::messages::{Fetch, Fetched, Topics};
use kafka::{Error, ErrorCode};
use tokio::time::Instant;

use super::{Client, errors};

/// The progress of a fetch in one partition.
struct Cursor {
    topic: Arc<TopicHandle>,
    partition: Arc<PartitionHandle>,
    from: u64,
    remaining_bytes: usize,
    seen: GroupVersion,
    fetched: Fetched,
}

impl Client {
    /// Reads until the response has `min_bytes`, a partition fails, or the wait ends.
    pub(crate) async fn fetch(&self, fetch: Fetch) -> Topics<Result<Fetched, Error>> {
        let deadline =
            Instant::now() + Duration::from_millis(POLL_TIMEOUT_MS.min(fetch.max_wait_ms.into()));
        let max_bytes = fetch.max_bytes.min(MAX_FETCH_BYTES);
        let (mut topics, mut bytes) = (self.open(fetch.partitions).await, 0);
        loop {
            let mut is_complete = false;
            for (_, slot) in topics.iter_mut().flat_map(|(_, partitions)| partitions) {
                let Ok(cursor) = slot else {
                    is_complete = true;
                    continue;
                };
                match self.read(cursor, max_bytes.saturating_sub(bytes), bytes == 0).await {
                    Ok(read) => bytes += read,
                    // The next fetch reports the error.
                    Err(_) if !cursor.fetched.batches.is_empty() => is_complete = true,
                    Err(error) => (*slot, is_complete) = (Err(error), true),
                }
            }
            let cursors: Vec<_> =
                topics.iter().flat_map(|it| &it.1).filter_map(|it| it.1.as_ref().ok()).collect();
            let has_more =
                bytes > 0 && cursors.iter().any(|it| it.from.cast_signed() < it.fetched.end);
            if is_complete
                || has_more
                || bytes >= fetch.min_bytes
                || !self.wait(&cursors, deadline).await
            {
                break;
            }
        }
        let finish = |(number, cursor): (i32, Result<Cursor, Error>)| {
            (number, cursor.map(|it| it.fetched).inspect_err(|error| self.count(error)))
        };
        topics
            .into_iter()
            .map(|(name, all)| (name, all.into_iter().map(finish).collect()))
            .collect()
    }

    async fn open(&self, requested: Topics<(i64, usize)>) -> Topics<Result<Cursor, Error>> {
        let mut topics = Vec::new();
        for (name, partitions) in requested {
            let topic = async {
                self.may_read(&name)?;
                self.topic(&name).await
            }
            .await;
            let open = |(number, (offset, remaining_bytes)): (i32, (i64, usize))| {
                let cursor = topic.clone().and_then(|topic| {
                    let partition =
                        topic.partition(number.cast_unsigned()).map_err(errors::of_read)?.clone();
                    let from = offset.try_into().map_err(|_| ErrorCode::OffsetOutOfRange)?;
                    let (seen, fetched) = Default::default();
                    Ok(Cursor { topic, partition, from, remaining_bytes, seen, fetched })
                });
                (number, cursor)
            };
            topics.push((name, partitions.into_iter().map(open).collect()));
        }
        topics
    }

    /// Adds the next batches of a partition to its cursor, and returns their size.
    async fn read(
        &self,
        cursor: &mut Cursor,
        max_bytes: usize,
        needs_one: bool,
    ) -> Result<usize, Error> {
        let (broker, partition) = (self.broker(), &cursor.partition);
        if partition.is_deleted() {
            return Err(ErrorCode::UnknownTopicOrPartition.into());
        }
        if !self.serves(partition).await {
            return Err(ErrorCode::NotLeaderOrFollower.into());
        }
        let read = ReadBatches {
            from: cursor.from,
            max_bytes: max_bytes.min(cursor.remaining_bytes),
            needs_one,
        };
        let started = broker.node.clock.now();
        let batches = self.batches(partition, read).await.map_err(errors::of_read)?;
        let (next, len) = (batches.next.ok_or(ErrorCode::OffsetOutOfRange)?, batches.bytes.len());
        chassis::budget::reserve(len as u64).map_err(|_| errors::of_read(LogError::Overloaded))?;
        if len > 0 {
            cursor.topic.metrics.consumed(batches.messages, broker.node.clock.now() - started);
            cursor.fetched.batches.push(batches.bytes);
            if next < batches.end {
                let following = ReadBatches { from: next, needs_one: false, ..read };
                self.read_ahead.start(&self.server, partition, following);
            }
        }
        (cursor.from, cursor.seen) = (next, batches.seen);
        cursor.remaining_bytes = cursor.remaining_bytes.saturating_sub(len);
        (cursor.fetched.start, cursor.fetched.end) =
            (batches.start.cast_signed(), batches.end.cast_signed());
        Ok(len)
    }

    async fn batches(
        &self,
        partition: &Arc<PartitionHandle>,
        read: ReadBatches,
    ) -> Result<Batches, MessageError> {
        let topics = &self.broker().topics;
        if let Some(Batches { next, bytes, messages, .. }) =
            self.read_ahead.take(partition.id(), read).await
        {
            // The messages may have been deleted since.
            let only_bounds = ReadBatches { max_bytes: 0, needs_one: false, ..read };
            let bounds = topics.read_batches(partition, only_bounds).await?;
            if bounds.start <= read.from {
                return Ok(Batches { next, bytes, messages, ..bounds });
            }
        }
        topics.read_batches(partition, read).await
    }

    /// Returns true when a partition may have new messages, and false at the end of the wait.
    async fn wait(&self, cursors: &[&Cursor], deadline: Instant) -> bool {
        let broker = self.broker();
        let changes: Vec<_> = cursors
            .iter()
            .map(|cursor| broker.topics.wait_for_batches(&cursor.partition, cursor.seen))
            .collect();
        let changed = async {
            match changes.is_empty() {
                true => std::future::pending().await,
                false => drop(select_all(changes).await),
            }
        };
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(deadline) => false,
            () = broker.node.draining.cancelled() => false,
            () = changed => true,
        }
    }

    pub(crate) async fn list_offsets(
        &self,
        times: Topics<i64>,
    ) -> Topics<Result<(i64, i64), Error>> {
        let mut topics = Vec::new();
        for (name, partitions) in times {
            let topic = async {
                self.may_describe(&name)?;
                self.topic(&name).await
            }
            .await;
            let mut results = Vec::new();
            for (number, time) in partitions {
                let find = async {
                    let partition = self.served_partition(&*topic.clone()?, number).await?;
                    let find = match time {
                        -2 => FindOffset::Start,
                        -1 => FindOffset::End,
                        _ => FindOffset::Time(
                            time.try_into().map_err(|_| ErrorCode::UnsupportedVersion)?,
                        ),
                    };
                    let found = self.broker().topics.find_offset(&partition, find).await;
                    found.map(|found| (found.timestamp, found.offset)).map_err(errors::of_read)
                };
                results.push((number, find.await));
            }
            topics.push((name, results));
        }
        topics
    }
}

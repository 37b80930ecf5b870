//! A consumer of one partition, with the isolation level `read_committed`.

use std::collections::BTreeSet;

use kafka::marker::ControlType;
use kafka::protocol::apis::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use kafka::protocol::{Response, ResponseCode};
use kafka::stored_batch::{MAX_EXPANDED_BYTES, StoredBatch};
use sim::{Check, ensure};
use tokio::time::sleep;

use super::client::{Client, Target};
use crate::broker::clients::{Clients, RETRY_DELAY};
use crate::broker::history::History;
use crate::broker::record::Partition;

const READ_COMMITTED: i8 = 1;
const MAX_WAIT_MS: i32 = 2_000;

struct Consumer {
    client: Client,
    topic: &'static str,
    partition: i32,
    position: i64,
    high_watermark: i64,
}

/// Records every message of a partition as soon as the broker shows it. It returns only a violation.
pub(super) async fn follow(clients: &Clients, history: &History, partition: i32) -> Check {
    let [node, _] = clients.two_nodes();
    let successes =
        clients.progress.failover_client(&format!("consumer of {}", history.name), node);
    let mut consumer = Consumer::new(clients, node, history.name, partition);
    loop {
        let started = clients.world.now();
        if let Some(records) = consumer.fetch(MAX_WAIT_MS).await? {
            successes.record();
            for (offset, body) in records {
                history.delivered(&body, &format!("{partition}:{offset}"), started)?;
                history.stored_at(partition as u64, offset, &body)?;
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits until a partition has no open transaction, and returns its committed records.
pub(super) async fn read_all(
    clients: &Clients,
    topic: &'static str,
    partition: i32,
) -> Result<Partition, String> {
    let read = async || {
        let mut consumer = Consumer::new(clients, 0, topic, partition);
        let mut stored = Partition::new();
        loop {
            let start = consumer.position;
            stored.extend(consumer.fetch(0).await?.ok_or("the fetch has failed")?);
            if consumer.position == consumer.high_watermark {
                return Ok(stored);
            }
            ensure!(consumer.position > start, "the transaction at offset {start} is open");
        }
    };
    clients.until(&format!("partition {partition} of {topic} is readable to its end"), read).await
}

impl Consumer {
    fn new(clients: &Clients, node: usize, topic: &'static str, partition: i32) -> Self {
        Self {
            client: Client::new(clients, node),
            topic,
            partition,
            position: 0,
            high_watermark: 0,
        }
    }

    /// Returns the next committed records, or `None` if the caller should retry.
    async fn fetch(&mut self, max_wait_ms: i32) -> Result<Option<Partition>, String> {
        let Self { topic, partition, position, .. } = *self;
        let from = FetchPartition::default().partition(partition).fetch_offset(position);
        let partitions = vec![from.partition_max_bytes(1 << 20)];
        let topics = vec![FetchTopic::default().topic(topic.to_owned()).partitions(partitions)];
        let request = FetchRequest::default().isolation_level(READ_COMMITTED).topics(topics);
        let request = request.min_bytes(1).max_wait_ms(max_wait_ms).into();
        let response = self.client.call(Target::Leader { topic, partition }, &request).await;
        let Some(Response::Fetch(mut response)) = response else { return Ok(None) };
        let fetched = response.responses.remove(0).partitions.remove(0);
        let code = fetched.error_code;
        ensure!(
            code == ResponseCode::NONE,
            "{topic}: a fetch from {partition}:{position} got {code:?}"
        );
        self.high_watermark = fetched.high_watermark;
        Ok(Some(self.committed_records(fetched)))
    }

    /// Drops the batches of each listed transaction up to its abort marker, as Kafka's consumer does.
    fn committed_records(&mut self, fetched: PartitionData) -> Partition {
        let mut listed = fetched.aborted_transactions.unwrap_or_default();
        let mut aborted_producers = BTreeSet::new();
        let mut committed = Partition::new();
        let mut rest = fetched.records.unwrap_or_default().into_bytes();
        while !rest.is_empty() {
            let batch = StoredBatch::new(&rest).unwrap();
            rest = rest.slice(batch.bytes().len()..);
            let started =
                listed.extract_if(.., |aborted| aborted.first_offset <= batch.base_offset());
            aborted_producers.extend(started.map(|aborted| aborted.producer_id));
            let is_aborted = aborted_producers.contains(&batch.producer_id());
            for record in batch.expand(MAX_EXPANDED_BYTES).unwrap().records() {
                let record = record.unwrap();
                let offset = batch.base_offset() + i64::from(record.offset_delta);
                if batch.is_control() {
                    // The key of a marker is its version and its type.
                    if record.key == Some(&[0, 0, 0, ControlType::Abort as u8]) {
                        aborted_producers.remove(&batch.producer_id());
                    }
                } else if !is_aborted && offset >= self.position {
                    let body = String::from_utf8(record.value.unwrap().to_vec()).unwrap();
                    committed.insert(offset.cast_unsigned(), body);
                }
                self.position = self.position.max(offset + 1);
            }
        }
        committed
    }
}

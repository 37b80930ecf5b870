//! The requests that several tests send. Each concerns one topic, and at most one partition.

use bytes::Bytes;
use kafka::ErrorCode;
use kafka::batch::{BatchWriter, Record};
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::create_topics::{
    CreatableTopic, CreateTopicsRequest, DEFAULT_REPLICATION_FACTOR,
};
use kafka::protocol::apis::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use kafka::protocol::apis::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use kafka::protocol::apis::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use kafka::protocol::apis::produce::{
    PartitionProduceData, PartitionProduceResponse, ProduceRequest, TopicProduceData,
};
use kafka::stored_batch::{MAX_EXPANDED_BYTES, StoredBatch};
use testkit::eventually;

use crate::client::Client;

/// Returns a batch of a producer that is not idempotent.
pub(crate) fn batch(values: &[&str]) -> Bytes {
    let mut writer = BatchWriter::default();
    for (offset, value) in (0..).zip(values) {
        let mut record = Record::default();
        record.timestamp = 1_000 + offset;
        record.key = Some(b"key");
        record.value = Some(value.as_bytes());
        assert!(writer.try_push(offset, &record, usize::MAX));
    }
    writer.finish()
}

/// Returns the batches of a fetch.
pub(crate) fn fetched_batches(fetched: &PartitionData) -> Vec<StoredBatch> {
    assert_eq!(fetched.error_code, ResponseCode::NONE);
    let mut rest = fetched.records.clone().unwrap().into_bytes();
    let mut batches = Vec::new();
    while !rest.is_empty() {
        let batch = StoredBatch::new(&rest).unwrap();
        let bytes = rest.split_to(batch.bytes().len());
        assert_eq!(bytes[17..21], crc32c::crc32c(&bytes[21..]).to_be_bytes(), "the checksum");
        batches.push(batch);
    }
    batches
}

/// Returns the values in all batches of a fetch, other than the markers of transactions.
pub(crate) fn values(fetched: &PartitionData) -> Vec<String> {
    let mut values = Vec::new();
    for batch in fetched_batches(fetched).iter().filter(|batch| !batch.is_control()) {
        for record in batch.expand(MAX_EXPANDED_BYTES).unwrap().records() {
            values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
        }
    }
    values
}

pub(crate) fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().index(partition).records(Some(batch.into()));
    let topic = TopicProduceData::default().name(topic.to_owned()).partition_data(vec![data]);
    ProduceRequest::default().acks(-1).topic_data(vec![topic])
}

pub(crate) fn fetch_request(topic: &str, partition: i32, offset: i64) -> FetchRequest {
    let partition = FetchPartition::default()
        .partition(partition)
        .fetch_offset(offset)
        .partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().topic(topic.to_owned()).partitions(vec![partition]);
    FetchRequest::default().min_bytes(1).topics(vec![topic])
}

pub(crate) fn metadata_request(topic: &str) -> MetadataRequest {
    let topic = MetadataRequestTopic::default().name(Some(topic.to_owned()));
    MetadataRequest::default().topics(Some(vec![topic])).allow_auto_topic_creation(false)
}

pub(crate) fn new_topic(name: &str, partitions: i32) -> CreatableTopic {
    CreatableTopic::default()
        .name(name.to_owned())
        .num_partitions(partitions)
        .replication_factor(DEFAULT_REPLICATION_FACTOR)
}

impl Client {
    pub(crate) async fn try_create(&mut self, topic: CreatableTopic) -> ResponseCode {
        self.call(CreateTopicsRequest::default().topics(vec![topic])).await.topics[0].error_code
    }

    /// Creates a topic, and waits until its partitions have leaders.
    pub(crate) async fn create(&mut self, name: &str, partitions: i32) -> MetadataResponse {
        let code = self.try_create(new_topic(name, partitions)).await;
        // The first election of a partition can outlast the request, which has stored the topic.
        if code == ErrorCode::RequestTimedOut {
            let retried = self.try_create(new_topic(name, partitions)).await;
            assert_eq!(retried, ErrorCode::TopicAlreadyExists);
        } else {
            assert_eq!(code, ResponseCode::NONE);
        }
        self.wait_for_leaders(name).await
    }

    pub(crate) async fn wait_for_leaders(&mut self, name: &str) -> MetadataResponse {
        eventually("every partition has a leader", async || {
            let metadata = self.call(metadata_request(name)).await;
            let topic = &metadata.topics[0];
            let is_led = topic.error_code == ResponseCode::NONE
                && topic.partitions.iter().all(|partition| partition.leader_id >= 0);
            if is_led { Ok(metadata) } else { Err(format!("{metadata:?}")) }
        })
        .await
    }

    pub(crate) async fn receive_produced(&mut self) -> PartitionProduceResponse {
        self.receive::<ProduceRequest>().await.responses.remove(0).partition_responses.remove(0)
    }

    /// Produces to partition 0.
    pub(crate) async fn produce(&mut self, topic: &str, batch: Bytes) -> PartitionProduceResponse {
        self.send(produce_request(topic, 0, batch)).await;
        self.receive_produced().await
    }

    pub(crate) async fn receive_fetched(&mut self) -> PartitionData {
        self.receive::<FetchRequest>().await.responses.remove(0).partitions.remove(0)
    }

    /// Fetches from partition 0, without waiting.
    pub(crate) async fn fetch(&mut self, topic: &str, offset: i64) -> PartitionData {
        self.send(fetch_request(topic, 0, offset)).await;
        self.receive_fetched().await
    }

    pub(crate) async fn find_coordinator(&mut self, group: &str) -> FindCoordinatorResponse {
        eventually("the group has a coordinator", async || {
            let found =
                self.call_version(FindCoordinatorRequest::default().key(group.to_owned()), 3).await;
            if found.error_code == ResponseCode::NONE {
                Ok(found)
            } else {
                Err(format!("{found:?}"))
            }
        })
        .await
    }
}

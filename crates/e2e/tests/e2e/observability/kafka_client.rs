//! A Kafka connection that works on partition 0 of a topic.

use bytes::Bytes;
use kafka::batch::{BatchWriter, Record};
use kafka::protocol::apis::fetch::{FetchPartition, FetchRequest, FetchTopic};
use kafka::protocol::apis::find_coordinator::FindCoordinatorRequest;
use kafka::protocol::apis::metadata::MetadataRequest;
use kafka::protocol::apis::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka::protocol::apis::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use kafka::protocol::{ApiKey, Request, Response, ResponseCode};
use kafka::stored_batch::StoredBatch;
use serde_json::json;
use testkit::{TIMEOUT, eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::services::Target;
use super::traffic::{BUSY, SECRET};
use crate::node::ok;

pub(super) struct KafkaClient {
    stream: TcpStream,
    /// The `client.id` of the next requests.
    pub(super) client_id: &'static str,
}

impl KafkaClient {
    /// Creates the topic `orders`, and connects once its only partition has a leader.
    pub(super) async fn connect(target: Target<'_>) -> Self {
        ok(target.node.put("/v1/topics/orders").json(&json!({ "partitions": 1 }))).await;
        eventually("the partition has a leader", async || {
            let stream = TcpStream::connect(target.address).await.ok()?;
            let mut client = Self { stream, client_id: BUSY };
            let Response::Metadata(metadata) = client.try_call(MetadataRequest::default()).await?
            else {
                return None;
            };
            let partition = metadata.topics.first()?.partitions.first()?;
            (partition.error_code == ResponseCode::NONE).then_some(client)
        })
        .await
    }

    /// Connects without waiting for a topic.
    pub(super) async fn open(target: Target<'_>) -> Self {
        Self { stream: TcpStream::connect(target.address).await.unwrap(), client_id: BUSY }
    }

    /// Returns `None` if the broker closes the connection.
    async fn try_call(&mut self, request: impl Into<Request>) -> Option<Response> {
        let request = request.into();
        let api = request.api();
        let version = match api {
            ApiKey::Produce | ApiKey::Fetch | ApiKey::Metadata => 4,
            _ => 2,
        };
        let header = request.header(version).client_id(Some(self.client_id.to_owned()));
        self.stream.write_all(&request.encode(&header).concat()).await.ok()?;
        let len = tokio::time::timeout(TIMEOUT, self.stream.read_u32()).await.unwrap().ok()?;
        let mut frame = vec![0; len as usize];
        self.stream.read_exact(&mut frame).await.ok()?;
        let (_header, response) = Response::decode(&Bytes::from(frame), api, version).unwrap();
        Some(response)
    }

    pub(super) async fn call(&mut self, request: impl Into<Request>) -> Response {
        self.try_call(request).await.expect("the connection is open")
    }

    /// Sends one batch, with a record for each `traceparent`.
    pub(super) async fn produce(&mut self, topic: &str, traceparents: &[Option<&str>]) {
        let mut writer = BatchWriter::default();
        for (offset, traceparent) in (0..).zip(traceparents) {
            let mut record = Record::default();
            record.key = Some(SECRET.as_bytes());
            record.value = Some(SECRET.as_bytes());
            if let Some(traceparent) = traceparent {
                record.headers.push(("traceparent", Some(traceparent.as_bytes())));
            }
            assert!(writer.try_push(offset, &record, usize::MAX));
        }
        let data = PartitionProduceData::default().records(Some(writer.finish().into()));
        let topic = TopicProduceData::default().name(topic.to_owned()).partition_data(vec![data]);
        self.call(ProduceRequest::default().acks(-1).topic_data(vec![topic])).await;
    }

    /// Commits an offset of `orders` outside any generation. Returns false if the broker rejects it.
    pub(super) async fn commit(&mut self, group: &str, offset: i64) -> bool {
        self.call(FindCoordinatorRequest::default().key(group.to_owned())).await;
        let partitions = vec![OffsetCommitRequestPartition::default().committed_offset(offset)];
        let topic =
            OffsetCommitRequestTopic::default().name("orders".into()).partitions(partitions);
        let commit = OffsetCommitRequest::default()
            .group_id(group.to_owned())
            .generation_id_or_member_epoch(-1)
            .topics(vec![topic]);
        let Response::OffsetCommit(committed) = self.call(commit).await else { return false };
        committed.topics[0].partitions[0].error_code == ResponseCode::NONE
    }

    /// Fetches from `orders` without waiting. Returns the headers `traceparent` of the first batch.
    pub(super) async fn fetch(&mut self, offset: i64) -> Vec<String> {
        let partition = FetchPartition::default().fetch_offset(offset).partition_max_bytes(1 << 20);
        let topic = FetchTopic::default().topic("orders".to_owned()).partitions(vec![partition]);
        let response = self.call(FetchRequest::default().topics(vec![topic])).await;
        let Response::Fetch(fetched) = response else { panic!("{response:?}") };
        let records = fetched.responses[0].partitions[0].records.clone().unwrap_or_default();
        let Ok(batch) = StoredBatch::new(&records.into_bytes()) else { return Vec::new() };
        let batch = batch.expand(1 << 20).unwrap();
        let headers = batch.records().flat_map(|record| record.unwrap().headers());
        let values =
            headers.filter(|(name, _)| *name == b"traceparent").filter_map(|(_, value)| value);
        values.map(|value| String::from_utf8_lossy(value).into_owned()).collect()
    }
}

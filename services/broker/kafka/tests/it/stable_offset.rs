//! The last stable offset of a partition, as Kafka's requests show it.

use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic, HIGH_WATERMARK,
};
use kafka::protocol::apis::describe_producers::{
    DescribeProducersRequest, PartitionResponse, TopicRequest,
};
use kafka::protocol::apis::list_offsets::{
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;
use crate::requests::{batch, fetch_request, fetched_batches, values};
use crate::transactions::{Producer, READ_COMMITTED, wait_for_state};

const READ_UNCOMMITTED: i8 = 0;
/// As in Kafka, `ListOffsets` applies the isolation level only with this `replica_id`.
const CONSUMER: i32 = -1;

async fn end_offset(client: &mut Client, isolation: i8) -> i64 {
    let partition = ListOffsetsPartition::default().timestamp(LATEST_TIMESTAMP);
    let topic = ListOffsetsTopic::default().name("orders".into()).partitions(vec![partition]);
    let request = ListOffsetsRequest::default()
        .replica_id(CONSUMER)
        .isolation_level(isolation)
        .topics(vec![topic]);
    client.call(request).await.topics[0].partitions[0].offset
}

async fn describe_producers(client: &mut Client, partition: i32) -> PartitionResponse {
    let topic = TopicRequest::default().name("orders".into()).partition_indexes(vec![partition]);
    let request = DescribeProducersRequest::default().topics(vec![topic]);
    client.call(request).await.topics.remove(0).partitions.remove(0)
}

#[tokio::test]
async fn fetch_that_waits_at_stable_offset_gets_records_after_commit() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let producer = Producer::start(&mut client, "payments").await;
    producer.write(&mut client, &["orders"], 0).await;
    client.produce("orders", batch(&["behind"])).await;
    assert_eq!(end_offset(&mut client, READ_COMMITTED).await, 0);
    assert_eq!(end_offset(&mut client, READ_UNCOMMITTED).await, 2);
    assert_eq!(values(&client.fetch("orders", 0).await), ["value", "behind"]);

    let mut consumer = Client::connect(address).await;
    // An offset above the stable one is in range.
    consumer.send(fetch_request("orders", 0, 1).isolation_level(READ_COMMITTED)).await;
    let held_back = consumer.receive_fetched().await;
    assert_eq!((held_back.last_stable_offset, held_back.high_watermark), (0, 2));
    assert!(values(&held_back).is_empty());

    let long_poll =
        fetch_request("orders", 0, 0).isolation_level(READ_COMMITTED).max_wait_ms(120_000);
    consumer.send(long_poll).await;
    assert_eq!(client.call(producer.end_request(true)).await.error_code, ResponseCode::NONE);
    let released = consumer.receive_fetched().await;
    assert_eq!(values(&released), ["value", "behind"]);
    let are_markers: Vec<_> =
        fetched_batches(&released).iter().map(|batch| batch.is_control()).collect();
    assert_eq!(are_markers, [false, false, true]);
    assert_eq!(end_offset(&mut client, READ_COMMITTED).await, 3);
    broker.stop().await;
}

#[tokio::test]
async fn described_producer_has_first_offset_of_its_open_transaction() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    client.produce("orders", batch(&["before"])).await;
    let producer = Producer::start(&mut client, "payments").await;
    producer.write(&mut client, &["orders"], 0).await;
    producer.write(&mut client, &["orders"], 1).await;
    let described = describe_producers(&mut client, 0).await.active_producers;
    let [open] = &described[..] else { panic!("{described:?}") };
    assert_eq!((open.producer_id, open.producer_epoch), (producer.id, producer.epoch.into()));
    assert_eq!((open.last_sequence, open.current_txn_start_offset), (1, 1));

    assert_eq!(client.call(producer.end_request(false)).await.error_code, ResponseCode::NONE);
    wait_for_state(&mut client, "payments", "CompleteAbort").await;
    let ended = describe_producers(&mut client, 0).await.active_producers.remove(0);
    assert_eq!((ended.last_sequence, ended.current_txn_start_offset), (1, -1));
    assert_eq!((open.coordinator_epoch, ended.coordinator_epoch), (-1, 0));
    let unknown = describe_producers(&mut client, 1).await;
    assert_eq!(unknown.error_code, ErrorCode::UnknownTopicOrPartition);
    broker.stop().await;
}

#[tokio::test]
async fn deletion_up_to_high_watermark_passes_open_transaction() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let producer = Producer::start(&mut client, "payments").await;
    producer.write(&mut client, &["orders"], 0).await;
    let partition = DeleteRecordsPartition::default().offset(HIGH_WATERMARK);
    let topic = DeleteRecordsTopic::default().name("orders".into()).partitions(vec![partition]);
    let deleted = client.call(DeleteRecordsRequest::default().topics(vec![topic])).await;
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 1);

    producer.write(&mut client, &["orders"], 1).await;
    assert_eq!(end_offset(&mut client, READ_COMMITTED).await, 1);
    assert_eq!(client.call(producer.end_request(true)).await.error_code, ResponseCode::NONE);
    wait_for_state(&mut client, "payments", "CompleteCommit").await;
    client.send(fetch_request("orders", 0, 1).isolation_level(READ_COMMITTED)).await;
    assert_eq!(values(&client.receive_fetched().await), ["value"]);
    broker.stop().await;
}

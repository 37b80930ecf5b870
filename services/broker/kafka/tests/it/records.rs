//! `Produce`, `Fetch`, `ListOffsets` and `DeleteRecords`.

use kafka::ErrorCode;
use kafka::protocol::apis::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use kafka::protocol::apis::list_offsets::{
    EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest,
    ListOffsetsTopic,
};
use kafka::protocol::apis::produce::NO_ACKS;
use kafka::protocol::{ApiKey, ResponseCode};

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;
use crate::requests::{batch, fetch_request, produce_request, values};

async fn offset_at(client: &mut Client, timestamp: i64, version: i16) -> i64 {
    let partition = ListOffsetsPartition::default().timestamp(timestamp);
    let topic = ListOffsetsTopic::default().name("orders".into()).partitions(vec![partition]);
    let request = ListOffsetsRequest::default().topics(vec![topic]);
    let found = client.call_version(request, version).await.topics.remove(0).partitions.remove(0);
    assert_eq!(found.error_code, ResponseCode::NONE);
    found.offset
}

#[tokio::test]
async fn records_of_every_produce_version_reach_every_fetch_version() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let topic_id = client.create("orders", 1).await.topics[0].topic_id;
    let mut produced = Vec::new();
    // The batches are pipelined, and must be stored in order.
    for version in client.versions(ApiKey::Produce) {
        let value = format!("v{version}");
        let mut request = produce_request("orders", 0, batch(&[&value]));
        request.topic_data[0].topic_id = topic_id;
        client.send_version(request, version).await;
        produced.push(value);
    }
    for offset in 0..produced.len() as i64 {
        assert_eq!(client.receive_produced().await.base_offset, offset);
    }
    for version in client.versions(ApiKey::Fetch) {
        let mut request = fetch_request("orders", 0, 2);
        request.topics[0].topic_id = topic_id;
        client.send_version(request, version).await;
        let fetched = client.receive_fetched().await;
        assert_eq!(values(&fetched), produced[2..], "version {version}");
        assert_eq!(fetched.high_watermark, produced.len() as i64);
        assert_eq!(fetched.last_stable_offset, fetched.high_watermark);
    }
    broker.stop().await;
}

#[tokio::test]
async fn waiting_fetch_returns_record_of_producer_without_acks() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    assert_eq!(values(&client.fetch("orders", 0).await), [""; 0]);
    client.send(fetch_request("orders", 0, 0).max_wait_ms(i32::MAX)).await;

    let mut producer = Client::connect(address).await;
    producer.send_one_way(produce_request("orders", 0, batch(&["a"])).acks(NO_ACKS)).await;
    assert_eq!(values(&client.receive_fetched().await), ["a"]);
    // The next frame is the response to this request, so the first one had none.
    assert_eq!(producer.produce("orders", batch(&["b"])).await.base_offset, 1);

    producer.send_one_way(produce_request("missing", 0, batch(&["c"])).acks(NO_ACKS)).await;
    producer.assert_closed().await;
    broker.stop().await;
}

#[tokio::test]
async fn fetch_exceeds_its_limit_only_with_first_batch() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    client.produce("orders", batch(&["a", "b", "c"])).await;
    client.produce("orders", batch(&["d"])).await;
    for (offset, expected) in [(0, &["a", "b", "c"][..]), (2, &["a", "b", "c"]), (3, &["d"])] {
        client.send(fetch_request("orders", 0, offset).max_bytes(1)).await;
        assert_eq!(values(&client.receive_fetched().await), expected);
    }
    broker.stop().await;
}

#[tokio::test]
async fn deleted_records_move_earliest_offset_and_are_out_of_range() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    client.produce("orders", batch(&["a", "b", "c"])).await;
    let partition = DeleteRecordsPartition::default().offset(2);
    let topic = DeleteRecordsTopic::default().name("orders".into()).partitions(vec![partition]);
    let deleted = client.call(DeleteRecordsRequest::default().topics(vec![topic])).await;
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, 2);

    for version in client.versions(ApiKey::ListOffsets) {
        assert_eq!(offset_at(&mut client, EARLIEST_TIMESTAMP, version).await, 2);
        assert_eq!(offset_at(&mut client, LATEST_TIMESTAMP, version).await, 3);
        assert_eq!(offset_at(&mut client, 0, version).await, 2);
        assert_eq!(offset_at(&mut client, 1 << 50, version).await, -1);
    }
    for offset in [-1, 1, 4] {
        assert_eq!(client.fetch("orders", offset).await.error_code, ErrorCode::OffsetOutOfRange);
    }
    let fetched = client.fetch("orders", 2).await;
    assert_eq!(values(&fetched), ["c"]);
    assert_eq!(fetched.log_start_offset, 2);
    broker.stop().await;
}

//! Stored batches: their bytes, their limits, and lookups by their timestamps.

use bytes::Bytes;
use kafka::ErrorCode;
use kafka::batch::{BatchWriter, Record};
use kafka::compression::Codec;
use kafka::protocol::apis::create_topics::CreatableTopicConfig;
use kafka::protocol::apis::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use kafka::protocol::apis::fetch::FetchRequest;
use kafka::protocol::apis::list_offsets::{
    EARLIEST_LOCAL_TIMESTAMP, LATEST_TIERED_TIMESTAMP, LATEST_TIMESTAMP, ListOffsetsPartition,
    ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsTopic, MAX_TIMESTAMP,
};
use kafka::protocol::{ResponseCode, Uuid};
use kafka::stored_batch::{MAX_EXPANDED_BYTES, PREFIX_BYTES, compress_written};
use testkit::eventually;

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;
use crate::requests::{batch, fetch_request, fetched_batches, new_topic, produce_request, values};

fn compressed(batch: Bytes, codec: Codec) -> Bytes {
    compress_written(batch, codec.into()).unwrap().remove(0)
}

fn timed(timestamps: &[i64]) -> Bytes {
    let mut writer = BatchWriter::default();
    for (offset, timestamp) in (0..).zip(timestamps) {
        let mut record = Record::default();
        record.timestamp = *timestamp;
        record.value = Some(b"value");
        assert!(writer.try_push(offset, &record, usize::MAX));
    }
    compressed(writer.finish(), Codec::Lz4)
}

async fn create(client: &mut Client, name: &str, settings: &[(&str, &str)]) {
    let configs = settings.iter().map(|&(name, value)| {
        CreatableTopicConfig::default().name(name.to_owned()).value(Some(value.to_owned()))
    });
    let topic = new_topic(name, 1).configs(configs.collect());
    assert_eq!(client.try_create(topic).await, ResponseCode::NONE);
    client.wait_for_leaders(name).await;
}

async fn delete_before(client: &mut Client, offset: i64) {
    let partition = DeleteRecordsPartition::default().offset(offset);
    let topic = DeleteRecordsTopic::default().name("orders".into()).partitions(vec![partition]);
    let deleted = client.call(DeleteRecordsRequest::default().topics(vec![topic])).await;
    assert_eq!(deleted.topics[0].partitions[0].low_watermark, offset);
}

async fn list(
    client: &mut Client,
    indexes: impl IntoIterator<Item = i32>,
    timestamp: i64,
) -> Vec<ListOffsetsPartitionResponse> {
    let partition =
        |index| ListOffsetsPartition::default().partition_index(index).timestamp(timestamp);
    let partitions = indexes.into_iter().map(partition).collect();
    let topic = ListOffsetsTopic::default().name("orders".into()).partitions(partitions);
    client.call(ListOffsetsRequest::default().topics(vec![topic])).await.topics.remove(0).partitions
}

/// Returns the offset and the timestamp that a lookup in partition 0 finds.
async fn look_up(client: &mut Client, timestamp: i64) -> (i64, i64) {
    let found = list(client, [0], timestamp).await.remove(0);
    assert_eq!(found.error_code, ResponseCode::NONE);
    (found.offset, found.timestamp)
}

#[tokio::test]
async fn consumer_receives_bytes_of_producer_with_every_codec() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let codecs = [Codec::Uncompressed, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd];
    let large = "x".repeat(20_000);
    let sent = codecs.map(|codec| compressed(batch(&["a", &large]), codec));
    for bytes in &sent {
        assert_eq!(client.produce("orders", bytes.clone()).await.log_start_offset, 0);
    }
    let served = fetched_batches(&client.fetch("orders", 1).await);
    assert_eq!(served.len(), sent.len());
    for (number, batch) in served.iter().enumerate() {
        assert_eq!(batch.base_offset(), 2 * number as i64);
        assert_eq!(batch.bytes()[PREFIX_BYTES..], sent[number][PREFIX_BYTES..]);
    }

    client.send_version(produce_request("orders", 0, sent[4].clone()), 6).await;
    assert_eq!(client.receive_produced().await.error_code, ErrorCode::UnsupportedCompressionType);
    client.send_version(fetch_request("orders", 0, 8), 9).await;
    assert_eq!(client.receive_fetched().await.error_code, ErrorCode::UnsupportedCompressionType);
    broker.stop().await;
}

#[tokio::test]
async fn batch_that_purge_has_cut_omits_purged_records() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    create(&mut client, "orders", &[("compression.type", "gzip")]).await;
    client.produce("orders", batch(&["a"])).await;
    client.produce("orders", batch(&["b", "c", "d"])).await;
    delete_before(&mut client, 2).await;
    let fetched = client.fetch("orders", 3).await;
    assert_eq!(values(&fetched), ["c", "d"]);
    assert_eq!(fetched_batches(&fetched)[0].codec().unwrap(), Codec::Gzip);
    broker.stop().await;
}

#[tokio::test]
async fn size_limit_counts_compressed_bytes_and_expansion_is_bounded() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    create(&mut client, "small", &[("max.message.bytes", "5000")]).await;
    create(&mut client, "large", &[("max.message.bytes", "4000000")]).await;
    let value = "x".repeat(3_000_000);
    let plain = batch(&[&value]);
    let bomb = compressed(batch(&[&"x".repeat(MAX_EXPANDED_BYTES)]), Codec::Zstd);
    for rejected in [plain.clone(), bomb] {
        assert_eq!(client.produce("small", rejected).await.error_code, ErrorCode::MessageTooLarge);
    }
    let accepted = [("small", compressed(plain.clone(), Codec::Zstd)), ("large", plain)];
    for (topic, bytes) in accepted {
        assert_eq!(client.produce(topic, bytes).await.base_offset, 0);
        assert!(values(&client.fetch(topic, 0).await) == [value.as_str()], "{topic}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn lookup_uses_unordered_timestamps_of_producer() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    assert_eq!(look_up(&mut client, MAX_TIMESTAMP).await, (-1, -1));
    client.produce("orders", timed(&[300, 900, 100])).await;
    // These batches fill more than one span.
    for _ in 0..70 {
        client.produce("orders", timed(&[-1, 200])).await;
    }
    client.produce("orders", timed(&[500, 700, 700])).await;
    for (timestamp, expected) in [
        (0, (0, 300)),
        (301, (1, 900)),
        (901, (-1, -1)),
        (MAX_TIMESTAMP, (1, 900)),
        (LATEST_TIERED_TIMESTAMP, (-1, -1)),
    ] {
        assert_eq!(look_up(&mut client, timestamp).await, expected, "{timestamp}");
    }
    delete_before(&mut client, 2).await;
    for (timestamp, expected) in [
        (0, (2, 100)),
        (301, (143, 500)),
        (MAX_TIMESTAMP, (144, 700)),
        (EARLIEST_LOCAL_TIMESTAMP, (2, -1)),
    ] {
        assert_eq!(look_up(&mut client, timestamp).await, expected, "{timestamp}");
    }
    assert_eq!(list(&mut client, [0, 0], 0).await[0].error_code, ErrorCode::InvalidRequest);
    broker.stop().await;
}

#[tokio::test]
async fn topic_bounds_or_replaces_timestamps() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    create(&mut client, "orders", &[("message.timestamp.type", "LogAppendTime")]).await;
    let now = client.produce("orders", timed(&[1, i64::MAX])).await.log_append_time_ms;
    assert!(now > 1_700_000_000_000);
    assert_eq!(look_up(&mut client, 2).await, (0, now));

    create(&mut client, "recent", &[("message.timestamp.before.max.ms", "3600000")]).await;
    for timestamp in [now - 7_200_000, now + 7_200_000] {
        let rejected = client.produce("recent", timed(&[now, timestamp])).await;
        assert_eq!(rejected.error_code, ErrorCode::InvalidTimestamp);
        assert_eq!(rejected.record_errors[0].batch_index, 1);
    }
    let accepted = client.produce("recent", timed(&[now, -1])).await;
    assert_eq!((accepted.base_offset, accepted.log_append_time_ms), (0, -1));
    broker.stop().await;
}

#[tokio::test]
async fn fetch_before_start_that_retention_has_set_is_out_of_range() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    create(&mut client, "orders", &[("cleanup.policy", "compact,delete"), ("retention.ms", "50")])
        .await;
    client.produce("orders", batch(&["a", "b"])).await;
    eventually("retention deletes the batch", async || {
        client.fetch("orders", 1).await.error_code == ErrorCode::OffsetOutOfRange
    })
    .await;
    assert_eq!(client.fetch("orders", 2).await.log_start_offset, 2);
    broker.stop().await;
}

#[tokio::test]
async fn request_for_many_partitions_shares_size_limit_and_wakes_for_any() {
    const COUNT: i32 = 20;
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Off).await;
    client.create("orders", COUNT).await;
    let mut request = fetch_request("orders", 0, 0);
    let first = request.topics[0].partitions.remove(0);
    request.topics[0].partitions.extend((0..COUNT).map(|index| first.clone().partition(index)));
    client.send(request.clone().max_wait_ms(i32::MAX)).await;

    let mut producer = Client::connect(address).await;
    let sent = batch(&["a"]);
    for index in (1..COUNT).rev() {
        producer.call(produce_request("orders", index, sent.clone())).await;
    }
    let woken = client.receive::<FetchRequest>().await;
    assert_eq!(values(woken.responses[0].partitions.last().unwrap()), ["a"]);

    let limited = client.call(request.max_bytes(3 * sent.len() as i32 + 1)).await;
    let partitions = &limited.responses[0].partitions;
    let filled = partitions.iter().filter(|partition| !values(partition).is_empty());
    assert_eq!(filled.map(|partition| partition.partition_index).collect::<Vec<_>>(), [1, 2, 3]);
    let ends = list(&mut client, 0..COUNT, LATEST_TIMESTAMP).await;
    let ends: Vec<_> = ends.iter().map(|end| end.offset).collect();
    assert_eq!(ends, (0..COUNT).map(|index| i64::from(index > 0)).collect::<Vec<_>>());
    broker.stop().await;
}

#[tokio::test]
async fn unknown_topic_id_and_session_are_reported() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let id = Uuid::from_bytes([7; 16]);
    let mut fetch = fetch_request("", 0, 0);
    fetch.topics[0].topic_id = id;
    let fetched = client.call_version(fetch.clone(), 18).await.responses.remove(0);
    assert_eq!(fetched.topic_id, id);
    assert_eq!(fetched.partitions[0].error_code, ErrorCode::UnknownTopicId);
    let mut produce = produce_request("", 0, batch(&["a"]));
    produce.topic_data[0].topic_id = id;
    client.send_version(produce, 13).await;
    assert_eq!(client.receive_produced().await.error_code, ErrorCode::UnknownTopicId);
    let incremental = client.call(fetch.session_id(5).session_epoch(1)).await;
    assert_eq!(incremental.error_code, ErrorCode::FetchSessionIdNotFound);
    broker.stop().await;
}

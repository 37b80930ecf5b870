//! The cleaner of compacted topics, as `Produce` and `Fetch` show it.

use bytes::Bytes;
use kafka::batch::{BatchWriter, Record};
use kafka::compression::Codec;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::create_topics::CreatableTopicConfig;
use kafka::stored_batch::{self, MAX_EXPANDED_BYTES, StoredBatch};
use testkit::eventually;

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;
use crate::requests::new_topic;

const TOPIC: &str = "state";

async fn create(client: &mut Client, delete_retention_ms: &str) {
    let settings = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1"),
        ("delete.retention.ms", delete_retention_ms),
    ];
    let configs = settings.map(|(name, value)| {
        CreatableTopicConfig::default().name(name.to_owned()).value(Some(value.to_owned()))
    });
    let topic = new_topic(TOPIC, 1).configs(configs.to_vec());
    assert_eq!(client.try_create(topic).await, ResponseCode::NONE);
    client.wait_for_leaders(TOPIC).await;
}

async fn produce(client: &mut Client, codec: Codec, records: &[(&str, Option<&str>)]) {
    let mut writer = BatchWriter::default();
    for (offset, (key, value)) in (0..).zip(records) {
        let mut record = Record::default();
        record.timestamp = 1_000;
        record.key = Some(key.as_bytes());
        record.value = value.map(str::as_bytes);
        assert!(writer.try_push(offset, &record, usize::MAX));
    }
    let batch = stored_batch::compress_written(writer.finish(), codec.into()).unwrap().remove(0);
    assert_eq!(client.produce(TOPIC, batch).await.error_code, ResponseCode::NONE);
}

async fn fetch(client: &mut Client, offset: i64) -> Vec<StoredBatch> {
    let fetched = client.fetch(TOPIC, offset).await;
    assert_eq!((fetched.error_code, fetched.log_start_offset), (ResponseCode::NONE, 0));
    let mut bytes: Bytes = fetched.records.unwrap().into_bytes();
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        let batch = StoredBatch::new(&bytes).unwrap();
        bytes = bytes.slice(batch.bytes().len()..);
        batches.push(batch);
    }
    batches
}

/// Waits until a fetch from offset 0 returns exactly the records at `expected`.
async fn wait_for_offsets(client: &mut Client, expected: &[i64]) -> Vec<StoredBatch> {
    eventually("the cleaner has removed the other records", async || {
        let batches = fetch(client, 0).await;
        let mut offsets = Vec::new();
        for batch in &batches {
            for record in batch.expand(MAX_EXPANDED_BYTES).unwrap().records() {
                offsets.push(batch.base_offset() + i64::from(record.unwrap().offset_delta));
            }
        }
        if offsets == expected { Ok(batches) } else { Err(format!("{offsets:?}")) }
    })
    .await
}

#[tokio::test]
async fn cleaned_batch_keeps_its_codec_and_base_offset() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    create(&mut client, "86400000").await;
    produce(&mut client, Codec::Gzip, &[("a", Some("1"))]).await;
    produce(&mut client, Codec::Zstd, &[("a", Some("2")), ("b", Some("")), ("c", Some("3"))]).await;
    produce(&mut client, Codec::Lz4, &[("a", None), ("c", Some("4"))]).await;
    let batches = wait_for_offsets(&mut client, &[2, 4, 5]).await;
    let headers = batches.iter().map(|batch| (batch.base_offset(), batch.codec().unwrap()));
    assert_eq!(headers.collect::<Vec<_>>(), [(1, Codec::Zstd), (4, Codec::Lz4)]);
    broker.stop().await;
}

#[tokio::test]
async fn last_tombstones_expire_only_after_later_write() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    create(&mut client, "0").await;
    produce(&mut client, Codec::Uncompressed, &[("a", Some("1")), ("b", Some(""))]).await;
    produce(&mut client, Codec::Uncompressed, &[("a", None), ("c", None)]).await;
    wait_for_offsets(&mut client, &[1, 2, 3]).await;
    // The next write must fall into another segment of 1 ms.
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    produce(&mut client, Codec::Uncompressed, &[("d", None)]).await;
    wait_for_offsets(&mut client, &[1, 4]).await;
    let batches = fetch(&mut client, 2).await;
    let headers = batches.iter().map(|batch| (batch.base_offset(), batch.record_count()));
    assert_eq!(headers.collect::<Vec<_>>(), [(4, 1)]);
    broker.stop().await;
}

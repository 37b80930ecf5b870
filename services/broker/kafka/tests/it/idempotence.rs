//! Idempotent producers.

use std::time::Duration;

use bytes::Bytes;
use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::init_producer_id::InitProducerIdRequest;

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;
use crate::requests::{batch, values};

/// The positions of fields in the header of a batch.
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const PRODUCER_AT: usize = 43;

#[derive(Clone, Copy)]
struct Producer {
    id: i64,
    epoch: i16,
}

impl Producer {
    async fn init(client: &mut Client) -> Self {
        let response = client.call(InitProducerIdRequest::default()).await;
        assert_eq!(response.error_code, ResponseCode::NONE);
        Self { id: response.producer_id, epoch: response.producer_epoch }
    }

    fn batch(self, sequence: i32, values: &[&str]) -> Bytes {
        let mut bytes = batch(values).to_vec();
        let fields =
            [&self.id.to_be_bytes()[..], &self.epoch.to_be_bytes(), &sequence.to_be_bytes()]
                .concat();
        bytes[PRODUCER_AT..][..fields.len()].copy_from_slice(&fields);
        let crc = crc32c::crc32c(&bytes[ATTRIBUTES_AT..]);
        bytes[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
        bytes.into()
    }
}

#[tokio::test]
async fn retry_is_stored_once_and_gap_or_old_epoch_is_rejected() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let producer = Producer::init(&mut client).await;
    assert_eq!(client.produce("orders", producer.batch(0, &["a", "b"])).await.base_offset, 0);
    assert_eq!(client.produce("orders", producer.batch(2, &["c"])).await.base_offset, 2);

    let mut client = Client::connect(address).await;
    assert_eq!(client.produce("orders", producer.batch(0, &["a", "b"])).await.base_offset, 0);
    let gap = client.produce("orders", producer.batch(4, &["e"])).await;
    assert_eq!(gap.error_code, ErrorCode::OutOfOrderSequenceNumber);

    let successor = Producer { epoch: producer.epoch + 1, ..producer };
    assert_eq!(client.produce("orders", successor.batch(0, &["d"])).await.base_offset, 3);
    let fenced = client.produce("orders", producer.batch(3, &["x"])).await;
    assert_eq!(fenced.error_code, ErrorCode::InvalidProducerEpoch);
    assert_eq!(values(&client.fetch("orders", 0).await), ["a", "b", "c", "d"]);
    broker.stop().await;
}

#[tokio::test]
async fn second_batch_of_new_producer_cannot_overtake_first() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    let producer = Producer::init(&mut client).await;
    let early = client.produce("orders", producer.batch(1, &["b"])).await;
    assert_eq!(early.error_code, ErrorCode::OutOfOrderSequenceNumber);
    assert_eq!(client.produce("orders", producer.batch(0, &["a"])).await.base_offset, 0);
    assert_eq!(client.produce("orders", producer.batch(1, &["b"])).await.base_offset, 1);
    broker.stop().await;
}

#[tokio::test]
async fn late_retry_is_duplicate_only_if_it_is_certainly_stored() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 1).await;
    // A producer's ID must show that it is younger than the topic, despite any clock difference.
    tokio::time::sleep(broker_core::time::MAX_CLOCK_DIFFERENCE + Duration::from_millis(10)).await;
    let young = Producer::init(&mut client).await;
    let of_unknown_age = Producer { id: i64::MAX, epoch: 0 };
    for (producer, start) in [(young, 0), (of_unknown_age, 1)] {
        for sequence in start..8 {
            let stored = client.produce("orders", producer.batch(sequence, &["a"])).await;
            assert_eq!(stored.error_code, ResponseCode::NONE);
        }
    }

    let retry = client.produce("orders", young.batch(0, &["a"])).await;
    assert_eq!(retry.error_code, ErrorCode::DuplicateSequenceNumber);
    let overlapping = young.batch(7, &["a", "b"]);
    for batch in [of_unknown_age.batch(0, &["b"]), overlapping, young.batch(i32::MAX, &["b"])] {
        let rejected = client.produce("orders", batch).await;
        assert_eq!(rejected.error_code, ErrorCode::OutOfOrderSequenceNumber);
    }
    assert_eq!(values(&client.fetch("orders", 0).await), ["a"; 15]);
    broker.stop().await;
}

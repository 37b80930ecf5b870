//! The `Produce` requests of idempotent and transactional producers.

use kafka::batch::{BatchWriter, Record};
use kafka::protocol::apis::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use kafka::protocol::{Request, Response};

/// The positions of fields in the header of a batch. The codec writes no producer, as it serves the broker.
const CRC_AT: usize = 17;
const ATTRIBUTES_AT: usize = 21;
const PRODUCER_AT: usize = 43;
const TRANSACTIONAL_BIT: u8 = 0x10;
const ACKS_ALL: i16 = -1;

#[derive(Clone, Copy, Debug)]
pub(super) struct Producer {
    pub(super) id: i64,
    pub(super) epoch: i16,
    pub(super) transactional_id: Option<&'static str>,
}

/// The records of one request.
pub(super) struct Batch {
    pub(super) partition: i32,
    /// The sequence number of the first record.
    pub(super) sequence: i32,
    pub(super) bodies: Vec<String>,
}

impl Batch {
    pub(super) fn request(&self, topic: &str, producer: Producer) -> Request {
        let records = bytes::Bytes::from(self.encode(producer));
        let partition =
            PartitionProduceData::default().index(self.partition).records(Some(records.into()));
        let topic =
            TopicProduceData::default().name(topic.to_owned()).partition_data(vec![partition]);
        let transactional_id = producer.transactional_id.map(str::to_owned);
        let request = ProduceRequest::default().transactional_id(transactional_id).acks(ACKS_ALL);
        request.topic_data(vec![topic]).into()
    }

    fn encode(&self, producer: Producer) -> Vec<u8> {
        let mut writer = BatchWriter::default();
        for (offset, body) in (0..).zip(&self.bodies) {
            let mut record = Record::default();
            record.value = Some(body.as_bytes());
            assert!(writer.try_push(offset, &record, usize::MAX));
        }
        let mut bytes = writer.finish().to_vec();
        if producer.transactional_id.is_some() {
            bytes[ATTRIBUTES_AT + 1] |= TRANSACTIONAL_BIT;
        }
        let mut fields = producer.id.to_be_bytes().to_vec();
        fields.extend(producer.epoch.to_be_bytes());
        fields.extend(self.sequence.to_be_bytes());
        bytes[PRODUCER_AT..][..fields.len()].copy_from_slice(&fields);
        let crc = crc32c::crc32c(&bytes[ATTRIBUTES_AT..]);
        bytes[CRC_AT..ATTRIBUTES_AT].copy_from_slice(&crc.to_be_bytes());
        bytes
    }
}

/// Returns the offset of the first record of a stored batch.
pub(super) fn base_offset(response: &Response) -> u64 {
    let Response::Produce(produced) = response else {
        unreachable!("the request determines the type of the response");
    };
    produced.responses[0].partition_responses[0].base_offset.try_into().unwrap()
}

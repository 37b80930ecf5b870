//! Applies a topic's `compression.type` and `max.message.bytes` to the publishes of the broker's own API.

use bytes::Bytes;
use kafka::compression::{Codec, Compression};
use messaging::catalog::TopicCompression;
use messaging::frame::{self, Records};
use messaging::ids::Millis;
use messaging::partition::{AppendBatch, BatchInfo, BatchOrigin, Producer};

use crate::cpu_bound;
use crate::directory::TopicHandle;
use crate::encoding::packed::PackedWriter;
use crate::error::MessageError;

/// The size from which compression at a codec's default level can take several milliseconds.
const SLOW_BYTES: usize = 256 << 10;

impl TopicHandle {
    /// Returns the compression that the topic prescribes, or `None` if it keeps that of the producer.
    pub fn compression(&self) -> Option<Compression> {
        let codec = match self.settings.compression() {
            TopicCompression::Uncompressed => Codec::Uncompressed,
            TopicCompression::Gzip => Codec::Gzip,
            TopicCompression::Snappy => Codec::Snappy,
            TopicCompression::Lz4 => Codec::Lz4,
            TopicCompression::Zstd => Codec::Zstd,
            _ => return None,
        };
        let mut compression = Compression::from(codec);
        compression.level = self.settings.compression_level();
        Some(compression)
    }
}

/// Runs `work`, which compresses `bytes`. If that can be slow, it does not delay other tasks.
pub fn run_compression<T>(compression: Compression, bytes: usize, work: impl FnOnce() -> T) -> T {
    let is_slow = bytes >= SLOW_BYTES || compression.level.is_some();
    if is_slow { cpu_bound::run(work) } else { work() }
}

/// The compressed records of a publish to one partition.
pub(super) struct PackedPublish {
    info: BatchInfo,
    bytes: Vec<u8>,
    /// The same as without compression, so that a retry is recognized after a change of the setting.
    digest: u64,
}

impl PackedPublish {
    /// Returns `None` if the topic has no codec, or if the codec does not shrink the records.
    pub(super) fn new(topic: &TopicHandle, records: &Records) -> Option<Box<Self>> {
        let compression =
            topic.compression().filter(|chosen| chosen.codec != Codec::Uncompressed)?;
        let mut writer = PackedWriter::default();
        let mut rest = records.as_bytes();
        for (offset_delta, size) in (0..).zip(&records.sizes) {
            writer.push(offset_delta, *size, rest.split_off(..size.total() as usize)?);
        }
        let count = records.sizes.len() as u32;
        let (info, bytes) =
            run_compression(compression, records.len(), || writer.finish(count, compression));
        if bytes.len() >= records.len() {
            return None;
        }
        let digest = frame::digest(records.as_bytes(), 0, records.sizes.iter().copied());
        Some(Box::new(Self { info, bytes, digest }))
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Encodes the log entry. As in other publishes, a producer takes precedence over a key.
    pub(super) fn payload(
        &self,
        stamp: Millis,
        idempotency_key: Option<String>,
        producer: Option<Producer>,
    ) -> Bytes {
        let origin = match (producer, idempotency_key) {
            (Some(producer), _) => BatchOrigin::Producer(producer),
            (None, Some(key)) => BatchOrigin::IdempotencyKey { key, digest: self.digest },
            (None, None) => BatchOrigin::Anonymous,
        };
        AppendBatch::new(self.info, origin, 0).payload(stamp, &self.bytes)
    }
}

/// Rejects a publish that stores more than the topic's own `max.message.bytes` in one partition.
pub(super) fn check_batch_size(topic: &TopicHandle, bytes: usize) -> Result<(), MessageError> {
    let bytes = bytes as u64;
    match topic.settings.max_message_bytes() {
        Some(max) if bytes > max => {
            Err(MessageError::ExceedsBatchSize { topic: topic.name.clone(), bytes, max })
        }
        _ => Ok(()),
    }
}

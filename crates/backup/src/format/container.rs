//! The container of every file: a JSON header, a body compressed with zstd, and a checksum of both.

use bytes::{Buf as _, BufMut as _, Bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

const MAGIC: &[u8; 4] = b"QARC";
/// The version of the container and of the layout of an archive.
pub(super) const FIRST_VERSION: u32 = 1;
/// The version of a file with a cursor patch or an omitted group, which 0.3.0 would misread.
pub(super) const SECOND_VERSION: u32 = 2;
/// The magic, the version, the length of the header and the uncompressed length of the body.
const PREFIX_BYTES: usize = 16;
const CHECKSUM_BYTES: usize = 8;
/// The fastest regular level, because the archiver may share its cores with a service.
const ZSTD_LEVEL: i32 = 1;
/// The limit of an uncompressed body: a full batch and one frame of the largest size.
pub(crate) const MAX_BODY_BYTES: usize = 2 * archive::BATCH_BYTES + archive::MAX_MESSAGE_BYTES;

/// The reason why a file cannot be used. The text continues a sentence that starts with its path.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Defect {
    #[error("is missing")]
    Missing,
    #[error("is damaged: {0}")]
    Damaged(&'static str),
    #[error("has the format version {0}, but this release reads none above {SECOND_VERSION}")]
    Version(u32),
    #[error("belongs to the cluster {found:?}, not to {expected:?}")]
    OtherCluster { expected: String, found: String },
    #[error("does not continue the file before it: it was replaced or renamed")]
    Misplaced,
}

/// An encoded file.
pub(crate) struct Encoded {
    pub(crate) content: Bytes,
    pub(crate) checksum: u64,
}

/// A file whose checksum is right.
#[derive(Clone)]
pub(crate) struct Container<H> {
    pub(crate) header: H,
    pub(crate) checksum: u64,
    pub(crate) stored_bytes: u64,
    /// The size of the body before compression.
    pub(crate) body_bytes: usize,
    compressed: Bytes,
}

/// Encodes a file that every release reads. `body` has at most [`MAX_BODY_BYTES`].
pub(crate) fn encode(header: &impl Serialize, body: &[u8]) -> Encoded {
    encode_as(FIRST_VERSION, header, body)
}

pub(super) fn encode_as(version: u32, header: &impl Serialize, body: &[u8]) -> Encoded {
    let header = serde_json::to_vec(header).expect("a header is always serializable");
    let mut content = MAGIC.to_vec();
    content.put_u32_le(version);
    content.put_u32_le(header.len() as u32);
    content.put_u32_le(body.len() as u32);
    content.extend_from_slice(&header);
    zstd::stream::copy_encode(body, &mut content, ZSTD_LEVEL)
        .expect("compression into memory cannot fail");
    let checksum = xxh3_64(&content);
    content.put_u64_le(checksum);
    Encoded { content: content.into(), checksum }
}

impl<H: DeserializeOwned> Container<H> {
    pub(crate) fn decode(mut content: Bytes) -> Result<Self, Defect> {
        let stored_bytes = content.len() as u64;
        if content.len() < PREFIX_BYTES + CHECKSUM_BYTES || !content.starts_with(MAGIC) {
            return Err(Defect::Damaged("it is not a file of an archive"));
        }
        let checksum = content.split_off(content.len() - CHECKSUM_BYTES).get_u64_le();
        if xxh3_64(&content) != checksum {
            return Err(Defect::Damaged("its checksum is wrong"));
        }
        content.advance(MAGIC.len());
        let version = content.get_u32_le();
        if !(FIRST_VERSION..=SECOND_VERSION).contains(&version) {
            return Err(Defect::Version(version));
        }
        let header_bytes = content.get_u32_le() as usize;
        let body_bytes = content.get_u32_le() as usize;
        if header_bytes > content.len() || body_bytes > MAX_BODY_BYTES {
            return Err(Defect::Damaged("its lengths are invalid"));
        }
        let header = serde_json::from_slice(&content.split_to(header_bytes))
            .map_err(|_| Defect::Damaged("it has the header of another kind of file"))?;
        Ok(Self { header, checksum, stored_bytes, body_bytes, compressed: content })
    }
}

impl<H> Container<H> {
    /// Decompresses the body.
    pub(crate) fn body(&self) -> Result<Vec<u8>, Defect> {
        zstd::bulk::decompress(&self.compressed, self.body_bytes)
            .map_err(|_| Defect::Damaged("its body cannot be decompressed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_and_body_survive_encoding() {
        let body = b"entry ".repeat(1000);
        let encoded = encode(&"header", &body);
        assert!(encoded.content.len() < body.len() / 10);
        let container = Container::<String>::decode(encoded.content).unwrap();
        assert_eq!(container.header, "header");
        assert_eq!(container.checksum, encoded.checksum);
        assert_eq!(container.body().unwrap(), body);
    }

    #[test]
    fn every_changed_bit_and_every_truncation_is_detected() {
        let content = encode(&"header", b"body").content;
        let is_damaged =
            |content| matches!(Container::<String>::decode(content), Err(Defect::Damaged(_)));
        for bit in 0..8 * content.len() {
            let mut changed = content.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damaged(changed.into()), "bit {bit}");
            assert!(is_damaged(content.slice(..bit / 8)), "{} bytes", bit / 8);
        }
    }

    #[test]
    fn newer_version_is_not_reported_as_damage() {
        let mut content = encode(&"header", b"body").content.to_vec();
        content.truncate(content.len() - CHECKSUM_BYTES);
        content[MAGIC.len()] = 3;
        content.put_u64_le(xxh3_64(&content));
        assert_eq!(Container::<String>::decode(content.into()).err(), Some(Defect::Version(3)));
    }
}

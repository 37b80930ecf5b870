//! gRPC's message framing: a compression flag, a 4-byte big-endian length, and the message.

use std::borrow::Cow;
use std::io::Read as _;

use api::etcd::protobuf::{DecodeError, Message};
use api::etcd::{ProtoEnum as _, SortOrder, SortTarget};
use bytes::{Buf as _, Bytes, BytesMut};
use chassis::budget::SMALL_BYTES;
use flate2::bufread::MultiGzDecoder;

use super::super::super::object_limit::MAX_OBJECTS;
use super::super::error::{self, EtcdError, GrpcCode};

pub(in super::super) const PREFIX_BYTES: usize = 5;

/// The values of the compression flag.
const UNCOMPRESSED: u8 = 0;
const COMPRESSED: u8 = 1;

/// The largest response message, as in etcd. Clients cannot receive a larger one.
pub(in super::super) const MAX_RESPONSE_BYTES: usize = i32::MAX as usize;

/// etcd's gRPC server accepts this much beyond the request limit, so that etcd can reject such a
/// request with its own error.
const ETCD_OVERHEAD_BYTES: usize = 512 << 10;

pub(in super::super) const TRUNCATED: EtcdError =
    EtcdError::new(GrpcCode::InvalidMessage, "grpc: the request message is missing or incomplete");
pub(in super::super) const EXTRA_MESSAGE: EtcdError =
    EtcdError::new(GrpcCode::InvalidMessage, "grpc: this method takes only one request message");
const NOT_GZIP: EtcdError = EtcdError::new(
    GrpcCode::Unimplemented,
    "grpc: the compressed message is not valid gzip; use gzip, or disable compression in the client",
);

/// Returns the prefix of a message of less than 4 GiB.
pub(in super::super) fn prefix(len: usize) -> [u8; PREFIX_BYTES] {
    let len = u32::try_from(len).expect("the caller limits the length");
    let mut prefix = [UNCOMPRESSED; PREFIX_BYTES];
    prefix[1..].copy_from_slice(&len.to_be_bytes());
    prefix
}

/// Encodes a message with its prefix.
pub(in super::super) fn encode(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut frame = Vec::with_capacity(PREFIX_BYTES + len);
    frame.extend_from_slice(&prefix(len));
    message.encode(&mut frame);
    frame.into()
}

/// Returns the length of the first frame in `received`, with its prefix, as soon as that prefix is
/// complete. An oversized message is therefore rejected before it is buffered.
pub(in super::super) fn frame_len(
    received: &[u8],
    max_bytes: usize,
) -> Result<Option<usize>, EtcdError> {
    let Some([flag, len @ ..]) = received.first_chunk::<PREFIX_BYTES>() else { return Ok(None) };
    let len = u32::from_be_bytes(*len) as usize;
    let max_received = max_bytes.saturating_add(ETCD_OVERHEAD_BYTES);
    match *flag {
        _ if len > max_received => Err(EtcdError::with_text(
            GrpcCode::ResourceExhausted,
            format_args!("grpc: received message larger than max ({len} vs. {max_received})"),
        )),
        UNCOMPRESSED if len > max_bytes => Err(error::TOO_LARGE),
        UNCOMPRESSED | COMPRESSED => Ok(Some(PREFIX_BYTES + len)),
        _ => Err(EtcdError::with_text(
            GrpcCode::InvalidMessage,
            format_args!("grpc: received unexpected payload format {flag}"),
        )),
    }
}

/// Returns a complete frame without compression. Its message may have up to `max_bytes`.
pub(in super::super) fn decompress(
    frame: &[u8],
    max_bytes: usize,
) -> Result<Cow<'_, [u8]>, EtcdError> {
    if frame[0] == UNCOMPRESSED {
        return Ok(Cow::Borrowed(frame));
    }
    let mut plain = vec![0; PREFIX_BYTES];
    let mut decoder = MultiGzDecoder::new(&frame[PREFIX_BYTES..]).take(max_bytes as u64 + 1);
    let len = decoder.read_to_end(&mut plain).map_err(|_invalid| NOT_GZIP)?;
    if len > max_bytes {
        return Err(error::TOO_LARGE);
    }
    plain[..PREFIX_BYTES].copy_from_slice(&prefix(len));
    Ok(Cow::Owned(plain))
}

/// Decodes a complete frame without compression.
pub(in super::super) fn decode<T: Message>(frame: &[u8]) -> Result<T, EtcdError> {
    T::decode_limited(&frame[PREFIX_BYTES..], MAX_OBJECTS).map_err(|error| match error {
        DecodeError::TooManyMessages => error::TOO_MANY_OPS,
        DecodeError::UnknownEnumValue { name: SortOrder::NAME | SortTarget::NAME, .. } => {
            error::INVALID_SORT
        }
        DecodeError::UnknownEnumValue { .. } => EtcdError::malformed(error),
        DecodeError::Wire(_) | DecodeError::Truncated | DecodeError::InvalidUtf8 => {
            let text = format_args!("grpc: error unmarshalling request: {error}");
            EtcdError::with_text(GrpcCode::InvalidMessage, text)
        }
    })
}

/// Finds the messages of a request stream, which need not align with HTTP/2 frames.
#[derive(Debug, Default)]
pub(in super::super) struct FrameSplitter {
    pending: BytesMut,
}

impl FrameSplitter {
    pub(in super::super) fn push(&mut self, bytes: &[u8]) {
        self.pending.extend_from_slice(bytes);
    }

    /// Returns the number of bytes that belong to no returned message.
    pub(in super::super) fn pending_bytes(&self) -> usize {
        self.pending.len()
    }

    /// Returns the next message, or `None` if it is incomplete.
    pub(in super::super) fn take<T: Message>(
        &mut self,
        max_bytes: usize,
    ) -> Result<Option<T>, EtcdError> {
        let len = frame_len(&self.pending, max_bytes)?;
        let Some(frame) = len.and_then(|len| self.pending.get(..len)) else { return Ok(None) };
        let message = decode(&decompress(frame, max_bytes)?)?;
        let len = frame.len();
        self.pending.advance(len);
        if self.pending.is_empty() || len as u64 > SMALL_BYTES {
            // An idle stream must not keep the buffer of an earlier message.
            self.pending = BytesMut::from(&self.pending[..]);
        }
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use api::etcd::{Int, LeaseRequest};

    use super::*;

    #[test]
    fn messages_are_found_at_any_chunk_boundary() {
        let bytes = [7, 0, -1].map(|id| encode(&LeaseRequest { id: Int(id) })).concat();
        for chunk_len in 1..=bytes.len() {
            let mut splitter = FrameSplitter::default();
            let mut ids = Vec::new();
            for chunk in bytes.chunks(chunk_len) {
                splitter.push(chunk);
                while let Some(request) = splitter.take::<LeaseRequest>(100).unwrap() {
                    ids.push(request.id.0);
                }
            }
            assert_eq!((ids, splitter.pending_bytes()), (vec![7, 0, -1], 0));
        }
    }

    #[test]
    fn prefix_alone_decides_on_size() {
        assert_eq!(frame_len(&prefix(100), 100), Ok(Some(105)));
        assert_eq!(frame_len(&prefix(101), 100), Err(error::TOO_LARGE));
        let far_too_large = frame_len(&prefix(101 + ETCD_OVERHEAD_BYTES), 100).unwrap_err();
        assert_eq!(far_too_large.code, GrpcCode::ResourceExhausted);
        assert_eq!(frame_len(&[1, 0, 0, 0, 1], 100), Ok(Some(6)));
        assert_eq!(frame_len(&[0, 0, 0, 0], 100), Ok(None));
    }

    #[test]
    fn size_limit_applies_to_decompressed_message() {
        let mut compressed = vec![1, 0, 0, 0, 0];
        let mut encoder =
            flate2::bufread::GzEncoder::new(&[7; 1000][..], flate2::Compression::fast());
        encoder.read_to_end(&mut compressed).unwrap();
        assert_eq!(
            decompress(&compressed, 1000).unwrap(),
            [&prefix(1000)[..], &[7; 1000]].concat()
        );
        assert_eq!(decompress(&compressed, 999), Err(error::TOO_LARGE));
        assert_eq!(decompress(&compressed[..compressed.len() - 1], 1000), Err(NOT_GZIP));
    }
}

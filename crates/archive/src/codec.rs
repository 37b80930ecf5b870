//! The encoding of requests and frames: a length and a CRC-32C, each in 4 little-endian bytes, and then
//! the message in the postcard format.

use std::io::Read;

use bytes::{Buf as _, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The limit of one message. It holds the largest log entry of any service.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;
const HEADER_BYTES: usize = 8;

/// The reason why bytes are not a message.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// The length exceeds [`MAX_MESSAGE_BYTES`].
    #[error("an archive frame announces {0} bytes, which exceeds the limit")]
    TooLong(usize),
    /// The checksum is wrong.
    #[error("an archive frame is corrupt")]
    Corrupt,
    /// The checksum is right, but the content is unknown.
    #[error("an archive frame was written by a newer release")]
    Unknown(#[source] postcard::Error),
    /// The input has failed, or has ended before a whole frame.
    #[error("cannot read the next archive frame")]
    Io(#[from] std::io::Error),
}

/// Encodes a request or a frame.
pub fn encode(message: &impl Serialize) -> Bytes {
    let mut encoded = postcard::to_extend(message, vec![0; HEADER_BYTES])
        .expect("an archive message is always serializable");
    let (header, body) = encoded.split_at_mut(HEADER_BYTES);
    header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&checksum::crc32c(body).to_le_bytes());
    encoded.into()
}

/// Removes the first message from `buffer`. Returns `None` if it is incomplete.
pub fn decode<M: DeserializeOwned>(buffer: &mut BytesMut) -> Result<Option<M>, DecodeError> {
    Ok(split(buffer)?.map(|(message, _encoded)| message))
}

/// Like [`decode`], and also returns the message's bytes, which keep the fields of newer releases.
pub fn split<M: DeserializeOwned>(
    buffer: &mut BytesMut,
) -> Result<Option<(M, BytesMut)>, DecodeError> {
    let Some(header) = buffer.first_chunk() else { return Ok(None) };
    let header = Header::parse(header, MAX_MESSAGE_BYTES)?;
    let Some(body) = buffer.get(HEADER_BYTES..HEADER_BYTES + header.len) else { return Ok(None) };
    let message = header.decode_body(body)?;
    Ok(Some((message, buffer.split_to(HEADER_BYTES + header.len))))
}

/// Reads the next message. The end of the input is an error, because every sequence has a last frame.
pub fn read<M: DeserializeOwned>(input: &mut impl Read) -> Result<M, DecodeError> {
    read_up_to(input, MAX_MESSAGE_BYTES)
}

/// Like [`read`], with another limit than [`MAX_MESSAGE_BYTES`].
pub fn read_up_to<M: DeserializeOwned>(
    input: &mut impl Read,
    max_bytes: usize,
) -> Result<M, DecodeError> {
    let mut header = [0; HEADER_BYTES];
    input.read_exact(&mut header)?;
    let header = Header::parse(&header, max_bytes)?;
    let mut body = vec![0; header.len];
    input.read_exact(&mut body)?;
    header.decode_body(&body)
}

struct Header {
    len: usize,
    checksum: u32,
}

impl Header {
    fn parse(header: &[u8; HEADER_BYTES], max_bytes: usize) -> Result<Self, DecodeError> {
        let mut fields = &header[..];
        let len = fields.get_u32_le() as usize;
        if len > max_bytes {
            return Err(DecodeError::TooLong(len));
        }
        Ok(Self { len, checksum: fields.get_u32_le() })
    }

    fn decode_body<M: DeserializeOwned>(&self, body: &[u8]) -> Result<M, DecodeError> {
        // Zeros have the checksum of an empty body, which no message has.
        if body.is_empty() || checksum::crc32c(body) != self.checksum {
            return Err(DecodeError::Corrupt);
        }
        postcard::from_bytes(body).map_err(DecodeError::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Frame;

    #[test]
    fn frames_decode_from_single_bytes_and_from_reader() {
        let frames = [Frame::Data("entries".into()), Frame::End];
        let encoded: Vec<u8> = frames.iter().flat_map(encode).collect();
        let mut buffer = BytesMut::new();
        let mut decoded = Vec::new();
        for byte in &encoded {
            buffer.extend([byte]);
            decoded.extend(decode::<Frame>(&mut buffer).unwrap());
        }
        assert_eq!(decoded, frames);

        let mut input = &encoded[..];
        for frame in frames {
            assert_eq!(read::<Frame>(&mut input).unwrap(), frame);
        }
        assert!(matches!(read::<Frame>(&mut input), Err(DecodeError::Io(_))));
    }

    #[test]
    fn every_changed_bit_is_detected() {
        let encoded = encode(&Frame::Data("entries".into()));
        for bit in 0..8 * encoded.len() {
            let mut changed = encoded.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(read::<Frame>(&mut &changed[..]).is_err(), "bit {bit}");
        }
    }
}

//! Framing of the peer stream.
//!
//! ```text
//! frame = length: u32 LE, crc32c: u32 LE (of the body), body: protobuf [`schema::Frame`]
//! ```
//!
//! The first frame of a stream is a hello. An empty frame is a keepalive.
//!
//! **Invariant:** no input causes a panic. Corrupt input is an error that ends the stream. Unknown
//! messages from a newer release are skipped and counted.

mod forward;
mod message;
pub(super) mod schema;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use consensus::{GroupId, Index, NodeId, Term};
use prost::Message as _;

use super::frame::PeerFrame;

/// The protocol version, which must be equal on both sides.
pub(super) const VERSION: u32 = 1;
/// Maximum frame size in bytes. It exceeds the largest command plus its overhead.
pub(super) const FRAME_MAX: usize = 32 << 20;
/// Maximum size of the first frame, so that an unidentified sender cannot force a large allocation.
pub(super) const HELLO_MAX: usize = 4096;
/// Upper bound on terms and indexes.
pub(super) const NUMBER_MAX: u64 = 1 << 62;
const HEADER: usize = 8;

#[derive(Debug, thiserror::Error)]
pub(super) enum DecodeError {
    #[error("the frame is {len} bytes, but the limit is {max}")]
    TooLong { len: usize, max: usize },
    #[error("frame checksum mismatch: the data was corrupted in transit")]
    Frame,
    #[error("cannot decode the frame")]
    Malformed(#[from] prost::DecodeError),
    #[error(
        "checksum mismatch in entry {index} (term {term}, group {group}): the entry is corrupt on \
         the sender"
    )]
    Entry { group: GroupId, term: Term, index: Index },
    #[error("a message for group {group} has an invalid index or term")]
    Position { group: GroupId },
    #[error("cannot decode the membership in a snapshot offer for group {group}")]
    Membership { group: GroupId },
}

/// A message from a newer release that this one cannot decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unknown {
    Message,
    EntryKind(u32),
}

/// The first frame of a stream, which identifies the sender and the intended receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) version: u32,
    pub(super) cluster: u64,
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    pub(super) epoch: u64,
    /// The sender's peer URL, or empty.
    pub(super) url: String,
    /// Absent in releases that do not check their data directory.
    pub(super) origin: Option<schema::Origin>,
}

/// A decoded frame.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) hello: Option<Hello>,
    pub(super) frame: PeerFrame,
    pub(super) progress: Option<schema::Progress>,
    /// The messages that were skipped.
    pub(super) unknown: Vec<Unknown>,
}

impl Hello {
    pub(super) fn encode(self) -> Bytes {
        let hello = schema::Hello {
            version: self.version,
            cluster: self.cluster,
            from: self.from.0,
            to: self.to.0,
            epoch: self.epoch,
            url: self.url,
            origin: self.origin,
        };
        let mut bytes = BytesMut::new();
        let frame = schema::Frame { hello: Some(hello), ..schema::Frame::default() };
        encode_body(&frame, &mut bytes);
        bytes.freeze()
    }
}

/// An empty frame, which is the keepalive of a node that announces no watermark.
#[cfg(test)]
pub(super) const KEEPALIVE: [u8; HEADER] = [0; HEADER];

/// Appends a frame's bytes.
pub(super) fn encode(frame: &PeerFrame, bytes: &mut BytesMut) {
    encode_with(frame, None, bytes);
}

/// Appends a frame's bytes, including the sender's watermark.
pub(super) fn encode_with(
    frame: &PeerFrame,
    progress: Option<schema::Progress>,
    bytes: &mut BytesMut,
) {
    let body = schema::Frame {
        progress,
        hello: None,
        heartbeat: frame.heartbeat.map(Into::into),
        envelopes: frame.messages.iter().map(|(group, m)| message::encode(*group, m)).collect(),
        forwards: frame.forwards.iter().map(Into::into).collect(),
        replies: frame.replies.iter().copied().map(Into::into).collect(),
        marks: frame.marks.iter().map(Into::into).collect(),
    };
    encode_body(&body, bytes);
}

fn encode_body(body: &schema::Frame, bytes: &mut BytesMut) {
    let len = body.encoded_len();
    bytes.reserve(HEADER + len);
    // The outbox keeps frames far below 4 GiB.
    bytes.put_u32_le(u32::try_from(len).unwrap_or(u32::MAX));
    let crc_at = bytes.len();
    bytes.put_u32_le(0);
    body.encode(bytes).expect("a BytesMut grows as needed");
    let crc = checksum::crc32c(&bytes[crc_at + 4..]);
    bytes[crc_at..crc_at + 4].copy_from_slice(&crc.to_le_bytes());
}

/// Splits a byte stream into frames.
#[derive(Debug)]
pub(super) struct Decoder {
    buffer: BytesMut,
    max: usize,
}

impl Decoder {
    pub(super) fn new(max: usize) -> Self {
        Self { buffer: BytesMut::new(), max }
    }

    /// Raises the frame size limit after the hello.
    pub(super) fn set_max_frame_bytes(&mut self, max: usize) {
        self.max = max;
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next frame, or `None` if more bytes are needed.
    pub(super) fn next(&mut self) -> Result<Option<Received>, DecodeError> {
        let Some(header) = self.buffer.first_chunk::<HEADER>() else { return Ok(None) };
        let [l0, l1, l2, l3, c0, c1, c2, c3] = *header;
        let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        if len > self.max {
            return Err(DecodeError::TooLong { len, max: self.max });
        }
        let missing = (HEADER + len).saturating_sub(self.buffer.len());
        if missing > 0 {
            // Reserve once, because incremental growth would copy a large frame several times.
            self.buffer.reserve(missing);
            return Ok(None);
        }
        self.buffer.advance(HEADER);
        let body = self.buffer.split_to(len).freeze();
        if checksum::crc32c(&body) != u32::from_le_bytes([c0, c1, c2, c3]) {
            return Err(DecodeError::Frame);
        }
        decode(body).map(Some)
    }
}

fn decode(body: Bytes) -> Result<Received, DecodeError> {
    let len = body.len();
    let mut wire = schema::Frame::decode(body)?;
    let hello = wire.hello.map(|hello| Hello {
        version: hello.version,
        cluster: hello.cluster,
        from: NodeId(hello.from),
        to: NodeId(hello.to),
        epoch: hello.epoch,
        url: hello.url,
        origin: hello.origin,
    });
    let mut received = Received { hello, progress: wire.progress, ..Received::default() };
    let frame = &mut received.frame;
    frame.heartbeat = wire.heartbeat.map(Into::into);
    frame.messages.reserve_exact(wire.envelopes.len());
    for mut envelope in wire.envelopes {
        if let Some(schema::Body::Append(append)) = &mut envelope.body {
            for entry in &mut append.entries {
                message::detach(&mut entry.payload, len);
            }
        }
        match message::decode(envelope)? {
            Ok(message) => frame.messages.push(message),
            Err(unknown) => received.unknown.push(unknown),
        }
    }
    for forward in &mut wire.forwards {
        message::detach(&mut forward.command, len);
        message::detach(&mut forward.trace, len);
    }
    frame.forwards = wire.forwards.into_iter().map(Into::into).collect();
    frame.replies = wire.replies.into_iter().map(Into::into).collect();
    frame.marks = wire.marks.iter().filter_map(schema::Mark::read).collect();
    Ok(received)
}

#[cfg(test)]
mod tests;

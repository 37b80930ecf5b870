//! The protocol header and the frames of a connection.
//!
//! ```
//! use amqp::method::BasicAck;
//! use amqp::{Frame, Payload};
//!
//! let ack = BasicAck { delivery_tag: 7, multiple: false };
//! let mut buffer = bytes::BytesMut::new();
//! ack.encode(1, &mut buffer);
//! let frame = Frame::take(&mut buffer, 131_072)?.expect("the frame is complete");
//! assert_eq!((frame.channel, frame.payload), (1, Payload::Method(ack.into())));
//! # Ok::<(), amqp::Exception>(())
//! ```

use bytes::{Buf as _, Bytes, BytesMut};

use crate::envelope::{self, FrameKind};
pub use crate::envelope::{END, HEADER_BYTES};
use crate::exception::{Exception, ReplyCode};
use crate::method::{BasicPublish, Method};
use crate::properties::Properties;
use crate::wire::{Field, Malformed, Output, Reader};

/// The first bytes of a client, and the server's response to any other protocol.
pub const PROTOCOL_HEADER: [u8; 8] = *b"AMQP\0\0\x09\x01";
/// A complete heartbeat frame.
pub const HEARTBEAT: [u8; 8] = [FrameKind::Heartbeat as u8, 0, 0, 0, 0, 0, 0, END];
/// The bytes that a frame adds to its payload.
pub const OVERHEAD_BYTES: usize = HEADER_BYTES + 1;
/// The lowest `frame_max` that a peer may negotiate.
pub const MIN_FRAME_MAX: u32 = 4096;

/// The only class that has content.
const BASIC_CLASS: u16 = BasicPublish::ID.class;

/// Checks the first bytes of a client.
///
/// # Errors
///
/// If they announce another protocol. The server then sends [`PROTOCOL_HEADER`] and closes the socket.
pub fn check_protocol_header(header: [u8; 8]) -> Result<(), Exception> {
    let detail = match header {
        // Some clients of 0-9-1 announce 0-9, and RabbitMQ accepts them.
        PROTOCOL_HEADER | [b'A', b'M', b'Q', b'P', 1, 1, 0, 9] => return Ok(()),
        [b'A', b'M', b'Q', b'P', _, 1, 0, 0] => {
            "AMQP 1.0 is not supported; use an AMQP 0-9-1 client"
        }
        [b'A', b'M', b'Q', b'P', ..] => "this AMQP version is not supported; use AMQP 0-9-1",
        [0x16, 0x03, ..] => "the client started a TLS handshake on a plaintext port; use amqp://",
        _ => "the client did not send the AMQP 0-9-1 protocol header",
    };
    Err(Exception::new(ReplyCode::NotImplemented, detail))
}

/// A decoded frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Frame {
    /// The channel, or 0 for the connection.
    pub channel: u16,
    /// The content.
    pub payload: Payload,
}

/// The content of a frame.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::large_enum_variant, reason = "a box would cost each publish an allocation")]
pub enum Payload {
    /// A method.
    Method(Method),
    /// The start of a message, after a method that has content.
    Header(ContentHeader),
    /// The next part of a message's body.
    Body(Bytes),
    /// A heartbeat.
    Heartbeat,
}

/// The size and the properties of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContentHeader {
    /// The total size of the body frames that follow, as the peer claims it.
    pub body_bytes: u64,
    /// The properties.
    pub properties: Properties,
}

impl ContentHeader {
    fn decode(payload: &Bytes) -> Result<Self, Exception> {
        let mut reader = Reader::new(payload);
        let malformed = |field| move |error| Malformed::at(error, "a content header", field);
        let class = u16::read(&mut reader).map_err(malformed("the class"))?;
        if class != BASIC_CLASS {
            let detail =
                format!("expected a content header of class {BASIC_CLASS}, but got {class}");
            return Err(Exception::new(ReplyCode::UnexpectedFrame, detail));
        }
        let weight = u16::read(&mut reader).map_err(malformed("the weight"))?;
        let body_bytes = u64::read(&mut reader).map_err(malformed("the body size"))?;
        match Properties::read(&mut reader) {
            Ok(properties) => Ok(Self { body_bytes, properties }),
            // The weight of a header is 0, and a method has its number in that place.
            Err(_) if weight != 0 => {
                let detail = "expected a content header in a header frame, but got a method";
                Err(Exception::new(ReplyCode::UnexpectedFrame, detail))
            }
            Err(exception) => Err(exception),
        }
    }
}

fn frame_error(detail: String) -> Exception {
    Exception::new(ReplyCode::FrameError, detail)
}

/// The start of a frame.
struct FrameHeader {
    kind: FrameKind,
    channel: u16,
    payload_bytes: usize,
}

impl FrameHeader {
    fn parse(mut header: &[u8], frame_max: u32) -> Result<Option<Self>, Exception> {
        if header.len() < HEADER_BYTES {
            return Ok(None);
        }
        let kind = header.get_u8();
        let kind = FrameKind::from_byte(kind)
            .ok_or_else(|| frame_error(format!("the frame type {kind} is unknown")))?;
        let channel = header.get_u16();
        let length = header.get_u32();
        // Some clients do not count the overhead toward `frame_max`, and RabbitMQ tolerates that.
        match usize::try_from(length) {
            Ok(payload_bytes) if length <= frame_max => {
                Ok(Some(Self { kind, channel, payload_bytes }))
            }
            _ => Err(frame_error(format!(
                "a frame of {length} bytes exceeds the negotiated frame_max of {frame_max}"
            ))),
        }
    }
}

impl Frame {
    /// Returns the total size of the frame at the start of `input`, or `None` if fewer than
    /// [`HEADER_BYTES`] have arrived.
    ///
    /// # Errors
    ///
    /// If the frame has an unknown type, or is larger than `frame_max`.
    pub fn length(input: &[u8], frame_max: u32) -> Result<Option<usize>, Exception> {
        let header = FrameHeader::parse(input, frame_max)?;
        Ok(header.map(|header| header.payload_bytes.saturating_add(OVERHEAD_BYTES)))
    }

    /// Removes the first frame from `input` and decodes it. Returns `None` if it is incomplete.
    ///
    /// # Errors
    ///
    /// Those of [`Self::length`], which leave `input` unchanged, and those of [`Self::decode`].
    pub fn take(input: &mut BytesMut, frame_max: u32) -> Result<Option<Self>, Exception> {
        match Self::length(input, frame_max)? {
            Some(length) if input.len() >= length => {
                Self::decode(input.split_to(length).freeze()).map(Some)
            }
            _ => Ok(None),
        }
    }

    /// Decodes exactly one frame, including its header and its end.
    ///
    /// # Errors
    ///
    /// If the frame is malformed. Every such exception closes the connection.
    pub fn decode(mut frame: Bytes) -> Result<Self, Exception> {
        let header = FrameHeader::parse(&frame, u32::MAX)?.filter(|header| {
            frame.len().checked_sub(OVERHEAD_BYTES) == Some(header.payload_bytes)
                && frame.last() == Some(&END)
        });
        let Some(FrameHeader { kind, channel, payload_bytes }) = header else {
            return Err(frame_error("a frame does not end where its length says".into()));
        };
        frame.advance(HEADER_BYTES);
        frame.truncate(payload_bytes);
        let payload = match kind {
            FrameKind::Method => Payload::Method(Method::decode(&frame)?),
            FrameKind::Header => Payload::Header(ContentHeader::decode(&frame)?),
            FrameKind::Body => Payload::Body(frame),
            FrameKind::Heartbeat if !frame.is_empty() => {
                return Err(frame_error("a heartbeat must be empty".into()));
            }
            FrameKind::Heartbeat if channel != 0 => {
                let detail = "a heartbeat must be on channel 0";
                return Err(Exception::new(ReplyCode::UnexpectedFrame, detail));
            }
            FrameKind::Heartbeat => Payload::Heartbeat,
        };
        Ok(Self { channel, payload })
    }
}

/// Appends the content header frame of a message. The protocol cannot split it, so it may exceed
/// `frame_max`.
pub fn put_content_header(
    channel: u16,
    body_bytes: u64,
    properties: &Properties,
    out: &mut impl Output,
) {
    envelope::put(FrameKind::Header, channel, out, |out| {
        let weight = 0;
        out.put_u16(BASIC_CLASS);
        out.put_u16(weight);
        out.put_u64(body_bytes);
        properties.encode(out);
    });
}

/// Returns the header and the payload of each body frame, for a writer that does not copy bodies.
/// [`END`] must follow each payload. An empty body has no frames.
pub fn body_frames(
    channel: u16,
    body: &[u8],
    frame_max: u32,
) -> impl Iterator<Item = ([u8; HEADER_BYTES], &[u8])> {
    let frame_max = usize::try_from(frame_max.max(MIN_FRAME_MAX)).unwrap_or(usize::MAX);
    let chunks = body.chunks(frame_max - OVERHEAD_BYTES);
    chunks.map(move |chunk| (envelope::header(FrameKind::Body, channel, chunk.len()), chunk))
}

/// Appends the content header and the body frames of a message.
pub fn put_content(
    channel: u16,
    properties: &Properties,
    body: &[u8],
    frame_max: u32,
    out: &mut impl Output,
) {
    put_content_header(channel, body.len() as u64, properties, out);
    for (header, chunk) in body_frames(channel, body, frame_max) {
        out.put_slice(&header);
        out.put_slice(chunk);
        out.put_u8(END);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MethodId;
    use crate::method::{ChannelClose, QueueDeclare};

    fn frame(kind: FrameKind, payload: &[u8]) -> Bytes {
        [&envelope::header(kind, 1, payload.len()), payload, &[END]].concat().into()
    }

    #[test]
    fn oversized_frame_is_rejected_from_its_header() {
        let header = |payload_bytes| envelope::header(FrameKind::Body, 1, payload_bytes);
        assert_eq!(Frame::length(&header(4096), 4096), Ok(Some(4104)));
        assert_eq!(Frame::length(&header(4097), 4096).unwrap_err().code, ReplyCode::FrameError);
        assert_eq!(Frame::length(&header(4097)[..6], 4096), Ok(None));
    }

    #[test]
    fn malformed_frames_have_their_reply_code() {
        let header = |class: &[u8], properties: &[u8]| {
            frame(FrameKind::Header, &[class, &[0; 10], properties].concat())
        };
        for (input, code) in [
            (Bytes::from_static(b"\x03\0\x01\0\0\0\x01ab"), ReplyCode::FrameError),
            (Bytes::from_static(b"\x09\0\x01\0\0\0\0\xce"), ReplyCode::FrameError),
            (frame(FrameKind::Heartbeat, b"beat"), ReplyCode::FrameError),
            (frame(FrameKind::Heartbeat, b""), ReplyCode::UnexpectedFrame),
            (
                frame(FrameKind::Header, b"\0\x3c\0\x28\0\0\0\x09the-queue\0"),
                ReplyCode::UnexpectedFrame,
            ),
            (frame(FrameKind::Method, b"\0"), ReplyCode::FrameError),
            (frame(FrameKind::Method, b"\0\x14\0\x29extra"), ReplyCode::FrameError),
            (frame(FrameKind::Method, b"\0\x63\0\x01"), ReplyCode::NotImplemented),
            (header(b"\0\x32", b"\0\0"), ReplyCode::UnexpectedFrame),
            (header(b"\0\x3c", b"\0\x01\0\0"), ReplyCode::SyntaxError),
            (header(b"\0\x3c", b"\x80\0\x05text"), ReplyCode::FrameError),
        ] {
            assert_eq!(Frame::decode(input.clone()).unwrap_err().code, code, "{input:?}");
        }
    }

    #[test]
    fn decode_error_names_method_and_field() {
        let input = frame(FrameKind::Method, b"\0\x32\0\x0a\0\0\x01\xff\0\0\0\0\0");
        let exception = Frame::decode(input).unwrap_err();
        assert_eq!(exception.method, QueueDeclare::ID);
        let expected = "FRAME_ERROR - cannot decode queue.declare: queue is not UTF-8";
        assert_eq!(exception.to_string(), expected);
    }

    #[test]
    fn long_reply_text_is_truncated_at_character_boundary() {
        let exception = Exception::new(ReplyCode::NotFound, "é".repeat(200));
        let mut encoded = Vec::new();
        ChannelClose::from(&exception.in_method(MethodId::new(50, 10))).encode(1, &mut encoded);
        let reply_text = format!("NOT_FOUND - {}", "é".repeat(121));
        let expected = ChannelClose { reply_code: 404, reply_text, class_id: 50, method_id: 10 };
        assert_eq!(
            Frame::decode(encoded.into()).unwrap().payload,
            Payload::Method(expected.into())
        );
    }

    #[test]
    fn body_is_split_to_fit_frame_max() {
        for (body_bytes, expected) in [(0, &[][..]), (4088, &[4088]), (8177, &[4088, 4088, 1])] {
            let mut buffer = BytesMut::new();
            put_content(1, &Properties::default(), &vec![7; body_bytes], 4096, &mut buffer);
            let mut next = || Frame::take(&mut buffer, 4096).unwrap().map(|frame| frame.payload);
            let header =
                ContentHeader { body_bytes: body_bytes as u64, properties: Properties::default() };
            assert_eq!(next(), Some(Payload::Header(header)));
            for bytes in expected {
                assert_eq!(next(), Some(Payload::Body(vec![7; *bytes].into())));
            }
            assert_eq!(next(), None);
        }
    }

    #[test]
    fn decoded_body_shares_its_frame() {
        let input = frame(FrameKind::Body, b"body");
        let Payload::Body(body) = Frame::decode(input.clone()).unwrap().payload else { panic!() };
        assert_eq!(body.as_ptr(), input[HEADER_BYTES..].as_ptr());
    }

    #[test]
    fn other_protocols_are_named() {
        assert_eq!(check_protocol_header(PROTOCOL_HEADER), Ok(()));
        for (header, expected) in [
            (b"AMQP\x03\x01\0\0", "AMQP 1.0"),
            (b"AMQP\x01\x01\x08\0", "version"),
            (b"\x16\x03\x01\x02\0\x01\0\x01", "TLS"),
            (b"GET / HT", "protocol header"),
        ] {
            assert!(check_protocol_header(*header).unwrap_err().detail.contains(expected));
        }
    }
}

//! The wire format of a link.
//!
//! ```text
//! frame   = length of the rest (u32)  kind (u8)  body
//! message = lengths of subject (u16), reply (u16), groups (u32) and headers (u32),
//!           these four fields, the payload
//! ```
//!
//! Integers are little-endian, and a space ends each group. A message has a fixed layout because it
//! is on the hot path. Calls are opaque, and the other bodies are postcard. A reader skips frames of an
//! unknown kind and bytes after a postcard body, so a later release can add both.

use serde::{Deserialize, Serialize};

use crate::live::{Interest, Message};

/// Size of the length prefix.
pub(super) const PREFIX_BYTES: usize = 4;
/// Maximum size of a frame after its prefix. It is twice the largest `broker.max_message_bytes`.
pub(super) const MAX_FRAME_BYTES: usize = 16 << 20;
/// Size of a message's kind and field lengths.
const MESSAGE_HEAD_BYTES: usize = 13;

const HELLO: u8 = 1;
const STATUS: u8 = 2;
const INTEREST: u8 = 3;
const INTEREST_COMPLETE: u8 = 4;
const CONFIRM: u8 = 5;
const MESSAGE: u8 = 6;
const CALL: u8 = 7;
const CALL_REPLY: u8 = 8;
const HEARTBEAT: u8 = 9;
const GRANT_QUERY: u8 = 10;

/// The first frame in each direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hello {
    /// Random ID of the sender's process.
    pub(super) incarnation: u64,
    pub(super) name: String,
}

/// The state of a broker that the other brokers report to their clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) address: Option<String>,
    pub(super) is_draining: bool,
}

/// Any frame but a message.
pub(super) enum Control<'a> {
    Hello(Hello),
    Status(Status),
    Interest(Interest<'a>),
    /// The sender has sent all the interest that it had when the link opened.
    InterestComplete,
    /// The sender has applied this many interest frames since the link opened.
    Confirm(u64),
    Call(&'a [u8]),
    /// The reply to the oldest call that has none yet.
    CallReply(&'a [u8]),
    Heartbeat,
    /// A call whose reply is the byte 1 if the token may publish to this reply subject, and otherwise 0.
    GrantQuery {
        token: &'a str,
        subject: &'a [u8],
    },
}

/// A decoded frame.
pub(super) enum Frame<'a> {
    /// `groups` names the queue groups for which the sender has chosen the receiving broker.
    Message {
        message: Message<'a>,
        groups: &'a str,
    },
    Control(Control<'a>),
    /// A frame of a later release.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a frame has {0} bytes, but must have 1 to {MAX_FRAME_BYTES}")]
    Length(usize),
    #[error("cannot decode a frame of kind {0}")]
    Body(u8),
}

impl Control<'_> {
    /// Appends the frame to `out`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => encode_postcard(HELLO, hello, out),
            Self::Status(status) => encode_postcard(STATUS, status, out),
            Self::Interest(Interest { pattern, group, members, owner }) => {
                encode_postcard(INTEREST, &(pattern, group, members, owner), out);
            }
            Self::InterestComplete => encode_bytes(INTEREST_COMPLETE, &[], out),
            Self::Confirm(count) => encode_postcard(CONFIRM, count, out),
            Self::Call(request) => encode_bytes(CALL, request, out),
            Self::CallReply(reply) => encode_bytes(CALL_REPLY, reply, out),
            Self::GrantQuery { token, subject } => {
                encode_postcard(GRANT_QUERY, &(token, subject), out)
            }
            Self::Heartbeat => encode_bytes(HEARTBEAT, &[], out),
        }
    }
}

fn prefix(length: usize) -> [u8; PREFIX_BYTES] {
    u32::try_from(length).expect("a frame is far smaller than 4 GiB").to_le_bytes()
}

fn encode_bytes(kind: u8, body: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&prefix(1 + body.len()));
    out.push(kind);
    out.extend_from_slice(body);
}

fn encode_postcard(kind: u8, body: &impl Serialize, out: &mut Vec<u8>) {
    let start = out.len();
    encode_bytes(kind, &[], out);
    *out = postcard::to_extend(body, std::mem::take(out)).expect("a Vec accepts every write");
    let length = out.len() - start - PREFIX_BYTES;
    out[start..start + PREFIX_BYTES].copy_from_slice(&prefix(length));
}

/// Appends a message to `out`. Returns `None` and appends nothing if it is too large for a frame.
pub(super) fn encode_message(
    message: &Message<'_>,
    groups: &[&str],
    out: &mut Vec<u8>,
) -> Option<()> {
    let Message { subject, reply, headers, payload } = *message;
    let groups_bytes: usize = groups.iter().map(|group| group.len() + 1).sum();
    let text_bytes = subject.len() + reply.len() + groups_bytes;
    let length = MESSAGE_HEAD_BYTES + text_bytes + headers.len() + payload.len();
    if length > MAX_FRAME_BYTES {
        return None;
    }
    let mut head = [0; PREFIX_BYTES + MESSAGE_HEAD_BYTES];
    head[..4].copy_from_slice(&prefix(length));
    head[4] = MESSAGE;
    head[5..7].copy_from_slice(&u16::try_from(subject.len()).ok()?.to_le_bytes());
    head[7..9].copy_from_slice(&u16::try_from(reply.len()).ok()?.to_le_bytes());
    head[9..13].copy_from_slice(&prefix(groups_bytes));
    head[13..].copy_from_slice(&prefix(headers.len()));
    out.reserve(PREFIX_BYTES + length);
    out.extend_from_slice(&head);
    out.extend_from_slice(subject);
    out.extend_from_slice(reply);
    for group in groups {
        out.extend_from_slice(group.as_bytes());
        out.push(b' ');
    }
    out.extend_from_slice(headers);
    out.extend_from_slice(payload);
    Some(())
}

/// Returns the size of the frame that follows this prefix.
pub(super) fn length(prefix: [u8; PREFIX_BYTES]) -> Result<usize, FrameError> {
    match u32::from_le_bytes(prefix) as usize {
        length @ 1..=MAX_FRAME_BYTES => Ok(length),
        length => Err(FrameError::Length(length)),
    }
}

/// Decodes the first frame of `input` and advances past it. Returns `None` if it is incomplete.
pub(super) fn decode_next<'a>(input: &mut &'a [u8]) -> Result<Option<Frame<'a>>, FrameError> {
    let Some((prefix, rest)) = input.split_first_chunk() else { return Ok(None) };
    let Some((frame, rest)) = rest.split_at_checked(length(*prefix)?) else { return Ok(None) };
    *input = rest;
    decode(frame).map(Some)
}

/// Decodes a frame without its prefix.
pub(super) fn decode(frame: &[u8]) -> Result<Frame<'_>, FrameError> {
    let (&kind, body) = frame.split_first().ok_or(FrameError::Length(0))?;
    let control = match kind {
        MESSAGE => return decode_message(body).ok_or(FrameError::Body(kind)),
        HELLO => postcard::from_bytes(body).map(Control::Hello),
        STATUS => postcard::from_bytes(body).map(Control::Status),
        INTEREST => postcard::from_bytes(body).map(|(pattern, group, members, owner)| {
            Control::Interest(Interest { pattern, group, members, owner })
        }),
        INTEREST_COMPLETE => Ok(Control::InterestComplete),
        CONFIRM => postcard::from_bytes(body).map(Control::Confirm),
        CALL => Ok(Control::Call(body)),
        CALL_REPLY => Ok(Control::CallReply(body)),
        GRANT_QUERY => postcard::from_bytes(body)
            .map(|(token, subject)| Control::GrantQuery { token, subject }),
        HEARTBEAT => Ok(Control::Heartbeat),
        _ => return Ok(Frame::Unknown),
    };
    control.map(Frame::Control).map_err(|_| FrameError::Body(kind))
}

fn decode_message(body: &[u8]) -> Option<Frame<'_>> {
    let (subject_bytes, body) = body.split_first_chunk()?;
    let (reply_bytes, body) = body.split_first_chunk()?;
    let (groups_bytes, body) = body.split_first_chunk()?;
    let (headers_bytes, body) = body.split_first_chunk()?;
    let subject_bytes = usize::from(u16::from_le_bytes(*subject_bytes));
    let reply_bytes = usize::from(u16::from_le_bytes(*reply_bytes));
    let groups_bytes = u32::from_le_bytes(*groups_bytes) as usize;
    let headers_bytes = u32::from_le_bytes(*headers_bytes) as usize;

    let text_bytes = groups_bytes.checked_add(subject_bytes + reply_bytes)?;
    let (text, body) = body.split_at_checked(text_bytes)?;
    let (subject, text) = str::from_utf8(text).ok()?.split_at_checked(subject_bytes)?;
    let (reply, groups) = text.split_at_checked(reply_bytes)?;
    let (headers, payload) = body.split_at_checked(headers_bytes)?;
    let message =
        Message { subject: subject.as_bytes(), reply: reply.as_bytes(), headers, payload };
    (!subject.is_empty()).then_some(Frame::Message { message, groups })
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const REQUEST: Message<'static> =
        Message { subject: b"a.b", reply: b"r", headers: b"H", payload: b"hi" };

    /// Brokers of different releases exchange these bytes, so they must never change.
    const STREAM: &[u8] = b"\x04\0\0\0\x01\x07\x01b\
        \x06\0\0\0\x02\x01\x02h:\x01\
        \x0a\0\0\0\x03\x03a.*\x01\x01g\x02\x09\
        \x01\0\0\0\x04\
        \x03\0\0\0\x05\xac\x02\
        \x02\0\0\0\x07q\
        \x02\0\0\0\x08r\
        \x01\0\0\0\x09\
        \x18\0\0\0\x06\x03\0\x01\0\x04\0\0\0\x01\0\0\0a.brg h Hhi";

    /// Decodes the complete frames of `input`, and encodes them again.
    fn reencode(mut input: &[u8]) -> Result<Vec<u8>, FrameError> {
        let mut out = Vec::new();
        while let Some(frame) = decode_next(&mut input)? {
            match frame {
                Frame::Message { message, groups } => {
                    let groups: Vec<&str> = groups.split_terminator(' ').collect();
                    encode_message(&message, &groups, &mut out).unwrap();
                }
                Frame::Control(control) => control.encode(&mut out),
                Frame::Unknown => (),
            }
        }
        Ok(out)
    }

    #[test]
    fn every_kind_has_stable_encoding() {
        let mut out = Vec::new();
        for control in [
            Control::Hello(Hello { incarnation: 7, name: "b".to_owned() }),
            Control::Status(Status { address: Some("h:".to_owned()), is_draining: true }),
            Control::Interest(Interest { pattern: "a.*", group: Some("g"), members: 2, owner: 9 }),
            Control::InterestComplete,
            Control::Confirm(300),
            Control::Call(b"q"),
            Control::CallReply(b"r"),
            Control::Heartbeat,
        ] {
            control.encode(&mut out);
        }
        encode_message(&REQUEST, &["g", "h"], &mut out).unwrap();
        assert_eq!(out, STREAM);
        assert_eq!(reencode(STREAM).unwrap(), STREAM);
    }

    #[test]
    fn truncated_stream_yields_its_complete_frames() {
        for end in 0..STREAM.len() {
            let complete = reencode(&STREAM[..end]).unwrap();
            assert!(STREAM[..end].starts_with(&complete));
        }
    }

    #[test]
    fn unknown_kinds_and_trailing_fields_are_skipped() {
        let input = b"\x03\0\0\0\xf0xy\x04\0\0\0\x05\x01xy";
        assert_eq!(reencode(input).unwrap(), b"\x02\0\0\0\x05\x01");
    }

    #[test]
    fn malformed_frames_are_rejected() {
        for (input, error) in [
            (&b"\0\0\0\0"[..], FrameError::Length(0)),
            (b"\x01\0\0\x01", FrameError::Length(MAX_FRAME_BYTES + 1)),
            (b"\x01\0\0\0\x03", FrameError::Body(INTEREST)),
            (b"\x02\0\0\0\x06\x01", FrameError::Body(MESSAGE)),
            // An empty subject, a subject that is not UTF-8, and headers beyond the frame.
            (b"\x0e\0\0\0\x06\0\0\0\0\0\0\0\0\0\0\0\0a", FrameError::Body(MESSAGE)),
            (b"\x0e\0\0\0\x06\x01\0\0\0\0\0\0\0\0\0\0\0\xff", FrameError::Body(MESSAGE)),
            (b"\x0e\0\0\0\x06\x01\0\0\0\0\0\0\0\x01\0\0\0a", FrameError::Body(MESSAGE)),
        ] {
            assert_eq!(reencode(input), Err(error), "{input:?}");
        }
    }

    #[test]
    fn mutated_stream_is_rejected_or_round_trips() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut input = STREAM.to_vec();
            for _ in 0..random.random_range(1..4) {
                input[random.random_range(0..STREAM.len())] = random.random();
            }
            if let Ok(once) = reencode(&input) {
                assert_eq!(reencode(&once).unwrap(), once);
            }
        }
    }

    #[test]
    fn oversized_message_appends_nothing() {
        let large = vec![b'x'; MAX_FRAME_BYTES];
        let mut out = Vec::new();
        for message in [
            Message { payload: &large, ..REQUEST },
            Message { subject: &large[..1 << 16], ..REQUEST },
        ] {
            assert_eq!(encode_message(&message, &[], &mut out), None);
        }
        assert!(out.is_empty());
    }
}

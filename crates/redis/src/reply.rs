//! Replies, and their encoding in both versions of the protocol.

use std::borrow::Cow;

use bytes::{Buf as _, Bytes, BytesMut};

use crate::error::{Error, Result};
use crate::number::score_text;
use crate::request::{LINE_END, parse_header};
use crate::{ITEM_BYTES, MAX_REPLY_BYTES};

/// Maximum nesting of the arrays that [`Reply::decode`] accepts.
const MAX_DECODED_DEPTH: usize = 8;

/// The version of the protocol, which `HELLO` selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// A reply. RESP2 encodes the types that it lacks as arrays and bulk strings.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    Status(Cow<'static, str>),
    Error(Error),
    Integer(i64),
    Bulk(Bytes),
    /// A verbatim string.
    Text(String),
    Double(f64),
    Null,
    NullArray,
    Array(Vec<Self>),
    Set(Vec<Self>),
    Push(Vec<Self>),
    /// Names and values in turn.
    Map(Vec<Self>),
    /// Members and scores in turn. RESP3 nests each pair in an array.
    Pairs(Vec<Self>),
    /// Names and values in turn. RESP3 has a map, and RESP2 nests each pair in an array.
    NestedMap(Vec<Self>),
    /// Several replies to one command.
    Several(Vec<Self>),
    Boolean(bool),
    /// The digits of an integer of any size, without line breaks.
    BigNumber(String),
    /// A verbatim string in any format, such as `txt` or `mkd`.
    Verbatim {
        format: [u8; 3],
        content: Bytes,
    },
}

impl Reply {
    pub(crate) const OK: Self = Self::Status(Cow::Borrowed("OK"));

    pub(crate) fn text(text: impl ToString) -> Self {
        Self::Bulk(text.to_string().into())
    }

    pub(crate) fn bulks(items: impl IntoIterator<Item = Bytes>) -> Vec<Self> {
        items.into_iter().map(Self::Bulk).collect()
    }

    pub(crate) fn map<'a>(fields: impl IntoIterator<Item = (&'a str, Self)>) -> Self {
        Self::Map(fields.into_iter().flat_map(|(name, value)| [Self::text(name), value]).collect())
    }

    /// Returns an upper bound of its size in memory and when encoded.
    pub(crate) fn bytes(&self) -> usize {
        let content_bytes = match self {
            Self::Bulk(bytes) | Self::Verbatim { content: bytes, .. } => bytes.len(),
            Self::Text(text) | Self::BigNumber(text) => text.len(),
            Self::Status(text) => text.len(),
            Self::Error(error) => error.message().len(),
            _ => self.items().unwrap_or_default().iter().map(Self::bytes).sum(),
        };
        ITEM_BYTES + content_bytes
    }

    /// Returns the elements of an aggregate, as RESP2 has them.
    #[must_use]
    pub fn items(&self) -> Option<&[Self]> {
        match self {
            Self::Array(items)
            | Self::Set(items)
            | Self::Push(items)
            | Self::Map(items)
            | Self::Pairs(items)
            | Self::NestedMap(items)
            | Self::Several(items) => Some(items),
            _ => None,
        }
    }

    /// Appends the encoded reply to `out`. An array of bulk strings is also a request.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Status(text) => write_line(b'+', text, out),
            Self::Error(error) => write_line(b'-', error.message(), out),
            Self::Integer(number) => write_number(b':', *number, out),
            Self::Boolean(is_true) if is_resp3 => {
                write_line(b'#', if *is_true { "t" } else { "f" }, out)
            }
            Self::Boolean(is_true) => write_number(b':', u8::from(*is_true), out),
            Self::Verbatim { format, content } if is_resp3 => {
                write_bulk(b'=', &[&format[..], b":", &content[..]].concat(), out);
            }
            Self::Bulk(bytes) | Self::Verbatim { content: bytes, .. } => {
                write_bulk(b'$', bytes, out)
            }
            Self::BigNumber(digits) if is_resp3 => write_line(b'(', digits, out),
            Self::Text(text) if is_resp3 => write_bulk(b'=', format!("txt:{text}").as_bytes(), out),
            Self::Text(text) | Self::BigNumber(text) => write_bulk(b'$', text.as_bytes(), out),
            Self::Double(score) if is_resp3 => write_line(b',', &score_text(*score), out),
            Self::Double(score) => write_bulk(b'$', score_text(*score).as_bytes(), out),
            Self::Null | Self::NullArray if is_resp3 => write_line(b'_', "", out),
            Self::Null => write_number(b'$', -1, out),
            Self::NullArray => write_number(b'*', -1, out),
            Self::Several(replies) => write_all(replies, protocol, out),
            Self::Set(items) if is_resp3 => write_aggregate(b'~', items, protocol, out),
            Self::Push(items) if is_resp3 => write_aggregate(b'>', items, protocol, out),
            Self::Map(items) | Self::NestedMap(items) if is_resp3 => {
                write_number(b'%', items.len() / 2, out);
                write_all(items, protocol, out);
            }
            Self::Pairs(items) if is_resp3 => write_pairs(items, protocol, out),
            Self::NestedMap(items) => write_pairs(items, protocol, out),
            Self::Array(items)
            | Self::Set(items)
            | Self::Push(items)
            | Self::Map(items)
            | Self::Pairs(items) => write_aggregate(b'*', items, protocol, out),
        }
    }

    /// Removes one RESP2 reply from `input`, for a client. Returns `None` until it is complete.
    ///
    /// # Errors
    ///
    /// Fails if the input is not RESP2, or if the reply exceeds 32 MiB.
    pub fn decode(input: &mut BytesMut) -> Result<Option<Self>> {
        let mut rest = &input[..];
        let Some(reply) = decode(&mut rest, 0)? else {
            check_size(input.len())?;
            return Ok(None);
        };
        input.advance(input.len() - rest.len());
        Ok(Some(reply))
    }
}

/// Fails if a reply of this size exceeds the base limit.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > MAX_REPLY_BYTES {
        return Err(Error::too_large("the reply", MAX_REPLY_BYTES));
    }
    Ok(())
}

/// Writes `text` after the `marker` of its type. Line breaks become spaces, because a client would
/// take the rest for another reply.
fn write_line(marker: u8, text: &str, out: &mut Vec<u8>) {
    out.push(marker);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(LINE_END);
}

pub(crate) fn write_number(marker: u8, number: impl itoa::Integer, out: &mut Vec<u8>) {
    out.push(marker);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(LINE_END);
}

pub(crate) fn write_bulk(marker: u8, bytes: &[u8], out: &mut Vec<u8>) {
    write_number(marker, bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(LINE_END);
}

fn write_aggregate(marker: u8, items: &[Reply], protocol: Protocol, out: &mut Vec<u8>) {
    write_number(marker, items.len(), out);
    write_all(items, protocol, out);
}

fn write_pairs(items: &[Reply], protocol: Protocol, out: &mut Vec<u8>) {
    write_number(b'*', items.len() / 2, out);
    for pair in items.chunks(2) {
        write_aggregate(b'*', pair, protocol, out);
    }
}

fn write_all(replies: &[Reply], protocol: Protocol, out: &mut Vec<u8>) {
    for reply in replies {
        reply.encode(protocol, out);
    }
}

/// Reads one reply from `input`. Returns `None` if it is incomplete.
fn decode(input: &mut &[u8], depth: usize) -> Result<Option<Reply>> {
    let Some(&marker) = input.first() else { return Ok(None) };
    if !b"+-:$*".contains(&marker) || depth > MAX_DECODED_DEPTH {
        return Err(Error::generic("the server does not use the Redis protocol"));
    }
    match marker {
        b'+' => return Ok(decode_line(input).map(|text| Reply::Status(text.into()))),
        b'-' => return Ok(decode_line(input).map(|text| Reply::Error(Error::new(text)))),
        _ => (),
    }

    let header = parse_header(input, "reply").map_err(|error| error.reply)?;
    let Some(header) = header else { return Ok(None) };
    input.advance(header.line_len);
    if marker == b':' {
        return Ok(Some(Reply::Integer(header.number)));
    }
    // A negative length is a null.
    let Ok(len) = usize::try_from(header.number) else { return Ok(Some(Reply::Null)) };
    if marker == b'$' {
        let Some(line) = input.split_off(..len.saturating_add(LINE_END.len())) else {
            return Ok(None);
        };
        return Ok(Some(Reply::Bulk(Bytes::copy_from_slice(&line[..len]))));
    }
    let mut items = Vec::new();
    for _ in 0..len {
        let Some(item) = decode(input, depth + 1)? else { return Ok(None) };
        items.push(item);
    }
    Ok(Some(Reply::Array(items)))
}

/// Reads the text of a status or an error, if its line is complete.
fn decode_line(input: &mut &[u8]) -> Option<String> {
    let newline = memchr::memchr(b'\n', input)?;
    let text = String::from_utf8_lossy(input[1..newline].trim_ascii_end()).into_owned();
    input.advance(newline + 1);
    Some(text)
}

impl From<Option<Bytes>> for Reply {
    fn from(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }
}

impl From<usize> for Reply {
    fn from(count: usize) -> Self {
        Self::Integer(count as i64)
    }
}

impl From<bool> for Reply {
    fn from(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }
}

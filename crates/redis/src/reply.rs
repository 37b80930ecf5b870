//! Replies, and their encoding in both versions of the protocol.

use std::borrow::Cow;

use bytes::{Buf as _, Bytes, BytesMut};

use crate::error::{Error, Result};
use crate::number::score_text;
use crate::request::header;
use crate::{ITEM_BYTES, MAX_REPLY_BYTES};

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
    /// Several replies to one command.
    Several(Vec<Self>),
}

impl Reply {
    pub(crate) const OK: Self = Self::Status(Cow::Borrowed("OK"));

    pub(crate) fn text(text: impl ToString) -> Self {
        Self::Bulk(text.to_string().into())
    }

    pub(crate) fn bulks(items: impl IntoIterator<Item = Bytes>) -> Vec<Self> {
        items.into_iter().map(Self::Bulk).collect()
    }

    /// Returns an upper bound of its size in memory and when encoded.
    pub(crate) fn bytes(&self) -> usize {
        ITEM_BYTES
            + match self {
                Self::Bulk(bytes) => bytes.len(),
                Self::Text(text) => text.len(),
                Self::Status(text) => text.len(),
                Self::Error(error) => error.to_string().len(),
                _ => self.items().map_or(0, |items| items.iter().map(Self::bytes).sum()),
            }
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
            | Self::Several(items) => Some(items),
            _ => None,
        }
    }

    /// Appends the encoded reply to `out`. An array of bulk strings is also a request.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let is_resp3 = protocol == Protocol::Resp3;
        let items = self.items().unwrap_or_default();
        match self {
            Self::Status(text) => line(b'+', text, out),
            Self::Error(error) => line(b'-', &error.to_string(), out),
            Self::Integer(number) => numbered(b':', *number, out),
            Self::Bulk(bytes) => bulk(b'$', bytes, out),
            Self::Text(text) if is_resp3 => bulk(b'=', format!("txt:{text}").as_bytes(), out),
            Self::Text(text) => bulk(b'$', text.as_bytes(), out),
            Self::Double(score) if is_resp3 => line(b',', &score_text(*score), out),
            Self::Double(score) => bulk(b'$', score_text(*score).as_bytes(), out),
            Self::Null | Self::NullArray if is_resp3 => line(b'_', "", out),
            Self::Null => numbered(b'$', -1, out),
            Self::NullArray => numbered(b'*', -1, out),
            Self::Several(_) => (),
            Self::Set(_) if is_resp3 => numbered(b'~', items.len(), out),
            Self::Push(_) if is_resp3 => numbered(b'>', items.len(), out),
            Self::Map(_) if is_resp3 => numbered(b'%', items.len() / 2, out),
            Self::Pairs(_) if is_resp3 => {
                numbered(b'*', items.len() / 2, out);
                return items.chunks(2).for_each(|it| Self::Array(it.into()).encode(protocol, out));
            }
            _ => numbered(b'*', items.len(), out),
        }
        items.iter().for_each(|item| item.encode(protocol, out));
    }

    /// Removes one RESP2 reply from `input`, for a client. Returns `None` until it is complete.
    ///
    /// # Errors
    ///
    /// Fails if the input is not RESP2, or if the reply exceeds 32 MiB.
    pub fn decode(input: &mut BytesMut) -> Result<Option<Self>> {
        let mut rest = &input[..];
        let Some(reply) = decode(&mut rest, 0)? else {
            return check_size(input.len()).map(|()| None);
        };
        input.advance(input.len() - rest.len());
        Ok(Some(reply))
    }
}

pub(crate) fn check_size(bytes: usize) -> Result<()> {
    (bytes <= MAX_REPLY_BYTES)
        .then_some(())
        .ok_or_else(|| Error::too_large("the reply", MAX_REPLY_BYTES))
}

fn line(kind: u8, text: &str, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

pub(crate) fn numbered(kind: u8, number: impl itoa::Integer, out: &mut Vec<u8>) {
    line(kind, itoa::Buffer::new().format(number), out);
}

pub(crate) fn bulk(kind: u8, bytes: &[u8], out: &mut Vec<u8>) {
    numbered(kind, bytes.len(), out);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn decode(input: &mut &[u8], depth: usize) -> Result<Option<Reply>> {
    let Some(&kind) = input.first() else { return Ok(None) };
    if !b"+-:$*".contains(&kind) || depth > 8 {
        return Err(Error::generic("the server does not use the Redis protocol"));
    }
    if kind == b'+' || kind == b'-' {
        let Some(end) = memchr::memchr(b'\n', input) else { return Ok(None) };
        let text = String::from_utf8_lossy(input[1..end].trim_ascii_end()).into_owned();
        input.advance(end + 1);
        return Ok(Some(match kind {
            b'+' => Reply::Status(text.into()),
            _ => Reply::Error(Error::new(text)),
        }));
    }
    let Some((number, len)) = header(input, "reply")? else { return Ok(None) };
    input.advance(len);
    Ok(match (kind, usize::try_from(number)) {
        (b':', _) => Some(Reply::Integer(number)),
        (_, Err(_)) => Some(Reply::Null),
        (b'$', Ok(len)) => {
            let bulk = input.split_off(..len.saturating_add(2));
            bulk.map(|it| Reply::Bulk(Bytes::copy_from_slice(&it[..len])))
        }
        (_, Ok(count)) => {
            let items = (0..count).map(|_| decode(input, depth + 1));
            items.collect::<Result<Option<_>>>()?.map(Reply::Array)
        }
    })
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

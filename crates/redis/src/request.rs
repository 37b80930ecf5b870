//! Parses requests: arrays of bulk strings, and the inline commands that people type.

use bytes::{Buf as _, Bytes, BytesMut};

use crate::ITEM_BYTES;
use crate::error::{Error, Result, excerpt};
use crate::number::parse_integer;

const MAX_INLINE_BYTES: usize = 64 << 10;
/// Maximum size of the line that announces an array or a bulk string.
const MAX_HEADER_BYTES: usize = 24;

/// The arguments that have arrived of an incomplete request.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    arguments: Vec<Bytes>,
    missing: usize,
    /// The memory of the latest request.
    pub(crate) bytes: usize,
}

fn invalid(what: impl std::fmt::Display) -> Error {
    Error::generic(format_args!("Protocol error: {what}"))
}

impl Parser {
    pub(crate) const fn is_receiving(&self) -> bool {
        self.missing > 0
    }

    /// Removes the next request from `input`. Returns `None` until it is complete.
    pub(crate) fn next(&mut self, input: &mut BytesMut, max: usize) -> Result<Option<Vec<Bytes>>> {
        let too_large = || invalid(format_args!("the request exceeds {max} bytes"));
        while self.missing == 0 {
            self.bytes = 0;
            if input.first() != Some(&b'*') {
                match inline(input, max.min(MAX_INLINE_BYTES))? {
                    Some(words) if words.is_empty() => continue,
                    Some(words) => {
                        self.bytes = words.iter().map(|it| it.len() + ITEM_BYTES).sum();
                        return Ok(Some(words));
                    }
                    None => return Ok(None),
                }
            }
            let Some((count, len)) = header(input, "multibulk")? else { return Ok(None) };
            input.advance(len);
            self.missing = usize::try_from(count).unwrap_or_default();
            if self.missing > max / ITEM_BYTES {
                return Err(too_large());
            }
            self.arguments.reserve_exact(self.missing.min(16));
        }
        while self.missing > 0 {
            match input.first() {
                None => return Ok(None),
                Some(b'$') => (),
                Some(_) => {
                    return Err(invalid(format_args!(
                        "expected '$', got '{}'",
                        excerpt(&input[..1])
                    )));
                }
            }
            let Some((len, start)) = header(input, "bulk")? else { return Ok(None) };
            let len = usize::try_from(len).map_err(|_| invalid("invalid bulk length"))?;
            if len.saturating_add(self.bytes + ITEM_BYTES) > max {
                return Err(too_large());
            }
            let Some(bulk) = input.get(start..start + len + 2) else { return Ok(None) };
            let bulk = bulk.strip_suffix(b"\r\n").ok_or_else(|| invalid("invalid bulk length"))?;
            // A slice would keep the whole input buffer alive for as long as a value waits.
            self.arguments.push(Bytes::copy_from_slice(bulk));
            input.advance(start + len + 2);
            (self.missing, self.bytes) = (self.missing - 1, self.bytes + len + ITEM_BYTES);
        }
        Ok(Some(std::mem::take(&mut self.arguments)))
    }
}

/// Returns the number after the first byte of a line, and the size of the line.
pub(crate) fn header(input: &[u8], what: &str) -> Result<Option<(i64, usize)>> {
    let number = match input.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\n') {
        None if input.len() < MAX_HEADER_BYTES => return Ok(None),
        None => None,
        Some(end) => {
            let digits = input.get(1..end).and_then(|it| it.strip_suffix(b"\r"));
            digits.and_then(parse_integer).map(|number| (number, end + 1))
        }
    };
    number.map(Some).ok_or_else(|| invalid(format_args!("invalid {what} length")))
}

fn inline(input: &mut BytesMut, max: usize) -> Result<Option<Vec<Bytes>>> {
    let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(max)]) else {
        return if input.len() < max { Ok(None) } else { Err(invalid("too big inline request")) };
    };
    let (mut words, mut rest) = (Vec::new(), input[..end].trim_ascii());
    while !rest.is_empty() {
        let (word, others) = word(rest).ok_or_else(|| invalid("unbalanced quotes in request"))?;
        words.push(word.into());
        rest = others.trim_ascii_start();
    }
    input.advance(end + 1);
    Ok(Some(words))
}

/// Splits off the first word of a line, and resolves its quotes and escapes.
fn word(mut line: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (mut word, mut quote) = (Vec::new(), None);
    let hex = |digit: &u8| char::from(*digit).to_digit(16).map(|it| it as u8);
    loop {
        let (byte, rest) = match (quote, line) {
            (None, [] | [b' ' | b'\t' | b'\r', ..]) => return Some((word, line)),
            (None, [opening @ (b'"' | b'\''), rest @ ..]) => {
                (quote, line) = (Some(*opening), rest);
                continue;
            }
            (Some(_), []) => return None,
            (Some(opening), [closing, rest @ ..]) if opening == *closing => {
                return rest.first().is_none_or(u8::is_ascii_whitespace).then_some((word, rest));
            }
            (Some(b'"'), [b'\\', b'x', high, low, rest @ ..])
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                (hex(high)? << 4 | hex(low)?, rest)
            }
            (Some(b'"'), [b'\\', escaped, rest @ ..]) => {
                let control = b"nrtba".iter().position(|letter| letter == escaped);
                (control.map_or(*escaped, |at| b"\n\r\t\x08\x07"[at]), rest)
            }
            (Some(b'\''), [b'\\', byte @ b'\'', rest @ ..]) | (_, [byte, rest @ ..]) => {
                (*byte, rest)
            }
        };
        word.push(byte);
        line = rest;
    }
}

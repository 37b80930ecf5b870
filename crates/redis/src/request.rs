//! Parses requests: arrays of bulk strings, and the inline commands that people type.

use std::fmt::Display;

use bytes::{Buf as _, Bytes, BytesMut};

use crate::error::{Error, Result, excerpt};
use crate::number::parse_integer;
use crate::{ITEM_BYTES, MAX_REQUEST_BYTES, inline};

pub(crate) const LINE_END: &[u8] = b"\r\n";
const MAX_INLINE_BYTES: usize = 64 << 10;
/// Maximum size of the line that announces an array or a bulk string.
const MAX_HEADER_BYTES: usize = 24;
/// An announced number of arguments reserves memory for at most this many before they arrive.
const MAX_RESERVED_ARGUMENTS: usize = 16;

/// A kind of input after which a connection closes, because the next request cannot be found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Violation {
    /// A request exceeds the size limit.
    TooLarge,
    /// The input is not the Redis protocol.
    Malformed,
}

/// A violation of the protocol, with the reply that reports it.
#[derive(Debug)]
pub(crate) struct ProtocolError {
    pub(crate) violation: Violation,
    pub(crate) reply: Error,
}

impl ProtocolError {
    fn new(violation: Violation, cause: impl Display) -> Self {
        Self { violation, reply: Error::generic(format_args!("Protocol error: {cause}")) }
    }

    fn malformed(cause: impl Display) -> Self {
        Self::new(Violation::Malformed, cause)
    }

    fn too_large(max_bytes: usize) -> Self {
        Self::new(Violation::TooLarge, format_args!("the request exceeds {max_bytes} bytes"))
    }
}

/// An incomplete argument above [`MAX_REQUEST_BYTES`], which may not fit into a connection's input.
#[derive(Debug)]
struct LongArgument {
    received: Vec<u8>,
    /// The announced length, plus that of the line end.
    line_len: usize,
}

/// An incremental parser. It keeps the arguments that have arrived of an incomplete request, so that
/// it reads each byte once.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    arguments: Vec<Bytes>,
    missing_arguments: usize,
    long_argument: Option<Box<LongArgument>>,
    /// The memory of the latest request.
    pub(crate) request_bytes: usize,
}

impl Parser {
    pub(crate) const fn is_receiving(&self) -> bool {
        self.missing_arguments > 0
    }

    /// Removes the next request from `input`. Returns `None` until it is complete. A request has at
    /// least the name of a command, and takes at most `max_bytes` of memory.
    pub(crate) fn next(
        &mut self,
        input: &mut BytesMut,
        max_bytes: usize,
    ) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        // Like Redis, this loop skips empty lines and empty arrays.
        while self.missing_arguments == 0 {
            self.request_bytes = 0;
            if input.first() == Some(&b'*') {
                let Some(count) = take_array_header(input, max_bytes)? else { return Ok(None) };
                self.missing_arguments = count;
                self.arguments.reserve_exact(count.min(MAX_RESERVED_ARGUMENTS));
            } else {
                let Some(words) = take_inline(input, max_bytes)? else { return Ok(None) };
                if !words.is_empty() {
                    self.request_bytes = words.iter().map(|word| word.len() + ITEM_BYTES).sum();
                    return Ok(Some(words));
                }
            }
        }
        while self.missing_arguments > 0 {
            let Some(argument) = self.take_argument(input, max_bytes)? else { return Ok(None) };
            self.request_bytes += argument.len() + ITEM_BYTES;
            self.missing_arguments -= 1;
            self.arguments.push(argument);
        }
        Ok(Some(std::mem::take(&mut self.arguments)))
    }

    /// Removes a bulk string from `input`, if it is complete.
    fn take_argument(
        &mut self,
        input: &mut BytesMut,
        max_bytes: usize,
    ) -> Result<Option<Bytes>, ProtocolError> {
        if let Some(argument) = self.long_argument.take() {
            return self.continue_argument(argument, input);
        }
        let Some(&marker) = input.first() else { return Ok(None) };
        if marker != b'$' {
            let cause = format!("expected '$', got '{}'", excerpt(&[marker]));
            return Err(ProtocolError::malformed(cause));
        }
        let invalid_length = || ProtocolError::malformed("invalid bulk length");
        let Some(header) = parse_header(input, "bulk")? else { return Ok(None) };
        let len = usize::try_from(header.number).map_err(|_| invalid_length())?;
        // The limits apply to the announced length, before the bytes arrive.
        let is_long = len > MAX_REQUEST_BYTES;
        // The name of a command gets none of the memory budget.
        if is_long && self.arguments.is_empty() {
            return Err(ProtocolError::too_large(max_bytes.min(MAX_REQUEST_BYTES)));
        }
        if len.saturating_add(self.request_bytes + ITEM_BYTES) > max_bytes {
            return Err(ProtocolError::too_large(max_bytes));
        }
        if is_long {
            input.advance(header.line_len);
            let argument = LongArgument { received: Vec::new(), line_len: len + LINE_END.len() };
            return self.continue_argument(Box::new(argument), input);
        }
        let end = header.line_len + len + LINE_END.len();
        let Some(line) = input.get(header.line_len..end) else { return Ok(None) };
        let content = line.strip_suffix(LINE_END).ok_or_else(invalid_length)?;
        // A slice would keep the whole input buffer alive for as long as a value waits.
        let argument = Bytes::copy_from_slice(content);
        input.advance(end);
        Ok(Some(argument))
    }

    /// Moves the next bytes of `argument` out of `input`. Returns its content once it is complete.
    fn continue_argument(
        &mut self,
        mut argument: Box<LongArgument>,
        input: &mut BytesMut,
    ) -> Result<Option<Bytes>, ProtocolError> {
        let count = input.len().min(argument.line_len - argument.received.len());
        argument.received.extend_from_slice(&input[..count]);
        input.advance(count);
        self.request_bytes += count;
        if argument.received.len() < argument.line_len {
            self.long_argument = Some(argument);
            return Ok(None);
        }
        let LongArgument { mut received, line_len } = *argument;
        // The caller counts the complete argument.
        self.request_bytes -= line_len;
        if !received.ends_with(LINE_END) {
            return Err(ProtocolError::malformed("invalid bulk length"));
        }
        received.truncate(line_len - LINE_END.len());
        Ok(Some(Bytes::from(received.into_boxed_slice())))
    }
}

/// Removes the header of an array from `input`, if it is complete. Returns the number of elements.
fn take_array_header(
    input: &mut BytesMut,
    max_bytes: usize,
) -> Result<Option<usize>, ProtocolError> {
    let Some(header) = parse_header(input, "multibulk")? else { return Ok(None) };
    input.advance(header.line_len);
    // A negative count is a null array, which counts as empty.
    let count = usize::try_from(header.number).unwrap_or(0);
    if count > max_bytes / ITEM_BYTES {
        return Err(ProtocolError::too_large(max_bytes));
    }
    Ok(Some(count))
}

/// Removes a line from `input`, if it is complete. Returns its words.
fn take_inline(
    input: &mut BytesMut,
    max_bytes: usize,
) -> Result<Option<Vec<Bytes>>, ProtocolError> {
    let max_line_bytes = max_bytes.min(MAX_INLINE_BYTES);
    let searched = &input[..input.len().min(max_line_bytes)];
    let Some(newline) = memchr::memchr(b'\n', searched) else {
        if input.len() >= max_line_bytes {
            return Err(ProtocolError::new(Violation::TooLarge, "too big inline request"));
        }
        return Ok(None);
    };
    let words = inline::split_words(&input[..newline])
        .ok_or_else(|| ProtocolError::malformed("unbalanced quotes in request"))?;
    input.advance(newline + 1);
    Ok(Some(words))
}

/// A line with a type marker and a number, such as `$5\r\n`.
pub(crate) struct Header {
    pub(crate) number: i64,
    /// The size of the line, including its end.
    pub(crate) line_len: usize,
}

/// Parses the header at the start of `input`, if it is complete. `kind` names it in an error.
pub(crate) fn parse_header(input: &[u8], kind: &str) -> Result<Option<Header>, ProtocolError> {
    let invalid = || ProtocolError::malformed(format_args!("invalid {kind} length"));
    let Some(newline) = input.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\n') else {
        return if input.len() < MAX_HEADER_BYTES { Ok(None) } else { Err(invalid()) };
    };
    let [_marker, digits @ .., b'\r'] = &input[..newline] else { return Err(invalid()) };
    let number = parse_integer(digits).ok_or_else(invalid)?;
    Ok(Some(Header { number, line_len: newline + 1 }))
}

//! An incremental decoder of one RESP2 reply.
//!
//! [`Reply::decode`] has a fixed size limit, and starts again whenever more input has arrived. This
//! decoder reads each byte once, holds a value in memory once, and skips a reply above the caller's limit.

use anyhow::{Context as _, bail, ensure};
use bytes::{Buf as _, BytesMut};
use redis::Reply;

const LINE_END: &[u8] = b"\r\n";
/// Maximum size of a status, an error or a header.
const MAX_LINE_BYTES: usize = 64 << 10;
/// Maximum nesting of arrays.
const MAX_DEPTH: usize = 8;
const NOT_REDIS: &str = "the server does not use the Redis protocol";
/// The error that stands for a skipped reply.
pub(super) const TOO_LARGE: &str = "ERR the value or one of its elements is too large";

#[derive(Default)]
pub(super) struct Decoder {
    max_bytes: usize,
    /// The encoded size of the reply so far, including all of an incomplete bulk string.
    encoded_bytes: usize,
    /// The incomplete arrays, from the outermost to the innermost.
    arrays: Vec<PartialArray>,
    bulk: Option<PartialBulk>,
}

struct PartialArray {
    items: Vec<Reply>,
    missing_items: usize,
}

/// An incomplete bulk string. Both fields include its line end.
struct PartialBulk {
    received: Vec<u8>,
    missing_bytes: usize,
}

impl Decoder {
    /// The decoder returns the error reply [`TOO_LARGE`] for a reply of more than `max_bytes`.
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, ..Self::default() }
    }

    /// Removes the next bytes of the reply from `input`. Returns `None` until the reply is complete.
    pub(super) fn decode(&mut self, input: &mut BytesMut) -> anyhow::Result<Option<Reply>> {
        while !input.is_empty() {
            let item = if let Some(bulk) = self.bulk.take() {
                self.continue_bulk(bulk, input)
            } else {
                let Some(line) = take_line(input)? else { return Ok(None) };
                self.start_item(&line)?
            };
            if let Some(item) = item
                && let Some(reply) = self.add_item(item)
            {
                return Ok(Some(reply));
            }
        }
        Ok(None)
    }

    const fn is_skipping(&self) -> bool {
        self.encoded_bytes > self.max_bytes
    }

    /// Returns the item that starts with `line`, if it has no further lines.
    fn start_item(&mut self, line: &[u8]) -> anyhow::Result<Option<Reply>> {
        self.encoded_bytes = self.encoded_bytes.saturating_add(line.len());
        let marker = line[0];
        let text = String::from_utf8_lossy(line[1..].trim_ascii_end());
        let number: i64 = match marker {
            b'+' => return Ok(Some(Reply::Status(text.into_owned().into()))),
            b'-' => return Ok(Some(Reply::Error(redis::Error::new(text)))),
            _ => text.parse().context(NOT_REDIS)?,
        };
        if marker == b':' {
            return Ok(Some(Reply::Integer(number)));
        }
        // A negative length is a null.
        let Ok(len) = usize::try_from(number) else { return Ok(Some(Reply::Null)) };
        if marker == b'$' {
            let missing_bytes = len.saturating_add(LINE_END.len());
            self.encoded_bytes = self.encoded_bytes.saturating_add(missing_bytes);
            let capacity = if self.is_skipping() { 0 } else { missing_bytes };
            self.bulk = Some(PartialBulk { received: Vec::with_capacity(capacity), missing_bytes });
            return Ok(None);
        }
        if len == 0 {
            return Ok(Some(Reply::Array(Vec::new())));
        }
        ensure!(self.arrays.len() < MAX_DEPTH, NOT_REDIS);
        self.arrays.push(PartialArray { items: Vec::new(), missing_items: len });
        Ok(None)
    }

    /// Moves the next bytes of `bulk` out of `input`. Returns the string once it is complete.
    fn continue_bulk(&mut self, mut bulk: PartialBulk, input: &mut BytesMut) -> Option<Reply> {
        let count = bulk.missing_bytes.min(input.len());
        if !self.is_skipping() {
            bulk.received.extend_from_slice(&input[..count]);
        }
        input.advance(count);
        bulk.missing_bytes -= count;
        if bulk.missing_bytes > 0 {
            self.bulk = Some(bulk);
            return None;
        }
        let mut content = bulk.received;
        content.truncate(content.len().saturating_sub(LINE_END.len()));
        Some(Reply::Bulk(content.into()))
    }

    /// Adds a complete item to its array. Returns the reply if the item was its last one.
    fn add_item(&mut self, mut item: Reply) -> Option<Reply> {
        while let Some(mut array) = self.arrays.pop() {
            if !self.is_skipping() {
                array.items.push(item);
            }
            array.missing_items -= 1;
            if array.missing_items > 0 {
                self.arrays.push(array);
                return None;
            }
            item = Reply::Array(array.items);
        }
        if self.is_skipping() {
            return Some(Reply::Error(redis::Error::new(TOO_LARGE)));
        }
        Some(item)
    }
}

/// Removes a line with its type marker and its end from `input`, if it is complete.
fn take_line(input: &mut BytesMut) -> anyhow::Result<Option<BytesMut>> {
    ensure!(input.first().is_none_or(|marker| b"+-:$*".contains(marker)), NOT_REDIS);
    match input.iter().position(|byte| *byte == b'\n') {
        Some(newline) => Ok(Some(input.split_to(newline + 1))),
        None if input.len() > MAX_LINE_BYTES => bail!(NOT_REDIS),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NESTED: &[u8] =
        b"*6\r\n+OK\r\n-ERR no\r\n:-7\r\n$-1\r\n*0\r\n*2\r\n$0\r\n\r\n$4\r\na\r\nb\r\n";

    /// Decodes all replies in `encoded`, which arrives in chunks of `chunk_bytes`.
    fn decode_all(encoded: &[u8], chunk_bytes: usize, max_bytes: usize) -> Vec<Reply> {
        let mut decoder = Decoder::new(max_bytes);
        let mut input = BytesMut::new();
        let mut replies = Vec::new();
        for chunk in encoded.chunks(chunk_bytes) {
            input.extend_from_slice(chunk);
            while let Some(reply) = decoder.decode(&mut input).unwrap() {
                replies.push(reply);
                decoder = Decoder::new(max_bytes);
            }
        }
        assert!(input.is_empty());
        replies
    }

    #[test]
    fn reply_in_chunks_of_any_size_equals_whole_reply() {
        let expected = Reply::decode(&mut BytesMut::from(NESTED)).unwrap().unwrap();
        for chunk_bytes in 1..=NESTED.len() {
            let replies = decode_all(NESTED, chunk_bytes, NESTED.len());
            assert_eq!(replies, std::slice::from_ref(&expected), "{chunk_bytes}");
        }
    }

    #[test]
    fn reply_above_limit_is_skipped_and_next_reply_is_intact() {
        let encoded = [NESTED, b":1\r\n"].concat();
        let expected = [Reply::Error(redis::Error::new(TOO_LARGE)), Reply::Integer(1)];
        for max_bytes in 4..NESTED.len() {
            assert_eq!(decode_all(&encoded, 3, max_bytes), expected, "{max_bytes}");
        }
    }

    #[test]
    fn other_protocol_is_rejected() {
        let too_deep = "*1\r\n".repeat(MAX_DEPTH + 1);
        let too_long = "+".repeat(MAX_LINE_BYTES + 1);
        for encoded in ["HTTP/1.1 400", "$x\r\n", too_deep.as_str(), too_long.as_str()] {
            let error = Decoder::new(100).decode(&mut BytesMut::from(encoded)).unwrap_err();
            assert_eq!(error.to_string(), NOT_REDIS);
        }
    }
}

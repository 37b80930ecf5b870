//! Streaming NDJSON reader: one JSON value per line.

use std::marker::PhantomData;

use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;

use super::Streaming;
use crate::Error;

const LINE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The replica's largest value has 512 MiB, and its streams carry it in Base64.
const VALUE_LINE_BYTES_MAX: usize = 768 * 1024 * 1024;

/// A response stream with one `T` per line.
#[derive(Debug)]
pub struct Lines<T> {
    body: Option<Streaming>,
    buffer: LineBuffer,
    kind: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Lines<T> {
    pub(super) fn new(body: Streaming) -> Self {
        Self { body: Some(body), buffer: LineBuffer::for_values(), kind: PhantomData }
    }

    /// Returns the next value, or `None` at the end of the body. An error closes the connection.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks or a line is not a valid `T`.
    pub async fn next(&mut self) -> Result<Option<T>, Error> {
        self.next_line().await.inspect_err(|_| self.body = None)
    }

    async fn next_line(&mut self) -> Result<Option<T>, Error> {
        loop {
            if let Some(line) = self.buffer.take_line()? {
                return decode(&line).map(Some);
            }
            let Some(body) = &mut self.body else { return Ok(None) };
            match body.chunk().await? {
                Some(chunk) => self.buffer.push(&chunk),
                None => {
                    self.body = None;
                    // The last line may have no line terminator.
                    return self.buffer.take_rest().map(|rest| decode(&rest)).transpose();
                }
            }
        }
    }
}

fn decode<T: DeserializeOwned>(line: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(line).map_err(|error| {
        Error::invalid_response("cannot parse a line of the NDJSON response").because(error)
    })
}

/// Splits chunks into lines. A chunk may end anywhere, even inside a CRLF.
#[derive(Debug)]
pub(super) struct LineBuffer {
    buffer: BytesMut,
    /// Length of the buffer prefix that is known to contain no line feed.
    searched: usize,
    pub(super) max_bytes: usize,
}

impl Default for LineBuffer {
    fn default() -> Self {
        Self { buffer: BytesMut::new(), searched: 0, max_bytes: LINE_BYTES_MAX }
    }
}

impl LineBuffer {
    /// Returns a buffer whose lines can hold any stored value.
    pub(super) fn for_values() -> Self {
        Self { max_bytes: VALUE_LINE_BYTES_MAX, ..Self::default() }
    }

    pub(super) fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the next non-empty line, without its terminator.
    pub(super) fn take_line(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(line) = self.take_any()? {
            if !line.is_empty() {
                return Ok(Some(line));
            }
        }
        Ok(None)
    }

    /// Returns the next line, which may be empty, without its terminator.
    pub(super) fn take_any(&mut self) -> Result<Option<Bytes>, Error> {
        let line_feed = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n');
        let Some(line_feed) = line_feed else {
            self.searched = self.buffer.len();
            if self.searched > self.max_bytes {
                let detail = format!("a line of the response exceeds {} bytes", self.max_bytes);
                return Err(Error::invalid_response(detail));
            }
            return Ok(None);
        };
        let mut line = self.buffer.split_to(self.searched + line_feed + 1);
        self.searched = 0;
        line.truncate(line.len() - 1);
        if line.last() == Some(&b'\r') {
            line.truncate(line.len() - 1);
        }
        Ok(Some(line.freeze()))
    }

    /// Returns the unterminated last line, unless it is blank.
    pub(super) fn take_rest(&mut self) -> Option<Bytes> {
        let rest = std::mem::take(&mut self.buffer).freeze();
        self.searched = 0;
        (!rest.trim_ascii().is_empty()).then_some(rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_at_any_chunk_boundary() {
        let text = b"one\r\n\ntwo\nlast";
        for split in 0..text.len() {
            let mut buffer = LineBuffer::default();
            let mut lines = Vec::new();
            for chunk in [&text[..split], &text[split..]] {
                buffer.push(chunk);
                while let Some(line) = buffer.take_line().unwrap() {
                    lines.push(line);
                }
            }
            assert_eq!(lines, [&b"one"[..], b"two"], "cut at {split}");
            assert_eq!(buffer.take_rest().unwrap(), &b"last"[..]);
        }
    }

    #[test]
    fn oversized_line_is_rejected() {
        let mut buffer = LineBuffer::default();
        buffer.push(&vec![b'x'; LINE_BYTES_MAX + 1]);
        assert!(buffer.take_line().is_err());
    }
}

//! Incremental splitter for a stream of concatenated JSON values.
//!
//! The streaming calls send one JSON value per message, in both directions. A proxy may split or
//! merge chunks, so only the JSON syntax shows where a message ends.

use bytes::{Buf as _, Bytes, BytesMut};
use serde::de::DeserializeOwned;

const BOM: &[u8] = "\u{feff}".as_bytes();
/// After parsing a value larger than this, the splitter releases the memory that held it.
const LARGE_VALUE_BYTES: usize = 16 * 1024;

/// Buffers the chunks of a stream and returns its JSON values. Whitespace and byte order marks
/// between values are dropped.
///
/// The buffer has no size limit of its own: the caller must check [`JsonSplitter::pending`].
#[derive(Debug, Default)]
pub struct JsonSplitter {
    buffer: BytesMut,
    scanner: Scanner,
}

impl JsonSplitter {
    /// Appends a chunk of the stream.
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the bytes that have not been consumed yet.
    #[must_use]
    pub fn pending(&self) -> &[u8] {
        &self.buffer
    }

    /// Parses the next value. Returns `None` if it is incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the next value is not a `T`, possibly before all of it has arrived. The value then
    /// remains in [`JsonSplitter::pending`].
    pub fn take<T: DeserializeOwned>(&mut self) -> Result<Option<T>, serde_json::Error> {
        while self.skip_separators() && self.scanner.should_parse(&self.buffer) {
            let mut values = serde_json::Deserializer::from_slice(&self.buffer).into_iter();
            match values.next() {
                Some(Ok(value)) => {
                    let len = values.byte_offset();
                    self.buffer.advance(len);
                    if len > LARGE_VALUE_BYTES {
                        self.buffer = BytesMut::from(&self.buffer[..]);
                    }
                    self.scanner = Scanner::default();
                    return Ok(Some(value));
                }
                Some(Err(error)) if !error.is_eof() => return Err(error),
                _ => (),
            }
        }
        Ok(None)
    }

    /// Returns the bytes of the next object or array without validating them, or `None` if it is
    /// incomplete.
    pub fn take_raw(&mut self) -> Option<Bytes> {
        if !self.skip_separators() || !self.scanner.find_end(&self.buffer) {
            return None;
        }
        let len = std::mem::take(&mut self.scanner).offset;
        Some(self.buffer.split_to(len).freeze())
    }

    /// Drops the whitespace and byte order mark before a value. Returns false if the value has not
    /// started yet: the buffer is empty, or holds the start of a byte order mark.
    fn skip_separators(&mut self) -> bool {
        if self.scanner.offset == 0 {
            let rest = self.buffer.trim_ascii_start();
            let rest = rest.strip_prefix(BOM).unwrap_or(rest).trim_ascii_start();
            self.buffer.advance(self.buffer.len() - rest.len());
        }
        !BOM.starts_with(&self.buffer)
    }
}

/// Lexer state for the value at the start of the buffer. It avoids parsing a large value again for
/// each of its chunks, which would take quadratic time.
#[derive(Debug, Default)]
struct Scanner {
    offset: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// Length of the buffer at the last attempt to parse an incomplete value.
    parsed_len: usize,
}

impl Scanner {
    /// Returns true where the value may end, and whenever the buffer has doubled, so that invalid
    /// input is rejected early.
    fn should_parse(&mut self, buffer: &[u8]) -> bool {
        if self.find_end(buffer) {
            return true;
        }
        let has_doubled = buffer.len() > self.parsed_len * 2;
        if has_doubled {
            self.parsed_len = buffer.len();
        }
        has_doubled
    }

    /// Advances past the next byte with which the value may end. Returns false if there is none.
    fn find_end(&mut self, buffer: &[u8]) -> bool {
        while let Some(byte) = buffer.get(self.offset) {
            self.offset += 1;
            if self.may_end_with(*byte) {
                return true;
            }
        }
        false
    }

    fn may_end_with(&mut self, byte: u8) -> bool {
        if std::mem::take(&mut self.escaped) {
            return false;
        }
        match byte {
            b'\\' if self.in_string => self.escaped = true,
            b'"' => {
                self.in_string = !self.in_string;
                return !self.in_string && self.depth == 0;
            }
            _ if self.in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            _ => return self.depth == 0 && !byte.is_ascii_whitespace(),
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn take_finds_values_in_single_byte_chunks_with_brackets_in_strings() {
        let text = "\u{feff} {\"a\":\"}\\\"{\",\"b\":[{},[]]}[1] \"x\\\\\" {}";
        let mut splitter = JsonSplitter::default();
        let mut found = Vec::new();
        for byte in text.bytes() {
            splitter.push(&[byte]);
            if let Some(value) = splitter.take::<Value>().unwrap() {
                found.push(value.to_string());
            }
        }
        assert_eq!(found, ["{\"a\":\"}\\\"{\",\"b\":[{},[]]}", "[1]", "\"x\\\\\"", "{}"]);
        assert_eq!(splitter.pending(), b"");
    }

    #[test]
    fn take_rejects_invalid_json_before_its_end() {
        let mut splitter = JsonSplitter::default();
        splitter.push(b" {bad");
        assert!(splitter.take::<Value>().is_err());
        assert_eq!(splitter.pending(), b"{bad");
    }

    #[test]
    fn value_in_many_chunks_is_parsed_few_times() {
        let text = format!("{{\"a\":\"{}\"}}", "x".repeat(1 << 16));
        let mut scanner = Scanner::default();
        let prefixes = (1..=text.len()).map(|len| &text.as_bytes()[..len]);
        let parsed = prefixes.filter(|prefix| scanner.should_parse(prefix)).count();
        assert!(parsed < 20, "{parsed}");
    }
}

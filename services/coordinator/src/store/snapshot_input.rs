//! Decodes consecutive postcard values from a reader, holding little more than one at a time.

use std::io::{self, Read};

use serde::de::DeserializeOwned;

const READ_BYTES: usize = 256 << 10;

pub(super) struct SnapshotInput<R> {
    reader: R,
    buffer: Vec<u8>,
    /// The number of decoded bytes at the start of `buffer`.
    decoded: usize,
    /// The read error that ended the input.
    error: Option<io::Error>,
}

impl<R: Read> SnapshotInput<R> {
    pub(super) const fn new(reader: R) -> Self {
        Self { reader, buffer: Vec::new(), decoded: 0, error: None }
    }

    /// Decodes the next value. A read error appears as the end of the input.
    pub(super) fn take<T: DeserializeOwned>(&mut self) -> postcard::Result<T> {
        loop {
            let taken = postcard::take_from_bytes(&self.buffer[self.decoded..]);
            match taken.map(|(value, rest)| (value, rest.len())) {
                Ok((value, rest)) => {
                    self.decoded = self.buffer.len() - rest;
                    return Ok(value);
                }
                Err(postcard::Error::DeserializeUnexpectedEnd) if self.read_more() => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Fails if a read has failed.
    pub(super) fn finish(self) -> io::Result<()> {
        self.error.map_or(Ok(()), Err)
    }

    /// At least doubles the undecoded bytes, so that a large value is decoded in linear time.
    /// Returns false at the end of the input.
    fn read_more(&mut self) -> bool {
        self.buffer.drain(..std::mem::take(&mut self.decoded));
        let max_bytes = READ_BYTES.max(self.buffer.len()) as u64;
        match self.reader.by_ref().take(max_bytes).read_to_end(&mut self.buffer) {
            Ok(read) => read > 0,
            Err(error) => {
                self.error = Some(error);
                false
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_that_span_reads_are_decoded() {
        let values = [10, READ_BYTES - 20, 100, 3 * READ_BYTES, 0].map(|len| "x".repeat(len));
        let encoded = postcard::to_allocvec(&values).unwrap();
        let mut input = SnapshotInput::new(&encoded[..]);
        for value in values {
            assert!(input.take::<String>() == Ok(value));
        }
        assert_eq!(input.take::<u8>(), Err(postcard::Error::DeserializeUnexpectedEnd));
        assert!(input.finish().is_ok());
    }
}

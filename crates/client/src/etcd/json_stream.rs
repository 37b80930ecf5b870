//! Splits a response stream of the etcd API into JSON objects.

use api::etcd::JsonSplitter;
use bytes::Bytes;

use crate::Error;

const OBJECT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// A [`JsonSplitter`] that accepts only objects of up to 64 MiB.
#[derive(Debug, Default)]
pub struct JsonStream {
    splitter: JsonSplitter,
}

impl JsonStream {
    /// Appends a chunk of the stream.
    pub fn push(&mut self, chunk: &[u8]) {
        self.splitter.push(chunk);
    }

    /// Returns the next complete object.
    ///
    /// # Errors
    ///
    /// Fails if the object exceeds 64 MiB, or the stream contains anything but objects and
    /// whitespace.
    pub fn take(&mut self) -> Result<Option<Bytes>, Error> {
        if self.splitter.pending().trim_ascii_start().first().is_some_and(|byte| *byte != b'{') {
            let detail = "the response stream contains data that is not a JSON object";
            return Err(Error::invalid_response(detail));
        }
        let object = self.splitter.take_raw();
        if object.is_none() && self.splitter.pending().len() > OBJECT_BYTES_MAX {
            let detail = "a JSON object in the response stream exceeds 64 MiB";
            return Err(Error::invalid_response(detail));
        }
        Ok(object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_split_at_any_chunk_boundary() {
        let text = br#" {"a":"}\"{\\"}
{"b":{"c":[{}]}}{}  "#;
        for cut in 0..text.len() {
            let mut stream = JsonStream::default();
            let mut found = Vec::new();
            for chunk in [&text[..cut], &text[cut..]] {
                stream.push(chunk);
                while let Some(object) = stream.take().unwrap() {
                    found.push(object);
                }
            }
            let expected = [&br#"{"a":"}\"{\\"}"#[..], br#"{"b":{"c":[{}]}}"#, b"{}"];
            assert_eq!(found, expected, "cut at {cut}");
        }
    }

    #[test]
    fn non_object_is_rejected() {
        let mut stream = JsonStream::default();
        stream.push(b"<html>");
        assert!(stream.take().is_err());
    }
}

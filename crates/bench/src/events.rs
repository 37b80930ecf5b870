//! Incremental scanner that extracts events from a watch or SSE stream without parsing JSON.
//!
//! 1,000 watchers receive a million events per second, so a JSON parser would dominate the
//! measurement.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use memchr::memmem::{self, Finder};

use crate::payload::TIME_DIGITS;

/// The wire format of an event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamFormat {
    /// The coordinator's `/v1/watch`.
    Watch,
    /// etcd's `/v3/watch`, with base64-encoded values.
    EtcdWatch,
    /// A broker topic, read as SSE.
    Topic,
}

/// A put or a message, as a subscriber receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Event {
    /// The revision of a put, or the offset of a message.
    pub(crate) revision: u64,
    /// The send time that the value starts with.
    pub(crate) sent_us: u64,
}

/// Number of bytes appended to a partial event at a time, until the event is complete.
const STEP_BYTES: usize = 512;

/// Extracts events from a stream whose chunks may end anywhere.
pub(crate) struct Scanner {
    format: StreamFormat,
    revision: Finder<'static>,
    value: Finder<'static>,
    /// Unconsumed input: less than one event.
    pending: Vec<u8>,
}

impl Scanner {
    pub(crate) fn new(format: StreamFormat) -> Self {
        // A marker that starts an event and occurs nowhere else.
        let revision: &[u8] = match format {
            StreamFormat::Watch => b"event: put\ndata: {\"revision\":",
            StreamFormat::EtcdWatch => b"\"mod_revision\":\"",
            StreamFormat::Topic => b"\"offset\":",
        };
        let value: &[u8] = match format {
            StreamFormat::Watch | StreamFormat::EtcdWatch => b"\"value\":\"",
            StreamFormat::Topic => b"\"data\":\"",
        };
        let revision = Finder::new(revision);
        let value = Finder::new(value);
        Self { format, revision, value, pending: Vec::new() }
    }

    /// Returns true if `text`, the start of a watch stream, confirms that the watch exists.
    pub(crate) fn confirms_watch(&self, text: &[u8]) -> bool {
        let confirmation: &[u8] = match self.format {
            StreamFormat::Watch => b"event: bookmark",
            StreamFormat::EtcdWatch => b"\"created\":true",
            // A topic stream starts at the requested offset, so it needs no confirmation.
            StreamFormat::Topic => return true,
        };
        memmem::find(text, confirmation).is_some()
    }

    /// Calls `on_event` for each event that `chunk` completes.
    pub(crate) fn feed(&mut self, mut chunk: &[u8], mut on_event: impl FnMut(Event)) {
        // An event that started in an earlier chunk is completed in small steps, so that the rest
        // of this chunk can be scanned in place.
        while !self.pending.is_empty() && !chunk.is_empty() {
            let before = self.pending.len();
            let step = &chunk[..STEP_BYTES.min(chunk.len())];
            self.pending.extend_from_slice(step);
            let Some((event, end)) = self.next(&self.pending) else {
                chunk = &chunk[step.len()..];
                continue;
            };
            on_event(event);
            // The event ends in the new bytes, or an earlier call would have found it.
            chunk = &chunk[end - before..];
            self.pending.clear();
        }
        while let Some((event, end)) = self.next(chunk) {
            on_event(event);
            chunk = &chunk[end..];
        }
        self.pending.extend_from_slice(chunk);
    }

    /// Returns the first event in `text`, and the index just past its send time.
    fn next(&self, text: &[u8]) -> Option<(Event, usize)> {
        let revision = self.revision.find(text)? + self.revision.needle().len();
        let value = revision + self.value.find(&text[revision..])? + self.value.needle().len();
        let digits = match self.format {
            StreamFormat::Watch | StreamFormat::Topic => TIME_DIGITS,
            // etcd's JSON API encodes values in Base64.
            StreamFormat::EtcdWatch => TIME_DIGITS / 3 * 4,
        };
        let sent = text.get(value..value + digits)?;
        let sent_us = match self.format {
            StreamFormat::Watch | StreamFormat::Topic => number(sent),
            StreamFormat::EtcdWatch => {
                let mut decoded = [0; TIME_DIGITS];
                STANDARD.decode_slice(sent, &mut decoded).ok()?;
                number(&decoded)
            }
        };
        Some((Event { revision: number(&text[revision..]), sent_us }, value + digits))
    }
}

/// Parses the leading digits of `text`.
fn number(text: &[u8]) -> u64 {
    let digits = text.iter().take_while(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, byte| number * 10 + u64::from(byte - b'0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(format: StreamFormat, text: &str, chunk: usize) -> Vec<Event> {
        let mut scanner = Scanner::new(format);
        let mut events = Vec::new();
        for chunk in text.as_bytes().chunks(chunk) {
            scanner.feed(chunk, |event| events.push(event));
        }
        events
    }

    fn check(format: StreamFormat, text: &str) {
        let expected = [Event { revision: 5, sent_us: 77 }, Event { revision: 16, sent_us: 123 }];
        for chunk in [1, 7, 50, text.len()] {
            assert_eq!(scan(format, text, chunk), expected, "{format:?} in chunks of {chunk}");
        }
    }

    #[test]
    fn scanner_finds_events_at_any_chunk_boundary() {
        check(
            StreamFormat::Watch,
            "id: 4\nevent: bookmark\ndata: {\"revision\":4}\n\n\
             id: 5\nevent: put\ndata: {\"revision\":5,\"key\":\"k\",\"value\":\"000000000077x\",\"create_revision\":5}\n\n\
             id: 9\nevent: bookmark\ndata: {\"revision\":9}\n\n\
             id: 16\nevent: put\ndata: {\"revision\":16,\"key\":\"k\",\"value\":\"000000000123y\",\"create_revision\":5}\n\n",
        );
        check(
            StreamFormat::Topic,
            "id: 5\ndata: {\"partition\":0,\"offset\":5,\"data\":\"000000000077x\",\"attributes\":{}}\n\n: alive\n\n\
             id: 16\ndata: {\"partition\":0,\"offset\":16,\"data\":\"000000000123y\"}\n\n",
        );
        let value = |text: &str| STANDARD.encode(text);
        check(
            StreamFormat::EtcdWatch,
            &format!(
                "{{\"result\":{{\"header\":{{\"revision\":\"16\"}},\"events\":[\
                 {{\"kv\":{{\"create_revision\":\"5\",\"mod_revision\":\"5\",\"value\":\"{}\"}}}},\
                 {{\"kv\":{{\"create_revision\":\"5\",\"mod_revision\":\"16\",\"value\":\"{}\"}}}}]}}}}\n",
                value("000000000077x"),
                value("000000000123yz")
            ),
        );
    }
}

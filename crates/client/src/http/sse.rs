//! Server-sent events (SSE) client with automatic reconnection.
//!
//! A stream ends when the server restarts or the connection breaks. [`Events`] then reconnects with
//! `Last-Event-ID`, so that the reader receives each event once. An error that is not transient,
//! such as 410 for a compacted position, ends the stream.

use std::time::Duration;

use api::headers;
use http::header::ACCEPT;
use resilience::retry::Backoff;
use resilience::system_random;

use super::ndjson::LineBuffer;
use super::{Call, InBackground as _, Streaming};
use crate::Error;

/// One server-sent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// The ID after which the stream can be resumed. Empty until the server has sent one.
    pub id: String,
    /// The event type, by default `message`.
    pub event: String,
    pub data: String,
}

/// Incremental SSE parser, as specified by the HTML standard.
#[derive(Debug, Default)]
pub struct EventParser {
    lines: LineBuffer,
    last_id: String,
    /// `last_id` as of the last complete block. A block without data counts too, because an idle
    /// stream uses one to report its progress.
    completed_id: String,
    event: String,
    data: String,
    has_data: bool,
    retry: Option<Duration>,
    started: bool,
}

impl EventParser {
    fn for_values() -> Self {
        Self { lines: LineBuffer::for_values(), ..Self::default() }
    }

    /// Appends a chunk of the response body.
    pub fn push(&mut self, chunk: &[u8]) {
        self.lines.push(chunk);
    }

    /// Returns the next complete event.
    ///
    /// # Errors
    ///
    /// Fails if a line or an event exceeds 16 MiB.
    pub fn take(&mut self) -> Result<Option<Event>, Error> {
        while let Some(line) = self.lines.take_any()? {
            let line = String::from_utf8_lossy(&line);
            let line = if self.started { &*line } else { line.trim_start_matches('\u{feff}') };
            self.started = true;
            if !line.is_empty() {
                self.parse_field(line)?;
            } else if let Some(event) = self.end_block() {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn parse_field(&mut self, line: &str) -> Result<(), Error> {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "data" => {
                if self.data.len() + value.len() > self.lines.max_bytes {
                    let detail = format!("an SSE event exceeds {} MiB", self.lines.max_bytes >> 20);
                    return Err(Error::invalid_response(detail));
                }
                if self.has_data {
                    self.data.push('\n');
                }
                self.has_data = true;
                self.data.push_str(value);
            }
            "event" => value.clone_into(&mut self.event),
            "id" if !value.contains('\0') => value.clone_into(&mut self.last_id),
            "retry" => {
                if let Ok(retry_ms) = value.parse() {
                    self.retry = Some(Duration::from_millis(retry_ms));
                }
            }
            // Comments, which serve as keepalives, have an empty field name. Unknown fields are
            // ignored too.
            _ => (),
        }
        Ok(())
    }

    /// Ends the current block. A block without data produces no event.
    fn end_block(&mut self) -> Option<Event> {
        let event = std::mem::take(&mut self.event);
        let data = std::mem::take(&mut self.data);
        self.completed_id.clone_from(&self.last_id);
        if !std::mem::take(&mut self.has_data) {
            return None;
        }
        let event = if event.is_empty() { "message".to_owned() } else { event };
        Some(Event { id: self.last_id.clone(), event, data })
    }
}

/// An SSE stream that reconnects and resumes after a disconnect.
#[derive(Debug)]
pub struct Events {
    call: Call,
    body: Option<Streaming>,
    parser: EventParser,
    last_id: Option<String>,
    failures: u32,
    give_up_after: u32,
    fails_over: bool,
    /// Set from an `error` event until the stream is resumed or the failure is reported.
    is_failing_over: bool,
    trace_id: Option<String>,
}

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(100), cap: Duration::from_secs(5) };

/// Attempts per endpoint to resume after an `error` event.
const FAILOVER_ATTEMPTS: usize = 3;

impl Events {
    /// Opens the stream. It reconnects indefinitely unless [`Events::give_up_after`] sets a limit.
    ///
    /// # Errors
    ///
    /// Fails if the first request fails.
    pub async fn open(call: Call) -> Result<Self, Error> {
        let has_accept = call.headers.contains_key(ACCEPT);
        let call = if has_accept { call } else { call.accept(headers::EVENT_STREAM) };
        let body = call.clone().stream().await?;
        let trace_id = body.trace_id().map(str::to_owned);
        Ok(Self {
            call,
            body: Some(body),
            parser: EventParser::for_values(),
            last_id: None,
            failures: 0,
            give_up_after: u32::MAX,
            fails_over: false,
            is_failing_over: false,
            trace_id,
        })
    }

    /// Ends the stream after this many consecutive failed attempts to reconnect.
    #[must_use]
    pub const fn give_up_after(mut self, attempts: u32) -> Self {
        self.give_up_after = attempts;
        self
    }

    /// Treats an `error` event, which a coordinator sends when it has lost the quorum, as a request
    /// to resume on another endpoint. If that fails three times per endpoint,
    /// [`next`](Self::next) returns the error instead of waiting silently.
    #[must_use]
    pub const fn failing_over(mut self) -> Self {
        self.fails_over = true;
        self
    }

    /// Returns the ID of the last event, from which a later stream can resume.
    #[must_use]
    pub fn last_id(&self) -> Option<&str> {
        self.last_id.as_deref()
    }

    /// Returns the trace ID of the stream's first request.
    #[must_use]
    pub fn trace_id(&self) -> Option<&str> {
        self.trace_id.as_deref()
    }

    /// Waits for the next event, and reconnects if necessary.
    ///
    /// # Errors
    ///
    /// Fails if the stream cannot be resumed. The next call tries again.
    pub async fn next(&mut self) -> Result<Event, Error> {
        loop {
            if let Some(event) = self.parser.take()? {
                self.failures = 0;
                if self.fails_over && event.event == "error" {
                    self.is_failing_over = true;
                    self.body = None;
                    continue;
                }
                if !event.id.is_empty() {
                    self.last_id = Some(event.id.clone());
                }
                return Ok(event);
            }
            let Some(body) = &mut self.body else {
                self.reconnect().await?;
                continue;
            };
            match body.chunk().await {
                Ok(Some(chunk)) => self.parser.push(&chunk),
                Ok(None) => self.body = None,
                Err(error) => {
                    tracing::debug!(%error, "SSE stream disconnected");
                    self.body = None;
                }
            }
        }
    }

    fn has_tried_all_endpoints(&self) -> bool {
        self.failures as usize >= FAILOVER_ATTEMPTS * self.call.client.endpoints().len()
    }

    async fn reconnect(&mut self) -> Result<(), Error> {
        let server_delay = self.parser.retry.unwrap_or_default().min(BACKOFF.cap);
        tokio::time::sleep(server_delay + BACKOFF.delay(self.failures, system_random())).await;
        self.failures = self.failures.saturating_add(1);
        // Discard any partial event. The server sends it again in full.
        let retry = self.parser.retry;
        if !self.parser.completed_id.is_empty() {
            self.last_id = Some(std::mem::take(&mut self.parser.completed_id));
        }
        self.parser = EventParser {
            last_id: self.last_id.clone().unwrap_or_default(),
            completed_id: self.last_id.clone().unwrap_or_default(),
            retry,
            ..EventParser::for_values()
        };
        let mut call = self.call.clone();
        if let Some(last_id) = &self.last_id {
            call.headers.remove(headers::LAST_EVENT_ID);
            call = call.header(headers::LAST_EVENT_ID, last_id);
        }
        match call.stream().in_background().await {
            Ok(body) => {
                self.body = Some(body);
                self.is_failing_over = false;
                Ok(())
            }
            Err(error) if self.is_failing_over && self.has_tried_all_endpoints() => {
                self.is_failing_over = false;
                Err(error)
            }
            Err(error) if error.is_transient() && self.failures < self.give_up_after => {
                tracing::debug!(%error, "SSE reconnection failed; retrying");
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_accepts_event_with_large_value() {
        let value = "x".repeat(17 << 20);
        let mut parser = EventParser::for_values();
        parser.push(format!("data: {value}").as_bytes());
        assert!(parser.take().unwrap().is_none());
        parser.push(b"\n\n");
        assert_eq!(parser.take().unwrap().unwrap().data.len(), value.len());
    }

    fn parse(chunks: &[&[u8]]) -> Vec<Event> {
        let mut parser = EventParser::default();
        let mut events = Vec::new();
        for chunk in chunks {
            parser.push(chunk);
            while let Some(event) = parser.take().unwrap() {
                events.push(event);
            }
        }
        events
    }

    fn event(id: &str, event: &str, data: &str) -> Event {
        Event { id: id.into(), event: event.into(), data: data.into() }
    }

    #[test]
    fn events_are_parsed_at_any_chunk_boundary() {
        let text = "\u{feff}: hello\nid: 7\nevent: put\ndata: {\"a\":1}\n\n\
             data:two\r\ndata: lines\r\n\r\nretry: 50\n\nid\ndata\n\ndata: cut off\n"
            .as_bytes();
        let expected = [
            event("7", "put", "{\"a\":1}"),
            event("7", "message", "two\nlines"),
            event("", "message", ""),
        ];
        for split in 0..text.len() {
            assert_eq!(parse(&[&text[..split], &text[split..]]), expected, "cut at {split}");
        }
    }

    #[test]
    fn comments_and_unknown_fields_produce_no_events() {
        assert_eq!(parse(&[b":\n\n: ping\n\nfoo: bar\n\nevent: x\n\n"]), []);
    }
}

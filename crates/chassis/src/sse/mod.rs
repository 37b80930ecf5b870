//! Server-sent events (SSE): streaming responses that end on drain and that clients resume by event
//! ID.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use bytes::{Bytes, BytesMut};
use futures_util::Stream;
use http::{HeaderMap, HeaderValue, header};
use http_body::{Body, Frame};
use pin_project_lite::pin_project;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

pub use shared_batch::SharedBatch;

mod shared_batch;
mod shared_event;

/// A comment is sent after this much idle time, which keeps proxies from closing the stream and
/// detects disconnected clients.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// Events that are ready together are combined into one frame of up to about this size.
const MAX_FRAME_BYTES: usize = 64 << 10;

/// One event. A client resumes after it by sending its ID in `Last-Event-ID`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    id: Option<String>,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Content {
    Fields {
        name: Option<String>,
        data: String,
        retry: Option<Duration>,
    },
    Encoded(Encoded),
    /// The wire format, with large payloads that other streams share.
    Parts(Vec<Bytes>),
}

/// An event in wire format without its ID, encoded once for many streams.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded(Bytes);

/// An item of an event stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Chunk {
    Event(Event),
    /// Events in wire format, as from [`written`]. They are sent without a copy, so streams can
    /// share them.
    Written(Bytes),
}

impl From<Event> for Chunk {
    fn from(event: Event) -> Self {
        Self::Event(event)
    }
}

/// Encodes events in wire format, with their IDs.
#[must_use]
pub fn written(events: impl IntoIterator<Item = Event>) -> Bytes {
    let mut text = BytesMut::new();
    events.into_iter().for_each(|event| event.write(&mut text));
    text.freeze()
}

/// Creates the first item of a stream, which lets a client resume at `id` even if it disconnects
/// before any event. An ID without data dispatches no event but sets the last event ID.
#[must_use]
pub fn resume_point(id: impl std::fmt::Display) -> Chunk {
    let mut text = BytesMut::new();
    write_field(&mut text, "id", &one_line(&id.to_string()));
    text.extend_from_slice(b"\n");
    Chunk::Written(text.freeze())
}

impl From<Encoded> for Event {
    fn from(encoded: Encoded) -> Self {
        Self { id: None, content: Content::Encoded(encoded) }
    }
}

impl Event {
    /// Creates an event. Each line of `data` becomes a `data:` line.
    pub fn new(data: impl Into<String>) -> Self {
        Self { id: None, content: Content::Fields { name: None, data: data.into(), retry: None } }
    }

    /// Creates an event with JSON data. It fails only if serialization fails.
    pub fn json(value: &impl serde::Serialize) -> Result<Self, serde_json::Error> {
        serde_json::to_string(value).map(Self::new)
    }

    /// Sets the ID, without line breaks and NUL characters.
    #[must_use]
    pub fn id(mut self, id: impl std::fmt::Display) -> Self {
        self.id = Some(one_line(&id.to_string()));
        self
    }

    /// Sets the event type, which defaults to `message`. It has no effect on an encoded event.
    #[must_use]
    pub fn named(mut self, event_type: &str) -> Self {
        if let Content::Fields { name, .. } = &mut self.content {
            *name = Some(one_line(event_type));
        }
        self
    }

    /// Sets the client's reconnection delay. It has no effect on an encoded event.
    #[must_use]
    pub fn retry(mut self, wait: Duration) -> Self {
        if let Content::Fields { retry, .. } = &mut self.content {
            *retry = Some(wait);
        }
        self
    }

    /// Encodes all fields except the ID.
    #[must_use]
    pub fn encode(&self) -> Encoded {
        if let Content::Encoded(encoded) = &self.content {
            return encoded.clone();
        }
        let mut text = BytesMut::new();
        self.content.write(&mut text);
        Encoded(text.freeze())
    }

    fn write(&self, text: &mut BytesMut) {
        self.write_id(text);
        self.content.write(text);
    }

    fn write_id(&self, text: &mut BytesMut) {
        if let Some(id) = &self.id {
            write_field(text, "id", id);
        }
    }
}

impl Content {
    fn write(&self, text: &mut BytesMut) {
        let (name, data, retry) = match self {
            Self::Encoded(Encoded(encoded)) => return text.extend_from_slice(encoded),
            Self::Parts(parts) => return text.extend_from_slice(&parts.concat()),
            Self::Fields { name, data, retry } => (name, data, retry),
        };
        text.reserve(data.len() + 64);
        if let Some(name) = name {
            write_field(text, "event", name);
        }
        if let Some(retry) = retry {
            write_field(text, "retry", &retry.as_millis().to_string());
        }
        // In SSE, a lone CR also ends a line.
        for line in data.replace("\r\n", "\n").split(['\n', '\r']) {
            write_field(text, "data", line);
        }
        text.extend_from_slice(b"\n");
    }
}

fn write_field(text: &mut BytesMut, name: &str, value: &str) {
    text.extend_from_slice(name.as_bytes());
    text.extend_from_slice(b": ");
    text.extend_from_slice(value.as_bytes());
    text.extend_from_slice(b"\n");
}

fn one_line(text: &str) -> String {
    text.chars().filter(|c| !matches!(c, '\n' | '\r' | '\0')).collect()
}

/// Returns the ID after which the client wants to resume, if it sent one.
#[must_use]
pub fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    headers.get(api::headers::LAST_EVENT_ID)?.to_str().ok().filter(|id| !id.is_empty())
}

/// Streams `events` until they end or the server drains. In both cases the body ends cleanly, and
/// the client reconnects with the last ID that it received.
pub fn response(
    events: impl Stream<Item: Into<Chunk>> + Send + 'static,
    draining: &CancellationToken,
) -> Response {
    let body = EventStream {
        events,
        pending: VecDeque::new(),
        draining: draining.clone().cancelled_owned(),
        keep_alive: sleep(KEEP_ALIVE),
        idle_since: Instant::now(),
        opened: false,
        ended: false,
    };
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(api::headers::EVENT_STREAM)),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
        // Disables nginx's response buffering.
        (header::HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no")),
    ];
    let mut response = (headers, axum::body::Body::new(body)).into_response();
    response.extensions_mut().insert(Endless);
    response
}

/// A response extension that marks an unbounded stream, which counts against `limits.max_waiting`.
#[derive(Clone, Copy, Debug)]
pub struct Endless;

pin_project! {
    struct EventStream<S> {
        #[pin]
        events: S,
        // Encoded events that must be sent before any others.
        pending: VecDeque<Bytes>,
        #[pin]
        draining: WaitForCancellationFutureOwned,
        #[pin]
        keep_alive: Sleep,
        idle_since: Instant,
        opened: bool,
        ended: bool,
    }
}

impl<S: Stream<Item: Into<Chunk>>> Body for EventStream<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let mut this = self.project();
        if *this.ended {
            return Poll::Ready(None);
        }
        if !std::mem::replace(this.opened, true) {
            // An immediate comment confirms the connection to the client and flushes proxy buffers.
            return Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b": open\n\n")))));
        }
        // A comment must not interrupt an event.
        let text = if let Some(part) = this.pending.pop_front() {
            part
        } else if this.draining.as_mut().poll(cx).is_ready() {
            *this.ended = true;
            Bytes::from_static(b": draining, reconnect\n\n")
        } else {
            match ready_events(this.events, this.pending, this.ended, cx) {
                Some(text) => text,
                None if *this.ended => return Poll::Ready(None),
                None => {
                    ready!(poll_keep_alive(this.keep_alive, *this.idle_since, cx));
                    Bytes::from_static(b": keep-alive\n\n")
                }
            }
        };
        *this.idle_since = Instant::now();
        Poll::Ready(Some(Ok(Frame::data(text))))
    }
}

/// Completes when the stream has been idle for [`KEEP_ALIVE`]. Resetting the timer on every frame
/// would cost more than sending the frame, so it is reset only when it fires early.
fn poll_keep_alive(mut timer: Pin<&mut Sleep>, since: Instant, cx: &mut Context<'_>) -> Poll<()> {
    loop {
        ready!(timer.as_mut().poll(cx));
        let due = since + KEEP_ALIVE;
        if Instant::now() >= due {
            timer.reset(Instant::now() + KEEP_ALIVE);
            return Poll::Ready(());
        }
        timer.as_mut().reset(due);
    }
}

/// Combines the events that are ready into one frame, or returns `None` if there are none. Sets
/// `ended` at the end of the stream.
fn ready_events<S: Stream<Item: Into<Chunk>>>(
    mut events: Pin<&mut S>,
    pending: &mut VecDeque<Bytes>,
    ended: &mut bool,
    cx: &mut Context<'_>,
) -> Option<Bytes> {
    let mut text = BytesMut::new();
    while text.len() < MAX_FRAME_BYTES && pending.is_empty() {
        match events.as_mut().poll_next(cx) {
            Poll::Ready(Some(chunk)) => match chunk.into() {
                Chunk::Event(event) => event.write_or_queue(&mut text, pending),
                Chunk::Written(batch) if batch.is_empty() => {}
                Chunk::Written(batch) if text.is_empty() => return Some(batch),
                Chunk::Written(batch) => pending.push_back(batch),
            },
            Poll::Ready(None) => {
                *ended = true;
                break;
            }
            Poll::Pending => break,
        }
    }
    if text.is_empty() { pending.pop_front() } else { Some(text.freeze()) }
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Piece, Run, begins_at};

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};
    use http_body_util::BodyExt as _;

    use super::*;

    async fn text(response: Response) -> String {
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        String::from_utf8(bytes.to_vec()).unwrap()
    }

    #[test]
    fn multiline_data_is_encoded_line_by_line() {
        let written = |event: &Event| {
            let mut text = BytesMut::new();
            event.write(&mut text);
            text.freeze()
        };
        let event = Event::new("a\r\nb\rc").id("7\n8").named("put");
        assert_eq!(written(&event), "id: 78\nevent: put\ndata: a\ndata: b\ndata: c\n\n");
        assert_eq!(written(&Event::new("")), "data: \n\n");
        let again = Event::from(event.encode()).id(9);
        assert_eq!(written(&again), "id: 9\nevent: put\ndata: a\ndata: b\ndata: c\n\n");
    }

    #[tokio::test]
    async fn resume_point_has_id_without_data() {
        let chunks = [resume_point("0:5"), Event::new("1").into()];
        let response = response(stream::iter(chunks), &CancellationToken::new());
        assert_eq!(text(response).await, ": open\n\nid: 0:5\n\ndata: 1\n\n");
    }

    #[tokio::test]
    async fn response_ends_after_last_event() {
        let events = stream::iter([Event::new("1").id(1), Event::new("2").id(2)]);
        let response = response(events, &CancellationToken::new());
        assert_eq!(response.headers()[header::CONTENT_TYPE], "text/event-stream");
        assert_eq!(text(response).await, ": open\n\nid: 1\ndata: 1\n\nid: 2\ndata: 2\n\n");
    }

    #[tokio::test]
    async fn ready_events_are_combined_into_bounded_frames() {
        let long = "x".repeat(MAX_FRAME_BYTES / 2);
        let events = stream::iter([Event::new("1"), Event::new("2")]).chain(stream::iter([
            Event::new(&*long),
            Event::new(&*long),
            Event::new("3"),
        ]));
        let response = response(events, &CancellationToken::new());
        let mut body = response.into_body();
        let mut lens = Vec::new();
        while let Some(frame) = body.frame().await {
            lens.push(frame.unwrap().into_data().unwrap().len());
        }
        let field = "data: \n\n".len();
        let short = "data: 1\n\n".len();
        assert_eq!(lens, [": open\n\n".len(), 2 * short + 2 * (field + long.len()), short]);
    }

    #[tokio::test]
    async fn encoded_events_are_sent_in_order_without_copy() {
        let batch = written([Event::new("2").id(2), Event::new("3")]);
        let chunks = [
            Event::new("1").into(),
            Chunk::Written(batch.clone()),
            Chunk::Written(Bytes::new()),
            Chunk::Written(batch.clone()),
            Event::new("4").into(),
        ];
        let response = response(stream::iter(chunks), &CancellationToken::new());
        let mut body = response.into_body();
        let mut sent = Vec::new();
        while let Some(frame) = body.frame().await {
            sent.push(frame.unwrap().into_data().unwrap());
        }
        let batch_text = "id: 2\ndata: 2\n\ndata: 3\n\n";
        assert_eq!(sent, [": open\n\n", "data: 1\n\n", batch_text, batch_text, "data: 4\n\n"]);
        assert!([2, 3].iter().all(|&at| sent[at].as_ptr() == batch.as_ptr()));
    }

    #[tokio::test]
    async fn drain_ends_endless_stream() {
        let draining = CancellationToken::new();
        let endless = response(stream::pending::<Event>().boxed(), &draining);
        draining.cancel();
        assert_eq!(text(endless).await, ": open\n\n: draining, reconnect\n\n");
    }

    #[tokio::test(start_paused = true)]
    async fn idle_stream_sends_keep_alive_comments() {
        let response = response(stream::pending::<Event>().boxed(), &CancellationToken::new());
        let mut body = response.into_body();
        body.frame().await.unwrap().unwrap();
        for _ in 0..3 {
            let frame = body.frame().await.unwrap().unwrap().into_data().unwrap();
            assert_eq!(frame, ": keep-alive\n\n");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keep_alive_interval_restarts_after_event() {
        let late = async {
            sleep(KEEP_ALIVE / 3 * 2).await;
            Event::new("late")
        };
        let events = stream::once(late).chain(stream::pending());
        let mut body = response(events, &CancellationToken::new()).into_body();
        let start = Instant::now();
        let mut sent = Vec::new();
        for _ in 0..4 {
            let frame = body.frame().await.unwrap().unwrap().into_data().unwrap();
            sent.push((frame, start.elapsed().as_secs()));
        }
        let expected = [
            (": open\n\n", 0),
            ("data: late\n\n", 10),
            (": keep-alive\n\n", 25),
            (": keep-alive\n\n", 40),
        ];
        assert_eq!(sent, expected.map(|(text, second)| (text.into(), second)));
    }
}

//! `live=sse`: sends each data event with a control event that carries the next offset.

use std::sync::Arc;
use std::time::Duration;

use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use broker_core::Broker;
use broker_core::node::Node;
use broker_core::streams::{LiveReader, StreamView, WaitOutcome};
use chassis::payload::{self, Parts};
use chassis::sse::{self, Event};
use futures_util::stream;
use http::HeaderValue;
use http::header::CACHE_CONTROL;
use messaging::stream::StreamPath;
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::failure::Failure;
use super::read::body;
use super::request::ReadOptions;
use super::{SSE_ENCODING, cursor};

/// Maximum duration of a connection. The client then resumes at its offset, possibly on another
/// broker.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// The state of one SSE response.
struct SseSession {
    node: Arc<Node>,
    reader: LiveReader,
    cursor: Option<u64>,
    until: Instant,
    /// True until the first event, which is sent without waiting.
    is_new: bool,
}

pub(super) async fn events(
    broker: &Broker,
    path: &StreamPath,
    options: &ReadOptions,
) -> Result<Response, Failure> {
    broker.node.progress.check()?;
    let reader = broker.streams.live_stream(path, options.start).await?;
    let is_text = reader.view().config.is_text();
    let session = SseSession {
        node: broker.node.clone(),
        reader,
        cursor: options.cursor,
        until: Instant::now() + CONNECTION_TIMEOUT,
        is_new: true,
    };
    let events = stream::unfold(Some(session), |session| async {
        let mut session = session?;
        let (text, is_last) = session.next().await?;
        Some((Event::from_parts(text), (!is_last).then_some(session)))
    });
    let mut response = sse::response(events, &broker.node.progress.serving());
    let headers = response.headers_mut();
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if !is_text {
        headers.insert(SSE_ENCODING, HeaderValue::from_static("base64"));
    }
    Ok(response)
}

impl SseSession {
    /// Returns the next events and whether they are the last. `None` closes the connection.
    async fn next(&mut self) -> Option<(Parts, bool)> {
        if self.is_new {
            self.is_new = false;
        } else {
            let outcome = match self.reader.read_next().await {
                Ok(()) => self.reader.wait(self.until).await,
                Err(error) => Err(error),
            };
            match outcome {
                Ok(WaitOutcome::Changed) => {}
                Ok(WaitOutcome::TimedOut) => return None,
                Err(error) => {
                    tracing::debug!(%error, "SSE read of a stream ended");
                    return None;
                }
            }
        }
        let view = self.reader.view();
        let cursor = cursor::next(self.node.now_ms(), self.cursor);
        Some((encode_events(view, cursor), view.is_end()))
    }
}

/// Encodes a data event, if there is data, and a control event.
fn encode_events(view: &StreamView, cursor: u64) -> Parts {
    let mut parts = Parts::default();
    // The readers of a range share its data event.
    match view.appends.as_slice() {
        [] => {}
        [append] => {
            let variant: [&[u8]; 2] = [b"stream", view.config.content_type.as_bytes()];
            parts.push(payload::encode_once(append, &variant, &|| data_event(view).into()));
        }
        _ => parts.put(data_event(view).as_bytes()),
    }
    let mut control = Map::new();
    control.insert("streamNextOffset".to_owned(), Value::from(view.next.to_string()));
    if view.is_end() {
        control.insert("streamClosed".to_owned(), Value::from(true));
    } else {
        control.insert("streamCursor".to_owned(), Value::from(cursor.to_string()));
    }
    if view.is_up_to_date() {
        control.insert("upToDate".to_owned(), Value::from(true));
    }
    let mut text = String::new();
    event(&mut text, "control", &Value::Object(control).to_string());
    parts.put(text.as_bytes());
    parts
}

fn data_event(view: &StreamView) -> String {
    let body = body(view);
    let mut text = String::new();
    if view.config.is_text() {
        event(&mut text, "data", &String::from_utf8_lossy(&body));
    } else {
        event(&mut text, "data", &BASE64.encode(body));
    }
    text
}

/// Appends one SSE event. Clients strip one space after the colon, so a leading space is doubled.
/// Every line break starts a new `data` line, so that the data cannot inject fields.
fn event(text: &mut String, name: &str, data: &str) {
    text.push_str("event: ");
    text.push_str(name);
    text.push('\n');
    for line in data.replace("\r\n", "\n").split(['\n', '\r']) {
        text.push_str(if line.starts_with(' ') { "data: " } else { "data:" });
        text.push_str(line);
        text.push('\n');
    }
    text.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_cannot_inject_events() {
        let mut text = String::new();
        event(&mut text, "data", "a\r\nevent: control\rdata: x\n b\n");
        let lines = [
            "event: data",
            "data:a",
            "data:event: control",
            "data:data: x",
            "data:  b",
            "data:",
            "",
            "",
        ];
        assert_eq!(text, lines.join("\n"));
    }
}

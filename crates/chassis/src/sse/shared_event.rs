//! Events whose large payloads are sent without a copy for each stream.

use std::collections::VecDeque;
use std::io;

use bytes::{Bytes, BytesMut};

use super::{Content, Encoded, Event, one_line};
use crate::payload::{self, Parts, is_large};

impl Event {
    /// Wraps complete events in wire format, which nothing interrupts. This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn from_parts(parts: Parts) -> Self {
        let content = if parts.has_payloads() {
            Content::Parts(parts.finish())
        } else {
            Content::Encoded(Encoded(parts.into_contiguous().into()))
        };
        Self { id: None, content }
    }

    /// Like [`Self::json`] with an event type. It shares the same values as a
    /// [`SharedJson`](payload::SharedJson). This item is internal to Quartet.
    #[doc(hidden)]
    pub fn shared_json(
        event_type: &str,
        value: &impl serde::Serialize,
    ) -> Result<Self, serde_json::Error> {
        let mut parts = Parts::default();
        parts.put(format!("event: {}\ndata: ", one_line(event_type)).as_bytes());
        serde_json::to_writer(DataLines(&mut parts), value)?;
        parts.put(b"\n\n");
        Ok(Self::from_parts(parts))
    }

    /// Builds an event without an ID [once](payload::encode_once) for all streams that send `payload`.
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn shared(payload: &Bytes, variant: &[&[u8]], build: &dyn Fn() -> Self) -> Self {
        Encoded(payload::encode_once(payload, variant, &|| build().encode().0)).into()
    }

    /// Appends the event to `text`, except for shared content, which follows in `frames`.
    pub(super) fn write_or_queue(self, text: &mut BytesMut, frames: &mut VecDeque<Bytes>) {
        self.write_id(text);
        match self.content {
            Content::Parts(parts) => frames.extend(parts),
            Content::Encoded(Encoded(shared)) if is_large(shared.len()) => frames.push_back(shared),
            content => content.write(text),
        }
    }
}

/// Starts a new `data` line at each line break. In JSON, only a raw value has any, and it is written whole.
struct DataLines<'a>(&'a mut Parts);

impl io::Write for DataLines<'_> {
    fn write(&mut self, json: &[u8]) -> io::Result<usize> {
        if json.contains(&b'\n') || json.contains(&b'\r') {
            let text = String::from_utf8_lossy(json).replace("\r\n", "\n");
            self.0.put(text.replace(['\n', '\r'], "\ndata: ").as_bytes());
        } else {
            self.0.put(json);
        }
        Ok(json.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use serde_json::value::RawValue;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[test]
    fn shared_json_has_same_wire_format_as_json() {
        for lines in [1, 10_000] {
            let raw = RawValue::from_string(format!("[{}0]", "1,\r\n2,\r3,\n".repeat(lines)));
            let value = ("a\nb", raw.unwrap());
            let shared = Event::shared_json("message", &value).unwrap();
            assert_eq!(shared.encode(), Event::json(&value).unwrap().named("message").encode());
        }
    }

    #[tokio::test]
    async fn drain_does_not_separate_id_from_shared_data() {
        let data = "x".repeat(100_000);
        let event = Event::shared(&data.clone().into(), &[], &|| Event::new(&data));
        let events = futures_util::stream::iter([event.id(7)]);
        let draining = CancellationToken::new();
        let mut body = crate::sse::response(events, &draining).into_body();
        for expected in [": open\n\n", "id: 7\n"] {
            assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), expected);
        }
        draining.cancel();
        let rest = body.collect().await.unwrap().to_bytes();
        assert!(rest == format!("data: {data}\n\n: draining, reconnect\n\n"));
    }
}

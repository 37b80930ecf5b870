//! JSON responses. Lists and maps are encoded while the client reads them.

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use chassis::payload;
use serde::Serialize;

use super::call::Call;
use crate::consul::filter::Filter;
use crate::handlers::chunked_body::{ChunkedBody, whole_response};
use crate::store::Revision;

/// A JSON document, built from left to right.
pub(super) struct Document {
    body: ChunkedBody,
    is_pretty: bool,
}

impl Document {
    pub(super) fn new(call: &Call) -> Self {
        Self { body: ChunkedBody::default(), is_pretty: call.params.has("pretty") }
    }

    /// Appends JSON text.
    pub(super) fn text(mut self, text: &str) -> Self {
        self.body.push(text.into());
        self
    }

    pub(super) fn value(mut self, value: &impl Serialize) -> Self {
        let mut encoded = Vec::new();
        write(&mut encoded, value, self.is_pretty);
        self.body.push(encoded);
        self
    }

    pub(super) fn array(self, items: impl Iterator<Item: Serialize> + Send + 'static) -> Self {
        self.sequence(*b"[]", items.map(|item| (None, item)))
    }

    pub(super) fn object<T: Serialize>(
        self,
        entries: impl Iterator<Item = (String, T)> + Send + 'static,
    ) -> Self {
        self.sequence(*b"{}", entries.map(|(key, value)| (Some(key), value)))
    }

    fn sequence<T: Serialize>(
        mut self,
        [open, close]: [u8; 2],
        mut entries: impl Iterator<Item = (Option<String>, T)> + Send + 'static,
    ) -> Self {
        let is_pretty = self.is_pretty;
        let mut is_first = true;
        self.body.push_list(move |chunk| {
            let Some((key, value)) = entries.next() else {
                if is_first {
                    chunk.push(open);
                }
                chunk.push(close);
                return false;
            };
            chunk.push(if is_first { open } else { b',' });
            is_first = false;
            if let Some(key) = key {
                write(chunk, &key, false);
                chunk.push(b':');
            }
            write(chunk, &value, is_pretty);
            true
        });
        self
    }

    /// `revision` is that of the store which the lists are read from.
    pub(super) fn into_response(self, call: &Call, revision: Revision) -> Response {
        let Self { body, .. } = if self.is_pretty { self.text("\n") } else { self };
        json(body.into_response(&call.app, revision))
    }
}

impl Call {
    /// Responds with a value that is encoded at once.
    pub(super) fn json(&self, value: &impl Serialize) -> Response {
        let mut encoded = Vec::new();
        write(&mut encoded, value, self.params.has("pretty"));
        json(whole_response(payload::share(encoded.into())))
    }
}

/// Returns the elements that match the filter, if there is one.
pub(super) fn filtered<T: Serialize>(
    elements: impl IntoIterator<Item = T>,
    filter: Option<Filter>,
) -> impl Iterator<Item = T> {
    elements
        .into_iter()
        .filter(move |element| filter.as_ref().is_none_or(|filter| filter.matches(element)))
}

fn json(body: Response) -> Response {
    ([(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"))], body)
        .into_response()
}

fn write(output: &mut Vec<u8>, value: &impl Serialize, is_pretty: bool) {
    let written = if is_pretty {
        serde_json::to_writer_pretty(output, value)
    } else {
        serde_json::to_writer(output, value)
    };
    written.expect("serializing a response cannot fail");
}

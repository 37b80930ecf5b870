//! Response bodies whose lists are encoded while the client reads them.
//!
//! A response holds one chunk at a time, however long its lists are. One that fits into the first
//! chunk is sent with a known length.

use std::collections::VecDeque;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::payload::{self, Parts};
use futures_util::stream;

use super::App;
use crate::store::Revision;

/// A chunk ends with the list item that reaches this size.
pub(super) const FIRST_CHUNK_BYTES: usize = 256 << 10;
const CHUNK_BYTES: usize = 64 << 10;

/// A sequence of encoded bytes and of lists that are not encoded yet.
#[derive(Default)]
pub(super) struct ChunkedBody {
    parts: VecDeque<Part>,
}

type WriteItem = Box<dyn FnMut(&mut Vec<u8>) -> bool + Send>;

enum Part {
    Encoded(Vec<u8>),
    List(WriteItem),
}

impl ChunkedBody {
    pub(super) fn push(&mut self, encoded: Vec<u8>) {
        self.parts.push_back(Part::Encoded(encoded));
    }

    /// Appends a list. `write_item` appends the next item to a chunk, or else ends the list and
    /// returns false.
    pub(super) fn push_list(
        &mut self,
        write_item: impl FnMut(&mut Vec<u8>) -> bool + Send + 'static,
    ) {
        self.parts.push_back(Part::List(Box::new(write_item)));
    }

    pub(super) fn append(&mut self, mut other: Self) {
        self.parts.append(&mut other.parts);
    }

    /// `revision` is that of the store which the lists are read from.
    pub(super) fn into_body(self, app: &App, revision: Revision) -> Body {
        self.into_response(app, revision).into_body()
    }

    /// Like [`into_body`](Self::into_body), but equal responses are charged to the memory budget once.
    pub(super) fn into_response(mut self, app: &App, revision: Revision) -> Response {
        let first = self.chunk(FIRST_CHUNK_BYTES);
        if self.parts.is_empty() {
            return whole_response(first);
        }
        let rest =
            std::iter::from_fn(move || (!self.parts.is_empty()).then(|| self.chunk(CHUNK_BYTES)));
        let chunks = stream::iter(std::iter::once(first).chain(rest));
        Body::from_stream(app.coordinator().pins().abortable(revision, chunks)).into_response()
    }

    /// Encodes at least `bytes`, or all that is left.
    pub(super) fn chunk(&mut self, bytes: usize) -> Bytes {
        let mut chunk = Vec::new();
        while chunk.len() < bytes
            && let Some(part) = self.parts.front_mut()
        {
            let has_more = match part {
                Part::List(write_item) => write_item(&mut chunk),
                Part::Encoded(encoded) => {
                    chunk.append(encoded);
                    false
                }
            };
            if !has_more {
                self.parts.pop_front();
            }
        }
        // One change wakes many clients, which then read the same result.
        payload::share(chunk.into())
    }
}

/// Builds a response without a content type from bytes that are already shared.
pub(super) fn whole_response(body: Bytes) -> Response {
    if payload::is_large(body.len()) {
        Parts::from_iter([body]).into_response()
    } else {
        Response::new(body.into())
    }
}

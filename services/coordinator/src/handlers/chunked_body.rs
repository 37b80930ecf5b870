//! Response bodies whose lists are encoded while the client reads them.
//!
//! A response holds one chunk at a time, however long its lists are. One that fits into the first
//! chunk is sent with a known length.

use std::collections::VecDeque;

use axum::body::Body;
use bytes::Bytes;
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
    pub(super) fn into_body(mut self, app: &App, revision: Revision) -> Body {
        let first = self.chunk(FIRST_CHUNK_BYTES);
        if self.parts.is_empty() {
            return Body::from(first);
        }
        let rest =
            std::iter::from_fn(move || (!self.parts.is_empty()).then(|| self.chunk(CHUNK_BYTES)));
        let chunks = stream::iter(std::iter::once(first).chain(rest));
        Body::from_stream(app.coordinator().pins().abortable(revision, chunks))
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
        chunk.into()
    }
}

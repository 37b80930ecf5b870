//! The body of a request, in one buffer or in several.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, header};

pub(crate) struct RequestBody {
    pub(crate) first: Bytes,
    pub(crate) rest: Vec<Bytes>,
}

impl From<Bytes> for RequestBody {
    fn from(first: Bytes) -> Self {
        Self { first, rest: Vec::new() }
    }
}

impl RequestBody {
    pub(super) fn into_contiguous(self) -> Bytes {
        if self.rest.is_empty() { self.first } else { self.into_parts().concat().into() }
    }

    /// Declares the length of several buffers in `headers`, so that they need no chunked coding.
    pub(super) fn into_reqwest(self, headers: &mut HeaderMap) -> reqwest::Body {
        if self.rest.is_empty() {
            return self.first.into();
        }
        let parts = self.into_parts();
        let len: usize = parts.iter().map(Bytes::len).sum();
        headers.insert(header::CONTENT_LENGTH, len.into());
        reqwest::Body::wrap_stream(stream::iter(parts.into_iter().map(Ok::<_, Infallible>)))
    }

    fn into_parts(mut self) -> Vec<Bytes> {
        self.rest.insert(0, self.first);
        self.rest
    }
}

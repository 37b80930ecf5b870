//! The output for one receiver: its own bytes, with shared payloads between them.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderValue, header};
use http_body::{Frame, SizeHint};
use serde::Serialize;

use super::{copy, is_large};
use crate::problem::Problem;

/// A sequence of bytes that refers to its large payloads instead of containing them.
#[derive(Debug, Default)]
pub struct Parts {
    sealed: Vec<Bytes>,
    sealed_len: usize,
    tail: Vec<u8>,
}

impl Parts {
    #[must_use]
    pub const fn len(&self) -> usize {
        self.sealed_len + self.tail.len()
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true if the bytes include a large payload.
    #[must_use]
    pub const fn has_payloads(&self) -> bool {
        !self.sealed.is_empty()
    }

    /// Returns the buffer to which the receiver's own bytes are appended.
    pub const fn tail(&mut self) -> &mut Vec<u8> {
        &mut self.tail
    }

    /// Appends bytes, and shares them if they are large.
    #[inline]
    pub fn put(&mut self, bytes: &[u8]) {
        if is_large(bytes.len()) {
            self.push(copy(bytes));
        } else {
            self.tail.extend_from_slice(bytes);
        }
    }

    /// Appends bytes that are already shared.
    pub fn push(&mut self, bytes: Bytes) {
        if !is_large(bytes.len()) {
            return self.tail.extend_from_slice(&bytes);
        }
        self.seal_tail();
        self.sealed_len += bytes.len();
        self.sealed.push(bytes);
    }

    /// Moves all bytes of `later` to the end.
    pub fn append(&mut self, later: &mut Self) {
        for part in std::mem::take(later).finish() {
            self.push(part);
        }
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    #[must_use]
    pub fn finish(mut self) -> Vec<Bytes> {
        self.seal_tail();
        self.sealed
    }

    /// Returns the bytes in one buffer, which copies the payloads.
    #[must_use]
    pub fn into_contiguous(self) -> Vec<u8> {
        if self.has_payloads() { self.finish().concat() } else { self.tail }
    }

    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            self.sealed_len += self.tail.len();
            self.sealed.push(std::mem::take(&mut self.tail).into());
        }
    }
}

impl FromIterator<Bytes> for Parts {
    fn from_iter<I: IntoIterator<Item = Bytes>>(shared: I) -> Self {
        let mut parts = Self::default();
        for part in shared {
            parts.push(part);
        }
        parts
    }
}

impl io::Write for Parts {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.put(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A response extension with the frames of a buffered body, which other responses may also hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedFrames(pub(crate) Vec<Bytes>);

/// The response has a length, but no content type.
impl IntoResponse for Parts {
    fn into_response(self) -> Response {
        if !self.has_payloads() {
            return Response::new(self.tail.into());
        }
        let len = self.len();
        let frames = self.finish();
        let body = PartsBody { frames: frames.clone().into_iter(), len };
        let mut response = Response::new(Body::new(body));
        response.extensions_mut().insert(SharedFrames(frames));
        response
    }
}

struct PartsBody {
    frames: std::vec::IntoIter<Bytes>,
    /// The size of the remaining frames.
    len: usize,
}

impl http_body::Body for PartsBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(frame) = self.frames.next() else { return Poll::Ready(None) };
        self.len -= frame.len();
        Poll::Ready(Some(Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.len == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.len as u64)
    }
}

/// A JSON response that shares its large raw values, and its large strings that need no escapes.
#[derive(Debug)]
pub struct SharedJson<T>(T);

impl<T> SharedJson<T> {
    pub const fn new(value: T) -> Self {
        Self(value)
    }
}

impl<T: Serialize> IntoResponse for SharedJson<T> {
    fn into_response(self) -> Response {
        let mut parts = Parts::default();
        if let Err(error) = serde_json::to_writer(&mut parts, &self.0) {
            return Problem::internal(&error).into_response();
        }
        let mut response = parts.into_response();
        let json = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, json);
        response
    }
}

//! Prefetches small request bodies before the service is called.
//!
//! A handler that has to wait for its body is polled twice, through all the middleware, which adds
//! 7% to the CPU time of a publish. Most bodies are small and arrive with their headers, so the
//! service receives them complete.

use std::pin::Pin;
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::poll_fn;
use http::{Request, Version, header};
use http_body::Body as _;
use hyper::body::Incoming;

/// Maximum prefetch per connection. It is small because the request is not yet authenticated.
const MAX_PREFETCH_BYTES: u64 = 16 * 1024;

/// The part of a body that was read before the service was called.
#[derive(Debug)]
pub(super) enum Prefetched {
    Complete(Bytes),
    /// The first chunk, if any. The service reads the rest.
    Partial(Option<Result<Bytes, hyper::Error>>),
}

/// Reads a small body without waiting. hyper delivers the bytes that have already arrived before it
/// first polls the service.
pub(super) async fn read(request: &mut Request<Incoming>) -> Prefetched {
    let is_http2 = request.version() == Version::HTTP_2;
    let is_small = match request.body().size_hint().exact() {
        Some(len) => len > 0 && len <= MAX_PREFETCH_BYTES,
        // gRPC declares no length. One frame is small enough, as 16 KiB is the frame size limit.
        None => is_http2,
    };
    // Reading would send `100 Continue` before the request has been admitted.
    if !is_small || request.headers().contains_key(header::EXPECT) {
        return Prefetched::Partial(None);
    }
    let body = request.body_mut();
    poll_fn(|cx| {
        let Poll::Ready(frame) = Pin::new(&mut *body).poll_frame(cx) else {
            return Poll::Ready(Prefetched::Partial(None));
        };
        let data = frame.map(|frame| frame.map(|frame| frame.into_data().unwrap_or_default()));
        Poll::Ready(match data {
            Some(Ok(data)) if body.is_end_stream() => Prefetched::Complete(data),
            None => Prefetched::Complete(Bytes::new()),
            part => Prefetched::Partial(part),
        })
    })
    .await
}

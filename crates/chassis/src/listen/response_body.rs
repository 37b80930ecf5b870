//! The response body that a connection passes to hyper.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use http_body::{Frame, SizeHint};

use super::connection_state::Exchange;

/// The protocol that a response is sent in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    Http1,
    Http2,
    /// HTTP/2 without a `Content-Length`. Some proxies would end the stream before the trailers.
    Grpc,
}

/// An HTTP/2 frame that keeps its stream counted as open until the client has let it be written.
struct UnwrittenFrame {
    data: Bytes,
    _exchange: Exchange,
}

impl AsRef<[u8]> for UnwrittenFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// A response body that reports its progress to the connection. hyper drops it after the last
/// frame.
pub(super) struct ResponseBody {
    body: Body,
    exchange: Exchange,
    framing: Framing,
    /// The body is waiting for the service, so the connection does not count as idle.
    is_waiting: bool,
}

impl ResponseBody {
    pub(super) fn new(body: Body, exchange: impl Into<Exchange>, framing: Framing) -> Self {
        Self { body, exchange: exchange.into(), framing, is_waiting: false }
    }

    fn set_waiting(&mut self, is_waiting: bool) {
        match (self.is_waiting, is_waiting) {
            (false, true) => self.exchange.state().pause_body(),
            (true, false) => self.exchange.state().resume_body(),
            _ => {}
        }
        self.is_waiting = is_waiting;
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        self.set_waiting(false);
        self.exchange.state().start_flushing();
    }
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        self.set_waiting(frame.is_pending());
        if self.framing == Framing::Http1 {
            return frame;
        }
        let counted = |data| {
            let exchange = Exchange::from(Arc::clone(self.exchange.state()));
            Bytes::from_owner(UnwrittenFrame { data, _exchange: exchange })
        };
        frame.map_ok(|frame| frame.map_data(counted))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.framing == Framing::Grpc { SizeHint::default() } else { self.body.size_hint() }
    }
}

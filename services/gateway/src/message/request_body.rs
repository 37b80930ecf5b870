//! The request body: streamed upstream frame by frame, and buffered for replay up to a limit.
//!
//! Most requests have no body, and nothing is allocated for those.

use std::error::Error;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use http::request::Parts;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt as _;
use resilience::retry::{BodyState, REPLAY_BYTES_MAX, ReplayBody, ReplayError, ReplayHandle};

use crate::message::body::{BoxBody, SendBody, boxed, error_to_forward};
use crate::message::headers::{is_identity, remove_all};
use crate::message::upload::{Upload, UploadTracker};

/// The largest body that [`RequestBody::prefetch`] waits for. It fits in the replay buffer.
const PREFETCH_MAX_BYTES: u64 = 64 * 1024;
/// Timeout of [`RequestBody::prefetch`].
const PREFETCH_TIMEOUT: Duration = Duration::from_millis(20);

/// A request body that can be replayed for retries. Clones share it.
#[derive(Clone)]
pub(crate) struct RequestBody(Option<Replayable>);

#[derive(Clone)]
struct Replayable {
    body: ReplayHandle<Inbound>,
    state: Arc<InboundState>,
    fits_buffer: bool,
}

impl RequestBody {
    pub(crate) const EMPTY: Self = Self(None);

    /// Wraps a body that is already in memory.
    pub(crate) fn new(body: impl SendBody) -> Self {
        Self::with(body, None)
    }

    /// Wraps the body of a client's request, which it may still be sending.
    pub(crate) fn of_request(head: &Parts, body: impl SendBody) -> Self {
        if body.is_end_stream() || chassis::is_body_received(&head.extensions) {
            Self::new(body)
        } else {
            Self::with(body, Some(UploadTracker::new()))
        }
    }

    fn with(body: impl SendBody, upload: Option<UploadTracker>) -> Self {
        if body.is_end_stream() {
            return Self::EMPTY;
        }
        let fits_buffer =
            body.size_hint().upper().is_some_and(|len| len <= REPLAY_BYTES_MAX as u64);
        let state = Arc::new(InboundState { error: OnceLock::new(), upload });
        let body = Inbound { body: boxed(body), state: Arc::clone(&state) };
        Self(Some(Replayable { body: ReplayHandle::new(body), state, fits_buffer }))
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns true if the body is known to be small enough for a replay.
    pub(crate) fn fits_buffer(&self) -> bool {
        self.0.as_ref().is_none_or(|inner| inner.fits_buffer)
    }

    /// Returns the progress of the client's upload.
    pub(crate) fn upload(&self) -> Upload {
        let tracker = self.0.as_ref().and_then(|inner| inner.state.upload.as_ref());
        tracker.map(UploadTracker::get).unwrap_or_default()
    }

    /// Waits briefly for a small body of known length and reads it into the replay buffer. Such a
    /// body usually follows its headers immediately, and the upstream can then be sent a deadline.
    pub(crate) async fn prefetch(&self) {
        let Some(mut body) = self.attempt() else { return };
        if body.size_hint().exact().is_some_and(|len| len <= PREFETCH_MAX_BYTES) {
            let read = async { while let Some(Ok(_)) = body.frame().await {} };
            let _ = tokio::time::timeout(PREFETCH_TIMEOUT, read).await;
        }
    }

    /// Returns how much of the body the replay buffer holds.
    pub(crate) fn state(&self) -> BodyState {
        self.0.as_ref().map_or(BodyState::Complete, |inner| inner.body.state())
    }

    /// Returns the body for the next attempt, or `None` if it can no longer be replayed.
    pub(crate) fn attempt(&self) -> Option<OutboundBody> {
        match &self.0 {
            None => Some(OutboundBody(None)),
            Some(inner) => {
                let body = GatedBody { body: inner.body.attempt()?, gate: None };
                Some(OutboundBody(Some(Box::new(body))))
            }
        }
    }

    /// Returns the error with which reading the client's body failed, if any.
    pub(crate) fn client_error(&self) -> Option<InboundError> {
        self.0.as_ref().and_then(|inner| inner.state.error.get().cloned())
    }
}

/// The body of one attempt. It is boxed, because hyper copies a request a dozen times.
pub(crate) struct OutboundBody(Option<Box<GatedBody>>);

struct GatedBody {
    body: ReplayBody<Inbound>,
    gate: Option<Arc<BodyGate>>,
}

/// Delays the body of one attempt, so that it stays replayable if the endpoint rejects the headers.
#[derive(Default)]
pub(crate) struct BodyGate {
    is_open: AtomicBool,
    waker: AtomicWaker,
}

impl BodyGate {
    pub(crate) fn open(&self) {
        self.is_open.store(true, SeqCst);
        self.waker.wake();
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_open.load(SeqCst)
    }
}

impl OutboundBody {
    /// Makes the body yield no frame until `gate` opens.
    pub(crate) fn wait_for(&mut self, gate: Arc<BodyGate>) {
        if let Some(body) = &mut self.0 {
            body.gate = Some(gate);
        }
    }
}

impl Body for OutboundBody {
    type Data = Bytes;
    type Error = ReplayError<InboundError>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(GatedBody { body, gate }) = self.0.as_deref_mut() else {
            return Poll::Ready(None);
        };
        if let Some(gate) = gate {
            gate.waker.register(cx.waker());
            if !gate.is_open() {
                return Poll::Pending;
            }
        }
        Pin::new(body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|gated| gated.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |gated| gated.body.size_hint())
    }
}

/// The downstream body. It records the cause of a read error, because the upstream HTTP client
/// reports only that one occurred. The `chassis` layers enforce its size limit and idle timeout.
struct Inbound {
    body: BoxBody,
    state: Arc<InboundState>,
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot read the request body")]
pub(crate) struct InboundError(#[source] Arc<dyn Error + Send + Sync>);

/// The state that an [`Inbound`] body shares with its call.
struct InboundState {
    error: OnceLock<InboundError>,
    /// `None` if the body is already in memory.
    upload: Option<UploadTracker>,
}

impl Body for Inbound {
    type Data = Bytes;
    type Error = InboundError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, InboundError>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx).map(|next| match next? {
            Ok(mut frame) => {
                // Some servers merge the trailers into the headers.
                if let Some(trailers) = frame.trailers_mut() {
                    remove_all(trailers, is_identity);
                }
                Some(Ok(frame))
            }
            Err(error) => error_to_forward(&self.body, error).map(Err),
        });
        if let Some(upload) = &self.state.upload {
            match &polled {
                Poll::Pending => upload.pending(),
                Poll::Ready(Some(Ok(frame))) => {
                    let len = frame.data_ref().map_or(0, Bytes::len);
                    upload.advanced(len, frame.is_data() && !self.body.is_end_stream());
                }
                Poll::Ready(None) => upload.advanced(0, false),
                Poll::Ready(Some(Err(_))) => (),
            }
        }
        polled.map_err(|error| {
            self.state.error.get_or_init(|| InboundError(Arc::from(error))).clone()
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{Empty, StreamBody};

    use super::*;

    #[test]
    fn empty_body_can_be_replayed_repeatedly() {
        let empty = RequestBody::new(Empty::<Bytes>::new());
        assert_eq!(empty.state(), BodyState::Complete);
        assert!((0..3).all(|_| empty.attempt().is_some_and(|body| body.is_end_stream())));
    }

    #[tokio::test]
    async fn client_disconnect_records_its_cause() {
        let frames = vec![Err::<Frame<Bytes>, crate::message::body::BoxError>("reset".into())];
        let failing = boxed(StreamBody::new(futures_util::stream::iter(frames)));
        let body = RequestBody::new(failing);
        assert!(body.attempt().unwrap().collect().await.is_err());
        let error = body.client_error().unwrap();
        assert_eq!(error.source().unwrap().to_string(), "reset");
    }
}

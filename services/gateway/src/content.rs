//! A request's content: sent on frame by frame, and kept as far as it may have to be sent again.
//!
//! Most requests have none, and for those nothing is allocated.

use std::error::Error;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use resilience::retry::{BodyState, ReplayBody, ReplayError, ReplayHandle};

use crate::body::{BoxBody, BoxError, boxed};

/// What a request says besides its head. Clones share it.
#[derive(Clone)]
pub(crate) struct Content(Option<Kept>);

#[derive(Clone)]
struct Kept {
    body: ReplayHandle<Inbound>,
    fault: FaultCell,
}

impl Content {
    pub(crate) const NOTHING: Self = Self(None);

    pub(crate) fn new<B>(body: B) -> Self
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        if body.is_end_stream() {
            return Self::NOTHING;
        }
        let (body, fault) = Inbound::new(boxed(body));
        Self(Some(Kept { body: ReplayHandle::new(body), fault }))
    }

    /// What is kept so far.
    pub(crate) fn state(&self) -> BodyState {
        self.0.as_ref().map_or(BodyState::Complete, |kept| kept.body.state())
    }

    /// For the next attempt; `None` if it cannot be sent again.
    pub(crate) fn attempt(&self) -> Option<OutboundBody> {
        match &self.0 {
            None => Some(OutboundBody(None)),
            Some(kept) => kept.body.attempt().map(|body| OutboundBody(Some(body))),
        }
    }

    /// Why the client's body failed, if it did.
    pub(crate) fn fault(&self) -> Option<InboundError> {
        self.0.as_ref().and_then(|kept| kept.fault.get())
    }
}

/// What goes upstream in one attempt.
pub(crate) struct OutboundBody(Option<ReplayBody<Inbound>>);

impl Body for OutboundBody {
    type Data = Bytes;
    type Error = ReplayError<InboundError>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(cx),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), Body::size_hint)
    }
}

/// The body of a client's request. It remembers why it failed, because the HTTP client that sends
/// it on reports only that it did. Its size and pauses are bounded by the layers of `chassis`.
struct Inbound {
    body: BoxBody,
    fault: FaultCell,
}

/// Why a client's body could not be read to its end.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot read the request body")]
pub(crate) struct InboundError(#[source] Arc<dyn Error + Send + Sync>);

/// Where an [`Inbound`] body leaves the reason of its failure.
#[derive(Clone, Default)]
struct FaultCell(Arc<OnceLock<InboundError>>);

impl FaultCell {
    /// Why the client's body failed, if it did.
    fn get(&self) -> Option<InboundError> {
        self.0.get().cloned()
    }
}

impl Inbound {
    fn new(body: BoxBody) -> (Self, FaultCell) {
        let fault = FaultCell::default();
        (Self { body, fault: fault.clone() }, fault)
    }
}

impl Body for Inbound {
    type Data = Bytes;
    type Error = InboundError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, InboundError>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(frame.map(|frame| {
            frame.map_err(|error| {
                self.fault.0.get_or_init(|| InboundError(Arc::from(error))).clone()
            })
        }))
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
    use http_body_util::{BodyExt as _, Empty, StreamBody};

    use super::*;

    #[test]
    fn nothing_is_sent_as_often_as_it_takes() {
        let nothing = Content::new(Empty::<Bytes>::new());
        assert_eq!(nothing.state(), BodyState::Complete);
        assert!((0..3).all(|_| nothing.attempt().is_some_and(|body| body.is_end_stream())));
    }

    #[tokio::test]
    async fn a_client_that_hangs_up_leaves_the_reason_behind() {
        let frames = vec![Err::<Frame<Bytes>, BoxError>("reset".into())];
        let cut = boxed(StreamBody::new(futures_util::stream::iter(frames)));
        let content = Content::new(cut);
        assert!(content.attempt().unwrap().collect().await.is_err());
        let error = content.fault().unwrap();
        assert_eq!(error.source().unwrap().to_string(), "reset");
    }
}

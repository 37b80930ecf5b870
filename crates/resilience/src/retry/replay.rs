//! A streaming request body that can be replayed for a retry.
//!
//! Frames are forwarded immediately, and a copy of each is buffered, including trailers. Once the
//! buffer exceeds [`REPLAY_BYTES_MAX`], it is dropped and the body can no longer be replayed.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use mutex::Mutex;

use super::BodyState;

/// Maximum number of body bytes that are buffered for a retry.
pub const REPLAY_BYTES_MAX: usize = 64 * 1024;

/// The state that all attempts share: the unread part of the body and the buffered frames.
#[derive(Debug)]
struct Shared<B> {
    unread: B,
    buffered: Vec<BufferedFrame>,
    buffered_bytes: usize,
    state: BodyState,
    /// Number of the current attempt. An earlier attempt must not consume its frames.
    attempt: u64,
}

#[derive(Clone, Debug)]
enum BufferedFrame {
    Data(Bytes),
    Trailers(HeaderMap),
}

impl BufferedFrame {
    fn frame(self) -> Frame<Bytes> {
        match self {
            Self::Data(data) => Frame::data(data),
            Self::Trailers(trailers) => Frame::trailers(trailers),
        }
    }

    fn len(&self) -> u64 {
        match self {
            Self::Data(data) => data.len() as u64,
            Self::Trailers(_) => 0,
        }
    }
}

/// Creates the body for each attempt, and reports whether it can be replayed.
#[derive(Debug)]
pub struct ReplayHandle<B>(Arc<Mutex<Shared<B>>>);

impl<B> Clone for ReplayHandle<B> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<B: Body<Data = Bytes>> ReplayHandle<B> {
    /// Takes ownership of a request body.
    pub fn new(body: B) -> Self {
        let state = if body.is_end_stream() { BodyState::Complete } else { BodyState::Untouched };
        Self(Arc::new(Mutex::new(Shared {
            unread: body,
            buffered: Vec::new(),
            buffered_bytes: 0,
            state,
            attempt: 0,
        })))
    }

    /// Returns the buffering state.
    #[must_use]
    pub fn state(&self) -> BodyState {
        self.0.lock().state
    }

    /// Returns the body for the next attempt: the buffered frames, followed by the unread ones.
    /// Bodies of earlier attempts then fail instead of reading new frames. Returns `None` if the
    /// body cannot be replayed.
    #[must_use]
    pub fn attempt(&self) -> Option<ReplayBody<B>> {
        let mut shared = self.0.lock();
        if shared.state == BodyState::Truncated {
            return None;
        }
        shared.attempt += 1;
        let replayed = shared.buffered.iter().cloned().collect();
        Some(ReplayBody { shared: Arc::clone(&self.0), attempt: shared.attempt, replayed })
    }
}

/// The body of one attempt.
#[derive(Debug)]
pub struct ReplayBody<B> {
    shared: Arc<Mutex<Shared<B>>>,
    attempt: u64,
    replayed: VecDeque<BufferedFrame>,
}

/// Error of a [`ReplayBody`].
#[derive(Debug, thiserror::Error)]
pub enum ReplayError<E> {
    /// A later attempt has taken over the body.
    #[error("a newer attempt has taken over the request body")]
    Superseded,
    /// The original body failed.
    #[error("the request body ended early")]
    Body(#[source] E),
}

impl<B: Body<Data = Bytes> + Unpin> Body for ReplayBody<B> {
    type Data = Bytes;
    type Error = ReplayError<B::Error>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if let Some(buffered) = self.replayed.pop_front() {
            return Poll::Ready(Some(Ok(buffered.frame())));
        }
        let mut shared = self.shared.lock();
        if shared.attempt != self.attempt {
            return Poll::Ready(Some(Err(ReplayError::Superseded)));
        }
        match std::task::ready!(Pin::new(&mut shared.unread).poll_frame(cx)) {
            Some(Ok(frame)) => {
                shared.buffer(&frame);
                Poll::Ready(Some(Ok(frame)))
            }
            Some(Err(error)) => {
                shared.drop_buffer();
                Poll::Ready(Some(Err(ReplayError::Body(error))))
            }
            None => {
                shared.finish();
                Poll::Ready(None)
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.replayed.is_empty() && self.shared.lock().unread.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let replayed: u64 = self.replayed.iter().map(BufferedFrame::len).sum();
        let unread = self.shared.lock().unread.size_hint();
        let mut hint = SizeHint::new();
        hint.set_lower(unread.lower() + replayed);
        if let Some(upper) = unread.upper() {
            hint.set_upper(upper + replayed);
        }
        hint
    }
}

impl<B: Body<Data = Bytes>> Shared<B> {
    fn buffer(&mut self, frame: &Frame<Bytes>) {
        if self.state != BodyState::Truncated {
            self.state = BodyState::Partial;
            if let Some(data) = frame.data_ref() {
                self.buffered_bytes += data.len();
                self.buffered.push(BufferedFrame::Data(data.clone()));
            } else if let Some(trailers) = frame.trailers_ref() {
                self.buffered.push(BufferedFrame::Trailers(trailers.clone()));
            }
            if self.buffered_bytes > REPLAY_BYTES_MAX {
                self.drop_buffer();
            }
        }
        if self.unread.is_end_stream() {
            self.finish();
        }
    }

    fn finish(&mut self) {
        if self.state != BodyState::Truncated {
            self.state = BodyState::Complete;
        }
    }

    fn drop_buffer(&mut self) {
        self.state = BodyState::Truncated;
        self.buffered = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::{BodyExt, Full, StreamBody};

    use super::*;

    fn frames(sizes: &[usize]) -> impl Body<Data = Bytes, Error = Infallible> + Unpin + use<> {
        let mut frames: Vec<_> = sizes
            .iter()
            .map(|size| Ok::<_, Infallible>(Frame::data(Bytes::from(vec![b'x'; *size]))))
            .collect();
        let mut trailers = HeaderMap::new();
        trailers.insert("x-sum", "7".parse().unwrap());
        frames.push(Ok(Frame::trailers(trailers)));
        StreamBody::new(futures_util::stream::iter(frames))
    }

    async fn read<B>(body: ReplayBody<B>) -> (usize, bool)
    where
        B: Body<Data = Bytes> + Unpin,
        B::Error: std::fmt::Debug,
    {
        let collected = body.collect().await.unwrap();
        let trailers = collected.trailers().is_some();
        (collected.to_bytes().len(), trailers)
    }

    #[tokio::test]
    async fn second_attempt_replays_data_and_trailers() {
        let handle = ReplayHandle::new(frames(&[10, 20]));
        assert_eq!(handle.state(), BodyState::Untouched);
        assert_eq!(read(handle.attempt().unwrap()).await, (30, true));
        assert_eq!(handle.state(), BodyState::Complete);
        assert_eq!(read(handle.attempt().unwrap()).await, (30, true));
    }

    #[tokio::test]
    async fn retry_of_partly_read_body_replays_buffer_then_rest() {
        let handle = ReplayHandle::new(frames(&[10, 20, 30]));
        let mut first = handle.attempt().unwrap();
        first.frame().await.unwrap().unwrap();
        assert_eq!(handle.state(), BodyState::Partial);
        let second = handle.attempt().unwrap();
        assert!(matches!(first.frame().await, Some(Err(ReplayError::Superseded))));
        assert_eq!(read(second).await, (60, true));
    }

    #[tokio::test]
    async fn body_above_limit_streams_but_cannot_be_replayed() {
        let handle = ReplayHandle::new(frames(&[REPLAY_BYTES_MAX, 1]));
        assert_eq!(read(handle.attempt().unwrap()).await, (REPLAY_BYTES_MAX + 1, true));
        assert_eq!(handle.state(), BodyState::Truncated);
        assert!(handle.attempt().is_none());
    }

    #[tokio::test]
    async fn body_at_limit_is_fully_buffered() {
        let handle = ReplayHandle::new(frames(&[REPLAY_BYTES_MAX]));
        read(handle.attempt().unwrap()).await;
        assert_eq!(handle.state(), BodyState::Complete);
    }

    #[tokio::test]
    async fn exact_size_hint_is_preserved() {
        let handle = ReplayHandle::new(Full::new(Bytes::from_static(b"12345")));
        assert_eq!(handle.attempt().unwrap().size_hint().exact(), Some(5));
        handle.attempt().unwrap().frame().await.unwrap().unwrap();
        assert_eq!(handle.attempt().unwrap().size_hint().exact(), Some(5));
    }

    #[test]
    fn empty_body_is_complete_immediately() {
        let handle = ReplayHandle::new(Full::new(Bytes::new()));
        assert_eq!(handle.state(), BodyState::Complete);
    }
}

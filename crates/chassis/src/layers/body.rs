//! The size limit and the idle timeout of a request body.
//!
//! tower-http's `RequestBodyLimit` enforces the size. Its `TimeoutBody` is not used: it hides the
//! body's length, which the gateway forwards, and it cannot be read after a timeout, which an idle etcd
//! watch requires.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::Request;
use axum::response::IntoResponse as _;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body::{Body, Frame, SizeHint};
use http_body_util::LengthLimitError;
use mutex::Mutex;
use pin_project_lite::pin_project;
use tokio::time::{Instant, Sleep, sleep};
use tower::{BoxError, Service as _, service_fn};
use tower_http::body::Limited;
use tower_http::limit::RequestBodyLimit;

use crate::extract::{BodyError, MaxBody, too_large};
use crate::fast_path::ResponseFuture;
use crate::limit_overrides::UPLOAD_STEP_BYTES;

/// The limits of one request body.
#[derive(Clone, Debug)]
pub(crate) struct BodyLimit {
    max: MaxBody,
    idle_timeout: Duration,
    progress: Arc<Progress>,
}

/// The state that a body shares with the middleware around its handler.
#[derive(Debug, Default)]
struct Progress {
    disconnected: AtomicBool,
    last_data: Mutex<Option<Instant>>,
}

impl BodyLimit {
    pub(crate) fn new(max: MaxBody, idle_timeout: Duration) -> Self {
        Self { max, idle_timeout, progress: Arc::default() }
    }

    /// Returns true if the client closed the connection before it had sent the whole body.
    pub(crate) fn is_disconnected(&self) -> bool {
        self.progress.disconnected.load(Ordering::Relaxed)
    }

    /// The time at which the handler last completed [`UPLOAD_STEP_BYTES`] of the body.
    pub(super) fn last_data(&self) -> Option<Instant> {
        *self.progress.last_data.lock()
    }

    /// Calls `handler` with the limited body, or responds with 413 if `Content-Length` is too large.
    pub(super) fn call(
        &self,
        handler: &mut dyn FnMut(Request) -> ResponseFuture,
        request: Request,
    ) -> ResponseFuture {
        let has_length = request.body().size_hint().exact().is_some();
        let mut is_accepted = false;
        let service = service_fn(|request: Request<Limited<axum::body::Body>>| {
            is_accepted = true;
            let limit = self.clone();
            let timed =
                |inner| IdleTimeoutBody { inner, limit, has_length, step_bytes: 0, timer: None };
            handler(request.map(timed).map(axum::body::Body::new)).map(Ok::<_, Infallible>)
        });
        let max = self.max;
        let response = RequestBodyLimit::new(service, self.max_bytes()).call(request);
        Box::pin(response.map(move |Ok(response)| {
            if is_accepted {
                response.map(axum::body::Body::new)
            } else {
                too_large(max).into_response()
            }
        }))
    }

    /// Limits a body whose declared length the caller has checked.
    pub(crate) fn wrap(&self, body: axum::body::Body) -> axum::body::Body {
        let has_length = body.size_hint().exact().is_some();
        let inner = http_body_util::Limited::new(body, self.max_bytes());
        let limit = self.clone();
        axum::body::Body::new(IdleTimeoutBody {
            inner,
            limit,
            has_length,
            step_bytes: 0,
            timer: None,
        })
    }

    fn max_bytes(&self) -> usize {
        usize::try_from(self.max.0).unwrap_or(usize::MAX)
    }

    fn classify(&self, error: BoxError) -> BodyError {
        if error.is::<LengthLimitError>() {
            return BodyError::TooLarge { max: self.max };
        }
        let first: &(dyn Error + 'static) = &*error;
        let causes = || std::iter::successors(Some(first), |&error| error.source());
        // The budget has rejected the body of an application's request.
        if let Some(BodyError::Rejected(problem)) = causes().find_map(|cause| cause.downcast_ref())
        {
            return BodyError::Rejected(problem.details().clone().into());
        }
        // hyper reports invalid chunks with these kinds. Any other error is a closed connection or stream.
        let is_malformed = causes()
            .filter_map(|error| error.downcast_ref::<io::Error>().map(io::Error::kind))
            .any(|kind| matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput));
        self.progress.disconnected.fetch_or(!is_malformed, Ordering::Relaxed);
        BodyError::Broken(error)
    }
}

pin_project! {
    /// Yields an error each time that no data arrives within the idle timeout. Reading may continue.
    struct IdleTimeoutBody<B> {
        #[pin]
        inner: B,
        limit: BodyLimit,
        // `Limited` derives a size hint from the limit, which must not be taken for the body's length.
        has_length: bool,
        // Bytes read since `last_data` was updated.
        step_bytes: usize,
        // Created when the body is first pending.
        #[pin]
        timer: Option<Sleep>,
    }
}

impl<B: Body<Data = Bytes, Error = BoxError>> Body for IdleTimeoutBody<B> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let mut this = self.project();
        let after = this.limit.idle_timeout;
        let frame = match this.inner.poll_frame(cx) {
            Poll::Ready(frame) => {
                frame.map(|result| result.map_err(|error| this.limit.classify(error)))
            }
            Poll::Pending => {
                if this.timer.is_none() {
                    this.timer.set(Some(sleep(after)));
                }
                ready!(this.timer.as_mut().as_pin_mut().expect("the timer is set above").poll(cx));
                Some(Err(BodyError::Stalled { after }))
            }
        };
        if let Some(Ok(frame)) = &frame {
            *this.step_bytes += frame.data_ref().map_or(0, Bytes::len);
        }
        if *this.step_bytes >= UPLOAD_STEP_BYTES {
            *this.step_bytes = 0;
            *this.limit.progress.last_data.lock() = Some(Instant::now());
        }
        if let Some(timer) = this.timer.as_pin_mut() {
            timer.reset(Instant::now() + after);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        if self.has_length { self.inner.size_hint() } else { SizeHint::default() }
    }
}

#[cfg(test)]
mod tests {
    use api::problem::Code;
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::extract::unreadable;

    const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

    /// The body that a handler receives with a limit of 8 bytes.
    async fn limited(body: axum::body::Body) -> axum::body::Body {
        let mut echo =
            |request: Request| async { http::Response::new(request.into_body()) }.boxed();
        let limit = BodyLimit::new(MaxBody(8), IDLE_TIMEOUT);
        limit.call(&mut echo, Request::new(body)).await.into_body()
    }

    #[tokio::test]
    async fn body_at_limit_passes_and_one_more_byte_fails() {
        for (len, expected) in [(8, None), (9, Some(Code::TooLarge))] {
            let result = limited(vec![0_u8; len].into()).await.collect().await;
            assert_eq!(result.err().map(|error| unreadable(&error).code()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn idle_body_reports_each_timeout_and_stays_readable() {
        let late = futures_util::stream::once(async {
            sleep(IDLE_TIMEOUT * 5 / 2).await;
            Ok::<_, Infallible>("late")
        });
        let mut body = limited(axum::body::Body::from_stream(late)).await;
        assert_eq!(body.size_hint().upper(), None);
        for _ in 0..2 {
            let error = body.frame().await.unwrap().unwrap_err();
            assert_eq!(unreadable(&error).code(), Code::RequestTimeout);
        }
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), "late");
    }
}

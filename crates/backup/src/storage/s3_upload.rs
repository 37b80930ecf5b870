//! A request body that reports its progress, so that a slow upload is not mistaken for a stalled one.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use object_store::client::{HttpError, HttpRequestBody};
use tokio::sync::Notify;
use tokio::time::timeout;

/// The connection takes a frame whenever its buffers have capacity.
const FRAME_BYTES: usize = 32 << 10;

pub(super) struct Upload {
    body: HttpRequestBody,
    /// The rest of the last frame of `body`.
    unsent: Bytes,
    remaining_bytes: usize,
    advanced: Arc<Notify>,
}

impl Upload {
    pub(super) fn new(body: HttpRequestBody) -> Self {
        let remaining_bytes = body.content_length();
        Self { body, unsent: Bytes::new(), remaining_bytes, advanced: Arc::default() }
    }

    /// Resolves when the connection has taken no frame for `limit`.
    pub(super) fn stalled(&self, limit: Duration) -> impl Future<Output = ()> + use<> {
        let advanced = self.advanced.clone();
        async move { while timeout(limit, advanced.notified()).await.is_ok() {} }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                Some(Ok(frame)) => self.unsent = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let len = self.unsent.len().min(FRAME_BYTES);
        self.remaining_bytes -= len;
        self.advanced.notify_one();
        Poll::Ready(Some(Ok(Frame::data(self.unsent.split_to(len)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream() && self.unsent.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining_bytes as u64)
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_upload_is_complete_and_stalls_only_after_its_last_frame() {
        const LIMIT: Duration = Duration::from_secs(10);
        let content: Bytes = (0..=u8::MAX).cycle().take(9 * FRAME_BYTES + 1).collect();
        let mut upload = Upload::new(content.clone().into());
        let stalled = upload.stalled(LIMIT);
        let mut sent = Vec::new();
        let send = async {
            while let Some(frame) = upload.frame().await {
                sent.extend(frame.unwrap().into_data().unwrap());
                sleep(LIMIT / 2).await;
            }
        };
        let start = Instant::now();
        tokio::join!(stalled, send);
        assert_eq!(start.elapsed(), 9 * LIMIT / 2 + LIMIT);
        assert_eq!(sent, content);
    }
}

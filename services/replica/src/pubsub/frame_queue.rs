//! The frames that wait for one direction of a link. A sender never waits for the other node.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::Stream;
use mutex::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// The size at which the queue discards its frames and ends the link.
const MAX_LINK_BYTES: usize = 64 << 20;
/// The size above which the queue is congested, until it is empty again.
const CONGESTED_BYTES: usize = 8 << 20;
/// The time for which publishers wait for a congested queue. A slower node must not slow them down.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Small frames are joined into chunks of this size, each of which is one write.
const CHUNK_BYTES: usize = 256 << 10;
/// The idle time after which the other node gets a keepalive.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    frames: VecDeque<Bytes>,
    bytes: usize,
    congested_since: Option<Instant>,
}

fn memory(frame: &Bytes) -> usize {
    size_of::<Bytes>() + frame.len()
}

/// A queue of encoded frames that is bounded in bytes.
#[derive(Default)]
pub(crate) struct FrameQueue {
    state: Mutex<State>,
    pushed: Notify,
    closed: CancellationToken,
}

pub(crate) struct CloseGuard<'a>(&'a FrameQueue);

impl Drop for CloseGuard<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl FrameQueue {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds a frame, or closes the queue if it is full. No frame follows one that was dropped.
    pub(crate) fn push(&self, frame: Bytes) {
        let mut state = self.state();
        if self.is_closed() {
            return;
        }
        state.bytes += memory(&frame);
        state.frames.push_back(frame);
        if state.bytes > MAX_LINK_BYTES {
            tracing::warn!("ending a Pub/Sub link whose other node does not keep up");
            *state = State::default();
            self.close();
        } else if state.bytes > CONGESTED_BYTES {
            state.congested_since.get_or_insert_with(Instant::now);
        }
        drop(state);
        self.pushed.notify_one();
    }

    /// Ends the stream after the frames that are already queued.
    pub(super) fn close(&self) {
        self.closed.cancel();
        self.pushed.notify_one();
    }

    /// Returns a guard that closes the queue, for a task that can be cancelled.
    pub(crate) fn close_on_drop(&self) -> CloseGuard<'_> {
        CloseGuard(self)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.is_cancelled()
    }

    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }

    pub(super) fn is_congested(&self) -> bool {
        self.state().congested_since.is_some()
    }

    pub(super) fn needs_pause(&self) -> bool {
        self.state().congested_since.is_some_and(|since| since.elapsed() < MAX_PAUSE)
    }

    /// Removes the oldest frames, up to about [`CHUNK_BYTES`].
    fn take_chunk(&self) -> Option<Bytes> {
        let mut state = self.state();
        let mut chunk = BytesMut::new();
        while chunk.len() < CHUNK_BYTES
            && let Some(frame) = state.frames.pop_front()
        {
            state.bytes -= memory(&frame);
            chunk.extend_from_slice(&frame);
        }
        if state.frames.is_empty() {
            state.congested_since = None;
        }
        (!chunk.is_empty()).then(|| chunk.freeze())
    }

    async fn next_chunk(&self, keepalive: &Bytes) -> Option<Bytes> {
        loop {
            if let Some(chunk) = self.take_chunk() {
                return Some(chunk);
            }
            if self.is_closed() {
                return None;
            }
            if timeout(KEEPALIVE_INTERVAL, self.pushed.notified()).await.is_err() {
                return Some(keepalive.clone());
            }
        }
    }

    /// Returns the frames as an HTTP body, with the frame `keepalive` whenever it is idle.
    pub(crate) fn into_stream(self: Arc<Self>, keepalive: Bytes) -> impl Stream<Item = Bytes> {
        futures_util::stream::unfold((self, keepalive), |(queue, keepalive)| async move {
            let chunk = queue.next_chunk(&keepalive).await?;
            Some((chunk, (queue, keepalive)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn overflow_ends_stream_without_gap() {
        let queue = FrameQueue::default();
        let frame = Bytes::from(vec![1; 1 << 20]);
        for _ in 0..63 {
            queue.push(frame.clone());
        }
        assert!(queue.is_congested() && !queue.is_closed());
        queue.push(frame);
        queue.push(Bytes::from_static(b"later"));
        assert_eq!(queue.next_chunk(&Bytes::new()).await, None);
    }

    #[test]
    fn small_frames_share_chunk_in_order() {
        let queue = FrameQueue::default();
        queue.push(Bytes::from_static(b"first "));
        queue.push(Bytes::from_static(b"second"));
        assert_eq!(queue.take_chunk().unwrap(), "first second");
        assert_eq!(queue.state().bytes, 0);
    }
}

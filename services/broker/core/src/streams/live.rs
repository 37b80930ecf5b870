//! Live readers of a stream, for long polls and SSE.

use std::sync::Arc;
use std::time::Duration;

use erased::boxed;
use messaging::stream::{Lifetime, StreamConfig, StreamPath, StreamRejection};
use telemetry::trace::WithContext as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::{Start, StreamView, Streams, WaitForChange};
use crate::directory::StreamsHandle;
use crate::error::MessageError;

/// Maximum duration of one long poll on a replica.
const POLL_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of times per idle TTL that a waiting reader resets it.
const TOUCHES_PER_TTL: u32 = 3;
/// Minimum interval between two such resets.
const MIN_TOUCH_INTERVAL: Duration = Duration::from_millis(250);

/// A reader that follows the tail of a stream.
pub struct LiveReader {
    streams: Arc<Streams>,
    path: StreamPath,
    group: Arc<StreamsHandle>,
    /// The range that was read last.
    view: StreamView,
    _permit: OwnedSemaphorePermit,
}

/// The result of [`LiveReader::wait`].
pub enum WaitOutcome {
    /// The stream has new data or is closed.
    Changed,
    TimedOut,
}

impl Streams {
    /// Opens a live reader at `start`. Its first view has the existing data.
    pub async fn live_stream(
        self: &Arc<Self>,
        path: &StreamPath,
        start: Start,
    ) -> Result<LiveReader, MessageError> {
        let (group, view) = self.read_stream(path, start).await?;
        let Ok(permit) = group.permits.clone().try_acquire_owned() else {
            return Err(MessageError::TooManyWaiting { max: self.max_waiters });
        };
        Ok(LiveReader { streams: self.clone(), path: path.clone(), group, view, _permit: permit })
    }
}

impl LiveReader {
    pub fn view(&self) -> &StreamView {
        &self.view
    }

    pub fn group(&self) -> &StreamsHandle {
        &self.group
    }

    /// Reads the range after the current view.
    #[boxed]
    pub async fn read_next(&mut self) -> Result<(), MessageError> {
        let start = Start::At(self.view.next);
        let (_, view) = self.streams.peek_stream(&self.path, start).await?;
        if view.id != self.view.id {
            // The stream was re-created, so its offsets are unrelated.
            return Err(StreamRejection::NoStream.into());
        }
        self.view = view;
        Ok(())
    }

    /// Waits for new data until `until`, or until this broker drains.
    #[boxed]
    pub async fn wait(&mut self, until: Instant) -> Result<WaitOutcome, MessageError> {
        let config = self.view.config.clone();
        while self.view.appends.is_empty() && !self.view.is_end() {
            let remaining = until.saturating_duration_since(Instant::now());
            if remaining.is_zero() || self.streams.node.draining.is_cancelled() {
                return Ok(WaitOutcome::TimedOut);
            }
            let wait = remaining.min(POLL_TIMEOUT).min(touch_interval(&config));
            let request = WaitForChange {
                path: self.path.clone(),
                id: self.view.id,
                tail: self.view.tail,
                wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).max(1),
            };
            let changed = self.streams.router.run_until_available(&self.group, request);
            // Untraced, because the timeout routinely cancels the call.
            let changed = self.streams.node.unless_stalled(Box::pin(changed.untraced()));
            match tokio::time::timeout(remaining, changed).await {
                Ok(changed) => changed?,
                Err(_elapsed) => return Ok(WaitOutcome::TimedOut),
            }
            self.read_next().await?;
            self.streams.touch_stream(&self.group, &self.path, &config).await;
        }
        Ok(WaitOutcome::Changed)
    }
}

/// Returns the interval at which a waiting reader must reset the stream's idle TTL.
fn touch_interval(config: &StreamConfig) -> Duration {
    match config.lifetime {
        Lifetime::Idle(seconds) => {
            (Duration::from_secs(seconds) / TOUCHES_PER_TTL).max(MIN_TOUCH_INTERVAL)
        }
        Lifetime::Unbounded | Lifetime::Until(_) => Duration::MAX,
    }
}

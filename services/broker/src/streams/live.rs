//! Live readers of a stream, for long polls and SSE.

use std::sync::Arc;
use std::time::Duration;

use messaging::stream::{Lifetime, StreamConfig, StreamPath, StreamRefused};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::{Start, StreamView, Streams, WaitForChange};
use crate::directory::StreamsHandle;
use crate::error::MessageError;

/// How long a stream is asked to wait at a time.
const GROWN: Duration = Duration::from_secs(20);
/// A stream that expires when it is idle is used so often in its time while somebody waits for it.
const USES: u32 = 3;
/// And no more often than this.
const MIN_USE: Duration = Duration::from_millis(250);

/// A reader that stays.
pub(crate) struct LiveReader {
    streams: Arc<Streams>,
    path: StreamPath,
    home: Arc<StreamsHandle>,
    /// Where it is.
    view: StreamView,
    _place: OwnedSemaphorePermit,
}

/// How a wait ended.
pub(crate) enum WaitOutcome {
    /// There is more, or the stream has ended.
    Over,
    /// There was nothing in this time.
    TimedOut,
}

impl Streams {
    /// A reader of a stream, from this position on. What is there is in its first view.
    pub(crate) async fn live_stream(
        self: &Arc<Self>,
        path: &StreamPath,
        start: Start,
    ) -> Result<LiveReader, MessageError> {
        let (home, view) = self.read_stream(path, start).await?;
        let Ok(place) = home.places.clone().try_acquire_owned() else {
            return Err(MessageError::TooManyWaiting { max: self.max_waiters });
        };
        Ok(LiveReader { streams: self.clone(), path: path.clone(), home, view, _place: place })
    }
}

impl LiveReader {
    /// What it found last.
    pub(crate) fn view(&self) -> &StreamView {
        &self.view
    }

    /// The group that the stream lives in.
    pub(crate) fn home(&self) -> &StreamsHandle {
        &self.home
    }

    /// Goes on behind what it found last.
    pub(crate) async fn read_on(&mut self) -> Result<(), MessageError> {
        let start = Start::At(self.view.next);
        let (_, view) = self.streams.peek_stream(&self.path, start).await?;
        if view.id != self.view.id {
            // Its place was taken by another, with other offsets.
            return Err(StreamRefused::NoStream.into());
        }
        self.view = view;
        Ok(())
    }

    /// Waits for more, until this time at the latest, or the drain.
    pub(crate) async fn wait(&mut self, until: Instant) -> Result<WaitOutcome, MessageError> {
        let config = self.view.config.clone();
        while self.view.appends.is_empty() && !self.view.is_end() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() || self.streams.node.draining.is_cancelled() {
                return Ok(WaitOutcome::TimedOut);
            }
            let wait = left.min(GROWN).min(pause(&config));
            let grown = WaitForChange {
                path: self.path.clone(),
                id: self.view.id,
                tail: self.view.tail,
                wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).max(1),
            };
            let grown = self.streams.router.run_until_available(&self.home, grown);
            match tokio::time::timeout(left, grown).await {
                Ok(grown) => grown?,
                Err(_elapsed) => return Ok(WaitOutcome::TimedOut),
            }
            self.read_on().await?;
            self.streams.touch_stream(&self.home, &self.path, &config).await;
        }
        Ok(WaitOutcome::Over)
    }
}

/// How long a stream may wait unused that expires when it is idle.
fn pause(config: &StreamConfig) -> Duration {
    match config.lifetime {
        Lifetime::Idle(seconds) => (Duration::from_secs(seconds) / USES).max(MIN_USE),
        Lifetime::Unbounded | Lifetime::Until(_) => Duration::MAX,
    }
}

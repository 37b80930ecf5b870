//! Long polling with a FIFO wait queue.
//!
//! Only the request at the head of the queue polls for messages. A new message therefore wakes one
//! request, and the oldest request is served first.

use std::time::{Duration, Instant};

use chassis::deadline::Deadline;
use messaging::ids::Millis;
use tokio_util::sync::CancellationToken;

use crate::directory::WaitQueue;
use crate::error::MessageError;
use crate::node::Node;

/// How long a request waits for its first message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WaitLimit {
    /// Zero: not at all.
    pub wait: Duration,
    /// When its caller gives up.
    pub deadline: Option<Deadline>,
}

/// What a consumer asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveOptions {
    /// Most messages.
    pub max: usize,
    /// How long they are the consumer's; absent: as the queue or subscription says.
    pub ack_timeout_ms: Option<u64>,
    /// How long to wait for the first.
    pub wait_limit: WaitLimit,
}

/// Where messages come from.
pub(crate) trait MessageSource {
    type Message;

    /// Takes what is there. If there is nothing: when something may be there without a change.
    async fn take(&mut self) -> Result<PollResult<Self::Message>, MessageError>;

    /// Resolves when a look may find more than before.
    async fn changed(&mut self);
}

/// What one look found.
pub(crate) struct PollResult<T> {
    pub(crate) messages: Vec<T>,
    pub(crate) next_due: Option<Millis>,
}

impl<T> Default for PollResult<T> {
    fn default() -> Self {
        Self { messages: Vec::new(), next_due: None }
    }
}

/// Looks no more often than this when something is due but does not come.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// Looks at least this often: a clock that was set back must not hold anyone.
const MAX_PAUSE: Duration = Duration::from_secs(5);

impl WaitLimit {
    /// How long to wait, counted from `now`. What is kept back lets the empty answer arrive in
    /// time.
    pub(crate) fn left(self, now: Instant) -> Duration {
        const MARGIN: Duration = Duration::from_millis(50);
        let Some(deadline) = self.deadline else { return self.wait };
        let left = deadline.remaining(now).unwrap_or_default();
        self.wait.min(left.saturating_sub(MARGIN))
    }
}

/// Repeats a long poll on the leader until it returns messages, the wait limit passes or this
/// broker drains. One poll may end early, for example when the leader changes.
pub(crate) async fn poll_remote<T, F: Future<Output = Result<Vec<T>, MessageError>>>(
    node: &Node,
    gone: &CancellationToken,
    wait_limit: WaitLimit,
    ask: impl Fn(u64) -> F,
) -> Result<Vec<T>, MessageError> {
    let clock = &node.clock;
    let now = clock.now();
    let until = now + wait_limit.left(now);
    loop {
        let left = until.saturating_duration_since(clock.now());
        let asked = ask(u64::try_from(left.as_millis()).unwrap_or(u64::MAX));
        if left.is_zero() {
            return asked.await;
        }
        let outcome = tokio::select! {
            biased;
            outcome = asked => outcome,
            () = node.draining.cancelled() => return Ok(Vec::new()),
        };
        let nothing = match &outcome {
            Ok(messages) => messages.is_empty(),
            Err(error) => error.is_retryable() && !gone.is_cancelled(),
        };
        if !nothing || until <= clock.now() || node.draining.is_cancelled() {
            return outcome;
        }
        Box::pin(tokio::time::sleep(MIN_PAUSE * 10)).await;
    }
}

/// Waits in the wait queue for the first messages of `source`. Returns no messages if the wait
/// limit passes or this broker drains.
pub(crate) async fn poll_local<S: MessageSource>(
    node: &Node,
    line: &WaitQueue,
    mut source: S,
    wait_limit: WaitLimit,
) -> Result<Vec<S::Message>, MessageError> {
    if wait_limit.wait.is_zero() {
        return Ok(source.take().await?.messages);
    }
    let Ok(_place) = line.places.try_acquire() else {
        return Err(MessageError::TooManyWaiting { max: line.max });
    };
    let look = async {
        let _turn = line.turn.acquire().await.expect("the wait queue semaphore is never closed");
        loop {
            let looked = source.take().await?;
            if !looked.messages.is_empty() {
                return Ok(looked.messages);
            }
            let pause = looked
                .next_due
                .map_or(MAX_PAUSE, |due| Duration::from_millis(due.saturating_sub(node.now_ms())));
            tokio::select! {
                () = source.changed() => (),
                () = Box::pin(tokio::time::sleep(pause.clamp(MIN_PAUSE, MAX_PAUSE))) => (),
            }
        }
    };
    let WaitLimit { wait, deadline } = wait_limit;
    // In a box: whoever takes what is there need not carry it.
    let waiting = Box::pin(chassis::long_poll::wait(look, wait, deadline, &node.draining));
    waiting.await.unwrap_or(Ok(Vec::new()))
}

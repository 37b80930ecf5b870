//! Long polling with a FIFO wait queue.
//!
//! Only the request at the head of the queue polls for messages. A new message therefore wakes one
//! request, and the oldest request is served first.

use std::pin::pin;
use std::time::{Duration, Instant};

use chassis::deadline::Deadline;
use futures_util::FutureExt as _;
use messaging::ids::Millis;
use tokio_util::sync::CancellationToken;

use crate::directory::{GroupVersion, PartitionHandle, WaitQueue};
use crate::error::MessageError;
use crate::node::Node;
use crate::retry::Backoff;
use crate::route::{OpContext, Router};
use crate::storage::partition_waiters::Audience;

/// The maximum time that a request waits for its first message.
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitLimit {
    /// Zero disables the long poll.
    pub wait: Duration,
    /// The client's deadline.
    pub deadline: Option<Deadline>,
}

/// The parameters of a receive or pull.
#[derive(Clone, Copy, Debug)]
pub struct ReceiveOptions {
    pub max: usize,
    /// Lease duration. `None` uses the setting of the queue or subscription.
    pub ack_timeout_ms: Option<u64>,
    pub wait_limit: WaitLimit,
}

/// A queue, subscription or topic that can be long-polled.
pub(crate) trait MessageSource {
    type Message;

    /// Returns the available messages without waiting.
    async fn poll(&mut self) -> Result<PollResult<Self::Message>, MessageError>;

    /// Resolves when another poll may find new messages.
    async fn changed(&mut self);
}

/// The result of one poll. If it is empty, `next_due` is when a delay or lease next ends.
pub(crate) struct PollResult<T> {
    pub(crate) messages: Vec<T>,
    pub(crate) next_due: Option<Millis>,
}

impl<T> Default for PollResult<T> {
    fn default() -> Self {
        Self { messages: Vec::new(), next_due: None }
    }
}

/// Minimum poll interval, for a message that is due but not yet available.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum poll interval, so that a clock that was set back cannot stall a request.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The time that a poll in flight has to finish when the drain starts. It may have leased messages.
const DRAIN_GRACE: Duration = Duration::from_millis(100);

/// Duration of one long poll on a partition.
pub const POLL_TIMEOUT_MS: u64 = 30_000;
/// Delay before a long poll that has ended early is sent to the leader again.
const REMOTE_BACKOFF: Backoff = Backoff::constant_ms(10);
/// Delay before an unavailable partition is polled again.
pub(crate) const POLL_BACKOFF: Backoff = Backoff::constant_ms(50);

/// Waits up to `wait_ms` for a change of the local replica after `seen` that concerns `audience`. Any
/// change concerns a caller without one.
pub(crate) async fn wait_for_change(
    ctx: &OpContext<PartitionHandle>,
    audience: Option<Audience>,
    seen: GroupVersion,
    wait_ms: u64,
) {
    let wait = Duration::from_millis(wait_ms);
    let draining = &ctx.node().draining;
    let change = async {
        match audience {
            Some(audience) => ctx.handle.route.changed_for(audience, &ctx.group, seen).await,
            None => ctx.handle.route.changed_since(&ctx.group, seen).await,
        }
    };
    if chassis::long_poll::wait(change, wait, None, draining).await.is_none() {
        // The broker may be draining. The delay keeps the caller from busy polling.
        POLL_BACKOFF.sleep().await;
    }
}

impl WaitLimit {
    /// Returns the time to wait from `now`. A margin lets the empty response arrive before the
    /// deadline.
    pub fn remaining(self, now: Instant) -> Duration {
        const MARGIN: Duration = Duration::from_millis(50);
        let Some(deadline) = self.deadline else { return self.wait };
        let remaining = deadline.remaining(now).unwrap_or_default();
        self.wait.min(remaining.saturating_sub(MARGIN))
    }

    /// Returns the time after which a wait that starts now begins no further poll.
    pub(crate) fn end(self, node: &Node) -> tokio::time::Instant {
        tokio::time::Instant::now() + self.remaining(node.clock.now())
    }
}

/// Retries a long poll on the leader until it returns messages, the wait limit passes or this
/// broker drains. One poll may end early, for example when the leader changes.
pub(crate) async fn poll_remote<T, F: Future<Output = Result<Vec<T>, MessageError>>>(
    node: &Node,
    deleted: &CancellationToken,
    wait_limit: WaitLimit,
    poll: impl Fn(u64) -> F,
) -> Result<Vec<T>, MessageError> {
    let clock = &node.clock;
    let now = clock.now();
    let until = now + wait_limit.remaining(now);
    loop {
        let remaining = until.saturating_duration_since(clock.now());
        let request = pin!(poll(u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX)));
        if remaining.is_zero() {
            return request.await;
        }
        let outcome = tokio::select! {
            biased;
            outcome = node.unless_stalled(request) => outcome,
            () = drain_grace_ended(node) => return Ok(Vec::new()),
        };
        let should_retry = match &outcome {
            Ok(messages) => messages.is_empty(),
            Err(error) => {
                error.is_retryable() && !deleted.is_cancelled() && node.progress.stall().is_none()
            }
        };
        if !should_retry || clock.now() >= until || node.draining.is_cancelled() {
            return outcome;
        }
        REMOTE_BACKOFF.sleep().await;
    }
}

/// Waits in the wait queue for the first messages of `source`. Returns no messages if the wait
/// limit passes or this broker drains.
pub(crate) async fn poll_local<S: MessageSource>(
    router: &Router,
    wait_queue: &WaitQueue,
    mut source: S,
    wait_limit: WaitLimit,
) -> Result<Vec<S::Message>, MessageError> {
    if wait_limit.wait.is_zero() {
        return Ok(source.poll().await?.messages);
    }
    let Ok(_permit) = wait_queue.permits.try_acquire() else {
        return Err(MessageError::TooManyWaiting { max: wait_queue.max });
    };
    let node = &router.node;
    let end = wait_limit.end(node);
    let poll = async {
        let Ok(head) = tokio::time::timeout_at(end, wait_queue.head.acquire()).await else {
            return Ok(Vec::new());
        };
        let _head = head.expect("the wait queue semaphore is never closed");
        loop {
            let result = source.poll().await?;
            if !result.messages.is_empty() {
                return Ok(result.messages);
            }
            let interval = result.next_due.map_or(MAX_POLL_INTERVAL, |due| {
                Duration::from_millis(due.saturating_sub(node.now_ms()))
            });
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(end) => return Ok(Vec::new()),
                () = node.draining.cancelled() => return Ok(Vec::new()),
                () = source.changed() => (),
                () = Box::pin(tokio::time::sleep(interval.clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))) => (),
            }
        }
    };
    // Boxed, so that the future of a receive without a long poll stays small.
    run(router, wait_limit, Box::pin(poll)).await
}

/// Runs a loop of polls that returns by itself after [`WaitLimit::end`].
///
/// A poll that is still in flight then gets one election timeout to finish, within the client's
/// deadline. Cancelling it would abort calls to healthy peers, and lose the messages that they lease
/// until the ack deadline.
pub(crate) async fn run<T>(
    router: &Router,
    wait_limit: WaitLimit,
    polls: impl Future<Output = Result<Vec<T>, MessageError>>,
) -> Result<Vec<T>, MessageError> {
    let node = &router.node;
    let WaitLimit { wait, deadline } = wait_limit;
    let wait = wait + router.election_timeout;
    let polls = async {
        tokio::select! {
            biased;
            outcome = polls => outcome,
            () = drain_grace_ended(node) => Ok(Vec::new()),
        }
    };
    let waiting = Box::pin(chassis::long_poll::wait(polls, wait, deadline, &node.stop));
    node.unless_stalled(waiting.map(|outcome| outcome.unwrap_or(Ok(Vec::new())))).await
}

async fn drain_grace_ended(node: &Node) {
    node.draining.cancelled().await;
    Box::pin(tokio::time::sleep(DRAIN_GRACE)).await;
}

//! Exempts a copy from the bandwidth limit while its group's quorum waits for it.
//!
//! Each end of a transfer watches its own view of the quorum, which the driver refreshes. Neither
//! view is complete: the receiver does not know which other voters are behind, and the sender may
//! be a follower with an outdated membership. The request and the response therefore carry their
//! sender's view in the header [`QUORUM_WAITS`], and neither end throttles if either sets it.
//!
//! An end whose view changes closes the transfer, and the receiver resumes it with a new request.
//! Releases up to 0.2.0 neither send nor read the header, and always throttle their end.

use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::{GroupId, NodeId};
use http::{HeaderMap, HeaderName, HeaderValue};
use mutex::Mutex;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::peers::Shared;
use super::respond::BodyError;
use super::snapshots::requester;
use super::throttle::Throttle;

/// `1` if the group cannot commit without the receiver of the copy, otherwise `0`.
pub(super) const QUORUM_WAITS: HeaderName = HeaderName::from_static("x-quartet-quorum-waits");
/// Time for which a view outlives its last transfer, so that the next request finds it current.
const RETENTION: Duration = Duration::from_secs(5);

/// A group, and the member that receives a copy of it. An old release does not name itself.
type CopyKey = (GroupId, Option<NodeId>);

/// This node's view of the quorum, for each copy that it sends or receives.
pub(crate) struct CopyPriorities {
    /// A shorter wait of the quorum is ignored, so that an ordinary election interrupts no transfer.
    min_wait: Duration,
    copies: Mutex<BTreeMap<CopyKey, PriorityState>>,
}

struct PriorityState {
    is_urgent: watch::Sender<bool>,
    /// The time since which the quorum has needed the receiver without interruption.
    needed_since: Option<Instant>,
    watched_at: Instant,
}

impl CopyPriorities {
    pub(super) fn new(min_wait: Duration) -> Self {
        Self { min_wait, copies: Mutex::default() }
    }

    /// Returns the priority of the copy of `group` to `receiver`.
    pub(crate) fn watch(&self, group: GroupId, receiver: Option<NodeId>) -> Priority {
        let mut copies = self.copies.lock();
        let state = copies.entry((group, receiver)).or_insert_with(|| PriorityState {
            is_urgent: watch::Sender::new(false),
            needed_since: None,
            watched_at: Instant::now(),
        });
        state.watched_at = Instant::now();
        Priority(state.is_urgent.subscribe())
    }

    /// Updates all priorities. `is_needed` tells whether a group's quorum needs a receiver.
    pub(crate) fn refresh(
        &self,
        now: Instant,
        is_needed: impl Fn(GroupId, Option<NodeId>) -> bool,
    ) {
        self.copies.lock().retain(|&(group, receiver), state| {
            state.needed_since =
                if is_needed(group, receiver) { state.needed_since.or(Some(now)) } else { None };
            let is_urgent = state.needed_since.is_some_and(|since| now >= since + self.min_wait);
            if is_urgent != *state.is_urgent.borrow() {
                state.is_urgent.send_replace(is_urgent);
            }
            if state.is_urgent.receiver_count() > 0 {
                state.watched_at = now;
            }
            now < state.watched_at + RETENTION
        });
    }
}

/// The current priority of one copy. It is *urgent* while the quorum waits for the copy.
#[derive(Clone)]
pub(crate) struct Priority(watch::Receiver<bool>);

impl Priority {
    pub(crate) fn is_urgent(&self) -> bool {
        *self.0.borrow()
    }

    /// Resolves when [`is_urgent`](Self::is_urgent) returns `is_urgent`.
    pub(crate) async fn becomes(&self, is_urgent: bool) {
        let mut priority = self.0.clone();
        let is_closed = priority.wait_for(|current| *current == is_urgent).await.is_err();
        if is_closed {
            std::future::pending::<()>().await;
        }
    }

    /// Waits until `throttle` admits `bytes`, or until the copy is urgent.
    pub(crate) async fn pace(&self, throttle: &Throttle, bytes: usize) {
        tokio::select! {
            biased;
            () = self.becomes(true) => {}
            () = throttle.take(bytes) => {}
        }
    }
}

/// Returns the value of [`QUORUM_WAITS`].
pub(super) const fn header_value(is_urgent: bool) -> HeaderValue {
    HeaderValue::from_static(if is_urgent { "1" } else { "0" })
}

/// Returns the other end's view, unless it did not send one.
pub(super) fn urgency_in(headers: &HeaderMap) -> Option<bool> {
    headers.get(QUORUM_WAITS).map(|value| value == "1")
}

/// Throttles one response that carries a copy.
pub(super) struct ResponsePacer {
    throttle: Arc<Throttle>,
    priority: Priority,
    /// This node's view when the response started.
    announced: bool,
    /// The receiver's view.
    requested: Option<bool>,
}

impl ResponsePacer {
    pub(super) fn new(shared: &Shared, group: GroupId, request: &HeaderMap) -> Self {
        let priority = shared.priorities.watch(group, requester(request));
        Self {
            throttle: shared.send_throttle.clone(),
            announced: priority.is_urgent(),
            priority,
            requested: urgency_in(request),
        }
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.announced || self.requested == Some(true)
    }

    /// Adds this node's view to the response headers.
    pub(super) fn announce(&self, response: &mut HeaderMap) {
        response.insert(QUORUM_WAITS, header_value(self.announced));
    }

    /// Waits until `bytes` may be sent. Fails if the receiver must learn a new priority.
    pub(super) async fn pace(&self, bytes: usize) -> Result<(), BodyError> {
        if self.requested == Some(true) {
            return Ok(());
        }
        self.priority.pace(&self.throttle, bytes).await;
        if self.requested.is_some() && self.priority.is_urgent() != self.announced {
            return Err("the priority of the transfer has changed".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);
    const MIN_WAIT: Duration = Duration::from_millis(500);

    #[tokio::test(start_paused = true)]
    async fn copy_is_urgent_only_while_quorum_has_waited_for_it() {
        let priorities = CopyPriorities::new(MIN_WAIT);
        let voter = priorities.watch(GROUP, Some(NodeId(2)));
        let learner = priorities.watch(GROUP, Some(NodeId(3)));
        let needs_voter = |_, receiver| receiver == Some(NodeId(2));
        let start = Instant::now();
        priorities.refresh(start, needs_voter);
        assert!(!voter.is_urgent());
        priorities.refresh(start + MIN_WAIT, needs_voter);
        assert!(voter.is_urgent());
        assert!(!learner.is_urgent());
        priorities.refresh(start + 2 * MIN_WAIT, |_, _| false);
        assert!(!voter.is_urgent());
    }

    #[tokio::test(start_paused = true)]
    async fn priority_outlives_its_transfer_for_limited_time() {
        let priorities = CopyPriorities::new(MIN_WAIT);
        drop(priorities.watch(GROUP, None));
        let start = Instant::now();
        priorities.refresh(start, |_, _| true);
        priorities.refresh(start + MIN_WAIT, |_, _| true);
        assert!(priorities.watch(GROUP, None).is_urgent());
        priorities.refresh(start + RETENTION, |_, _| true);
        assert!(priorities.copies.lock().is_empty());
    }
}

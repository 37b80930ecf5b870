//! The replies that wait for a paused or partitioned broker, whose requesters may still be connected.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use consensus::NodeId;
use erased::join_all;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::time::Instant;

use super::ReplyOutcome;
use crate::live::link::Links;
use crate::retry::Backoff;
use crate::route::Router;
use crate::route::peer_probe::SUSPICION_TIMEOUT;

/// Maximum size of the replies that wait for one broker. It holds three of the largest messages.
const MAX_BYTES: usize = 32 << 20;
/// Maximum number of replies that are sent together.
const BATCH_REPLIES: usize = 1_024;
/// The size at which a batch is complete.
const BATCH_BYTES: usize = 256 << 10;
const BACKOFF: Backoff = Backoff::constant_ms(100);

struct WaitingReply {
    call: Vec<u8>,
    expires_at: Instant,
}

impl WaitingReply {
    const fn bytes(&self) -> usize {
        size_of::<Self>() + self.call.capacity()
    }
}

#[derive(Default)]
struct Backlog {
    replies: VecDeque<WaitingReply>,
    bytes: usize,
}

impl Backlog {
    fn drop_expired(&mut self) {
        let now = Instant::now();
        while let Some(expired) = self.replies.pop_front_if(|reply| reply.expires_at <= now) {
            self.bytes -= expired.bytes();
        }
    }

    fn take_batch(&mut self) -> Vec<WaitingReply> {
        let mut batch = Vec::new();
        let before = self.bytes;
        while batch.len() < BATCH_REPLIES
            && before - self.bytes < BATCH_BYTES
            && let Some(reply) = self.replies.pop_front()
        {
            self.bytes -= reply.bytes();
            batch.push(reply);
        }
        batch
    }
}

/// The backlog of each broker. A task sends it, and removes it when it is empty.
pub(super) struct Backlogs {
    router: Arc<Router>,
    links: Arc<Links>,
    by_broker: Mutex<BTreeMap<NodeId, Backlog>>,
}

impl Backlogs {
    pub(super) fn new(router: Arc<Router>, links: Arc<Links>) -> Self {
        Self { router, links, by_broker: Mutex::default() }
    }

    /// Returns true if a new reply must join the backlog, so that it overtakes no earlier one.
    pub(super) fn has_replies_for(&self, broker: NodeId) -> bool {
        self.by_broker.lock().contains_key(&broker)
    }

    pub(super) fn push(self: &Arc<Self>, broker: NodeId, call: Vec<u8>) -> ReplyOutcome {
        let mut by_broker = self.by_broker.lock();
        let backlog = by_broker.entry(broker).or_insert_with(|| {
            let node = &self.router.node;
            node.tasks.spawn_until("reply_backlog", node.stop.clone(), self.clone().send(broker));
            Backlog::default()
        });
        let reply = WaitingReply { call, expires_at: Instant::now() + SUSPICION_TIMEOUT };
        if backlog.bytes + reply.bytes() > MAX_BYTES {
            return ReplyOutcome::MailboxFull;
        }
        backlog.bytes += reply.bytes();
        backlog.replies.push_back(reply);
        ReplyOutcome::Queued
    }

    async fn send(self: Arc<Self>, broker: NodeId) {
        while let Some(batch) = self.next_batch(broker) {
            if batch.is_empty() {
                BACKOFF.sleep().await;
            }
            // A reply is delivered at most once, so a failed call is not retried.
            join_all(batch.iter().map(|reply| self.links.call(broker, &reply.call))).await;
        }
    }

    /// Returns an empty batch while the broker is unreachable, and `None` when the backlog has ended.
    fn next_batch(&self, broker: NodeId) -> Option<Vec<WaitingReply>> {
        let is_linked = self.links.peers().borrow().iter().any(|peer| peer.node == broker);
        let is_reachable = is_linked && !self.router.is_suspected(broker);
        let has_stopped = self.router.has_stopped(broker);
        let mut by_broker = self.by_broker.lock();
        let backlog = by_broker.get_mut(&broker)?;
        backlog.drop_expired();
        if has_stopped || backlog.replies.is_empty() {
            by_broker.remove(&broker);
            return None;
        }
        Some(if is_reachable { backlog.take_batch() } else { Vec::new() })
    }
}

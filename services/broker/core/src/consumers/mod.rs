//! Consumers with identity: prefetch, fair rotation, and leases that end with their client.
//!
//! ```text
//! channel ─ Inbox ─┐                     ┌─ UpdateLink: consumers, credit, settlements, gets
//! channel ─ Inbox ─┼─ link of one queue ─┼─ PollLink: deliveries (long poll)     ─▶ queue's leader
//! stream ── Inbox ─┘                     └─ StoreAcks: one log entry per batch
//! ```
//!
//! An [`Inbox`] has the consumers and the unsettled messages of one channel or stream. All inboxes of
//! this broker share one link per queue, a task that talks to the [registry](messaging::consumers)
//! on the queue's leader. The link hides routing and leader changes.
//!
//! **Invariant:** a lease ends only with a settlement, with its inbox, or with this broker, unless
//! its consumer uses [`AckMode::ByAckId`].
//! **Invariant:** an inbox never holds more messages than its prefetch limits allow.
//! **Invariant:** an ack is retried until it is in the log, the queue is deleted or the broker stops.

mod buffer;
mod buffer_memory;
#[cfg(test)]
mod buffer_tests;
mod inbox;
mod link;
mod mailbox;
pub(crate) mod ops;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::problem::Code;
use chassis::budget::Budget;
use chassis::problem::Problem;
use consensus::{GroupId, NodeId};
use futures_util::future::BoxFuture;
use messaging::consumers::{ConsumerSpec, LinkId, MAX_CONSUMERS};
use messaging::ids::{Name, SessionId};
use mutex::Mutex;
use runtime::Spawn as _;

use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError};
use crate::features::Feature;
use crate::queues::receive::Job;
use crate::route::Router;
use mailbox::Mailbox;

pub use inbox::Inbox;

/// Identifies a consumer on this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerId(u64);

/// Identifies a delivery within its [`Inbox`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lease(u64);

/// The client of an [`Inbox`], as the list of consumers shows it.
#[derive(Clone, Debug)]
pub struct ClientInfo {
    pub protocol: &'static str,
    pub address: String,
}

/// The way in which a consumer's messages are settled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AckMode {
    /// A message is acknowledged when the inbox yields it. Prefetch limits do not apply.
    #[default]
    Automatic,
    /// The client calls [`Inbox::settle`]. After `timeout`, or the queue's consumer timeout if it
    /// has one, the inbox yields [`Event::AckTimeout`].
    Explicit { timeout: Duration },
    /// The client settles by ack ID on any broker, as after a receive. A message is redelivered
    /// after `ack_timeout_ms`, or the queue's ack timeout.
    ByAckId { ack_timeout_ms: Option<u64> },
}

#[derive(Clone, Debug, Default)]
pub struct ConsumerOptions {
    pub name: String,
    /// Maximum number of unsettled messages. `None` means unlimited.
    pub prefetch: Option<u32>,
    /// A consumer receives messages only while none with a higher priority can.
    pub priority: i32,
    /// An exclusive consumer is the only one of its queue.
    pub is_exclusive: bool,
    pub ack: AckMode,
}

/// A client's decision on a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// Removes the message, even if it has been redelivered since.
    Ack,
    /// Returns the message to its position. This counts toward the delivery limit.
    Requeue,
    /// Dead-letters or discards the message.
    Reject,
}

/// A message for a client.
#[derive(Debug)]
pub struct Delivery {
    pub lease: Lease,
    /// True if a client may have received the message before.
    pub is_redelivered: bool,
    /// The number of earlier deliveries that counted toward the delivery limit.
    pub failures: u32,
    pub job: Job,
}

/// The result of [`Inbox::get`].
#[derive(Debug)]
pub struct Fetched {
    pub delivery: Delivery,
    /// The number of messages that are still ready.
    pub ready: u64,
}

/// The output of an [`Inbox`].
#[derive(Debug)]
pub enum Event {
    Deliveries {
        consumer: ConsumerId,
        deliveries: Vec<Delivery>,
    },
    /// The consumer receives no more messages. Its deliveries can still be settled.
    Ended {
        consumer: ConsumerId,
        reason: EndReason,
    },
    /// A message of this queue was not settled in time. The caller should close the inbox.
    AckTimeout {
        queue: Name,
    },
}

/// The reason that the broker has ended a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    QueueDeleted,
    /// While its broker could not reach the queue's leader, other consumers have taken its place.
    Displaced,
}

/// The reason that a consumer was not registered.
#[derive(Debug, thiserror::Error)]
pub enum SubscribeError {
    #[error(
        "the queue is in exclusive use, or has other consumers although this one is exclusive; \
         retry when they have ended"
    )]
    Exclusive,
    #[error("the queue has reached the limit of {MAX_CONSUMERS} consumers; use fewer of them")]
    TooMany,
    #[error(transparent)]
    Queue(#[from] MessageError),
}

impl From<SubscribeError> for Problem {
    fn from(error: SubscribeError) -> Self {
        match error {
            SubscribeError::Exclusive | SubscribeError::TooMany => {
                Self::from_error(Code::Conflict, &error)
            }
            SubscribeError::Queue(error) => error.into(),
        }
    }
}

/// A registered consumer of a queue.
#[derive(Debug)]
pub struct ConsumerView {
    /// The name of the broker to which its client is connected.
    pub broker: String,
    pub spec: ConsumerSpec,
    pub in_flight: u32,
    /// False while it waits behind the single active consumer.
    pub is_active: bool,
}

/// The consumers of this broker's clients.
#[derive(Clone)]
pub struct Consumers(Arc<Shared>);

struct Shared {
    router: Arc<Router>,
    budget: Budget,
    /// Distinguishes this process from earlier runs of the same broker.
    run: u64,
    /// The last consumer ID or link generation.
    sequence: AtomicU64,
    links: Mutex<HashMap<GroupId, Arc<Mailbox>>>,
}

impl Consumers {
    pub(crate) fn new(router: &Arc<Router>, budget: Budget) -> Self {
        Self(Arc::new(Shared {
            router: router.clone(),
            budget,
            run: rand::random(),
            sequence: AtomicU64::new(0),
            links: Mutex::default(),
        }))
    }

    /// Creates the inbox of a channel or stream of `session`.
    pub fn inbox(&self, session: SessionId, client: ClientInfo) -> Inbox {
        Inbox::new(self.0.clone(), session, client)
    }

    /// Resolves when the leaders have all settlements so far, and the acks are in the log.
    pub(crate) async fn flush(&self) {
        let mut flushes = Vec::new();
        for link in self.0.links.lock().values() {
            let (done, flushed) = tokio::sync::oneshot::channel();
            link.send(mailbox::Command::Flush(done));
            flushes.push(flushed);
        }
        erased::join_all(flushes).await;
    }

    /// Lists the consumers of a queue on all brokers.
    pub fn list<'a>(
        &'a self,
        queue: &'a Name,
    ) -> BoxFuture<'a, Result<Vec<ConsumerView>, MessageError>> {
        Box::pin(async move {
            let router = &self.0.router;
            let queue = router.node.directory().queue(queue)?;
            self.0.check_supported().await?;
            let statuses = router.run(&queue, ops::ListConsumers).await?;
            let views = statuses.into_iter().map(|status| ConsumerView {
                broker: router.name_of(NodeId(status.broker)),
                in_flight: status.in_flight,
                is_active: status.is_active,
                spec: status.spec,
            });
            Ok(views.collect())
        })
    }
}

impl Shared {
    fn next_sequence(&self) -> u64 {
        self.sequence.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn next_link_id(&self) -> LinkId {
        LinkId::new(self.router.node.id().0, self.run, self.next_sequence())
    }

    /// Fails while a broker of an older release could become the leader of a queue.
    async fn check_supported(&self) -> Result<(), MessageError> {
        let node = &self.router.node;
        if node.supports(Feature::Consumers).await {
            return Ok(());
        }
        let catalog = Box::pin(node.catalog_for(Feature::Consumers)).await?;
        match Feature::Consumers.outdated_broker(&catalog) {
            Some((member, _)) => Err(LogError::Outdated { member }.into()),
            None => Ok(()),
        }
    }

    /// Returns the mailbox of a queue's link. The link runs while any reference to it exists.
    fn link(self: &Arc<Self>, queue: &Arc<QueueHandle>) -> Arc<Mailbox> {
        let mut links = self.links.lock();
        let mailbox = links.entry(queue.route.id).or_insert_with(|| {
            let mailbox = Arc::new(Mailbox::default());
            let link = link::Link::new(self.clone(), queue.clone(), mailbox.clone());
            self.router.node.tasks.spawn_essential("consumer_link", link.run());
            mailbox
        });
        mailbox.clone()
    }

    /// Removes a link unless an inbox refers to it or has sent it a command. Returns true if it did.
    fn retire_link(&self, group: GroupId, mailbox: &Arc<Mailbox>) -> bool {
        let mut links = self.links.lock();
        // The map and the link's task have one reference each.
        let is_unused = Arc::strong_count(mailbox) == 2 && mailbox.is_empty();
        if is_unused {
            links.remove(&group);
        }
        is_unused
    }
}

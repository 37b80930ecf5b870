//! The handle through which one channel or stream consumes from any number of queues.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use erased::join_all;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use messaging::consumers::{ConsumerSpec, Settlement};
use messaging::ids::{Name, SessionId};
use mutex::Mutex;
use tokio::sync::oneshot;

use super::buffer::{Buffer, SharedBuffer};
use super::mailbox::{Command, GetRequest, Mailbox, Subscription};
use super::{
    AckMode, ClientInfo, ConsumerId, ConsumerOptions, Disposition, Event, Fetched, Lease, Shared,
    SubscribeError,
};
use crate::directory::QueueHandle;
use crate::error::{LogError, MessageError, NotFound};
use crate::route::ROUTE_TIMEOUT;

/// The consumers and the unsettled messages of one channel or stream. Dropping it cancels the
/// consumers and returns the messages.
pub struct Inbox {
    /// Identifies its single gets to a leader. No consumer has the same ID.
    id: u64,
    shared: Arc<Shared>,
    buffer: SharedBuffer,
    session: SessionId,
    client: ClientInfo,
    /// The time for which a call waits for the leader of a queue.
    timeout: Duration,
}

/// Cancels a consumer whose subscription has failed or was abandoned.
struct CancelGuard(Option<(SharedBuffer, ConsumerId)>);

impl Drop for CancelGuard {
    fn drop(&mut self) {
        if let Some((buffer, consumer)) = self.0.take() {
            buffer.lock().cancel(consumer, None);
        }
    }
}

impl Inbox {
    pub(super) fn new(shared: Arc<Shared>, session: SessionId, client: ClientInfo) -> Self {
        let buffer = Buffer::new(shared.budget.charge(), shared.router.node.memory.share());
        let buffer = Arc::new(Mutex::new(buffer));
        Self { id: shared.next_sequence(), shared, buffer, session, client, timeout: ROUTE_TIMEOUT }
    }

    /// Sets the time for which a call waits for the leader of a queue, for a client that cannot retry.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Registers a consumer with the queue's leader. The inbox can yield its messages before the
    /// future has returned its ID, so do not poll the inbox meanwhile.
    pub fn subscribe(
        &self,
        queue: &Name,
        options: ConsumerOptions,
    ) -> BoxFuture<'static, Result<ConsumerId, SubscribeError>> {
        let shared = self.shared.clone();
        let buffer = self.buffer.clone();
        let queue = shared.router.node.directory().queue(queue);
        let id = ConsumerId(shared.next_sequence());
        let mut spec = self.describe(id, &options);
        let timeout = self.timeout;
        Box::pin(async move {
            let queue = queue.map_err(MessageError::from)?;
            shared.check_supported().await?;
            let ack = effective_ack_mode(options.ack, &queue);
            if let AckMode::ByAckId { ack_timeout_ms } = ack {
                spec.lease_ms = ack_timeout_ms.or(Some(queue.entry.config.policy.ack_timeout_ms));
            }
            let link = shared.link(&queue);
            let (reply, replied) = oneshot::channel();
            {
                // The lock orders the subscription before the first change of its credit.
                let mut locked = buffer.lock();
                let credit = locked.add_consumer(id, link.clone(), ack, options.prefetch);
                spec.credit = credit.ok_or(MessageError::from(LogError::Stopped))?;
                let subscription =
                    Subscription { spec, ack, buffer: buffer.clone(), reply: Some(reply) };
                link.send(Command::Subscribe(Box::new(subscription)));
            }
            let mut guard = CancelGuard(Some((buffer, id)));
            await_reply(replied, &queue, timeout).await??;
            guard.0 = None;
            Ok(id)
        })
    }

    fn describe(&self, id: ConsumerId, options: &ConsumerOptions) -> ConsumerSpec {
        let mut spec = ConsumerSpec::default();
        spec.id = id.0;
        spec.name.clone_from(&options.name);
        spec.session = self.session.to_string();
        spec.protocol = self.client.protocol.to_owned();
        spec.client.clone_from(&self.client.address);
        spec.priority = options.priority;
        spec.is_exclusive = options.is_exclusive;
        spec.is_auto_ack = options.ack == AckMode::Automatic;
        spec.created_ms = self.shared.router.node.now_ms();
        spec
    }

    /// Ends a consumer immediately. The messages that the inbox has yielded stay unsettled. The
    /// future resolves when the leader has removed the consumer, or after a timeout.
    pub fn cancel(&self, consumer: ConsumerId) -> BoxFuture<'static, ()> {
        let (done, cancelled) = oneshot::channel();
        self.buffer.lock().cancel(consumer, Some(done));
        let timeout = self.timeout;
        Box::pin(async move {
            // After the timeout, the link still retries in the background.
            let _ = tokio::time::timeout(timeout, cancelled).await;
        })
    }

    /// Leases the next message of a queue, whatever the prefetch limits. Returns `None` if the queue
    /// has no ready message.
    pub fn get(
        &self,
        queue: &Name,
        ack: AckMode,
    ) -> BoxFuture<'static, Result<Option<Fetched>, MessageError>> {
        let shared = self.shared.clone();
        let buffer = self.buffer.clone();
        let queue = shared.router.node.directory().queue(queue);
        let getter = self.id;
        let timeout = self.timeout;
        Box::pin(async move {
            let queue = queue?;
            shared.check_supported().await?;
            let ack = effective_ack_mode(ack, &queue);
            let (reply, replied) = oneshot::channel();
            shared.link(&queue).send(Command::Get(GetRequest {
                getter,
                ack,
                buffer: buffer.clone(),
                reply,
            }));
            let fetched = await_reply(replied, &queue, timeout).await?;
            if let (Some(fetched), AckMode::Automatic) = (&fetched, ack) {
                buffer.lock().settle(fetched.delivery.lease, Settlement::Ack);
            }
            Ok(fetched)
        })
    }

    /// Changes the maximum number of unsettled messages of a running consumer.
    pub fn set_prefetch(&self, consumer: ConsumerId, prefetch: Option<u32>) {
        self.buffer.lock().set_prefetch(consumer, prefetch);
    }

    /// Changes the maximum number of unsettled messages of all consumers together.
    pub fn set_shared_prefetch(&self, prefetch: Option<u32>) {
        self.buffer.lock().set_shared_prefetch(prefetch);
    }

    /// Settles a delivery in the background, even if its consumer has ended. An unknown lease is
    /// ignored.
    pub fn settle(&self, lease: Lease, disposition: Disposition) {
        self.buffer.lock().settle(lease, settlement_of(disposition));
    }

    /// Settles deliveries, and [flushes](Self::flush) only their queues. Resolves with false after the
    /// timeout, or if the broker stops. The settlements may then still take effect.
    pub fn settle_and_flush(
        &self,
        settlements: &[(Lease, Disposition)],
    ) -> BoxFuture<'static, bool> {
        let mut links: Vec<Arc<Mailbox>> = Vec::new();
        let mut buffer = self.buffer.lock();
        for &(lease, disposition) in settlements {
            if let Some(link) = buffer.link_of(lease)
                && !links.iter().any(|known| Arc::ptr_eq(known, link))
            {
                links.push(link.clone());
            }
            buffer.settle(lease, settlement_of(disposition));
        }
        drop(buffer);
        let flushed = self.flush_links(&links);
        // A link that stops completes its flushes without storing anything.
        let stop = self.shared.router.node.stop.clone();
        Box::pin(async move { flushed.await && !stop.is_cancelled() })
    }

    /// Returns the next event. While the caller does not poll, the inbox buffers a few MiB and then
    /// pauses its consumers.
    pub fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Event> {
        self.buffer.lock().poll_next(cx)
    }

    /// Resolves when the leaders have applied the earlier settlements and logged the acks, or after
    /// a timeout.
    pub fn flush(&self) -> BoxFuture<'static, ()> {
        let links = self.buffer.lock().unflushed();
        Box::pin(self.flush_links(&links).map(drop))
    }

    /// Resolves with false after the timeout. The links then still retry in the background.
    fn flush_links(&self, links: &[Arc<Mailbox>]) -> BoxFuture<'static, bool> {
        let flushes: Vec<_> = links
            .iter()
            .map(|link| {
                let (done, flushed) = oneshot::channel();
                link.send(Command::Flush(done));
                flushed
            })
            .collect();
        let timeout = self.timeout;
        Box::pin(async move { tokio::time::timeout(timeout, join_all(flushes)).await.is_ok() })
    }

    /// Cancels all consumers, returns all unsettled messages, and then [flushes](Self::flush).
    pub fn close(self) -> BoxFuture<'static, ()> {
        self.release_all();
        self.flush()
    }

    fn release_all(&self) {
        // A message that makes its consumer crash must reach the delivery limit. A shutdown of
        // this broker is not the message's fault.
        let is_draining = self.shared.router.node.draining.is_cancelled();
        let settlement = if is_draining { Settlement::Release } else { Settlement::Abandon };
        self.buffer.lock().close(settlement);
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        self.release_all();
    }
}

const fn settlement_of(disposition: Disposition) -> Settlement {
    match disposition {
        Disposition::Ack => Settlement::Ack,
        Disposition::Requeue => Settlement::Requeue,
        Disposition::Reject => Settlement::Reject,
    }
}

/// Applies the queue's consumer timeout, which overrides that of the listener.
fn effective_ack_mode(ack: AckMode, queue: &QueueHandle) -> AckMode {
    match (ack, queue.options.consumer_timeout_ms) {
        (AckMode::Explicit { .. }, Some(timeout_ms)) => {
            AckMode::Explicit { timeout: Duration::from_millis(timeout_ms) }
        }
        _ => ack,
    }
}

/// Waits for the link's reply. The link drops a request if the queue is deleted or the broker stops.
async fn await_reply<T>(
    reply: oneshot::Receiver<T>,
    queue: &QueueHandle,
    timeout: Duration,
) -> Result<T, MessageError> {
    let error = match tokio::time::timeout(timeout, reply).await {
        Ok(Ok(reply)) => return Ok(reply),
        _ if queue.route.deleted.is_cancelled() => {
            return Err(NotFound::Queue(queue.name.clone()).into());
        }
        Ok(Err(_)) => LogError::Stopped,
        Err(_) => LogError::NoLeader { hint: None },
    };
    let error = queue.route.fault().unwrap_or_else(|| error.into());
    Err(error.in_group(|| queue.route.title()))
}

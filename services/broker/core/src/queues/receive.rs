//! Receive: leases messages of a queue to a consumer, with an optional long poll.

use std::time::Duration;

use erased::boxed;
use messaging::ack::AckId;
use messaging::dispatch::NotLeading;
use messaging::frame::Record;
use messaging::ids::{Epoch, MessageId, Name};
use messaging::queue::{Receipt, Received};
use serde::{Deserialize, Serialize};

use super::Queues;
use crate::delivery::guard::DeliveryGuard;
use crate::delivery::long_poll::{self, MessageSource, PollResult, ReceiveOptions, WaitLimit};
use crate::directory::{GroupVersion, QueueHandle};
use crate::error::{LogError, MessageError};
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::log;
use crate::storage::state_machine::QueueMachine;
use crate::trace::{Destination, PendingReceive};

/// A message of a queue that is leased to a consumer.
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    pub ack_id: AckId,
    /// The lease and the queue's metadata of the message.
    pub receipt: Receipt,
    #[serde(deserialize_with = "crate::memory::shared::record")]
    pub record: Record,
}

impl Job {
    /// Creates a delivery of the queue in `group`, by the leader of `epoch`.
    pub(crate) fn new(group: u64, epoch: Epoch, receipt: Receipt, record: Record) -> Self {
        let ack_id = AckId {
            group,
            subscription: 0,
            generation: 0,
            message: receipt.taken.id,
            delivery: receipt.taken.delivery,
            epoch,
        };
        Self { ack_id, receipt, record }
    }
}

impl Queues {
    /// Leases up to `max` messages. Returns none if the wait limit passes first.
    #[boxed]
    pub async fn receive(
        &self,
        queue: &Name,
        options: ReceiveOptions,
    ) -> Result<Vec<Job>, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        let span = PendingReceive::start(&self.node.tracer, Destination::named(&queue.name));
        let ReceiveOptions { max, ack_timeout_ms, wait_limit } = options;
        let receive = |wait_ms| self.router.run(&queue, Receive { max, ack_timeout_ms, wait_ms });
        let poll = long_poll::poll_remote(&self.node, &queue.route.deleted, wait_limit, receive);
        let mut received = poll.await;
        if matches!(received, Err(MessageError::Log(..)))
            && let Err(deleted) = self.node.directory().queue(&queue.name)
        {
            // The queue was deleted during the wait, so a retry would not help.
            received = Err(deleted.into());
        }
        match &received {
            Ok(jobs) => {
                span.succeed(&mut jobs.iter().map(|job: &Job| (&job.ack_id, &job.record.envelope)));
            }
            Err(error) => span.fail(error),
        }
        received
    }
}

/// Leases messages on the queue's leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Receive {
    max: usize,
    ack_timeout_ms: Option<u64>,
    wait_ms: u64,
}

impl Op for Receive {
    const KIND: OpKind = OpKind::Receive;
    const RUNS_ON: RunsOn = RunsOn::CaughtUpLeader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = Vec<Job>;

    async fn run(self, ctx: OpContext<QueueHandle>) -> Result<Vec<Job>, MessageError> {
        let router = ctx.router.clone();
        let wait_queue = ctx.handle.wait_queue.clone();
        let wait_limit = WaitLimit { wait: Duration::from_millis(self.wait_ms), deadline: None };
        let limited = ctx.handle.options.rejects_at_limit().then(|| ctx.clone());
        let source = QueueSource { ctx, request: self, seen: GroupVersion::default() };
        let jobs = long_poll::poll_local(&router, &wait_queue, source, wait_limit).await?;
        router.node.tracer.found(jobs.len());
        if let Some(ctx) = limited {
            let ids = jobs.iter().map(|job| job.ack_id).collect();
            Box::pin(wait_for_logged_leases(&ctx, ids)).await;
        }
        Ok(jobs)
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

/// Waits briefly until the log shows `leases`, if the queue rejects sends at its length
/// limit. The queue then has room for a send that follows the receive.
pub(crate) async fn wait_for_logged_leases(ctx: &OpContext<QueueHandle>, leases: Vec<AckId>) {
    const POLL_INTERVAL: Duration = Duration::from_millis(2);
    const TIMEOUT: Duration = Duration::from_secs(1);
    if !ctx.handle.options.rejects_at_limit() {
        return;
    }
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    for lease in leases {
        let id = MessageId(lease.message);
        let is_unlogged = move |machine: &mut QueueMachine| machine.state.has_unlogged_lease(id);
        while ctx.group.local(is_unlogged).await.unwrap_or(false)
            && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

struct QueueSource {
    ctx: OpContext<QueueHandle>,
    request: Receive,
    seen: GroupVersion,
}

impl MessageSource for QueueSource {
    type Message = Job;

    async fn poll(&mut self) -> Result<PollResult<Job>, MessageError> {
        let OpContext { router, handle: queue, group, .. } = &self.ctx;
        self.seen = queue.route.version(group);
        let start = router.node.clock.now();
        let _admitted = queue.route.deliveries.enter()?;
        let (received, guard) = self.lease().await?;
        if received.receipts.is_empty() {
            return Ok(PollResult { messages: Vec::new(), next_due: received.next_due });
        }
        let receipts = &received.receipts;
        let stored: Vec<_> =
            receipts.iter().map(|receipt| (MessageId(receipt.taken.id), &receipt.stored)).collect();
        let records = log::read_for_response(group, &stored, &router.node.entry_cache);
        let (records, confirmed) = tokio::join!(records, self.ctx.confirm());
        confirmed?;
        let records = records?;
        let group = group.id().0;
        let epoch = received.epoch;
        let jobs = received.receipts.into_iter().zip(records);
        let jobs = jobs.map(|(receipt, record)| Job::new(group, epoch, receipt, record));
        let jobs: Vec<_> = jobs.collect();
        guard.deliver(jobs.len());
        let elapsed = router.node.clock.now() - start;
        queue.metrics.consumed(jobs.len() as u64, elapsed);
        Ok(PollResult { messages: jobs, next_due: None })
    }

    async fn changed(&mut self) {
        self.ctx.handle.route.changed_since(&self.ctx.group, self.seen).await;
    }
}

impl QueueSource {
    /// Leases messages. If the consumer disconnects, dropping the guard releases them.
    async fn lease(&self) -> Result<(Received, DeliveryGuard<Epoch, QueueMachine>), LogError> {
        let Receive { max, ack_timeout_ms, .. } = self.request;
        let now = self.ctx.node().now_ms();
        let returned = self.ctx.handle.returned.clone();
        let route = self.ctx.handle.route.clone();
        let receive = move |machine: &mut QueueMachine| {
            let received = machine.state.receive(now, max, ack_timeout_ms)?;
            let leased = received.receipts.iter().map(|receipt| receipt.taken).collect();
            let guard = DeliveryGuard::new(received.epoch, leased, returned, route);
            Ok::<_, NotLeading>((received, guard))
        };
        Ok(self.ctx.group.local(receive).await??)
    }
}

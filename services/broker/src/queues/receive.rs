//! Receive: leases messages of a queue to a consumer, with an optional long poll.

use std::time::Duration;

use messaging::ack::AckId;
use messaging::dispatch::NotLeading;
use messaging::frame::Record;
use messaging::ids::{Epoch, Name};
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
use crate::trace::{self, Destination};

/// A message of a queue, handed to a consumer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Job {
    /// Settles this delivery.
    pub ack_id: AckId,
    /// Which delivery, until when, and what the queue keeps.
    pub receipt: Receipt,
    /// The message.
    pub record: Record,
}

impl Queues {
    /// Takes up to `max` messages. None, when there are none until patience ends.
    pub(crate) async fn receive(
        &self,
        queue: &Name,
        ask: ReceiveOptions,
    ) -> Result<Vec<Job>, MessageError> {
        let queue = self.node.directory().queue(queue)?;
        let from = Destination::named(&queue.name);
        let mut span = trace::receive(from);
        let ReceiveOptions { max, ack_timeout_ms, wait_limit } = ask;
        let receive = |wait_ms| self.router.run(&queue, Receive { max, ack_timeout_ms, wait_ms });
        let mut received = span
            .instrument(long_poll::poll_remote(&self.node, &queue.route.gone, wait_limit, receive))
            .await;
        if matches!(received, Err(MessageError::Log(..)))
            && let Err(deleted) = self.node.directory().queue(&queue.name)
        {
            // The queue was deleted during the wait, so a retry would not help.
            received = Err(deleted.into());
        }
        if let Ok(jobs) = &received {
            let envelopes = jobs.iter().map(|job: &Job| &job.record.envelope);
            trace::received(&mut span, self.correlation, from, envelopes);
        }
        trace::finish(span, &received);
        received
    }
}

/// Messages of a queue, from its leader.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Receive {
    max: usize,
    ack_timeout_ms: Option<u64>,
    wait_ms: u64,
}

impl Op for Receive {
    const KIND: OpKind = OpKind::Receive;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = QueueHandle;
    type Reply = Vec<Job>;

    async fn run(self, at: OpContext<QueueHandle>) -> Result<Vec<Job>, MessageError> {
        let (router, line) = (at.router.clone(), at.handle.line.clone());
        let wait_limit = WaitLimit { wait: Duration::from_millis(self.wait_ms), deadline: None };
        let source = QueueSource { at, ask: self, seen: GroupVersion::default() };
        long_poll::poll_local(&router.node, &line, source, wait_limit).await
    }

    fn wait_ms(&self) -> u64 {
        self.wait_ms
    }
}

struct QueueSource {
    at: OpContext<QueueHandle>,
    ask: Receive,
    seen: GroupVersion,
}

impl MessageSource for QueueSource {
    type Message = Job;

    async fn take(&mut self) -> Result<PollResult<Job>, MessageError> {
        let OpContext { router, handle: queue, group, .. } = &self.at;
        self.seen = queue.route.version(group);
        let begun = router.node.clock.now();
        let (received, handed) = self.hand_out().await?;
        if received.receipts.is_empty() {
            return Ok(PollResult { messages: Vec::new(), next_due: received.next_due });
        }
        let fits = log::reserve_fitting(&received.receipts, |receipt| receipt.stored.size.total())?;
        let receipts = &received.receipts[..fits];
        let stored: Vec<_> = receipts.iter().map(|receipt| &receipt.stored).collect();
        let records = log::read_queued(group, &stored, &router.node.entry_cache);
        let (records, confirmed) = tokio::join!(records, self.at.confirm());
        confirmed?;
        let records = records?;
        let (group, epoch) = (group.id().0, received.epoch);
        let jobs = received.receipts.into_iter().zip(records).map(|(receipt, record)| {
            let (message, delivery) = (receipt.taken.id, receipt.taken.delivery);
            let (subscription, generation) = (0, 0);
            let ack_id = AckId { group, subscription, generation, message, delivery, epoch };
            Job { ack_id, receipt, record }
        });
        let jobs: Vec<_> = jobs.collect();
        handed.deliver(jobs.len());
        let took = router.node.clock.now() - begun;
        queue.metrics.consumed(jobs.len() as u64, took);
        Ok(PollResult { messages: jobs, next_due: None })
    }

    async fn changed(&mut self) {
        self.at.handle.route.changed_since(&self.at.group, self.seen).await;
    }
}

impl QueueSource {
    /// Takes messages. A consumer that leaves drops what is handed here, and it goes back.
    async fn hand_out(&self) -> Result<(Received, DeliveryGuard<Epoch, QueueMachine>), LogError> {
        let Receive { max, ack_timeout_ms, .. } = self.ask;
        let now = self.at.node().now_ms();
        let (returned, route) = (self.at.handle.returned.clone(), self.at.handle.route.clone());
        let take = move |machine: &mut QueueMachine| {
            let received = machine.0.receive(now, max, ack_timeout_ms)?;
            let taken = received.receipts.iter().map(|receipt| receipt.taken).collect();
            let handed = DeliveryGuard::new(received.epoch, taken, returned, route);
            Ok::<_, NotLeading>((received, handed))
        };
        Ok(self.at.group.local(take).await??)
    }
}

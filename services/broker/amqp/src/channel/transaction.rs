//! `tx.select`, `tx.commit` and `tx.rollback`. As in RabbitMQ, a transaction is a batch, and is not atomic.
//!
//! The channel checks each publish and each delivery tag immediately, and holds them back. A commit
//! publishes the messages without waiting in between, so that they share log entries. It is the
//! channel's [`Operation`], so the later commands wait for it.
//!
//! **Invariant:** the settlements apply only after every message is stored. A failed commit can
//! therefore duplicate a message, but cannot lose one.
//! **Invariant:** `tx.commit-ok` follows only after the acks are in the log.

use std::collections::VecDeque;
use std::sync::Arc;

use amqp::method::{BasicPublish, TxCommit, TxCommitOk, TxRollbackOk, TxSelectOk};
use amqp::session::{Publish, Selection};
use amqp::{Exception, ReplyCode};
use broker_core::consumers::{Disposition, Lease};
use broker_core::error::MessageError;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, OptionFuture};
use messaging::ids::Name;
use tokio::sync::oneshot;

use super::consume::Consumers;
use super::operation::{Completion, Label, Operation};
use super::publish::internal_exchange;
use super::{Channel, message_bytes};
use crate::client::Client;
use crate::errors::{exception, precondition_failed, with_retries};
use crate::trace;
use crate::transaction_memory::TransactionShare;

const PUBLISH: Label = Label { id: BasicPublish::ID, name: "publish" };
const COMMIT: Label = Label { id: TxCommit::ID, name: "tx.commit" };

/// The state of a transactional channel, apart from its [`HeldSettlement`]s.
pub(super) struct Transaction {
    /// The messages that have not been published yet.
    messages: VecDeque<Publish>,
    memory: TransactionShare,
    /// Present while a commit stores the messages. It passes their result to the operation.
    commit: Option<oneshot::Sender<Result<Settling, Exception>>>,
}

/// An ack, a nack or a reject that waits for the end of its transaction.
pub(super) struct HeldSettlement {
    tag: u64,
    lease: Lease,
    disposition: Disposition,
}

/// Resolves with false if the settlements of a commit are not known to be stored.
type Settling = OptionFuture<BoxFuture<'static, bool>>;

fn not_transactional() -> Exception {
    precondition_failed("channel is not transactional; send tx.select first")
}

impl Channel {
    pub(super) fn select_transactions(&mut self, out: &mut Vec<u8>) -> Result<(), Exception> {
        self.publishes.enable_transactions()?;
        self.transaction.get_or_insert_with(|| Transaction {
            messages: VecDeque::new(),
            memory: self.client.server.transaction_memory.share(),
            commit: None,
        });
        TxSelectOk {}.encode(self.number, out);
        Ok(())
    }

    /// Checks a message, and adds it to the transaction.
    pub(super) fn hold_message(&mut self, mut message: Publish) -> Result<(), Exception> {
        let transaction = self.transaction.as_mut().ok_or_else(not_transactional)?;
        let doubtful = self.publishes.check(&mut message, self.consumers.reply_address())?;
        transaction.memory.grow(message_bytes(&message))?;
        transaction.messages.push_back(message);
        if let Some(exchange) = doubtful {
            let checking = check_exchange(Arc::clone(&self.client), exchange);
            self.operation = Some(Operation::preparation(&self.client, PUBLISH, checking.boxed()));
        }
        Ok(())
    }

    pub(super) fn start_commit(&mut self, out: &mut Vec<u8>) -> Result<(), Exception> {
        let transaction = self.transaction.as_mut().ok_or_else(not_transactional)?;
        let messages = transaction.messages.len();
        let settlements = self.consumers.held.len();
        // An idle JMS listener commits after each poll.
        if messages + settlements == 0 {
            TxCommitOk {}.encode(self.number, out);
            return Ok(());
        }
        let (commit, stored) = oneshot::channel();
        transaction.commit = Some(commit);
        let span = trace::commit(&self.client, messages, settlements);
        let work = finish_commit(Arc::clone(&self.client), stored);
        self.operation = Some(Operation::with_span(&self.client, COMMIT, span, work.boxed()));
        Ok(())
    }

    /// Publishes the next messages of a commit, or applies its settlements once all messages are
    /// stored. Returns true if it has published any, or has closed the channel.
    pub(super) fn advance_commit(&mut self) -> bool {
        let Some(transaction) = &mut self.transaction else { return false };
        if transaction.commit.is_none() {
            return false;
        }
        let mut has_published = false;
        while self.publishes.has_capacity()
            && !self.publishes.may_fail_channel()
            && let Some(message) = transaction.messages.pop_front()
        {
            // From here on, the message counts among the connection's pending bytes.
            transaction.memory.shrink(message_bytes(&message));
            if let Err(exception) = self.publishes.publish(message, None) {
                self.close(Some(exception));
                return true;
            }
            has_published = true;
        }
        // An idle channel has capacity, so no message is left.
        if self.publishes.is_idle()
            && let Some(commit) = transaction.commit.take()
        {
            transaction.messages = VecDeque::new();
            // The channel keeps the operation until it has a result.
            let _ = commit.send(Ok(self.consumers.apply_held()));
        }
        has_published
    }

    /// The deliveries stay unacknowledged, and are not requeued.
    pub(super) fn roll_back(&mut self, out: &mut Vec<u8>) -> Result<(), Exception> {
        self.transaction.as_ref().ok_or_else(not_transactional)?;
        self.discard_transaction(None);
        TxRollbackOk {}.encode(self.number, out);
        Ok(())
    }

    /// Drops the messages and the settlements. A commit that is storing the messages fails with `error`.
    pub(super) fn discard_transaction(&mut self, error: Option<&Exception>) {
        let Some(transaction) = &mut self.transaction else { return };
        let is_empty = transaction.messages.is_empty() && self.consumers.held.is_empty();
        match (transaction.commit.take(), error) {
            (Some(commit), Some(error)) => drop(commit.send(Err(error.clone()))),
            (None, _) if !is_empty => self.client.server.metrics.transactions.rolled_back.inc(),
            _ => (),
        }
        transaction.messages = VecDeque::new();
        transaction.memory.clear();
        self.consumers.restore_held();
    }
}

impl Consumers {
    /// Takes deliveries out of the ledger. They still count toward the prefetch limits.
    pub(super) fn hold_settlement(
        &mut self,
        selection: Selection,
        disposition: Disposition,
    ) -> Result<(), Exception> {
        self.ledger.remove_with_tags(selection, |tag, lease| {
            self.held.push(HeldSettlement { tag, lease, disposition });
        })
    }

    fn restore_held(&mut self) {
        for HeldSettlement { tag, lease, .. } in std::mem::take(&mut self.held) {
            self.ledger.restore(tag, lease);
        }
    }

    fn apply_held(&mut self) -> Settling {
        let mut settlements = Vec::with_capacity(self.held.len());
        for HeldSettlement { lease, disposition, .. } in std::mem::take(&mut self.held) {
            self.count_settlements(1, disposition);
            settlements.push((lease, disposition));
        }
        let inbox = self.inbox.as_ref().filter(|_| !settlements.is_empty());
        inbox.map(|inbox| inbox.settle_and_flush(&settlements)).into()
    }
}

/// Fails unless the exchange accepts messages. Another broker may just have created it.
async fn check_exchange(client: Arc<Client>, name: Name) -> Result<Completion, Exception> {
    let node = &client.broker().node;
    let read = || async {
        node.current_directory().await.map_err(|error| exception(MessageError::from(error)))
    };
    let directory = with_retries(read).await?;
    match directory.routing.exchange(&name) {
        None => Err(client.virtual_host.not_found("exchange", &name)),
        Some(exchange) if exchange.spec.internal => Err(internal_exchange(&client, &name)),
        Some(_) => Ok(Completion::Reply(None)),
    }
}

async fn finish_commit(
    client: Arc<Client>,
    stored: oneshot::Receiver<Result<Settling, Exception>>,
) -> Result<Completion, Exception> {
    let result = await_commit(stored).await;
    let counters = &client.server.metrics.transactions;
    match result {
        Ok(()) => counters.committed.inc(),
        Err(_) => counters.failed.inc(),
    }
    result.map(|()| Completion::Reply(Some(TxCommitOk {}.into())))
}

async fn await_commit(
    stored: oneshot::Receiver<Result<Settling, Exception>>,
) -> Result<(), Exception> {
    let closed = |_| precondition_failed("the channel has closed during the commit");
    let settling = stored.await.map_err(closed)??;
    if settling.await == Some(false) {
        let detail = "the transaction's messages are stored, but a queue's leader has not confirmed \
             its acks; their messages may be delivered again";
        return Err(Exception::new(ReplyCode::InternalError, detail));
    }
    Ok(())
}

//! One channel: it executes its commands in their order, and closes after its work is stored.
//!
//! Publishes and acks do not wait for their commit. A method that waits for the cluster becomes the
//! channel's [`Operation`], and the later commands wait in the backlog.
//!
//! **Invariant:** a method that reads or changes a queue, an exchange or a binding starts only after
//! the channel's earlier publishes have their outcomes.

mod consume;
mod content;
mod deliver;
mod operation;
mod publish;
mod transaction;

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use amqp::method::{
    BasicPublish, BasicRecoverOk, ChannelFlow, ChannelFlowOk, ConfirmSelect, ConfirmSelectOk,
    QueueDeclareOk,
};
use amqp::session::{Command, Publish, Selection};
use amqp::{Exception, Method, ReplyCode};
use broker_core::consumers::Disposition;
use chassis::payload::Parts;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;

use self::consume::Consumers;
use self::operation::{Completion, Operation};
use self::publish::Publishes;
use self::transaction::Transaction;
use crate::client::Client;
use crate::errors::not_implemented;
use crate::metrics::GaugeGuard;
use crate::trace;

/// The memory of a command or a pending publish, apart from its body and its tables.
const COMMAND_BYTES: usize = 1 << 10;

/// The state of a connection's deliveries, which its rate limit and its close interrupt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Deliveries {
    #[default]
    Flowing,
    Paused,
}

pub(crate) struct Channel {
    client: Arc<Client>,
    number: u16,
    backlog: VecDeque<Command>,
    backlog_bytes: usize,
    operation: Option<Operation>,
    publishes: Publishes,
    consumers: Consumers,
    /// `None` unless the channel is transactional.
    transaction: Option<Transaction>,
    /// The queue that an empty name refers to.
    last_declared_queue: Option<String>,
    closing: Option<Closing>,
    _counted: GaugeGuard,
}

/// A channel that executes no further command.
struct Closing {
    error: Option<Exception>,
    /// Stores the acks, and requeues the other deliveries.
    releasing: Option<BoxFuture<'static, ()>>,
}

impl Channel {
    pub(crate) fn new(client: Arc<Client>, number: u16) -> Self {
        Self {
            number,
            backlog: VecDeque::new(),
            backlog_bytes: 0,
            operation: None,
            publishes: Publishes::new(Arc::clone(&client), number),
            consumers: Consumers::new(Arc::clone(&client), number),
            transaction: None,
            last_declared_queue: None,
            closing: None,
            _counted: GaugeGuard::new(&client.server.metrics.channels),
            client,
        }
    }

    /// Returns the memory of the commands that wait, and of the messages that are being stored.
    pub(crate) const fn pending_bytes(&self) -> usize {
        self.backlog_bytes + self.publishes.pending_bytes()
    }

    /// Executes a command, or adds it to the backlog.
    pub(crate) fn submit(&mut self, command: Command, out: &mut Vec<u8>) {
        if self.closing.is_some() {
            return;
        }
        if self.backlog.is_empty() && self.can_start(&command) {
            self.execute(command, out);
        } else {
            self.backlog_bytes += command_bytes(&command);
            self.backlog.push_back(command);
        }
    }

    pub(crate) fn discard_commands(&mut self) {
        self.backlog = VecDeque::new();
        self.backlog_bytes = 0;
    }

    /// Advances the channel's work. It is ready when the channel has closed, with its error.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        deliveries: Deliveries,
        out: &mut Parts,
    ) -> Poll<Option<Exception>> {
        loop {
            if let Err(exception) = self.publishes.poll(cx, out.tail()) {
                self.close(Some(exception));
            }
            let has_advanced = self.advance_commit();
            let has_completed = self.poll_operation(cx, out);
            if !self.run_backlog(out.tail()) && !has_completed && !has_advanced {
                break;
            }
        }
        let accepts_deliveries = deliveries == Deliveries::Flowing
            && self.closing.is_none()
            && !self.operation.as_ref().is_some_and(Operation::delays_deliveries);
        if accepts_deliveries && let Err(exception) = self.consumers.poll(cx, out) {
            self.fail(exception);
        }
        let Some(closing) = &mut self.closing else { return Poll::Pending };
        if let Some(releasing) = &mut closing.releasing {
            ready!(releasing.poll_unpin(cx));
            closing.releasing = None;
        }
        if self.operation.is_some() || !self.publishes.is_idle() {
            return Poll::Pending;
        }
        Poll::Ready(closing.error.take())
    }

    /// Returns true if the operation has completed.
    fn poll_operation(&mut self, cx: &mut Context<'_>, out: &mut Parts) -> bool {
        let Some(operation) = &mut self.operation else { return false };
        let Poll::Ready(result) = operation.poll(cx) else { return false };
        let method = operation.method();
        self.operation = None;
        match result {
            Ok(_) if self.closing.is_some() => (),
            Ok(completion) => self.complete(completion, out),
            Err(exception) => self.close(Some(exception.in_method(method))),
        }
        true
    }

    fn complete(&mut self, completion: Completion, out: &mut Parts) {
        match completion {
            Completion::Reply(None) => (),
            Completion::Reply(Some(reply)) => reply.encode(self.number, out.tail()),
            Completion::Declared { reply, no_wait } => {
                self.confirm_declare(reply, no_wait, out.tail())
            }
            Completion::Consume { request, queue } => {
                self.operation = Some(self.consumers.subscribe(request, queue));
            }
            Completion::Subscribed(subscription) => self.consumers.add(subscription, out.tail()),
            Completion::Get { request, queue } => {
                self.operation = Some(self.consumers.fetch(&request, queue));
            }
            Completion::Fetched(fetch) => self.consumers.send_fetched(*fetch, out),
        }
    }

    fn confirm_declare(&mut self, reply: QueueDeclareOk, no_wait: bool, out: &mut Vec<u8>) {
        if !no_wait {
            reply.encode(self.number, out);
        }
        self.last_declared_queue = Some(reply.queue);
    }

    /// Executes the commands that can start. Returns true if there were any.
    fn run_backlog(&mut self, out: &mut Vec<u8>) -> bool {
        let mut has_executed = false;
        while self.backlog.front().is_some_and(|command| self.can_start(command))
            && let Some(command) = self.backlog.pop_front()
        {
            self.backlog_bytes -= command_bytes(&command);
            self.execute(command, out);
            has_executed = true;
        }
        if has_executed && self.backlog.is_empty() {
            self.backlog = VecDeque::new();
        }
        has_executed
    }

    fn can_start(&self, command: &Command) -> bool {
        if self.operation.is_some() || self.publishes.may_fail_channel() {
            return false;
        }
        match command {
            Command::Publish(_) => self.publishes.has_capacity(),
            Command::Method(
                Method::BasicAck(_)
                | Method::BasicNack(_)
                | Method::BasicReject(_)
                | Method::BasicQos(_),
            )
            | Command::Close(_) => true,
            _ => self.publishes.is_idle(),
        }
    }

    fn execute(&mut self, command: Command, out: &mut Vec<u8>) {
        match command {
            Command::Publish(message) if self.transaction.is_some() => {
                if let Err(exception) = self.hold_message(message) {
                    self.fail(exception.in_method(BasicPublish::ID));
                }
            }
            Command::Publish(message) => {
                let reply_address = self.consumers.reply_address();
                if let Err(exception) = self.publishes.publish(message, reply_address) {
                    self.close(Some(exception));
                }
            }
            Command::Method(method) => {
                let id = method.id();
                if let Err(exception) = self.execute_method(method, out) {
                    self.fail(exception.in_method(id));
                }
            }
            Command::Close(Some(exception)) => self.fail(exception),
            _ => self.close(None),
        }
    }

    fn execute_method(&mut self, method: Method, out: &mut Vec<u8>) -> Result<(), Exception> {
        let disposition =
            |requeue| if requeue { Disposition::Requeue } else { Disposition::Reject };
        match method {
            Method::BasicAck(ack) => {
                let selection = Selection::new(ack.delivery_tag, ack.multiple);
                self.settle(selection, Disposition::Ack)?;
            }
            Method::BasicNack(nack) => {
                let selection = Selection::new(nack.delivery_tag, nack.multiple);
                self.settle(selection, disposition(nack.requeue))?;
            }
            Method::BasicReject(reject) => {
                let selection = Selection::One(reject.delivery_tag);
                self.settle(selection, disposition(reject.requeue))?;
            }
            Method::BasicRecover(recover) => {
                self.consumers.recover(recover.requeue)?;
                BasicRecoverOk {}.encode(self.number, out);
            }
            Method::BasicRecoverAsync(recover) => self.consumers.recover(recover.requeue)?,
            Method::BasicQos(qos) => self.consumers.set_prefetch(&qos, out)?,
            Method::BasicCancel(cancel) => self.operation = self.consumers.cancel(cancel, out),
            // Some clients reply to the broker's `basic.cancel`.
            Method::BasicCancelOk(_) => (),
            Method::ConfirmSelect(ConfirmSelect { no_wait }) => {
                self.publishes.enable_confirms()?;
                if !no_wait {
                    ConfirmSelectOk {}.encode(self.number, out);
                }
            }
            Method::ChannelFlow(ChannelFlow { active: true }) => {
                ChannelFlowOk { active: true }.encode(self.number, out);
            }
            Method::ChannelFlow(_) => {
                return Err(not_implemented(
                    "channel.flow cannot pause deliveries; use basic.qos or basic.cancel",
                ));
            }
            Method::TxSelect(_) => self.select_transactions(out)?,
            Method::TxCommit(_) => self.start_commit(out)?,
            Method::TxRollback(_) => self.roll_back(out)?,
            method => self.operation = self.start_operation(method, out)?,
        }
        Ok(())
    }

    fn settle(&mut self, selection: Selection, disposition: Disposition) -> Result<(), Exception> {
        match self.transaction {
            Some(_) => self.consumers.hold_settlement(selection, disposition),
            None => self.consumers.settle(selection, disposition),
        }
    }

    /// Replaces an empty name by that of the last queue that the channel has declared.
    fn expand_queue_name(&self, queue: &mut String) -> Result<(), Exception> {
        if queue.is_empty() {
            let missing = || Exception::new(ReplyCode::NotFound, "no previously declared queue");
            queue.clone_from(self.last_declared_queue.as_ref().ok_or_else(missing)?);
        }
        Ok(())
    }

    /// Closes the channel with an error that no span has recorded yet.
    fn fail(&mut self, exception: Exception) {
        trace::failure(self.client.endpoints, "channel", &exception);
        self.close(Some(exception));
    }

    /// Starts to close the channel. The first error is the one that the client gets.
    fn close(&mut self, error: Option<Exception>) {
        self.discard_commands();
        self.discard_transaction(error.as_ref());
        match &mut self.closing {
            Some(closing) => closing.error = closing.error.take().or(error),
            None => self.closing = Some(Closing { error, releasing: self.consumers.close() }),
        }
    }
}

fn message_bytes(message: &Publish) -> usize {
    let headers = message.properties.headers.as_ref();
    COMMAND_BYTES + headers.map_or(0, |headers| headers.as_bytes().len()) + message.body.len()
}

fn command_bytes(command: &Command) -> usize {
    let arguments = match command {
        Command::Publish(message) => return message_bytes(message),
        Command::Method(Method::QueueDeclare(method)) => &method.arguments,
        Command::Method(Method::QueueBind(method)) => &method.arguments,
        Command::Method(Method::QueueUnbind(method)) => &method.arguments,
        Command::Method(Method::ExchangeDeclare(method)) => &method.arguments,
        Command::Method(Method::ExchangeBind(method)) => &method.arguments,
        Command::Method(Method::ExchangeUnbind(method)) => &method.arguments,
        Command::Method(Method::BasicConsume(method)) => &method.arguments,
        _ => return COMMAND_BYTES,
    };
    COMMAND_BYTES + arguments.as_bytes().len()
}

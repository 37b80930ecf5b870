//! The methods that wait for the cluster.

use std::sync::Arc;
use std::task::{Context, Poll};

use amqp::method::{
    BasicConsume, BasicGet, ExchangeBindOk, ExchangeDeclareOk, ExchangeDeleteOk, ExchangeUnbindOk,
    QueueBindOk, QueueDeclareOk, QueueDeleteOk, QueuePurgeOk, QueueUnbindOk,
};
use amqp::{Exception, Method, MethodId, ReplyCode};
use broker_core::direct_replies::PSEUDO_QUEUE;
use broker_core::directory::QueueHandle;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use telemetry::trace::{ActiveSpan, InSpan as _};
use tokio::time::Instant;

use super::Channel;
use super::consume::Subscription;
use super::deliver::Fetch;
use crate::client::Client;
use crate::topology::BindingRequest;
use crate::trace;

/// A method in progress. A channel has at most one.
pub(super) struct Operation {
    method: MethodId,
    future: BoxFuture<'static, Result<Completion, Exception>>,
}

/// The step of the channel that follows an operation.
pub(super) enum Completion {
    /// `None` for a method with `no_wait`.
    Reply(Option<Method>),
    Declared {
        reply: QueueDeclareOk,
        no_wait: bool,
    },
    /// The queue of a `basic.consume` exists, and the client may use it.
    Consume {
        request: BasicConsume,
        queue: Arc<QueueHandle>,
    },
    Subscribed(Subscription),
    /// The queue of a `basic.get` exists, and the client may use it.
    Get {
        request: BasicGet,
        queue: Arc<QueueHandle>,
    },
    Fetched(Box<Fetch>),
}

impl Completion {
    pub(super) fn reply(reply: impl Into<Method>, no_wait: bool) -> Self {
        Self::Reply((!no_wait).then(|| reply.into()))
    }
}

/// The name of an operation in spans and metrics.
#[derive(Clone, Copy)]
pub(super) struct Label {
    pub(super) id: MethodId,
    pub(super) name: &'static str,
}

impl Operation {
    /// Creates an operation on the queue or exchange `destination`, with a span and a duration.
    pub(super) fn new(
        client: &Arc<Client>,
        label: Label,
        destination: &str,
        work: BoxFuture<'static, Result<Completion, Exception>>,
    ) -> Self {
        Self::with_span(client, label, trace::method(client, label.name, destination), work)
    }

    pub(super) fn with_span(
        client: &Arc<Client>,
        label: Label,
        mut span: ActiveSpan,
        work: BoxFuture<'static, Result<Completion, Exception>>,
    ) -> Self {
        let client = Arc::clone(client);
        let future = async move {
            let started = Instant::now();
            let result = client.server.budget.scoped(work).in_span(&span).await;
            let durations = &client.server.metrics.durations;
            durations.with(&[label.name]).observe(started.elapsed().as_secs_f64());
            if let Err(exception) = &result {
                trace::fail(&mut span, exception);
            }
            result
        };
        Self { method: label.id, future: future.boxed() }
    }

    /// Creates the first step of an operation, which has a span only if it fails.
    pub(super) fn preparation(
        client: &Arc<Client>,
        label: Label,
        work: BoxFuture<'static, Result<Completion, Exception>>,
    ) -> Self {
        let endpoints = client.endpoints;
        let future = work.inspect(move |result| {
            if let Err(exception) = result {
                trace::failure(endpoints, label.name, exception);
            }
        });
        Self { method: label.id, future: future.boxed() }
    }

    pub(super) const fn method(&self) -> MethodId {
        self.method
    }

    /// The first delivery of a consumer must follow its `basic.consume-ok`.
    pub(super) fn delays_deliveries(&self) -> bool {
        self.method == BasicConsume::ID
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Completion, Exception>> {
        self.future.poll_unpin(cx)
    }
}

impl Channel {
    /// Returns `None` if the method has already completed.
    pub(super) fn start_operation(
        &mut self,
        mut method: Method,
        out: &mut Vec<u8>,
    ) -> Result<Option<Operation>, Exception> {
        self.expand_names(&mut method)?;
        let label = Label { id: method.id(), name: method.name() };
        let client = Arc::clone(&self.client);
        let operation = match method {
            Method::BasicConsume(mut request) => {
                self.consumers.assign_tag(&mut request)?;
                if request.queue == PSEUDO_QUEUE {
                    client.may_use_direct_replies()?;
                    self.consumers.open_mailbox(request, out)?;
                    return Ok(None);
                }
                let lookup = async move {
                    let queue = client.queue_to_consume(&request.queue).await?;
                    super::consume::check_arguments(&request)?;
                    Ok(Completion::Consume { request, queue })
                };
                Operation::preparation(&self.client, label, lookup.boxed())
            }
            Method::BasicGet(request) => {
                // The message that the client has just requeued must be available again.
                let settled = self.consumers.flush();
                let lookup = async move {
                    let queue = client.queue_to_consume(&request.queue).await?;
                    settled.await;
                    Ok(Completion::Get { request, queue })
                };
                Operation::preparation(&self.client, label, lookup.boxed())
            }
            method => {
                let Some(destination) = destination(&method).map(str::to_owned) else {
                    let detail = format!("unexpected method '{}' from a client", label.name);
                    return Err(Exception::new(ReplyCode::CommandInvalid, detail));
                };
                // The counts in the reply must reflect the channel's earlier acks.
                let settled = self.consumers.flush();
                let work = async move {
                    settled.await;
                    change_topology(&client, method).await
                };
                Operation::new(&self.client, label, &destination, work.boxed())
            }
        };
        Ok(Some(operation))
    }

    /// Applies the shorthands for the last declared queue.
    fn expand_names(&self, method: &mut Method) -> Result<(), Exception> {
        let (queue, routing_key) = match method {
            Method::QueueBind(bind) => (&mut bind.queue, Some(&mut bind.routing_key)),
            Method::QueueUnbind(unbind) => (&mut unbind.queue, Some(&mut unbind.routing_key)),
            Method::QueueDeclare(declare) if declare.passive => (&mut declare.queue, None),
            Method::QueuePurge(purge) => (&mut purge.queue, None),
            Method::QueueDelete(delete) => (&mut delete.queue, None),
            Method::BasicConsume(consume) => (&mut consume.queue, None),
            Method::BasicGet(get) => (&mut get.queue, None),
            _ => return Ok(()),
        };
        if queue.is_empty()
            && let Some(routing_key) = routing_key
        {
            self.expand_queue_name(routing_key)?;
        }
        self.expand_queue_name(queue)
    }
}

/// Returns the queue or exchange of a method that [`change_topology`] executes.
fn destination(method: &Method) -> Option<&str> {
    Some(match method {
        Method::QueueDeclare(declare) => &declare.queue,
        Method::QueueBind(bind) => &bind.queue,
        Method::QueueUnbind(unbind) => &unbind.queue,
        Method::QueuePurge(purge) => &purge.queue,
        Method::QueueDelete(delete) => &delete.queue,
        Method::ExchangeDeclare(declare) => &declare.exchange,
        Method::ExchangeDelete(delete) => &delete.exchange,
        Method::ExchangeBind(bind) => &bind.destination,
        Method::ExchangeUnbind(unbind) => &unbind.destination,
        _ => return None,
    })
}

async fn change_topology(client: &Client, method: Method) -> Result<Completion, Exception> {
    Ok(match &method {
        Method::QueueDeclare(declare) => {
            let reply = client.declare_queue(declare).await?;
            Completion::Declared { reply, no_wait: declare.no_wait }
        }
        Method::QueuePurge(purge) => {
            let message_count = client.purge_queue(&purge.queue).await?;
            Completion::reply(QueuePurgeOk { message_count }, purge.no_wait)
        }
        Method::QueueDelete(delete) => {
            let message_count = client.delete_queue(delete).await?;
            Completion::reply(QueueDeleteOk { message_count }, delete.no_wait)
        }
        Method::QueueBind(bind) => {
            client.bind(BindingRequest::from(bind)).await?;
            Completion::reply(QueueBindOk {}, bind.no_wait)
        }
        Method::QueueUnbind(unbind) => {
            client.unbind(BindingRequest::from(unbind)).await?;
            Completion::Reply(Some(QueueUnbindOk {}.into()))
        }
        Method::ExchangeDeclare(declare) => {
            client.declare_exchange(declare).await?;
            Completion::reply(ExchangeDeclareOk {}, declare.no_wait)
        }
        Method::ExchangeDelete(delete) => {
            client.delete_exchange(delete).await?;
            Completion::reply(ExchangeDeleteOk {}, delete.no_wait)
        }
        Method::ExchangeBind(bind) => {
            client.bind(BindingRequest::from(bind)).await?;
            Completion::reply(ExchangeBindOk {}, bind.no_wait)
        }
        Method::ExchangeUnbind(unbind) => {
            client.unbind(BindingRequest::from(unbind)).await?;
            Completion::reply(ExchangeUnbindOk {}, unbind.no_wait)
        }
        _ => Completion::Reply(None),
    })
}

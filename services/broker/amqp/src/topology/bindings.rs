//! Binds queues and exchanges to exchanges, and unbinds them.

use amqp::method::{ExchangeBind, ExchangeUnbind, QueueBind, QueueUnbind};
use amqp::{Exception, FieldTable, ReplyCode};
use api::auth::Role;
use broker_core::encoding::amqp::arguments;
use messaging::catalog::Changed;
use messaging::routing::{Binding, Destination};

use crate::client::Client;
use crate::errors::with_retries;

/// A binding in the client's names.
#[derive(Clone, Copy)]
pub(crate) struct BindingRequest<'a> {
    source: &'a str,
    destination_kind: DestinationKind,
    destination: &'a str,
    routing_key: &'a str,
    arguments: &'a FieldTable,
}

#[derive(Clone, Copy)]
enum DestinationKind {
    Queue,
    Exchange,
}

/// Converts the methods that name a binding, which differ in the names of its two ends.
macro_rules! binding_methods {
    ($($method:ident: $source:ident -> $kind:ident $destination:ident;)*) => {$(
        impl<'a> From<&'a $method> for BindingRequest<'a> {
            fn from(method: &'a $method) -> Self {
                Self {
                    source: &method.$source,
                    destination_kind: DestinationKind::$kind,
                    destination: &method.$destination,
                    routing_key: &method.routing_key,
                    arguments: &method.arguments,
                }
            }
        }
    )*};
}

binding_methods! {
    QueueBind: exchange -> Queue queue;
    QueueUnbind: exchange -> Queue queue;
    ExchangeBind: source -> Exchange destination;
    ExchangeUnbind: source -> Exchange destination;
}

impl BindingRequest<'_> {
    fn describe(&self) -> String {
        format!("{} -> {}", self.source, self.destination)
    }
}

impl Client {
    pub(crate) async fn bind(&self, request: BindingRequest<'_>) -> Result<(), Exception> {
        let result = with_retries(|| async {
            let binding = self.binding(request)?;
            if let Some(locked) = self.lock_error(&binding).await? {
                // RabbitMQ reports a missing exchange before a locked queue.
                let source = self.broker().node.directory().routing.exchange(&binding.source);
                return Err(match source {
                    Some(_) => locked,
                    None => self.virtual_host.not_found("exchange", &binding.source),
                });
            }
            if let Err(denied) = self.may_change(&binding) {
                return self.repeat_binding(&binding).ok_or(denied);
            }
            let bound = self.broker().exchanges.bind(binding).await;
            bound.map_err(|error| self.exchange_exception(error))
        });
        self.audit_change("bind", &request.describe(), result.await)
    }

    pub(crate) async fn unbind(&self, request: BindingRequest<'_>) -> Result<(), Exception> {
        let result = with_retries(|| async {
            let binding = self.binding(request)?;
            if let Some(locked) = self.lock_error(&binding).await? {
                // As in RabbitMQ, removing a binding that does not exist always succeeds.
                return if self.has_binding(&binding) {
                    Err(locked)
                } else {
                    Ok(Changed::Unchanged)
                };
            }
            self.may_change(&binding)?;
            let unbound = self.broker().exchanges.unbind(binding).await;
            unbound.map_err(|error| self.exchange_exception(error))
        });
        self.audit_change("unbind", &request.describe(), result.await)
    }

    /// Returns the exception for a destination that is the exclusive queue of another connection.
    async fn lock_error(&self, binding: &Binding) -> Result<Option<Exception>, Exception> {
        let Destination::Queue(queue) = &binding.destination else { return Ok(None) };
        match self.find_queue(queue).await {
            Err(error) if error.code == ReplyCode::ResourceLocked => Ok(Some(error)),
            found => found.map(|_| None),
        }
    }

    /// Fails if the destination is outside the client's reach.
    fn binding(&self, request: BindingRequest<'_>) -> Result<Binding, Exception> {
        let source = self.exchange_name(request.source)?;
        let destination = match request.destination_kind {
            DestinationKind::Exchange => {
                let exchange = self.exchange_name(request.destination)?;
                self.may_declare(&exchange)?;
                Destination::Exchange(exchange)
            }
            DestinationKind::Queue => {
                let queue = self.queue_name(request.destination)?;
                self.may_use_queue(Role::Write, &queue)
                    .or_else(|_| self.may_use_queue(Role::Consume, &queue))?;
                Destination::Queue(queue)
            }
        };
        let key = request.routing_key.to_owned();
        Ok(Binding::new(source, destination, key, arguments(request.arguments)))
    }

    /// A binding needs `admin` for its source and `write` for its destination. A consumer of the source
    /// may also bind a queue that it consumes.
    fn may_change(&self, binding: &Binding) -> Result<(), Exception> {
        let source = &binding.source;
        let as_admin = self.may(Role::Admin, source.as_str());
        match &binding.destination {
            Destination::Queue(queue) if as_admin.is_ok() => self.may_use_queue(Role::Write, queue),
            Destination::Queue(queue) => {
                self.may(Role::Consume, source.as_str())?;
                self.may_use_queue(Role::Consume, queue)
            }
            destination => {
                as_admin.and_then(|()| self.may(Role::Write, destination.name().as_str()))
            }
        }
    }

    /// Publishers repeat the bindings that they rely on. Returns `None` unless this one exists.
    fn repeat_binding(&self, binding: &Binding) -> Option<Changed> {
        self.may_declare(&binding.source).ok()?;
        self.has_binding(binding).then_some(Changed::Unchanged)
    }

    fn has_binding(&self, binding: &Binding) -> bool {
        let directory = self.broker().node.directory();
        let mut existing = directory.routing.bindings_to(&binding.destination);
        existing.any(|other| **other == *binding)
    }
}

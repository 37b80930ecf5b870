//! Resolves the names in the methods that declare, bind and delete, and keeps virtual hosts apart.
//!
//! As in RabbitMQ, these methods ignore line breaks in names, whereas all others do not.

use std::ops::Bound;

use amqp::{Exception, ReplyCode};
use broker_core::directory::QueueHandle;
use broker_core::error::MessageError;
use broker_core::exchanges::ExchangeError;
use messaging::ids::Name;
use messaging::routing::{RoutingError, virtual_host};

use crate::client::Client;
use crate::errors::{access_refused, exception, precondition_failed};

const LINE_BREAKS: [char; 2] = ['\r', '\n'];

impl Client {
    /// Removes the line breaks from a name, unless a resource has them. The REST API and earlier
    /// releases can create such a resource.
    fn without_line_breaks(&self, name: &str, exists: impl FnOnce(&Name) -> bool) -> String {
        let is_literal = !name.contains(LINE_BREAKS)
            || self.virtual_host.qualify(name).is_ok_and(|name| exists(&name));
        if is_literal { name.to_owned() } else { name.replace(LINE_BREAKS, "") }
    }

    /// Returns the client's name for a queue.
    pub(super) fn local_queue_name(&self, queue: &str) -> String {
        let directory = self.broker().node.directory();
        self.without_line_breaks(queue, |name| directory.queues.contains_key(name))
    }

    /// Returns the broker's name for a queue.
    pub(super) fn queue_name(&self, queue: &str) -> Result<Name, Exception> {
        self.virtual_host.qualify(&self.local_queue_name(queue))
    }

    /// Returns the broker's name for an exchange, which must not be the default one.
    pub(super) fn exchange_name(&self, exchange: &str) -> Result<Name, Exception> {
        let directory = self.broker().node.directory();
        let local =
            self.without_line_breaks(exchange, |name| directory.routing.exchange(name).is_some());
        if local.is_empty() {
            return Err(access_refused("operation not permitted on the default exchange"));
        }
        self.virtual_host.qualify(&local)
    }

    /// Returns true in the virtual host `/`, which may inspect the resources of all others.
    pub(super) fn sees_all_hosts(&self) -> bool {
        self.virtual_host.namespace().is_empty()
    }

    /// Fails if the virtual host has neither a queue nor an exchange. A virtual host is only a prefix, so
    /// nothing else shows that its name is misspelled.
    pub(crate) fn check_host_in_use(&self) -> Result<(), Exception> {
        if self.sees_all_hosts() {
            return Ok(());
        }
        let namespace = self.virtual_host.namespace();
        let directory = self.broker().node.directory();
        let has_queue = directory
            .queues
            .range::<_, str>((Bound::Included(namespace), Bound::Unbounded))
            .take_while(|(name, _)| name.as_str().starts_with(namespace))
            .any(|(name, queue)| queue.options.check_virtual_host(name, namespace).is_ok());
        if has_queue || directory.routing.is_used_by_host(namespace) {
            return Ok(());
        }
        let detail = format!(
            "vhost '{}' has no queue and no exchange; correct its name, or declare one of them first",
            self.virtual_host.name()
        );
        Err(Exception::new(ReplyCode::NotFound, detail))
    }

    /// Fails if another virtual host has created the queue.
    pub(super) fn check_queue_host(&self, queue: &QueueHandle) -> Result<(), Exception> {
        let checked = queue.options.check_virtual_host(&queue.name, self.virtual_host.namespace());
        checked.map_err(precondition_failed)
    }

    /// Like [`Self::check_queue_host`], for a queue that need not exist.
    pub(super) async fn check_queue_name(&self, name: &Name) -> Result<(), Exception> {
        if !virtual_host::is_ambiguous(name) {
            return Ok(());
        }
        let current = self.broker().node.current_directory().await;
        let directory = current.map_err(|error| exception(MessageError::from(error)))?;
        directory.queues.get(name).map_or(Ok(()), |queue| self.check_queue_host(queue))
    }

    /// Fails if another virtual host has created an exchange with this name.
    pub(super) async fn check_exchange_name(&self, name: &Name) -> Result<(), Exception> {
        if !virtual_host::is_ambiguous(name) {
            return Ok(());
        }
        let exchange = match self.broker().exchanges.get(name).await {
            Ok(exchange) => exchange,
            Err(ExchangeError::Routing(RoutingError::NoExchange(_))) => return Ok(()),
            Err(error) => return Err(self.exchange_exception(error)),
        };
        virtual_host::check(&exchange.spec.arguments, name, self.virtual_host.namespace())
            .map_err(precondition_failed)
    }
}

//! Declares, looks up, purges and deletes queues.

use std::sync::Arc;

use amqp::method::{QueueDeclare, QueueDeclareOk, QueueDelete};
use amqp::{Exception, FieldTable, ReplyCode};
use api::auth::Role;
use broker_core::direct_replies::{PSEUDO_QUEUE, is_address};
use broker_core::directory::QueueHandle;
use broker_core::encoding::amqp::arguments;
use broker_core::error::{MessageError, NotFound};
use broker_core::queues::access::prefix_for_generated;
use broker_core::sessions::{
    DeclareError, DeclareRequest, DeleteConditions, MayCreate, QueueStatus,
};
use messaging::ids::Name;

use super::count_field;
use crate::auth::reject_internal;
use crate::client::Client;
use crate::errors::{access_refused, exception, precondition_failed, with_retries};

impl Client {
    pub(crate) async fn declare_queue(
        &self,
        declare: &QueueDeclare,
    ) -> Result<QueueDeclareOk, Exception> {
        if declare.queue == PSEUDO_QUEUE || is_address(&declare.queue) {
            return self.inspect_reply_address(&declare.queue).await;
        }
        let status = if declare.passive {
            self.inspect_queue(&declare.queue).await?
        } else {
            self.create_queue(declare).await?
        };
        Ok(QueueDeclareOk {
            queue: self.virtual_host.local(&status.queue.name).to_owned(),
            message_count: count_field(status.ready),
            consumer_count: count_field(status.consumers),
        })
    }

    /// Clients declare the pseudo-queue to detect direct reply-to, and an address to check that its
    /// requester is still connected.
    async fn inspect_reply_address(&self, address: &str) -> Result<QueueDeclareOk, Exception> {
        if address != PSEUDO_QUEUE && !self.broker().direct_replies.exists(address).await {
            return Err(Exception::new(ReplyCode::NotFound, format!("no queue '{address}'")));
        }
        Ok(QueueDeclareOk { queue: address.to_owned(), message_count: 0, consumer_count: 1 })
    }

    async fn inspect_queue(&self, queue: &str) -> Result<QueueStatus, Exception> {
        let name = self.queue_name(queue)?;
        reject_internal(name.as_str())?;
        if !self.owns(&name) {
            self.may_inspect(&name)?;
        }
        with_retries(|| async {
            let sessions = &self.broker().sessions;
            let inspected = if self.caller().is_observer() {
                sessions.observe_queue(self.session, &name).await
            } else {
                sessions.inspect_queue(self.session, &name).await
            };
            let status = inspected.map_err(|error| self.declare_exception(error))?;
            if !self.sees_all_hosts() {
                self.check_queue_host(&status.queue)?;
            }
            Ok(status)
        })
        .await
    }

    /// Creates a queue, or checks that the existing one is equivalent.
    async fn create_queue(&self, declare: &QueueDeclare) -> Result<QueueStatus, Exception> {
        let name = match self.local_queue_name(&declare.queue).as_str() {
            "" => None,
            queue => Some(self.virtual_host.qualify(queue)?),
        };
        let directory = self.broker().node.directory();
        let existed = name.as_ref().is_some_and(|name| directory.queues.contains_key(name));
        drop(directory);
        let result = with_retries(|| self.try_create_queue(name.as_ref(), declare)).await;
        if let Ok(status) = &result
            && name.is_none()
            && !declare.exclusive
        {
            self.adopt(&status.queue.name);
        }
        // Clients repeat their declarations on every connection.
        if !existed || result.is_err() {
            let created = result.as_ref().map(|status| self.virtual_host.local(&status.queue.name));
            self.audit("queue.declare", created.unwrap_or(&declare.queue), &result);
        }
        result
    }

    async fn try_create_queue(
        &self,
        name: Option<&Name>,
        declare: &QueueDeclare,
    ) -> Result<QueueStatus, Exception> {
        let mut may_create = self.creation_right(name)?;
        // A consumer may repeat a declaration whose dead-letter exchange it could not choose.
        let may_dead_letter = self.may_dead_letter(&declare.arguments);
        if may_dead_letter.is_err() {
            may_create = MayCreate::Nothing;
        }
        let namespace = self.virtual_host.namespace();
        let request = DeclareRequest {
            name: name.cloned(),
            namespace: namespace.to_owned(),
            owner_prefix: prefix_for_generated(
                &self.caller(),
                &self.broker().node.directory(),
                namespace,
            ),
            durable: declare.durable,
            exclusive: declare.exclusive,
            auto_delete: declare.auto_delete,
            arguments: arguments(&declare.arguments),
            may_create,
        };
        let declared = self.broker().sessions.declare_queue(self.session, request).await;
        declared.map_err(|error| match (error, may_dead_letter) {
            (DeclareError::CreationDenied(_), Err(denied)) => denied,
            (error, _) => self.declare_exception(error),
        })
    }

    /// Returns the queues that the client may create under `name`, or under a generated name.
    fn creation_right(&self, name: Option<&Name>) -> Result<MayCreate, Exception> {
        let scope = name.map_or(self.virtual_host.namespace(), Name::as_str);
        reject_internal(scope)?;
        if self.caller().may(Role::Admin, scope).is_ok() {
            return Ok(MayCreate::Any);
        }
        match name {
            Some(name) if self.owns(name) => (),
            Some(name) => self.may_declare(name)?,
            None if self.caller().has(Role::Write) || self.caller().has(Role::Consume) => (),
            None => self.may(Role::Consume, scope)?,
        }
        Ok(MayCreate::Temporary)
    }

    /// A client must not reach another client's queue through the dead letters of its own.
    fn may_dead_letter(&self, arguments: &FieldTable) -> Result<(), Exception> {
        let arguments = broker_core::encoding::amqp::arguments(arguments);
        let text = |name| arguments.get(name).and_then(|value| value.as_text());
        let namespace = self.virtual_host.namespace();
        match (text("x-dead-letter-exchange"), text("x-dead-letter-routing-key")) {
            (None, _) => Ok(()),
            (Some(""), Some(queue)) => self.may_send_to(queue),
            // Without a routing key, the default exchange reaches the whole virtual host.
            (Some(exchange), _) => self.may(Role::Write, &[namespace, exchange].concat()),
        }
    }

    pub(crate) async fn purge_queue(&self, queue: &str) -> Result<u32, Exception> {
        let result = with_retries(|| async {
            let name = self.virtual_host.qualify(queue)?;
            self.may_use_queue(Role::Admin, &name)?;
            self.check_queue_name(&name).await?;
            let purged = self.broker().sessions.purge_queue(self.session, &name).await;
            purged.map(count_field).map_err(|error| self.declare_exception(error))
        });
        let result = result.await;
        self.audit("queue.purge", queue, &result);
        result
    }

    pub(crate) async fn delete_queue(&self, delete: &QueueDelete) -> Result<u32, Exception> {
        let result = with_retries(|| async {
            let name = self.queue_name(&delete.queue)?;
            self.may_delete_queue(&name)?;
            self.check_queue_name(&name).await?;
            let conditions =
                DeleteConditions { if_unused: delete.if_unused, if_empty: delete.if_empty };
            let deleted =
                self.broker().sessions.delete_queue(self.session, &name, conditions).await;
            deleted.map(count_field).map_err(|error| self.declare_exception(error))
        });
        let result = result.await;
        self.audit("queue.delete", &delete.queue, &result);
        result
    }

    /// A consumer may delete a temporary queue, because it could also empty it and create it again.
    fn may_delete_queue(&self, name: &Name) -> Result<(), Exception> {
        let directory = self.broker().node.directory();
        let queue = directory.queues.get(name);
        let is_temporary = queue.is_some_and(|queue| queue.options.is_temporary());
        self.may_use_queue(if is_temporary { Role::Consume } else { Role::Admin }, name)
    }

    /// Looks up a queue from which the client receives messages.
    pub(crate) async fn queue_to_consume(
        &self,
        queue: &str,
    ) -> Result<Arc<QueueHandle>, Exception> {
        let name = self.virtual_host.qualify(queue)?;
        self.may_use_queue(Role::Consume, &name)?;
        self.find_queue(&name).await?.ok_or_else(|| self.virtual_host.not_found("queue", &name))
    }

    /// Returns `None` only after this broker has caught up with the catalog. Fails for the exclusive
    /// queue of another connection.
    pub(super) async fn find_queue(
        &self,
        name: &Name,
    ) -> Result<Option<Arc<QueueHandle>>, Exception> {
        let node = &self.broker().node;
        let is_locked = |queue: &Arc<QueueHandle>| queue.is_locked_against(Some(self.session));
        let mut queue = node.directory().queues.get(name).cloned();
        if queue.as_ref().is_none_or(is_locked) {
            let current = with_retries(|| async {
                node.current_directory().await.map_err(|error| exception(MessageError::from(error)))
            });
            queue = current.await?.queues.get(name).cloned();
        }
        if queue.as_ref().is_some_and(is_locked) {
            return Err(self.virtual_host.locked(name));
        }
        Ok(queue)
    }

    pub(crate) fn message_exception(&self, error: MessageError) -> Exception {
        match error {
            MessageError::NotFound(NotFound::Queue(name)) => {
                self.virtual_host.not_found("queue", &name)
            }
            error => exception(error),
        }
    }

    fn declare_exception(&self, error: DeclareError) -> Exception {
        match error {
            DeclareError::NotFound(name) => self.virtual_host.not_found("queue", &name),
            DeclareError::Locked(name) => self.virtual_host.locked(&name),
            DeclareError::Reserved(_) | DeclareError::CreationDenied(_) => access_refused(error),
            DeclareError::Admin(error) => exception(error),
            DeclareError::Message(error) => self.message_exception(error),
            _ => precondition_failed(error),
        }
    }
}

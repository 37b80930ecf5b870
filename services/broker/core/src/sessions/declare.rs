//! Declares, inspects, purges and deletes queues on behalf of a session.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use messaging::catalog::{CatalogRejection, MAX_REPLICAS};
use messaging::ids::{InvalidExtendedName, Name};
use messaging::queue::{Declaration, Inequivalence, InvalidArgument};
use messaging::routing::Arguments;
use messaging::routing::virtual_host::NameCollision;

use super::{DeleteConditions, SessionId, Sessions};
use crate::catalog::{QueueDefinition, await_dead_letters, delete_queues};
use crate::directory::{INTERNAL_QUEUES, QueueHandle};
use crate::encoding::generated_name;
use crate::error::{AdminError, MessageError, NotFound};
use crate::features::Feature;
use crate::queues::lifetime::{LifetimeReply, LifetimeRequest};

/// The prefix of the names that only the broker assigns, within a namespace.
const RESERVED_PREFIX: &str = "amq.";
/// Maximum number of attempts of a declaration that races with creations and deletions of its queue.
const MAX_ATTEMPTS: u32 = 16;

/// A request for a queue with these settings, which is created unless it exists.
#[derive(Clone, Debug)]
pub struct DeclareRequest {
    /// The name with its namespace. With `None`, the broker generates one.
    pub name: Option<Name>,
    pub namespace: String,
    /// The token prefix whose storage limits apply to a generated name.
    pub owner_prefix: Option<String>,
    pub durable: bool,
    pub exclusive: bool,
    pub auto_delete: bool,
    pub arguments: Arguments,
    pub may_create: MayCreate,
}

/// The queues that the caller of a declaration may create.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MayCreate {
    Any,
    /// Exclusive, auto-delete and expiring queues.
    Temporary,
    Nothing,
}

/// A queue with its counts, as its leader reports them.
#[derive(Debug)]
pub struct QueueStatus {
    pub queue: Arc<QueueHandle>,
    pub ready: u64,
    pub consumers: u64,
}

/// The reason why a session's operation on a queue failed.
#[derive(Debug, thiserror::Error)]
pub enum DeclareError {
    #[error("no queue '{0}'")]
    NotFound(Name),
    #[error(
        "cannot obtain exclusive access to locked queue '{0}': another connection owns it, or the \
         `exclusive` flag differs from that of its declaration"
    )]
    Locked(Name),
    #[error(
        "the queue name '{0}' is reserved; choose a name without the prefix 'amq.' or 'quartet.'"
    )]
    Reserved(Name),
    #[error("cannot create queue '{0}': that requires a token with the role `admin` for this name")]
    CreationDenied(Name),
    #[error("cannot declare the queue: {0}")]
    Argument(#[from] ArgumentError),
    #[error("queue '{0}' exists with other settings: {1}")]
    Inequivalent(Name, Inequivalence),
    #[error(transparent)]
    Collision(#[from] NameCollision),
    #[error("queue '{0}' in use")]
    InUse(Name),
    #[error("queue '{0}' not empty")]
    NotEmpty(Name),
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Message(#[from] MessageError),
}

/// A value of a declaration is invalid.
#[derive(Debug, thiserror::Error)]
pub enum ArgumentError {
    #[error(transparent)]
    Argument(InvalidArgument),
    /// The namespace leaves no room for a generated name.
    #[error(transparent)]
    Name(InvalidExtendedName),
}

impl DeclareRequest {
    fn resolve_name(&self) -> Result<Name, DeclareError> {
        let Some(name) = self.name.clone() else {
            let name = generated_name::generate(&self.namespace, self.owner_prefix.as_deref());
            return Ok(name.map_err(ArgumentError::Name)?);
        };
        let local = name.as_str().strip_prefix(&self.namespace).unwrap_or(name.as_str());
        if local.starts_with(RESERVED_PREFIX) || INTERNAL_QUEUES.contains(&name.as_str()) {
            return Err(DeclareError::Reserved(name));
        }
        Ok(name)
    }
}

impl Sessions {
    /// Creates a queue, or checks that the existing one is equivalent, which writes nothing.
    pub fn declare_queue(
        &self,
        session: SessionId,
        request: DeclareRequest,
    ) -> BoxFuture<'_, Result<QueueStatus, DeclareError>> {
        Box::pin(async move {
            let name = request.resolve_name()?;
            // An exclusive queue never outlives its connection, whatever the flag says.
            let durable = request.durable && !request.exclusive;
            let declaration = Declaration::new(durable, request.auto_delete, &request.arguments)
                .map_err(ArgumentError::Argument)?;
            let owner = request.exclusive.then_some(session);
            for _ in 0..MAX_ATTEMPTS {
                let status = match self.find_queue(session, &name).await? {
                    Some(queue) => {
                        let checked = check(&queue, &declaration, owner, &request.namespace);
                        self.redeclare(queue, checked).await?
                    }
                    None => self.create(&name, &declaration, owner, &request).await?,
                };
                let Some(status) = status else { continue };
                if let Some(owner) = owner
                    && let Some(open) = self.table().get_mut(&owner)
                {
                    open.queues.insert(status.queue.id(), name);
                }
                return Ok(status);
            }
            Err(AdminError::Stale.into())
        })
    }

    /// Returns the counts of an existing queue. As in RabbitMQ, that counts as a use of the queue.
    pub fn inspect_queue<'a>(
        &'a self,
        session: SessionId,
        name: &'a Name,
    ) -> BoxFuture<'a, Result<QueueStatus, DeclareError>> {
        Box::pin(self.on_existing(session, name, LifetimeRequest::Declare))
    }

    /// Like [`Self::inspect_queue`], but does not postpone the queue's expiry.
    pub fn observe_queue<'a>(
        &'a self,
        session: SessionId,
        name: &'a Name,
    ) -> BoxFuture<'a, Result<QueueStatus, DeclareError>> {
        Box::pin(self.on_existing(session, name, LifetimeRequest::Inspect))
    }

    /// Removes the messages of a queue that are not in flight, and returns their number.
    pub fn purge_queue<'a>(
        &'a self,
        session: SessionId,
        name: &'a Name,
    ) -> BoxFuture<'a, Result<u64, DeclareError>> {
        Box::pin(
            async move { Ok(self.on_existing(session, name, LifetimeRequest::Purge).await?.ready) },
        )
    }

    /// Deletes a queue, and returns the number of its ready messages. A missing queue has none.
    pub fn delete_queue<'a>(
        &'a self,
        session: SessionId,
        name: &'a Name,
        conditions: DeleteConditions,
    ) -> BoxFuture<'a, Result<u64, DeclareError>> {
        Box::pin(async move {
            self.node.require(Feature::QueueOptions).await?;
            let Some(queue) = self.find_queue(session, name).await? else { return Ok(0) };
            // The catalog would reject the deletion, and leave the queue sealed.
            if self.node.directory().dead_letter_queues().any(|target| target == name) {
                return Err(DeclareError::InUse(name.clone()));
            }
            let is_conditional = conditions != DeleteConditions::default();
            let request = if is_conditional {
                LifetimeRequest::Seal(conditions)
            } else {
                LifetimeRequest::Inspect
            };
            let messages = match self.router.run(&queue, request).await {
                Ok(reply) if reply.is_sealed || !is_conditional => reply.messages,
                Ok(reply) if conditions.if_unused && reply.consumers > 0 => {
                    return Err(DeclareError::InUse(name.clone()));
                }
                Ok(_) => return Err(DeclareError::NotEmpty(name.clone())),
                Err(MessageError::NotFound(NotFound::Queue(_))) => return Ok(0),
                // A queue without a leader can still be deleted.
                Err(error) if error.is_outage() && !is_conditional => 0,
                Err(error) => return Err(error.into()),
            };
            delete_queues(&self.node, vec![(name.clone(), queue.id())]).await?;
            await_dead_letters(&self.node, queue.id()).await;
            Ok(messages)
        })
    }

    /// Looks up a queue that `session` may use. The read barrier is needed even if the directory has the
    /// queue, because neither it nor the queue's leader may know of an acknowledged deletion.
    async fn find_queue(
        &self,
        session: SessionId,
        name: &Name,
    ) -> Result<Option<Arc<QueueHandle>>, DeclareError> {
        let directory = self.node.current_directory().await.map_err(MessageError::from)?;
        let Some(queue) = directory.queues.get(name) else { return Ok(None) };
        match queue.options.owner.filter(|owner| *owner != session) {
            None => Ok(Some(queue.clone())),
            Some(owner) if self.release_if_abandoned(queue, owner).await? => Ok(None),
            Some(_) => Err(DeclareError::Locked(name.clone())),
        }
    }

    async fn on_existing(
        &self,
        session: SessionId,
        name: &Name,
        request: LifetimeRequest,
    ) -> Result<QueueStatus, DeclareError> {
        let queue = self.find_queue(session, name).await?;
        let not_found = || DeclareError::NotFound(name.clone());
        self.ask_leader(queue.ok_or_else(not_found)?, request).await?.ok_or_else(not_found)
    }

    /// Completes a declaration that was `checked` against `queue`. Returns `None` if the queue is gone.
    async fn redeclare(
        &self,
        queue: Arc<QueueHandle>,
        checked: Result<(), DeclareError>,
    ) -> Result<Option<QueueStatus>, DeclareError> {
        // The settings of a queue whose lifetime has ended do not matter.
        let request =
            if checked.is_ok() { LifetimeRequest::Declare } else { LifetimeRequest::Inspect };
        let status = self.ask_leader(queue, request).await?;
        if status.is_some() {
            checked?;
        }
        Ok(status)
    }

    /// Returns `None` if another request has created the queue first, or has deleted it again.
    async fn create(
        &self,
        name: &Name,
        declaration: &Declaration,
        owner: Option<SessionId>,
        request: &DeclareRequest,
    ) -> Result<Option<QueueStatus>, DeclareError> {
        let namespace = &request.namespace;
        let stored = declaration.clone().with_defaults().claimed(name, namespace);
        let mut options = stored.options(namespace);
        options.owner = owner;
        let is_allowed = match request.may_create {
            MayCreate::Any => true,
            MayCreate::Temporary => options.is_temporary(),
            MayCreate::Nothing => false,
        };
        if !is_allowed {
            return Err(DeclareError::CreationDenied(name.clone()));
        }
        let catalog =
            self.node.catalog_for(Feature::QueueOptions).await.map_err(AdminError::from)?;
        if catalog.queues().contains_key(name) {
            return Ok(None);
        }
        let mut copies = self.catalog.replica_request(None);
        copies.default =
            declaration.replicas().map_or(copies.default, |asked| asked.min(MAX_REPLICAS));
        let config = stored.config();
        let definition =
            QueueDefinition { name: name.clone(), config, options: Some(options), copies };
        match self.catalog.commit_queue(&catalog, &definition).await {
            Err(AdminError::Catalog(CatalogRejection::QueueChanged(_))) => return Ok(None),
            committed => committed?,
        };
        let queue = self.node.directory().queues.get(name).cloned();
        let created = queue.filter(|queue| check(queue, declaration, owner, namespace).is_ok());
        Ok(created.map(|queue| QueueStatus { queue, ready: 0, consumers: 0 }))
    }

    /// Executes a request on the queue's leader. Returns `None` if the queue is gone, and then also
    /// from this broker's directory.
    async fn ask_leader(
        &self,
        queue: Arc<QueueHandle>,
        request: LifetimeRequest,
    ) -> Result<Option<QueueStatus>, DeclareError> {
        self.node.require(Feature::QueueOptions).await?;
        match self.router.run(&queue, request).await {
            Ok(LifetimeReply { is_sealed: true, .. }) => {
                delete_queues(&self.node, vec![(queue.name.clone(), queue.id())]).await?;
                Ok(None)
            }
            Ok(LifetimeReply { messages, consumers, .. }) => {
                Ok(Some(QueueStatus { queue, ready: messages, consumers }))
            }
            // A deletion ends the operations that are in progress with various errors.
            Err(error) => match self.node.current_directory().await {
                Ok(directory) if directory.queue_in(queue.id()).is_none() => Ok(None),
                _ => Err(error.into()),
            },
        }
    }
}

/// Compares a declaration with an existing queue.
fn check(
    queue: &QueueHandle,
    declaration: &Declaration,
    owner: Option<SessionId>,
    namespace: &str,
) -> Result<(), DeclareError> {
    queue.options.check_virtual_host(&queue.name, namespace)?;
    if queue.options.owner != owner {
        return Err(DeclareError::Locked(queue.name.clone()));
    }
    declaration
        .check_equivalent(&queue.entry.config, &queue.options)
        .map_err(|cause| DeclareError::Inequivalent(queue.name.clone(), cause))
}

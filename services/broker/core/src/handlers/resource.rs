//! Executes the `PUT`, `PATCH` or `DELETE` of a resource in the catalog, with its preconditions or as a dry
//! run. See [`chassis::resource`].

use api::problem::Code;
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteCheck, WriteOptions};
use futures_util::future::BoxFuture;
use http::StatusCode;
use messaging::catalog::{Catalog, CatalogRejection, Changed, TopicDefinition};

pub use super::command::Command;
use crate::broker::Broker;
use crate::catalog::{CatalogRead, QueueDefinition, try_definition};
use crate::error::AdminError;

/// An attempt fails only if another change succeeds.
const MAX_ATTEMPTS: usize = 256;

/// The response to a request for a resource.
pub type Outcome<'a> = BoxFuture<'a, Result<Representation, Problem>>;

/// Derives a change from the current catalog. It runs again after a concurrent write.
pub type Edit<'a> = dyn Fn(&Catalog) -> Result<Change, Problem> + Sync + 'a;

/// The topic, queue or other resource that a request addresses.
pub trait Resource: Sync {
    /// Returns the resource as `catalog` has it, with empty statistics, or else a 404.
    fn describe(&self, broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem>;

    /// Like [`Self::describe`], with the fields that only the response to a committed write has.
    fn describe_committed(
        &self,
        broker: &Broker,
        catalog: &Catalog,
    ) -> Result<Representation, Problem> {
        self.describe(broker, catalog)
    }

    /// Returns true if the two catalogs differ in a setting of the resource that its tag omits.
    fn differs_beyond_tag(&self, _current: &Catalog, _planned: &Catalog) -> bool {
        false
    }

    /// Returns the resource with its statistics, after a write through this broker.
    fn read<'a>(&'a self, broker: &'a Broker) -> Outcome<'a> {
        Box::pin(async move {
            let catalog = broker.node.local_catalog().await.map_err(AdminError::from)?;
            self.describe(broker, &catalog)
        })
    }
}

/// A change of one resource.
pub enum Change {
    Topic(TopicDefinition),
    Queue(Box<QueueDefinition>),
    /// The first command that has an effect is atomic with the precondition. The others follow it.
    Commands(Vec<Command>),
    /// Leaves an existing resource as it is. The change only names the resource.
    Skipped(Box<Self>),
}

impl From<Command> for Change {
    fn from(command: Command) -> Self {
        Self::Commands(vec![command])
    }
}

/// The result of [`execute`].
struct Executed {
    status: StatusCode,
    /// The catalog from which the change was derived.
    before: Catalog,
}

/// Creates or replaces a resource with a command that does not depend on its current settings.
pub fn put<'a>(
    broker: &'a Broker,
    options: &'a WriteOptions,
    resource: &'a dyn Resource,
    command: Command,
) -> Outcome<'a> {
    Box::pin(async move {
        let edit = |_: &Catalog| Ok(command.clone().into());
        if !options.is_plain() {
            return update(broker, options, resource, &edit).await;
        }
        let before = broker.node.local_catalog().await.map_err(AdminError::from)?;
        let status = put_status(command.commit(broker).await?);
        Ok(read_committed(broker, resource, &before, &edit).await?.with_status(status))
    })
}

/// Atomically creates a resource with `edit`, or returns the existing one unchanged.
pub fn create<'a>(
    broker: &'a Broker,
    options: &'a WriteOptions,
    resource: &'a dyn Resource,
    edit: &'a Edit<'a>,
) -> Outcome<'a> {
    Box::pin(async move {
        let create_if_missing = |catalog: &Catalog| {
            let change = edit(catalog)?;
            let exists = resource.describe(broker, catalog).is_ok();
            Ok(if exists { Change::Skipped(Box::new(change)) } else { change })
        };
        update(broker, options, resource, &create_if_missing).await
    })
}

/// Reads, checks and writes a resource atomically.
pub fn update<'a>(
    broker: &'a Broker,
    options: &'a WriteOptions,
    resource: &'a dyn Resource,
    edit: &'a Edit<'a>,
) -> Outcome<'a> {
    Box::pin(async move {
        let Executed { status, before } = execute(broker, options, resource, edit).await?;
        let representation = if options.is_dry_run() {
            resource.describe(broker, &edited(broker, &before, edit)?)?
        } else {
            read_committed(broker, resource, &before, edit).await?
        };
        Ok(representation.with_status(status))
    })
}

/// Returns the response to the committed write `edit`. `before` is a catalog without the write.
///
/// The write has succeeded even if the resource has been deleted since, or if its statistics are
/// unavailable. The response then has the settings of the write, and empty statistics.
pub fn read_committed<'a>(
    broker: &'a Broker,
    resource: &'a dyn Resource,
    before: &'a Catalog,
    edit: &'a Edit<'a>,
) -> Outcome<'a> {
    Box::pin(async move {
        let read = resource.read(broker).await;
        let after = broker.node.local_catalog().await.ok();
        // While the resource exists, only `after` is sure to have the values that the write has kept.
        let with_resource = after.as_ref().filter(|after| resource.describe(broker, after).is_ok());
        // A read that overlaps the deletion may have seen only a part of the settings.
        let is_deleted = after.is_some() && with_resource.is_none();
        if let Ok(response) = read
            && !is_deleted
        {
            return Ok(response);
        }
        // `before` may be older than a resource that the write refers to.
        let catalogs = [with_resource, Some(before), after.as_ref()];
        let describe = |catalog: &Catalog| {
            resource.describe_committed(broker, &edited(broker, catalog, edit).ok()?).ok()
        };
        catalogs.into_iter().flatten().find_map(describe).ok_or_else(|| {
            let detail = "the change was stored, but its result cannot be read; read the settings";
            Problem::new(Code::Indeterminate, detail)
        })
    })
}

/// Returns the tag that `edit` would give the resource, or `None` if it would fail or change a setting that
/// the tag omits.
fn planned_tag(
    broker: &Broker,
    resource: &dyn Resource,
    catalog: &Catalog,
    edit: &Edit<'_>,
) -> Option<ETag> {
    let planned = edited(broker, catalog, edit).ok()?;
    if resource.differs_beyond_tag(catalog, &planned) {
        return None;
    }
    Some(resource.describe(broker, &planned).ok()?.tag())
}

/// Applies `edit` to a private copy of `catalog`.
fn edited(broker: &Broker, catalog: &Catalog, edit: &Edit<'_>) -> Result<Catalog, Problem> {
    let mut planned = catalog.clone();
    edit(catalog)?.try_on(broker, &mut planned)?;
    Ok(planned)
}

/// Deletes a resource. Without a precondition, the result for a missing one may be [`Changed::Unchanged`].
pub fn delete<'a>(
    broker: &'a Broker,
    options: &'a WriteOptions,
    resource: &'a dyn Resource,
    command: Command,
) -> BoxFuture<'a, Result<Changed, Problem>> {
    Box::pin(async move {
        if options.is_plain() {
            return command.commit(broker).await;
        }
        let edit = |_: &Catalog| Ok(command.clone().into());
        let Executed { mut before, .. } = execute(broker, options, resource, &edit).await?;
        if options.is_dry_run() {
            command.try_on(broker, &mut before)?;
        }
        Ok(Changed::Deleted)
    })
}

/// Returns the status of a `PUT` with this effect.
pub const fn put_status(changed: Changed) -> StatusCode {
    match changed {
        Changed::Created => StatusCode::CREATED,
        Changed::Updated | Changed::Unchanged | Changed::Deleted => StatusCode::OK,
    }
}

/// Checks the preconditions, and commits the change unless it is a dry run or already applied.
async fn execute(
    broker: &Broker,
    options: &WriteOptions,
    resource: &dyn Resource,
    edit: &Edit<'_>,
) -> Result<Executed, Problem> {
    for _ in 0..MAX_ATTEMPTS {
        let read = broker.catalog.read().await?;
        let current = match resource.describe(broker, &read.catalog) {
            Ok(current) => Some(current.tag()),
            Err(_missing) if options.may_create() => None,
            Err(missing) => return Err(missing),
        };
        let planned = || planned_tag(broker, resource, &read.catalog, edit);
        let check = options.check_write(current, &planned)?;
        let status = if current.is_some() { StatusCode::OK } else { StatusCode::CREATED };
        if options.is_dry_run() {
            return Ok(Executed { status, before: read.catalog });
        }
        let change = edit(&read.catalog)?;
        if check == WriteCheck::AlreadyApplied {
            // The first attempt may not be in effect everywhere yet.
            change.settle(broker, &read.catalog).await?;
            return Ok(Executed { status, before: read.catalog });
        }
        if change.try_commit(broker, &read).await? {
            return Ok(Executed { status, before: read.catalog });
        }
    }
    Err(AdminError::Stale.into())
}

impl Change {
    fn try_on(&self, broker: &Broker, catalog: &mut Catalog) -> Result<(), Problem> {
        match self {
            Self::Topic(definition) => _ = try_definition(catalog, definition)?,
            Self::Queue(definition) => {
                let payload = definition.payload(catalog, broker.node.now_ms())?;
                catalog.apply(&payload).map_err(AdminError::Catalog)?;
            }
            Self::Commands(commands) => {
                for command in commands {
                    command.try_on(broker, catalog)?;
                }
            }
            Self::Skipped(_) => {}
        }
        Ok(())
    }

    /// Waits until the stored settings of the resource are in effect. Does not commit the change.
    fn settle<'a>(
        &'a self,
        broker: &'a Broker,
        catalog: &'a Catalog,
    ) -> BoxFuture<'a, Result<(), AdminError>> {
        Box::pin(async move {
            match self {
                Self::Topic(topic) => broker.catalog.settle_topic(&topic.name).await,
                Self::Queue(queue) => broker.catalog.settle_queue(&queue.name).await,
                Self::Commands(commands) => {
                    for command in commands {
                        command.settle(broker, catalog).await?;
                    }
                    Ok(())
                }
                Self::Skipped(change) => change.settle(broker, catalog).await,
            }
        })
    }

    /// Returns false if a concurrent write came first, and nothing was changed.
    async fn try_commit(&self, broker: &Broker, read: &CatalogRead) -> Result<bool, Problem> {
        let committed = match self {
            Self::Topic(topic) => broker.catalog.commit_definition(&read.catalog, topic).await,
            Self::Queue(queue) => broker.catalog.commit_queue(&read.catalog, queue).await,
            Self::Commands(commands) => return commit_commands(broker, read, commands).await,
            Self::Skipped(change) => {
                // The request may be the retry of a creation that is not in effect everywhere yet.
                change.settle(broker, &read.catalog).await?;
                return Ok(true);
            }
        };
        match committed {
            Ok(_) => Ok(true),
            Err(AdminError::Stale | AdminError::Catalog(CatalogRejection::QueueChanged(_))) => {
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }
}

async fn commit_commands(
    broker: &Broker,
    read: &CatalogRead,
    commands: &[Command],
) -> Result<bool, Problem> {
    let mut planned = read.catalog.clone();
    let mut effective = Vec::new();
    for command in commands {
        if command.try_on(broker, &mut planned)? != Changed::Unchanged {
            effective.push(command);
        }
    }
    if let Some((first, others)) = effective.split_first() {
        match first.commit_guarded(broker, read).await {
            Err(AdminError::Stale) => return Ok(false),
            committed => committed?,
        }
        for command in others {
            match command.commit(broker).await {
                Err(problem) if !is_subscription_gone(&problem) => {
                    return Err(partly_stored(&problem));
                }
                _ => {}
            }
        }
    }
    // A command without an effect may be the retry of a change that is not in effect everywhere yet.
    for command in commands {
        command.settle(broker, &read.catalog).await?;
    }
    Ok(true)
}

/// Returns true if the second step of a subscription's write has failed because of a concurrent deletion.
/// That deletion would have removed the effect of the step anyway, so the write has succeeded.
pub fn is_subscription_gone(problem: &Problem) -> bool {
    matches!(problem.code(), Code::TopicNotFound | Code::SubscriptionNotFound)
}

/// A part of the change is stored, so the error must not report that nothing was done.
fn partly_stored(problem: &Problem) -> Problem {
    let detail = format!(
        "only a part of the change may be stored; read the settings and retry: {}",
        problem.details().detail
    );
    Problem::new(Code::Indeterminate, detail)
}

//! The catalog commands that change a REST resource, behind one interface.

use bytes::Bytes;
use chassis::problem::Problem;
use messaging::capture::CaptureCommand;
use messaging::catalog::{Catalog, CatalogCommand, Changed, StorageLimitCommand};
use messaging::routing::RoutingCommand;

use crate::broker::Broker;
use crate::catalog::{CatalogRead, check_name};
use crate::error::{AdminError, LogError};
use crate::features::Feature;
use crate::route::OnFullDisk;
use crate::{exchanges, live};

/// One entry of the catalog's log.
#[derive(Clone, Debug)]
pub enum Command {
    Catalog(Box<CatalogCommand>),
    Routing(RoutingCommand),
    Capture(CaptureCommand),
    StorageLimit(StorageLimitCommand),
    /// The override of the copy limit, in MiB/s.
    CopyLimit(Option<u64>),
}

impl From<CatalogCommand> for Command {
    fn from(command: CatalogCommand) -> Self {
        Self::Catalog(Box::new(command))
    }
}

impl Command {
    fn payload(&self, broker: &Broker) -> Bytes {
        let now = broker.node.now_ms();
        match self {
            Self::Catalog(command) => broker.node.payload(&**command),
            Self::Routing(command) => command.payload(now),
            Self::Capture(command) => command.payload(now),
            Self::StorageLimit(command) => command.payload(now),
            Self::CopyLimit(limit) => Catalog::copy_limit_payload(now, *limit),
        }
    }

    /// Applies the command to a private copy of the catalog, with all checks of a real change.
    pub fn try_on(&self, broker: &Broker, catalog: &mut Catalog) -> Result<Changed, Problem> {
        match self {
            Self::Catalog(command) => check_name(catalog, command)?,
            Self::Routing(command) => _ = exchanges::check_command(catalog, command)?,
            Self::Capture(command) => _ = live::capture::check_command(catalog, command)?,
            Self::StorageLimit(_) => Feature::StorageLimits.check(catalog)?,
            Self::CopyLimit(_) => Feature::CopyLimit.check(catalog)?,
        }
        Ok(catalog.apply(&self.payload(broker)).map_err(AdminError::Catalog)?)
    }

    /// Applies the command whatever the catalog has become, and waits until it is in effect.
    pub(super) async fn commit(&self, broker: &Broker) -> Result<Changed, Problem> {
        Ok(match self {
            Self::Catalog(command) => broker.catalog.change(CatalogCommand::clone(command)).await?,
            Self::Routing(command) => broker.exchanges.change(command.clone()).await?,
            Self::Capture(command) => broker.captures.change(command.clone()).await?,
            Self::StorageLimit(command) => broker.storage_limiter.change(command).await?,
            Self::CopyLimit(limit) => {
                broker.cluster.set_copy_limit(*limit).await?;
                Changed::Updated
            }
        })
    }

    /// Commits the command. Fails with [`AdminError::Stale`] if the catalog has changed since `read`.
    pub(super) async fn commit_guarded(
        &self,
        broker: &Broker,
        read: &CatalogRead,
    ) -> Result<(), AdminError> {
        let on_full_disk = match self {
            Self::Catalog(command) => {
                return broker.catalog.commit_command_guarded(read, command).await;
            }
            Self::Routing(RoutingCommand::Delete { .. })
            | Self::Capture(CaptureCommand::Delete { .. })
            | Self::StorageLimit(_)
            | Self::CopyLimit(_) => OnFullDisk::Allow,
            Self::Routing(_) | Self::Capture(_) => OnFullDisk::Reject,
        };
        broker.catalog.commit_guarded(read, self.payload(broker), on_full_disk).await
    }

    /// Waits until a committed command is in effect. `before` is the catalog without it.
    pub(super) async fn settle(&self, broker: &Broker, before: &Catalog) -> Result<(), AdminError> {
        match self {
            Self::Catalog(command) => broker.catalog.settle(before, Some(command)).await,
            Self::StorageLimit(_) | Self::CopyLimit(_) => broker.catalog.settle(before, None).await,
            Self::Routing(_) | Self::Capture(_) => {
                let incomplete = |error: LogError| AdminError::Incomplete(error.into());
                let catalog = broker.node.local_catalog().await;
                let catalog = catalog.map_err(|error| incomplete(error.into()))?;
                broker.exchanges.spread(&catalog).await.map_err(incomplete)
            }
        }
    }
}

//! Starts the local replica of the catalog, waiting for disk space if necessary.

use std::time::Duration;

use chassis::health::Check;
use chassis::{Context, StartError};
use consensus::Index;
use messaging::catalog::CATALOG;
use messaging::frame;
use raft_node::{Beginning, Entrance, Group, Groups};

use crate::config::Config;
use crate::error::LogError;
use crate::storage::state_machine::CatalogMachine;

/// Between two attempts. Space comes back when somebody makes some, which nobody tells.
const RETRY: Duration = Duration::from_secs(1);
/// What the group writes before it is of use, in bytes.
const START_BYTES: usize = 1024;

/// Starts the catalog's group, without which nothing can be served: waits while the disk is full.
pub(super) async fn start(
    groups: &Groups,
    entrance: &Entrance,
    founders: Beginning,
    context: &Context<Config>,
    check: &Check,
) -> Result<Group<CatalogMachine>, StartError> {
    check.fail("loading the catalog");
    loop {
        wait_for_room(groups, context, check).await;
        let waits = |what: &str| check.fail(format!("waiting for {what}"));
        let machine = CatalogMachine::default;
        match entrance.start(groups, machine, founders.clone(), waits).await {
            Ok(group) => {
                // One that joins has nothing of it yet.
                if groups.has(CATALOG) {
                    check_version(&group).await.map_err(StartError::from_error)?;
                }
                return Ok(group);
            }
            // A log that looks for space answers as if it were busy.
            Err(raft_node::StartError::DiskFull | raft_node::StartError::Overloaded)
                if !context.stop.is_cancelled() =>
            {
                tokio::time::sleep(RETRY).await;
            }
            Err(error) => return Err(StartError::from_error(error)),
        }
    }
}

/// Waits until the only broker leads the catalog.
pub(super) async fn lead_alone(
    groups: &Groups,
    group: &Group<CatalogMachine>,
    context: &Context<Config>,
    check: &Check,
) -> Result<(), StartError> {
    loop {
        match group.barrier().await {
            Ok(()) => {
                check.pass();
                return Ok(());
            }
            Err(raft_node::QueryError::Stopped) => {
                return Err(StartError::new(
                    "the catalog stopped during startup; the log has the cause",
                ));
            }
            Err(_) => wait_for_room(groups, context, check).await,
        }
    }
}

/// Without room nothing can be led.
async fn wait_for_room(groups: &Groups, context: &Context<Config>, check: &Check) {
    while groups.wal().room_for(START_BYTES, true).is_err() && !context.stop.is_cancelled() {
        tracing::warn!("cannot open the catalog: the disk is full");
        check.fail("the disk is full; free some space, the broker retries every second");
        tokio::time::sleep(RETRY).await;
    }
}

/// Machines pass over commands that they do not understand, so a log of another version would look
/// like an empty one. Its first command tells; where that is gone, the snapshot has told.
async fn check_version(group: &Group<CatalogMachine>) -> Result<(), WrongVersion> {
    let first = group.read(Index(1), 1).await.map_err(|error| WrongVersion::Read(error.into()))?;
    match first.entries.first().map(|entry| frame::stamp(&entry.payload)) {
        Some(Err(error)) => Err(WrongVersion::Foreign(error)),
        Some(Ok(_)) | None => Ok(()),
    }
}

#[derive(Debug, thiserror::Error)]
enum WrongVersion {
    #[error("cannot read the catalog")]
    Read(#[source] LogError),
    #[error("the catalog was written by an incompatible release")]
    Foreign(#[source] frame::DecodeError),
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_node::{Config, Host};
    use telemetry::metrics::Registry;
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_log_of_an_earlier_version_is_not_taken_for_an_empty_one() {
        let dir = tempfile::tempdir().unwrap();
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let links = stop.clone();
        let metrics = Registry::default();
        let host = Host { tasks: tasks.clone(), stop: stop.clone(), links, metrics };
        let groups = Groups::open(Config::new(dir.path().to_owned()), host).unwrap();
        let group = groups.start(CATALOG, CatalogMachine::default()).await.unwrap();
        check_version(&group).await.unwrap();
        group.propose(Bytes::from_static(&[1, 0])).await.unwrap().reply.unwrap_err();
        let refused = check_version(&group).await.unwrap_err();
        assert!(matches!(
            refused,
            WrongVersion::Foreign(frame::DecodeError::Version { version: 1 })
        ));
        stop.cancel();
        drop((groups, group));
        tasks.close();
        tasks.wait().await;
    }
}

//! Starts the local replica of the catalog, waiting for disk space if necessary.

use chassis::health::Check;
use chassis::{Context, StartError};
use consensus::Index;
use messaging::catalog::CATALOG;
use messaging::frame;
use raft_node::{Group, Groups, InitialMembership, LocalMember};

use crate::config::Settings;
use crate::error::LogError;
use crate::retry::Backoff;
use crate::storage::state_machine::CatalogMachine;

/// Poll interval while the disk is full. Nothing signals that space has been freed.
const BACKOFF: Backoff = Backoff::constant_ms(1_000);
/// Disk space that a group needs to start.
pub(super) const START_BYTES: usize = 1024;

/// Starts the catalog's Raft group. Waits while the disk is full, because nothing can be served
/// without the catalog.
pub(super) async fn start(
    member: &LocalMember,
    initial: InitialMembership,
    context: &Context<Settings>,
    check: &Check,
) -> Result<Group<CatalogMachine>, StartError> {
    let LocalMember { startup, groups, .. } = member;
    check.fail("loading the catalog");
    loop {
        wait_for_disk_space(groups, context, check).await;
        let on_wait = |reason: &str| check.fail(format!("waiting for {reason}"));
        let machine = CatalogMachine::default;
        match startup.start(groups, machine, initial.clone(), on_wait).await {
            Ok(group) => {
                // A joining broker has no catalog log yet.
                if groups.has(CATALOG) {
                    check_version(&group).await.map_err(StartError::from_error)?;
                }
                return Ok(group);
            }
            // The WAL reports `Overloaded` while it reclaims space.
            Err(raft_node::StartError::DiskFull | raft_node::StartError::Overloaded)
                if !context.stop.is_cancelled() =>
            {
                BACKOFF.sleep().await;
            }
            Err(error) => return Err(StartError::from_error(error)),
        }
    }
}

/// Waits until a standalone broker leads the catalog.
pub(super) async fn lead_alone(
    groups: &Groups,
    group: &Group<CatalogMachine>,
    context: &Context<Settings>,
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
            Err(_) => wait_for_disk_space(groups, context, check).await,
        }
    }
}

/// Waits for disk space, without which no leader can be elected.
async fn wait_for_disk_space(groups: &Groups, context: &Context<Settings>, check: &Check) {
    while groups.wal().room_for(START_BYTES, true).is_err() && !context.stop.is_cancelled() {
        tracing::warn!("cannot open the catalog: the disk is full");
        check.fail("the disk is full; free some space, the broker retries every second");
        BACKOFF.sleep().await;
    }
}

/// Rejects the log of an incompatible release. State machines skip commands that they cannot
/// decode, so such a log would appear empty. If the first command was compacted, restoring the
/// snapshot has already checked the version.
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
    async fn log_of_earlier_version_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let links = stop.clone();
        let metrics = Registry::default();
        let host = Host { tasks: tasks.clone(), stop: stop.clone(), links, metrics };
        let groups = Groups::open(Config::new(dir.path().to_owned()), host).unwrap();
        let group = groups.start(CATALOG, CatalogMachine::default()).await.unwrap();
        check_version(&group).await.unwrap();
        group.propose(Bytes::from_static(&[1, 0])).await.unwrap().reply.unwrap_err();
        let error = check_version(&group).await.unwrap_err();
        assert!(matches!(error, WrongVersion::Foreign(frame::DecodeError::Version { version: 1 })));
        stop.cancel();
        drop((groups, group));
        tasks.close();
        tasks.wait().await;
    }
}

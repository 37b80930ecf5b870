//! The checks of credentials that the store does not make when it applies a command.
//!
//! Cluster information and the list of leases are checked as in etcd 3.7 only over gRPC. On `/v3`,
//! clients read the members before they log in.

use super::super::App;
use super::protocol::Protocol;
use crate::error::Failure;
use crate::store::{Denied, Store};

/// Requires valid credentials. This needs a leader only for a token that this node does not know.
pub(super) async fn require(app: &App) -> Result<(), Failure> {
    let coordinator = app.coordinator();
    if !coordinator.requires_auth() {
        return Ok(());
    }
    match coordinator.user(&*coordinator.recent().await).map(drop) {
        Err(Failure::Denied(Denied::InvalidToken)) => {
            coordinator.user(&*coordinator.snapshot().await?).map(drop)
        }
        identified => identified,
    }
}

pub(super) async fn require_for_grpc(app: &App) -> Result<(), Failure> {
    if app.protocol == Protocol::Grpc { require(app).await } else { Ok(()) }
}

/// Requires read permission on the keys of all leases.
pub(super) fn may_list_leases(app: &App, store: &Store) -> Result<(), Failure> {
    if app.protocol != Protocol::Grpc || app.coordinator().may_administer(store).is_ok() {
        return Ok(());
    }
    store.leases.by_deadline().try_for_each(|lease| app.may_read_lease_keys(store, lease))
}

//! The checks that etcd 3.7 makes for leases and cluster information, and etcd 3.5 does not.
//!
//! They apply only to gRPC. `/v3` keeps serving the clients that rely on their absence.

use super::super::App;
use super::protocol::Protocol;
use crate::error::Failure;
use crate::store::{Access, Denied, KeyRange, Lease, Store};

fn is_checked(app: &App) -> bool {
    app.protocol == Protocol::Grpc && app.coordinator().requires_auth()
}

/// Requires valid credentials and returns their user. This needs a leader only for a token that
/// this node does not know yet.
pub(super) async fn require(app: &App) -> Result<Option<String>, Failure> {
    if !is_checked(app) {
        return Ok(None);
    }
    let coordinator = app.coordinator();
    let user = |store: &Store| coordinator.user(store).map(|user| user.map(str::to_owned));
    match user(&*coordinator.recent().await) {
        Err(Failure::Denied(Denied::InvalidToken)) => user(&*coordinator.snapshot().await?),
        identified => identified,
    }
}

/// Requires read permission on the keys of all leases.
pub(super) fn may_list_leases(app: &App, store: &Store) -> Result<(), Failure> {
    if !is_checked(app) || app.coordinator().may_administer(store).is_ok() {
        return Ok(());
    }
    store.leases.by_deadline().try_for_each(|lease| app.may_read_lease_keys(store, lease))
}

/// Requires write permission on the keys of a lease. `user` has opened the stream, which may outlive
/// the user's token but not its permissions.
pub(super) fn may_renew(
    app: &App,
    user: Option<&str>,
    store: &Store,
    lease: Option<&Lease>,
) -> Result<(), Failure> {
    if !is_checked(app) {
        return Ok(());
    }
    if user.is_none() {
        app.coordinator().user(store)?;
    }
    let may_write = |range: KeyRange| match user {
        Some(user) => store.auth.check_user(user, Access::Write, &range).map_err(Failure::Denied),
        None => app.coordinator().may_write(store, &range),
    };
    let mut keys = lease.into_iter().flat_map(|lease| &lease.keys);
    may_write(KeyRange::all())
        .or_else(|_denied| keys.try_for_each(|key| may_write(KeyRange::One(key.clone()))))
}

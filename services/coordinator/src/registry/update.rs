//! Updates, replaces or removes a registration with compare-and-swap.
//!
//! **Invariant:** an updated instance keeps its lease unless its TTL changes, and its health status
//! unless its HTTP, TCP or gRPC check is added or removed. An update is not a heartbeat.

use api::coordinator::InstanceStatus;
use api::coordinator::latest::{CheckRequest, Instance, RegisterRequest};
use bytes::Bytes;
use chassis::extract::decode_json;
use serde_json::{Map, Value, json};

use super::swap::{Swap, SwapOutcome};
use super::{
    InstanceName, RegistryError, authorize_spelling, encode, instance, is_probed, own_lease,
    request_of, ttl_seconds,
};
use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure};
use crate::store::{
    Delete, Granted, KeyRange, LeaseId, Op, Permission, PermissionKind, Put, Record, Registered,
    Request, Revision, Subject, TxnError,
};

/// Replaces the settings of `current`, which was read from `record`, with those in `new`. Returns
/// `None` if the key has changed since; the caller should read it again and retry.
pub(crate) async fn try_update(
    coordinator: &Coordinator,
    record: &Record,
    current: &Instance,
    new: &RegisterRequest,
    request: Option<&Request>,
) -> Result<Option<Registered>, RegistryError> {
    let key = record.key.to_bytes();
    let writer = writer_for(coordinator, &key).await?;
    let old = request_of(current.clone());
    let Some(value) = updated_value(record, current.status, &old, new) else {
        return try_keep(coordinator, record, request).await;
    };
    let old_ttl = ttl_seconds(&old);
    let new_ttl = ttl_seconds(new);
    // The TTL of a lease is fixed, so another TTL needs another lease.
    let new_lease = match new_ttl {
        _ if new_ttl == old_ttl => None,
        Some(ttl_seconds) => Some(grant(coordinator, ttl_seconds).await?),
        None => Some(LeaseId::NONE),
    };
    let write = Some(put(key.clone(), value, new_lease));
    let swap = Swap { key, expected: record.mod_revision, write, request };
    let outcome = swapped(swap.run(&writer).await)?;
    match (new_lease, &outcome) {
        (Some(unused), None) => revoke_if_empty(coordinator, unused).await,
        // Without a TTL check, the old lease belongs to the client and not to the registration.
        (Some(_), Some(_)) if old_ttl.is_some() => revoke_if_empty(coordinator, record.lease).await,
        _ => {}
    }
    Ok(outcome.as_ref().map(SwapOutcome::registered))
}

/// Completes a request that changes nothing. Its idempotency key is stored, so that a retry cannot undo a
/// later write. Returns `None` if the key has changed since `record` was read.
pub(crate) async fn try_keep(
    coordinator: &Coordinator,
    record: &Record,
    request: Option<&Request>,
) -> Result<Option<Registered>, RegistryError> {
    if request.is_none() {
        return Ok(Some(Registered { revision: record.mod_revision, lease: record.lease }));
    }
    let key = record.key.to_bytes();
    let writer = writer_for(coordinator, &key).await?;
    let swap = Swap { key, expected: record.mod_revision, write: None, request };
    Ok(swapped(swap.run(&writer).await)?.as_ref().map(SwapOutcome::registered))
}

fn put(key: Bytes, value: Bytes, lease: Option<LeaseId>) -> Op {
    Op::Put(Put { key, value: Some(value), lease, previous: false })
}

/// Registers an instance as [`register`](super::register) does, but with a new lease. Returns `None` if the key
/// has changed since `record` was read.
pub(crate) async fn try_replace(
    coordinator: &Coordinator,
    name: &InstanceName,
    record: Option<&Record>,
    new: &RegisterRequest,
    request: Option<&Request>,
) -> Result<Option<Registered>, RegistryError> {
    authorize_spelling(coordinator, &name.service).await?;
    let writer = writer_for(coordinator, &name.key()).await?;
    let current = record.and_then(instance);
    let old_lease = own_lease(current.as_ref());
    let lease = match ttl_seconds(new) {
        Some(ttl_seconds) => grant(coordinator, ttl_seconds).await?,
        None => LeaseId::NONE,
    };
    let expected = record.map_or(Revision(0), |record| record.mod_revision);
    let value = encode(new, current).into();
    let write = Some(put(name.key(), value, Some(lease)));
    let outcome = swapped(Swap { key: name.key(), expected, write, request }.run(&writer).await)?;
    revoke_if_empty(coordinator, if outcome.is_some() { old_lease } else { lease }).await;
    Ok(outcome.as_ref().map(SwapOutcome::registered))
}

/// Removes an instance. Returns `None` if the key has changed since `record` was read.
pub(crate) async fn try_deregister(
    coordinator: &Coordinator,
    record: &Record,
    request: Option<&Request>,
) -> Result<Option<Revision>, RegistryError> {
    let key = record.key.to_bytes();
    let writer = writer_for(coordinator, &key).await?;
    let delete = Op::Delete(Delete { range: KeyRange::One(key.clone()), previous: false });
    let swap = Swap { key, expected: record.mod_revision, write: Some(delete), request };
    let revision = swapped(swap.run(&writer).await)?.map(|outcome| outcome.revision);
    if revision.is_some() {
        revoke_if_empty(coordinator, own_lease(instance(record).as_ref())).await;
    }
    Ok(revision)
}

/// Returns the outcome of a compare-and-swap, or `None` if it should be retried.
fn swapped(
    result: Result<Option<SwapOutcome>, CommandError<TxnError>>,
) -> Result<Option<SwapOutcome>, RegistryError> {
    match result {
        Ok(outcome) => Ok(outcome),
        // The new lease expired before it was attached.
        Err(CommandError::Refused(TxnError::LeaseNotFound(_))) => Ok(None),
        // The write may still be applied, so a new lease is left to expire.
        Err(CommandError::Failed(failure)) => Err(failure.into()),
        Err(CommandError::Refused(error)) => Err(RegistryError::Write(error)),
    }
}

/// Authorizes the update and returns the handle to write with.
///
/// Like a registration, an update needs only write permission. The comparison also needs read
/// permission, which a write-only client is lent for this one key.
async fn writer_for(coordinator: &Coordinator, key: &Bytes) -> Result<Coordinator, Failure> {
    let store = coordinator.recent().await;
    let range = KeyRange::One(key.clone());
    coordinator.may_write(&store, &range)?;
    if coordinator.may_read(&store, &range).is_ok() {
        return Ok(coordinator.clone());
    }
    let permissions = vec![Permission { kind: PermissionKind::ReadWrite, range }];
    let granted = Granted { name: String::new(), is_root: false, permissions };
    Ok(coordinator.with_subject(Subject::Granted(granted.into())))
}

/// The value to store, or `None` if no setting changes. Keeps unknown fields, which a client that
/// wrote the key directly may have added.
fn updated_value(
    record: &Record,
    status: InstanceStatus,
    old: &RegisterRequest,
    new: &RegisterRequest,
) -> Option<Bytes> {
    if new == old {
        return None;
    }
    let RegisterRequest { address, port, tags, meta, check } = new;
    let (check, probe) = check.clone().map(CheckRequest::into_parts).unzip();
    let mut fields: Map<String, Value> = decode_json(&record.value).unwrap_or_default();
    let mut set = |name: &str, value: Value| match value {
        Value::Null => fields.remove(name),
        value => fields.insert(name.to_owned(), value),
    };
    set("address", json!(address));
    set("port", json!(port));
    set("tags", json!(tags));
    set("meta", json!(meta));
    set("check", json!(check));
    if is_probed(old) || is_probed(new) {
        set("probe", json!(probe));
    }
    match (is_probed(old), is_probed(new)) {
        (false, true) => set("status", json!(InstanceStatus::Unknown)),
        (true, false) => set("status", Value::Null),
        (true, true) => set("status", json!(status)),
        (false, false) => None,
    };
    if is_probed(old) && !is_probed(new) {
        fields.remove("reason");
    }
    // An instance of the Consul API without an address of its own follows the address of its node.
    if *address != old.address
        && let Some(is_implied) =
            fields.get_mut("consul").and_then(|consul| consul.get_mut("is_address_implied"))
    {
        *is_implied = Value::Bool(false);
    }
    Some(Value::Object(fields).to_string().into())
}

async fn grant(coordinator: &Coordinator, ttl_seconds: u64) -> Result<LeaseId, RegistryError> {
    match coordinator.grant(LeaseId::NONE, ttl_seconds).await {
        Ok(lease) => Ok(lease.id),
        Err(CommandError::Refused(error)) => Err(RegistryError::Lease(error)),
        Err(CommandError::Failed(failure)) => Err(failure.into()),
    }
}

/// Revokes a lease that has no keys. A failure is harmless, because the lease expires anyway.
async fn revoke_if_empty(coordinator: &Coordinator, id: LeaseId) {
    let is_empty =
        coordinator.recent().await.leases.get(id).is_some_and(|lease| lease.keys.is_empty());
    if is_empty && let Err(error) = coordinator.revoke(id).await {
        tracing::debug!(%error, lease = %id, "cannot revoke an unused lease");
    }
}

//! The service registry: instances are keys under `quartet/services/<service>/<instance>`.
//!
//! Writing such a key through either API registers an instance. This module manages the leases of
//! instances that send heartbeats, and decodes the keys.

mod probe;
mod swap;
mod update;
mod validate;

pub(crate) use probe::probe_definition;
pub(crate) use swap::SwapOutcome;
pub(crate) use update::{try_deregister, try_keep, try_replace, try_update};
pub(crate) use validate::validate;

use api::coordinator::latest::{CheckRequest, Instance, Probe, RegisterRequest};
use api::coordinator::{InstanceStatus, InstanceValue, SERVICE_PREFIX};
use bytes::Bytes;
use chassis::extract::strip_bom;
use serde::{Deserialize, Serialize};

use crate::coordinator::{Change, Coordinator};
use crate::error::{CommandError, Failure};
use crate::store::consul::keys;
use crate::store::{
    Compare, GrantError, KeyRange, LeaseId, LeaseNotFound, Op, Operand, Put, RangeQuery, RangeScan,
    Record, Registered, Registration, Relation, Revision, Store, Txn, TxnError,
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum RegistryError {
    #[error(
        "instance `{instance}` of service `{service}` is not registered or has expired; register \
         it with PUT /v1/services/{service}/{instance}"
    )]
    NotFound { service: String, instance: String },
    #[error("instance `{instance}` has no TTL check, so it does not accept heartbeats")]
    NoHeartbeat { instance: String },
    #[error("{0}")]
    Lease(GrantError),
    #[error("{0}")]
    Write(TxnError),
    #[error("{0}")]
    Failed(#[from] Failure),
}

/// The validated service and instance name of an instance.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InstanceName {
    pub(crate) service: String,
    pub(crate) instance: String,
}

impl InstanceName {
    pub(crate) fn key(&self) -> Bytes {
        format!("{SERVICE_PREFIX}{}/{}", self.service, self.instance).into()
    }

    pub(crate) fn not_found(&self) -> RegistryError {
        let Self { service, instance } = self.clone();
        RegistryError::NotFound { service, instance }
    }
}

/// Returns the key range of one service, or of all services.
pub(crate) fn keys_of(service: Option<&str>) -> KeyRange {
    let prefix = match service {
        Some(service) => format!("{SERVICE_PREFIX}{service}/"),
        None => SERVICE_PREFIX.to_owned(),
    };
    KeyRange::prefix(prefix.into())
}

/// Decodes an instance. Returns `None` if a client has stored something else under the key.
pub(crate) fn instance(record: &Record) -> Option<Instance> {
    let key = str::from_utf8(&record.key).ok()?;
    let (service, instance) = key.strip_prefix(SERVICE_PREFIX)?.split_once('/')?;
    let value: InstanceValue = serde_json::from_slice(strip_bom(&record.value)).ok()?;
    let reason = value.failure_reason(strip_bom(&record.value));
    let probe = value.check.as_ref().and_then(|_| stored_probe(strip_bom(&record.value)));
    Some(Instance {
        service: service.to_owned(),
        instance: instance.to_owned(),
        address: value.address,
        port: value.port,
        tags: value.tags,
        meta: value.meta,
        check: value.check,
        status: value.status.unwrap_or_default(),
        reason,
        probe,
        lease: (record.lease != LeaseId::NONE).then_some(api::coordinator::LeaseId(record.lease.0)),
        revision: record.mod_revision.0,
    })
}

/// Released versions ignore this field, so an invalid one must not hide the instance.
fn stored_probe(json: &[u8]) -> Option<Probe> {
    #[derive(Deserialize)]
    struct Stored {
        probe: Option<Probe>,
    }
    serde_json::from_slice::<Stored>(json).ok()?.probe
}

/// Returns the request that registers `instance` as it is.
pub(crate) fn request_of(instance: Instance) -> RegisterRequest {
    let Instance { address, port, tags, meta, check, probe, .. } = instance;
    let check = check.map(|check| CheckRequest::from_parts(check, probe));
    RegisterRequest { address, port, tags, meta, check }
}

fn is_probed(request: &RegisterRequest) -> bool {
    request.check.as_ref().is_some_and(CheckRequest::is_probed)
}

pub(crate) fn ttl_seconds(request: &RegisterRequest) -> Option<u64> {
    request.check.as_ref()?.ttl_seconds
}

/// Returns the instances in a part of the registry, in key order.
pub(crate) fn instances(
    store: &Store,
    range: KeyRange,
) -> impl Iterator<Item = Instance> + Send + use<> {
    RangeScan::new(&store.mvcc, RangeQuery::of(range)).filter_map(|record| instance(&record))
}

pub(crate) fn has_tags(instance: &Instance, tags: &[String]) -> bool {
    tags.iter().all(|tag| instance.tags.contains(tag))
}

/// The JSON under an instance's key.
#[derive(Serialize)]
struct StoredInstance {
    #[serde(flatten)]
    value: InstanceValue,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    probe: Option<Probe>,
}

/// Encodes a registration. It keeps the health of `current` if both probe the same endpoint.
fn encode(request: &RegisterRequest, current: Option<Instance>) -> Vec<u8> {
    let mut status = is_probed(request).then_some(InstanceStatus::Unknown);
    let mut reason = None;
    let target = |request: &RegisterRequest| {
        let definition = probe_definition(request).ok().flatten()?;
        Some((request.address.clone(), request.port, definition.endpoint))
    };
    if let Some(current) = current
        && target(request).is_some_and(|new| target(&request_of(current.clone())) == Some(new))
    {
        status = Some(current.status);
        reason = current.reason;
    }
    let RegisterRequest { address, port, tags, meta, check } = request.clone();
    let (check, probe) = check.map(CheckRequest::into_parts).unzip();
    let value = InstanceValue { address, port, tags, meta, check, status };
    let stored = StoredInstance { value, reason, probe: probe.flatten() };
    serde_json::to_vec(&stored).expect("serializing an instance cannot fail")
}

/// Consul's API and DNS match service names in any case. To add instances to a name in lowercase
/// that is reserved or in use, a client therefore needs the permission for that name too.
pub(crate) async fn authorize_spelling(
    coordinator: &Coordinator,
    service: &str,
) -> Result<(), Failure> {
    let lowercase = service.to_lowercase();
    if lowercase == service || !coordinator.requires_auth() {
        return Ok(());
    }
    let store = coordinator.snapshot().await?;
    let range = keys_of(Some(&lowercase));
    let is_taken = keys::is_reserved(&lowercase) || store.mvcc.scan(&range, None).next().is_some();
    if is_taken { coordinator.may_write(&store, &range) } else { Ok(()) }
}

/// Registers an instance, with a lease if it has a TTL check.
pub(crate) async fn register(
    change: Change<'_>,
    name: &InstanceName,
    request: &RegisterRequest,
) -> Result<Registered, RegistryError> {
    authorize_spelling(change.coordinator(), &name.service).await?;
    let current = current_instance(change.coordinator(), name).await?;
    let own = own_lease(current.as_ref());
    let encoded = encode(request, current);
    let registration = Registration {
        key: name.key(),
        value: encoded.into(),
        ttl_seconds: ttl_seconds(request),
        own,
    };
    change.register(registration).await.map_err(|error| match error {
        CommandError::Refused(cause) => RegistryError::Lease(cause),
        CommandError::Failed(failure) => RegistryError::Failed(failure),
    })
}

/// Renews the lease of an instance, with `ttl_seconds` if that is given. Returns the registration
/// and its TTL in seconds.
pub(crate) async fn heartbeat(
    coordinator: &Coordinator,
    name: &InstanceName,
    ttl_seconds: Option<u64>,
) -> Result<(Registered, u64), RegistryError> {
    let key = name.key();
    let store = coordinator.snapshot().await?;
    coordinator.may_write(&store, &KeyRange::One(key.clone()))?;
    let record = store.mvcc.get(&key).cloned();
    let record = record.ok_or_else(|| name.not_found())?;
    let lease = record.lease;
    if lease == LeaseId::NONE {
        return Err(RegistryError::NoHeartbeat { instance: name.instance.clone() });
    }
    match coordinator.keep_alive_with_ttl(lease, ttl_seconds).await {
        Ok(renewed) => {
            let registered = Registered { revision: record.mod_revision, lease };
            Ok((registered, renewed.ttl_seconds))
        }
        Err(CommandError::Refused(LeaseNotFound(_))) => Err(name.not_found()),
        Err(CommandError::Failed(failure)) => Err(failure.into()),
    }
}

/// Removes an instance immediately.
pub(crate) async fn deregister(
    change: Change<'_>,
    name: &InstanceName,
) -> Result<Revision, RegistryError> {
    let own = own_lease(current_instance(change.coordinator(), name).await?.as_ref());
    let deregistered = change.deregister(name.key(), own).await?;
    if deregistered.existed { Ok(deregistered.revision) } else { Err(name.not_found()) }
}

/// Puts a value if the key's mod revision is still `expected`. A `lease` of `None` keeps the
/// current lease.
pub(crate) async fn put_if(
    coordinator: &Coordinator,
    key: Bytes,
    expected: Revision,
    value: Bytes,
    lease: Option<LeaseId>,
) -> Result<Option<Revision>, CommandError<TxnError>> {
    let put = Put { key: key.clone(), value: Some(value), lease, previous: false };
    let unchanged = Compare {
        range: KeyRange::One(key),
        relation: Relation::Equal,
        operand: Operand::Mod(expected.0.cast_signed()),
    };
    let txn = Txn { compares: vec![unchanged], success: vec![Op::Put(put)], failure: vec![] };
    let result = coordinator.txn(txn).await?;
    Ok(result.succeeded.then_some(result.revision))
}

pub(crate) async fn current_instance(
    coordinator: &Coordinator,
    name: &InstanceName,
) -> Result<Option<Instance>, Failure> {
    Ok(coordinator.snapshot().await?.mvcc.get(&name.key()).and_then(|record| instance(record)))
}

/// Returns the lease that was granted for the instance's TTL check. Any other lease belongs to the
/// client.
fn own_lease(instance: Option<&Instance>) -> LeaseId {
    let Some(instance) = instance else { return LeaseId::NONE };
    let has_ttl_check = instance.check.as_ref().is_some_and(|check| check.ttl_seconds.is_some());
    match instance.lease {
        Some(lease) if has_ttl_check => LeaseId(lease.0),
        _ => LeaseId::NONE,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(key: &'static str, value: &'static str) -> Record {
        Record {
            key: key.into(),
            value: value.into(),
            create_revision: Revision(2),
            mod_revision: Revision(3),
            version: 1,
            lease: LeaseId(7),
            order: 0,
        }
    }

    #[test]
    fn directly_written_key_is_instance_if_well_formed() {
        let value = r#"{"address":"127.0.0.1","port":7070,"zone":"a"}"#;
        let found = instance(&record("quartet/services/broker/b-1", value)).unwrap();
        assert_eq!((found.service.as_str(), found.instance.as_str()), ("broker", "b-1"));
        assert_eq!((found.port, found.status), (7070, InstanceStatus::Passing));
        assert_eq!(found.lease, Some(api::coordinator::LeaseId(7)));
        for (key, value) in [
            ("quartet/services/broker", value),
            ("quartet/services/broker/b-1", "not json"),
            ("quartet/services/broker/b-1", r#"{"address":"x","port":70000}"#),
        ] {
            assert!(instance(&record(key, value)).is_none(), "{key} {value}");
        }
    }
}

//! The writes of a service instance that depend on its current registration: patches, conditional writes
//! and dry runs.

use api::coordinator::Registered;
use api::coordinator::latest::{CheckRequest, RegisterRequest};
use api::problem::Code;
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteCheck, WriteOptions};

use super::params::invalid;
use super::{App, wire};
use crate::registry::{self, InstanceName};
use crate::store::{self, KeyRange, LeaseId, Record, Revision};

/// Compare-and-swap attempts of one write before it reports a conflict.
const MAX_ATTEMPTS: usize = 100;

type Edit<'a> = dyn Fn(RegisterRequest) -> Result<RegisterRequest, Problem> + Sync + 'a;

/// Creates or replaces a registration if the preconditions hold.
pub(super) async fn replace(
    app: &App,
    name: &InstanceName,
    options: &WriteOptions,
    new: &RegisterRequest,
) -> Result<store::Registered, Problem> {
    for _ in 0..MAX_ATTEMPTS {
        let (record, check) = read_checked(app, name, options, &|_| Some(tag(new))).await?;
        if options.is_dry_run() || check == WriteCheck::AlreadyApplied {
            registry::authorize_spelling(app.coordinator(), &name.service).await?;
            return Ok(unchanged(record.as_ref()));
        }
        if let Some(entry) =
            registry::try_replace(app.coordinator(), name, record.as_ref(), new).await?
        {
            return Ok(entry);
        }
    }
    Err(contended(name))
}

/// Replaces a registration with the result of `edit`, atomically.
pub(super) async fn update(
    app: &App,
    name: InstanceName,
    options: &WriteOptions,
    edit: &Edit<'_>,
) -> Result<Representation, Problem> {
    let planned = |current: &RegisterRequest| {
        let mut new = edit(current.clone()).ok()?;
        validate(app, &mut new).ok()?;
        Some(tag(&new))
    };
    for _ in 0..MAX_ATTEMPTS {
        let (record, check) = read_checked(app, &name, options, &planned).await?;
        let record = record.ok_or_else(|| name.not_found())?;
        let current = registry::instance(&record).ok_or_else(|| name.not_found())?;
        let mut new = edit(registry::request_of(current.clone()))?;
        validate(app, &mut new)?;
        let entry = if options.is_dry_run() || check == WriteCheck::AlreadyApplied {
            Some(unchanged(Some(&record)))
        } else {
            registry::try_update(app.coordinator(), &record, &current, &new).await?
        };
        if let Some(entry) = entry {
            return Ok(represent(name, entry, &new));
        }
    }
    Err(contended(&name))
}

/// Removes a registration if the preconditions hold. A dry run returns its current revision.
pub(super) async fn deregister(
    app: &App,
    name: &InstanceName,
    options: &WriteOptions,
) -> Result<Revision, Problem> {
    for _ in 0..MAX_ATTEMPTS {
        // Without a planned tag, the check either passes or fails.
        let (record, _passed) = read_checked(app, name, options, &|_| None).await?;
        let record = record.ok_or_else(|| name.not_found())?;
        if options.is_dry_run() {
            return Ok(record.mod_revision);
        }
        if let Some(revision) = registry::try_deregister(app.coordinator(), &record).await? {
            return Ok(revision);
        }
    }
    Err(contended(name))
}

/// Authorizes a write, and returns the instance's key with the result of the preconditions. `planned`
/// returns the tag that the write would give an existing registration.
async fn read_checked(
    app: &App,
    name: &InstanceName,
    options: &WriteOptions,
    planned: &(dyn Fn(&RegisterRequest) -> Option<ETag> + Sync),
) -> Result<(Option<Record>, WriteCheck), Problem> {
    let key = name.key();
    let store = app.coordinator().snapshot().await?;
    app.coordinator().may_write(&store, &KeyRange::One(key.clone()))?;
    let record = store.mvcc.get(&key).map(|record| Record::clone(record));
    let current = record.as_ref().and_then(registry::instance).map(registry::request_of);
    if current.is_none() && !options.may_create() {
        return Err(name.not_found().into());
    }
    // A lease may belong to another process with the same settings, so it rules out a retry.
    let has_lease = record.as_ref().is_some_and(|record| record.lease != LeaseId::NONE);
    let planned_tag = || if has_lease { None } else { current.as_ref().and_then(planned) };
    let check = options.check_write(current.as_ref().map(tag), &planned_tag)?;
    Ok((record, check))
}

/// The result of a request that writes nothing: the current lease and revision, which is 0 for a new instance.
fn unchanged(record: Option<&Record>) -> store::Registered {
    store::Registered {
        revision: record.map_or(Revision(0), |record| record.mod_revision),
        lease: record.map_or(LeaseId::NONE, |record| record.lease),
    }
}

fn contended(InstanceName { service, instance }: &InstanceName) -> Problem {
    let detail = format!(
        "cannot update instance `{instance}` of service `{service}`: other clients keep changing \
         it; retry"
    );
    Problem::new(Code::Conflict, detail)
}

/// Returns the tag of a registration. A change of health changes the revision, but not the tag.
pub(super) fn tag(request: &RegisterRequest) -> ETag {
    let RegisterRequest { address, port, tags, meta, check } = request;
    ETag::of(&(address, port, tags, meta, check.clone().map(CheckRequest::into_parts)))
}

/// The response to a write that has stored `request`.
pub(super) fn represent(
    name: InstanceName,
    entry: store::Registered,
    request: &RegisterRequest,
) -> Representation {
    Representation::new(registered(name, entry, registry::ttl_seconds(request)), tag(request))
}

pub(super) fn registered(
    name: InstanceName,
    entry: store::Registered,
    ttl_seconds: Option<u64>,
) -> Registered {
    let lease = wire::attached(entry.lease);
    let InstanceName { service, instance } = name;
    Registered { service, instance, revision: entry.revision.0, ttl_seconds, lease }
}

pub(super) fn validate(app: &App, request: &mut RegisterRequest) -> Result<(), Problem> {
    registry::validate(request).map_err(invalid)?;
    let RegisterRequest { tags, meta, .. } = &*request;
    app.check_len(tags.iter().chain(meta.keys()).chain(meta.values()).map(String::len).sum())
}

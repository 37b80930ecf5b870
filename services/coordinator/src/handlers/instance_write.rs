//! The writes of a service instance that depend on its current registration: patches, conditional writes
//! and dry runs.

use api::coordinator::Registered;
use api::coordinator::latest::{CheckRequest, RegisterRequest};
use api::problem::Code;
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteCheck, WriteOptions};

use super::params::invalid;
use super::{App, wire};
use crate::registry::{self, InstanceName, SwapOutcome};
use crate::store::{self, KeyRange, LeaseId, Record, Request, Revision};

/// Compare-and-swap attempts of one write before it reports a conflict.
const MAX_ATTEMPTS: usize = 100;

type Edit<'a> = dyn Fn(RegisterRequest) -> Result<RegisterRequest, Problem> + Sync + 'a;

/// The state from which an attempt continues.
enum Precondition {
    /// The instance's key, and the result of the request's preconditions.
    Checked(Option<Record>, WriteCheck),
    /// An earlier request with the same idempotency key has made the write.
    Applied(SwapOutcome),
}

/// Creates or replaces a registration if the preconditions hold.
pub(super) async fn replace(
    app: &App,
    name: &InstanceName,
    options: &WriteOptions,
    new: &RegisterRequest,
    request: Option<&Request>,
) -> Result<store::Registered, Problem> {
    for _ in 0..MAX_ATTEMPTS {
        let planned = |_: &RegisterRequest| Some(tag(new));
        let (record, check) = match read_checked(app, name, options, &planned, request).await? {
            Precondition::Checked(record, check) => (record, check),
            Precondition::Applied(outcome) => return Ok(outcome.registered()),
        };
        let coordinator = app.coordinator();
        let entry = if options.is_dry_run() || check == WriteCheck::AlreadyApplied {
            registry::authorize_spelling(coordinator, &name.service).await?;
            match record.as_ref().filter(|_| !options.is_dry_run()) {
                Some(record) => registry::try_keep(coordinator, record, request).await?,
                None => Some(unchanged(record.as_ref())),
            }
        } else {
            registry::try_replace(coordinator, name, record.as_ref(), new, request).await?
        };
        if let Some(entry) = entry {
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
    request: Option<&Request>,
) -> Result<Representation, Problem> {
    let planned = |current: &RegisterRequest| {
        let mut new = edit(current.clone()).ok()?;
        validate(app, &mut new).ok()?;
        Some(tag(&new))
    };
    for _ in 0..MAX_ATTEMPTS {
        let (record, check) = match read_checked(app, &name, options, &planned, request).await? {
            Precondition::Checked(record, check) => (record, check),
            Precondition::Applied(outcome) => {
                let stored = outcome.record.as_deref().and_then(registry::instance);
                let stored = registry::request_of(stored.ok_or_else(|| name.not_found())?);
                return Ok(represent(name, outcome.registered(), &stored));
            }
        };
        let record = record.ok_or_else(|| name.not_found())?;
        let current = registry::instance(&record).ok_or_else(|| name.not_found())?;
        let mut new = edit(registry::request_of(current.clone()))?;
        validate(app, &mut new)?;
        let entry = if options.is_dry_run() {
            Some(unchanged(Some(&record)))
        } else if check == WriteCheck::AlreadyApplied {
            registry::try_keep(app.coordinator(), &record, request).await?
        } else {
            registry::try_update(app.coordinator(), &record, &current, &new, request).await?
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
    request: Option<&Request>,
) -> Result<Revision, Problem> {
    for _ in 0..MAX_ATTEMPTS {
        // Without a planned tag, the check either passes or fails.
        let record = match read_checked(app, name, options, &|_| None, request).await? {
            Precondition::Checked(record, _passed) => record.ok_or_else(|| name.not_found())?,
            Precondition::Applied(outcome) => return Ok(outcome.revision),
        };
        if options.is_dry_run() {
            return Ok(record.mod_revision);
        }
        if let Some(revision) =
            registry::try_deregister(app.coordinator(), &record, request).await?
        {
            return Ok(revision);
        }
    }
    Err(contended(name))
}

/// Authorizes a write and checks its preconditions. `planned` returns the tag that the write would give
/// an existing registration.
async fn read_checked(
    app: &App,
    name: &InstanceName,
    options: &WriteOptions,
    planned: &(dyn Fn(&RegisterRequest) -> Option<ETag> + Sync),
    request: Option<&Request>,
) -> Result<Precondition, Problem> {
    let key = name.key();
    let store = app.coordinator().snapshot().await?;
    app.coordinator().may_write(&store, &KeyRange::One(key.clone()))?;
    if let Some(request) = request.filter(|_| !options.is_dry_run())
        && let Some(outcome) = SwapOutcome::cached(&store, request, app.coordinator().now_ms())?
    {
        return Ok(Precondition::Applied(outcome));
    }
    let record = store.mvcc.get(&key).map(|record| Record::clone(record));
    let current = record.as_ref().and_then(registry::instance).map(registry::request_of);
    if current.is_none() && !options.may_create() {
        return Err(name.not_found().into());
    }
    // A lease may belong to another process with the same settings, so it rules out a retry.
    let has_lease = record.as_ref().is_some_and(|record| record.lease != LeaseId::NONE);
    let planned_tag = || if has_lease { None } else { current.as_ref().and_then(planned) };
    let check = options.check_write(current.as_ref().map(tag), &planned_tag)?;
    Ok(Precondition::Checked(record, check))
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

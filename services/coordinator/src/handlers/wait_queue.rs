//! Request parsing and error responses that `/v1/locks` and `/v1/elections` share.

use std::time::Duration;

use api::problem::Code;
use bytes::Bytes;
use chassis::deadline::Deadline;
use chassis::problem::Problem;

use super::params::{invalid, quoted};
use super::{App, wire};
use crate::error::ToProblem as _;
use crate::locks::wait_queue::{AcquireError, WaitLimit};
use crate::store::{Delete, KeyRange, LeaseId, Op, OpResult, Request, Revision, Txn, waiter_key};

/// The default TTL of a lease that the server grants for a waiter.
const DEFAULT_TTL_SECONDS: u64 = 60;
const MAX_WAIT_SECONDS: u64 = 60;
const MAX_NAME_BYTES: usize = 512;

/// Validates the name of a lock or an election.
pub(super) fn name(name: &str) -> Result<Bytes, Problem> {
    match name.len() {
        1..=MAX_NAME_BYTES => Ok(Bytes::copy_from_slice(name.as_bytes())),
        _ => Err(invalid(format!(
            "a lock or election name must be 1 to {MAX_NAME_BYTES} bytes long"
        ))),
    }
}

/// Returns the waiter's lease, and the TTL to use if the server has to grant one.
pub(super) fn lease(
    lease: Option<api::coordinator::LeaseId>,
    ttl_seconds: Option<u64>,
) -> Result<(LeaseId, u64), Problem> {
    let (lease, ttl_seconds) = wire::lease_or_ttl(lease.map(|lease| lease.0), ttl_seconds)?;
    Ok((lease, ttl_seconds.unwrap_or(DEFAULT_TTL_SECONDS)))
}

pub(super) fn wait_limit(
    wait_seconds: Option<u64>,
    deadline: Option<Deadline>,
) -> Result<WaitLimit, Problem> {
    match wait_seconds.unwrap_or(0) {
        wait @ 0..=MAX_WAIT_SECONDS => {
            Ok(WaitLimit::Bounded { wait: Duration::from_secs(wait), deadline })
        }
        _ => Err(invalid(format!(
            "wait_seconds must be at most {MAX_WAIT_SECONDS}; to wait longer, retry the request"
        ))),
    }
}

/// Removes the waiter of `lease`, whether or not it is the holder.
pub(super) async fn release(
    app: &App,
    request: Option<Request>,
    name: &Bytes,
    lease: LeaseId,
) -> Result<Revision, Problem> {
    let range = KeyRange::One(waiter_key(name, lease));
    let delete = Txn::always(Op::Delete(Delete { range, previous: false }));
    let result = app.coordinator().once(request).txn(delete).await?;
    match result.results.first() {
        Some(OpResult::Delete { deleted: 1.., .. }) => Ok(result.revision),
        _ => {
            let detail = format!(
                "lease {lease} neither holds nor waits for {}; it may have expired",
                quoted(name)
            );
            Err(Problem::new(Code::LockNotFound, detail))
        }
    }
}

/// Returns the error response for a failed wait. `kind` is `lock` or `election`.
pub(super) fn problem(kind: &str, name: &str, error: &AcquireError) -> Problem {
    let subject = format!("{kind} {}", quoted(name.as_bytes()));
    match error {
        AcquireError::Refused(error) => error.problem(),
        AcquireError::Failed(failure) => (*failure).into(),
        AcquireError::Held { holder: Some(record) } if !record.value.is_empty() => {
            let holder = quoted(&record.value);
            let detail =
                format!("{subject} is held by {holder}; retry later or raise wait_seconds");
            held(detail, Some(record))
        }
        AcquireError::Held { holder } => held(format!("{subject} is {error}"), holder.as_deref()),
        AcquireError::Ended(_) => Problem::new(Code::LeaseNotFound, format!("{subject}: {error}")),
    }
}

fn held(detail: String, holder: Option<&crate::store::Record>) -> Problem {
    let problem = Problem::new(Code::Held, detail);
    let Some(record) = holder else { return problem };
    problem.with("holder", owner(record)).with("fencing_token", record.create_revision.0)
}

/// Returns the owner of a waiter: its value, or its lease ID if the value is empty.
pub(super) fn owner(record: &crate::store::Record) -> String {
    if record.value.is_empty() {
        return record.lease.to_string();
    }
    String::from_utf8_lossy(&record.value).into_owned()
}

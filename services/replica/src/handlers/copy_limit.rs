//! `/v1/replication/copy-limit`: the bandwidth limit of full resyncs.

use std::time::Duration;

use api::problem::{Code, ProblemDetails};
use api::replica::{COPY_LIMIT, CopyLimitRequest, CopyLimitResponse, MAX_COPY_MIB_PER_SECOND};
use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use chassis::extract::{MergePatch, Replacement};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteCheck, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get};
use http::request::Parts;

use super::Result;
use super::forward::{forward_to_primary, is_replica, with_retries};
use super::input::{self, Call};
use super::openapi::GroupParameter;
use crate::replica::{ReplicaHandle, copy_limit};
use crate::write::{Condition, WriteError};

/// Delay before the limit is read again after a concurrent write, which may not be visible yet.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The document to which a patch applies.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Override {
    mib_per_second: Option<u64>,
}

/// A change of the override, which is in MiB/s.
#[derive(Clone, Copy)]
enum Change<'a> {
    Set(Option<u64>),
    Patch(&'a MergePatch),
}

pub(super) fn router() -> Router<ReplicaHandle> {
    Router::new().route(
        COPY_LIMIT,
        get(get_copy_limit)
            .or_put(set_copy_limit)
            .or_patch(update_copy_limit)
            .or_delete(reset_copy_limit),
    )
}

/// Get the copy limit
///
/// Returns the bandwidth limit with which this node sends a snapshot while clients are writing.
#[utoipa::path(
    get, path = "/v1/replication/copy-limit", tag = "replication",
    params(GroupParameter),
    responses((status = 200, body = CopyLimitResponse, description = "The limit on this node."))
)]
pub(super) async fn get_copy_limit(State(replica): State<ReplicaHandle>) -> Representation {
    describe(&replica, copy_limit::stored(&replica.view()))
}

/// Set the copy limit
///
/// Overrides `replication.copy_mib_per_second` on all nodes of the group, also for running
/// transfers. The override survives restarts and failovers.
#[utoipa::path(
    put, path = "/v1/replication/copy-limit", tag = "replication",
    request_body = CopyLimitRequest,
    params(GroupParameter),
    responses(
        (status = 200, body = CopyLimitResponse, description = "A quorum has stored the limit."),
        (status = 400, body = ProblemDetails, description = "The limit is out of range."),
        (status = 503, body = ProblemDetails, description = "The group currently has no primary."),
        (status = 504, body = ProblemDetails,
            description = "No quorum confirmed the limit in time. It may still take effect.")
    )
)]
pub(super) async fn set_copy_limit(
    State(replica): State<ReplicaHandle>,
    parts: Parts,
    body: Replacement,
) -> Result<Response> {
    let request: CopyLimitRequest =
        body.settings(&[], &["configured_mib_per_second", "overridden"])?;
    check_range(request.mib_per_second)?;
    let body = serde_json::to_vec(&request).map_err(|error| Problem::internal(&error))?;
    store(Call::new(&replica, &parts), Change::Set(Some(request.mib_per_second)), body.into()).await
}

/// Update the copy limit
///
/// Applies a JSON merge patch (RFC 7396). `null` resets the limit, as `DELETE` does.
#[utoipa::path(
    patch, path = "/v1/replication/copy-limit", tag = "replication",
    request_body(content = Object, content_type = "application/merge-patch+json",
        description = "The fields of `CopyLimitRequest` to change.",
        example = json!({"mib_per_second": 64})),
    params(GroupParameter),
    responses(
        (status = 200, body = CopyLimitResponse, description = "A quorum has stored the limit."),
        (status = 400, body = ProblemDetails, description = "The limit is out of range."),
        (status = 503, body = ProblemDetails, description = "The group currently has no primary."),
        (status = 504, body = ProblemDetails,
            description = "No quorum confirmed the limit in time. It may still take effect.")
    )
)]
pub(super) async fn update_copy_limit(
    State(replica): State<ReplicaHandle>,
    parts: Parts,
    patch: MergePatch,
) -> Result<Response> {
    let body = patch.document().to_string().into();
    store(Call::new(&replica, &parts), Change::Patch(&patch), body).await
}

/// Reset the copy limit
///
/// Returns each node to its own setting `replication.copy_mib_per_second`.
#[utoipa::path(
    delete, path = "/v1/replication/copy-limit", tag = "replication",
    params(GroupParameter),
    responses(
        (status = 200, body = CopyLimitResponse, description = "The override is removed."),
        (status = 503, body = ProblemDetails, description = "The group currently has no primary."),
        (status = 504, body = ProblemDetails,
            description = "No quorum confirmed the reset in time. It may still take effect.")
    )
)]
pub(super) async fn reset_copy_limit(
    State(replica): State<ReplicaHandle>,
    parts: Parts,
) -> Result<Response> {
    store(Call::new(&replica, &parts), Change::Set(None), Bytes::new()).await
}

/// Stores the override on the primary. `body` is that of a forwarded request.
async fn store(call: Call<'_>, change: Change<'_>, body: Bytes) -> Result<Response> {
    let options = WriteOptions::of(call.parts)?;
    let attempt = || async {
        if is_replica(call.replica) {
            return forward_to_primary(call, body.clone()).await;
        }
        let stored = store_on_primary(call, &options, change).await?;
        Ok(describe(call.replica, stored).into_response())
    };
    with_retries(call, attempt).await
}

/// Returns the new override.
async fn store_on_primary(
    Call { replica, deadline, .. }: Call<'_>,
    options: &WriteOptions,
    change: Change<'_>,
) -> Result<Option<u64>> {
    loop {
        let (current, version) = copy_limit::stored_with_version(&replica.view()).unzip();
        let new = match change {
            Change::Set(new) => Ok(new),
            Change::Patch(patch) => patch
                .apply(&Override { mib_per_second: current })
                .map(|patched| patched.mib_per_second),
        };
        let planned = || new.as_ref().ok().map(ETag::of);
        if options.check_write(Some(ETag::of(&current)), &planned)? == WriteCheck::AlreadyApplied {
            return Ok(current);
        }
        let new = new?;
        new.map_or(Ok(()), check_range)?;
        if options.is_dry_run() {
            return Ok(new);
        }
        let condition = match version {
            _ if options.is_plain() && matches!(change, Change::Set(_)) => None,
            Some(version) => Some(Condition::AnyOf(vec![version])),
            None => Some(Condition::Absent),
        };
        match replica.set_copy_limit(new, condition, deadline).await {
            Ok(()) => return Ok(new),
            Err(WriteError::Precondition { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        if replica.shared.clock.now() + RETRY_DELAY >= deadline {
            let detail = "the copy limit was modified concurrently, and nothing was changed; retry";
            return Err(Problem::new(Code::Conflict, detail));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

fn check_range(mib_per_second: u64) -> Result<()> {
    if (1..=MAX_COPY_MIB_PER_SECOND).contains(&mib_per_second) {
        return Ok(());
    }
    let detail = format!("`mib_per_second` must be between 1 and {MAX_COPY_MIB_PER_SECOND}");
    Err(input::invalid(&detail))
}

fn describe(replica: &ReplicaHandle, group_override: Option<u64>) -> Representation {
    let configured = replica.shared.config.replication.copy_mib_per_second;
    Representation::new(
        CopyLimitResponse::new(configured, group_override),
        ETag::of(&group_override),
    )
}

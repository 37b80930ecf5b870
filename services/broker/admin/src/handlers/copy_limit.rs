//! `/v1/cluster/copy-limit`: the bandwidth limit for replica copies.

use std::sync::Arc;

use api::broker::{COPY_LIMIT, CopyLimitRequest, CopyLimitResponse, MAX_COPY_MIB_PER_SECOND};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::handlers::resource::{self, Command, Resource};
use chassis::extract::{MergePatch, Replacement};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get};
use messaging::catalog::Catalog;

use super::invalid;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(COPY_LIMIT, get(show).or_put(set).or_patch(update).or_delete(reset))
}

/// The document to which a patch applies.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Override {
    mib_per_second: Option<u64>,
}

struct CopyLimit;

impl Resource for CopyLimit {
    fn describe(&self, broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem> {
        Ok(Representation::new(broker.cluster.copy_limit(catalog), ETag::of(&catalog.copy_limit())))
    }
}

fn command(request: CopyLimitRequest) -> Result<Command, Problem> {
    let limit = request.mib_per_second;
    if !(1..=MAX_COPY_MIB_PER_SECOND).contains(&limit) {
        return Err(invalid(format!(
            "`mib_per_second` is {limit}, but must be 1 to {MAX_COPY_MIB_PER_SECOND}"
        )));
    }
    Ok(Command::CopyLimit(Some(limit)))
}

/// Get the copy limit
///
/// Returns the bandwidth limit for the replicas that a broker receives or sends.
#[utoipa::path(get, path = "/v1/cluster/copy-limit", tag = "cluster",
    operation_id = "get_copy_limit",
    responses((status = 200, body = CopyLimitResponse, description = "The limit.")))]
pub(super) async fn show(State(broker): State<Arc<Broker>>) -> Result<Representation, Problem> {
    let catalog = broker.node.current_catalog().await?;
    CopyLimit.describe(&broker, &catalog)
}

/// Set the copy limit
///
/// Overrides `cluster.move_mib_per_second` on all brokers. The limit also applies to running copies,
/// and it survives restarts.
#[utoipa::path(put, path = "/v1/cluster/copy-limit", tag = "cluster",
    operation_id = "set_copy_limit", request_body = CopyLimitRequest,
    responses(
        (status = 200, body = CopyLimitResponse, description = "The new limit."),
        (status = 400, description = "`invalid-request`: the limit is out of range."),
        (status = 409, description = "`conflict`: a broker runs an older release.")))]
pub(super) async fn set(
    State(broker): State<Arc<Broker>>,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    let command = command(body.settings(&[], &["configured_mib_per_second", "overridden"])?)?;
    resource::put(&broker, &options, &CopyLimit, command).await
}

/// Update the copy limit
///
/// Applies a JSON merge patch (RFC 7396). `null` resets the limit, as `DELETE` does.
#[utoipa::path(patch, path = "/v1/cluster/copy-limit", tag = "cluster",
    operation_id = "update_copy_limit",
    request_body(content = Object, content_type = "application/merge-patch+json",
        description = "The fields of `CopyLimitRequest` to change.",
        example = json!({"mib_per_second": 64})),
    responses(
        (status = 200, body = CopyLimitResponse, description = "The new limit."),
        (status = 400, description = "`invalid-request`: the limit is out of range."),
        (status = 409, description = "`conflict`: a broker runs an older release.")))]
pub(super) async fn update(
    State(broker): State<Arc<Broker>>,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    let edit = |catalog: &Catalog| {
        let patched = patch.apply(&Override { mib_per_second: catalog.copy_limit() })?;
        match patched.mib_per_second {
            Some(limit) => Ok(command(CopyLimitRequest::new(limit))?.into()),
            None => Ok(Command::CopyLimit(None).into()),
        }
    };
    resource::update(&broker, &options, &CopyLimit, &edit).await
}

/// Reset the copy limit
///
/// Returns each broker to its own setting `cluster.move_mib_per_second`.
#[utoipa::path(delete, path = "/v1/cluster/copy-limit", tag = "cluster",
    operation_id = "reset_copy_limit",
    responses((status = 200, body = CopyLimitResponse, description = "The configured limit.")))]
pub(super) async fn reset(
    State(broker): State<Arc<Broker>>,
    options: WriteOptions,
) -> Result<Representation, Problem> {
    resource::put(&broker, &options, &CopyLimit, Command::CopyLimit(None)).await
}

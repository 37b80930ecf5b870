//! `/v1/cluster/copy-limit`: the bandwidth limit for replica copies.

use std::sync::Arc;

use api::broker::{COPY_LIMIT, CopyLimitRequest, CopyLimitResponse, MAX_COPY_MIB_PER_SECOND};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use chassis::extract::Json;
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, get};

use super::invalid;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(COPY_LIMIT, get(show).or_put(set).or_delete(reset))
}

/// Get the copy limit
///
/// Returns the bandwidth limit for the replicas that a broker receives or sends.
#[utoipa::path(get, path = "/v1/cluster/copy-limit", tag = "cluster",
    operation_id = "get_copy_limit",
    responses((status = 200, body = CopyLimitResponse, description = "The limit.")))]
pub(super) async fn show(
    State(broker): State<Arc<Broker>>,
) -> Result<Json<CopyLimitResponse>, Problem> {
    let catalog = broker.node.current_catalog().await?;
    Ok(Json(broker.cluster.copy_limit(&catalog)))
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
    Json(request): Json<CopyLimitRequest>,
) -> Result<Json<CopyLimitResponse>, Problem> {
    let limit = request.mib_per_second;
    if !(1..=MAX_COPY_MIB_PER_SECOND).contains(&limit) {
        return Err(invalid(format!(
            "`mib_per_second` is {limit}, but must be 1 to {MAX_COPY_MIB_PER_SECOND}"
        )));
    }
    Ok(Json(broker.cluster.set_copy_limit(Some(limit)).await?))
}

/// Reset the copy limit
///
/// Returns each broker to its own setting `cluster.move_mib_per_second`.
#[utoipa::path(delete, path = "/v1/cluster/copy-limit", tag = "cluster",
    operation_id = "reset_copy_limit",
    responses((status = 200, body = CopyLimitResponse, description = "The configured limit.")))]
pub(super) async fn reset(
    State(broker): State<Arc<Broker>>,
) -> Result<Json<CopyLimitResponse>, Problem> {
    Ok(Json(broker.cluster.set_copy_limit(None).await?))
}

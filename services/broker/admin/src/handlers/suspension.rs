//! The routes that suspend and resume retention and webhooks.

use std::sync::Arc;

use api::broker::{RESUME, SUSPEND, SUSPENSION, SuspensionResponse};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::handlers::params::RetryHeader;
use chassis::extract::{Json, Path};
use chassis::problem::Problem;
use chassis::routing::{get, post};
use messaging::suspension::{Suspension, SuspensionChange};

use super::invalid;

#[derive(utoipa::OpenApi)]
#[openapi(paths(show, suspend, resume))]
pub(super) struct Api;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(SUSPENSION, get(show))
        .route(SUSPEND, post(suspend))
        .route(RESUME, post(resume))
}

/// Get the suspension
///
/// Returns whether retention and webhooks are suspended, as they are after a restore.
#[utoipa::path(get, path = "/v1/cluster/suspension", tag = "cluster",
    operation_id = "get_suspension",
    responses((status = 200, body = SuspensionResponse, description = "The state.")))]
async fn show(State(broker): State<Arc<Broker>>) -> Result<Json<SuspensionResponse>, Problem> {
    Ok(response(broker.node.current_catalog().await?.suspension()))
}

/// Suspend retention or webhooks
///
/// Retention includes compaction and all expiry that deletes data. The suspension survives restarts.
/// Each partition and queue follows shortly after the response.
#[utoipa::path(post, path = "/v1/cluster/suspend/{activity}", tag = "cluster",
    operation_id = "suspend_activity",
    params(("activity" = String, Path, description = "`retention`, `webhooks` or `all`."), RetryHeader),
    responses(
        (status = 200, body = SuspensionResponse, description = "The new state."),
        (status = 400, description = "`invalid-request`: the activity is unknown."),
        (status = 409, description = "`conflict`: a broker runs 0.3.0 or an earlier release.")))]
async fn suspend(
    State(broker): State<Arc<Broker>>,
    Path(activity): Path<String>,
) -> Result<Json<SuspensionResponse>, Problem> {
    apply(&broker, SuspensionChange::of(&activity, true)).await
}

/// Resume retention or webhooks
///
/// Retention deletes all data that has expired meanwhile, and webhooks deliver their backlog.
#[utoipa::path(post, path = "/v1/cluster/resume/{activity}", tag = "cluster",
    operation_id = "resume_activity",
    params(("activity" = String, Path, description = "`retention`, `webhooks` or `all`."), RetryHeader),
    responses(
        (status = 200, body = SuspensionResponse, description = "The new state."),
        (status = 400, description = "`invalid-request`: the activity is unknown.")))]
async fn resume(
    State(broker): State<Arc<Broker>>,
    Path(activity): Path<String>,
) -> Result<Json<SuspensionResponse>, Problem> {
    apply(&broker, SuspensionChange::of(&activity, false)).await
}

async fn apply(
    broker: &Broker,
    change: Option<SuspensionChange>,
) -> Result<Json<SuspensionResponse>, Problem> {
    let change =
        change.ok_or_else(|| invalid("the activity must be `retention`, `webhooks` or `all`"))?;
    Ok(response(broker.cluster.change_suspension(change).await?))
}

fn response(suspension: Suspension) -> Json<SuspensionResponse> {
    Json(SuspensionResponse::new(suspension.retention, suspension.webhooks))
}

//! `GET` and `DELETE /v1/archive/status`.

use api::archive_status::{ARCHIVE_STATUS, ArchiveStatusResponse};
use api::auth::Role::{Admin, Read};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use utoipa::OpenApi as _;

use super::ArchiveMonitor;
use crate::auth::Need::All;
use crate::auth::{Rule, rule};
use crate::extract::Json;
use crate::problem::Problem;
use crate::routing::{MethodRouterExt as _, get};

/// The rule of the route.
pub const RULE: Rule = rule(ARCHIVE_STATUS, All(Read), All(Admin));

/// Returns the route, which the service must authorize, usually with [`RULE`].
pub fn router<S: Clone + Send + Sync + 'static>(monitor: ArchiveMonitor) -> Router<S> {
    Router::new().route(ARCHIVE_STATUS, get(status).or_delete(retire)).with_state(monitor)
}

/// Returns the description of the route, to merge into the service's document.
#[must_use]
pub fn openapi() -> utoipa::openapi::OpenApi {
    #[derive(utoipa::OpenApi)]
    #[openapi(paths(status, retire))]
    struct Document;
    Document::openapi()
}

/// Get the state of the continuous backup
///
/// Returns the newest recoverable point that an archiver has reported to this node. The archiver polls
/// one node at a time, so take the latest times of all nodes. Requires the role `read` without a
/// prefix restriction.
#[utoipa::path(get, path = "/v1/archive/status", tag = "operations", operation_id = "archive_status",
    responses((status = 200, body = ArchiveStatusResponse, description = "The state on this node.")))]
async fn status(State(monitor): State<ArchiveMonitor>) -> Json<ArchiveStatusResponse> {
    Json(monitor.response())
}

/// Retire the archiver
///
/// Records that the service is no longer archived on purpose, which ends the alert and the findings
/// about the age of its archive. One node suffices. They return when an archiver reports a later
/// point. No archive is changed. Requires the role `admin`.
#[utoipa::path(delete, path = "/v1/archive/status", tag = "operations", operation_id = "archive_retire",
    responses((status = 200, body = ArchiveStatusResponse, description = "The new state on this node.")))]
async fn retire(
    State(monitor): State<ArchiveMonitor>,
) -> Result<Json<ArchiveStatusResponse>, Problem> {
    monitor.retire().await.map_err(|error| {
        let detail = format!("cannot save the retirement of the archiver ({error}); retry");
        Problem::new(Code::Unavailable, detail)
    })?;
    Ok(Json(monitor.response()))
}

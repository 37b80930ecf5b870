//! `GET /v1/snapshot`: a backup of the whole cluster.

use std::sync::Arc;

use api::broker::{BACKUP_MISSING, BACKUP_STALE, SNAPSHOT};
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use broker_core::Broker;
use broker_core::backup::Freshness;
use broker_core::handlers::params::BinaryPayload;
use chassis::extract::Query;
use chassis::problem::Problem;
use chassis::routing::get;
use http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE};
use serde::Deserialize;

#[derive(utoipa::OpenApi)]
#[openapi(paths(snapshot))]
pub(super) struct Api;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(SNAPSHOT, get(snapshot))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct SnapshotParams {
    stale: bool,
}

/// Download a backup
///
/// Streams the topics, subscriptions, queues and streams of the whole cluster, for `quartet-broker
/// restore`, without blocking other requests. The backup includes every write that was acknowledged
/// before the request, and the signing secrets of webhooks.
///
/// Its second line is a JSON summary, and its last 32 bytes are the SHA-256 of everything before
/// them. If the backup fails midway, the broker aborts the response.
#[utoipa::path(get, path = "/v1/snapshot", tag = "cluster",
    params(
        ("stale" = Option<bool>, Query,
            description = "Accepts a backup that may lack acknowledged writes. A group without a \
                quorum is read from the most up-to-date reachable replica, and is left empty if \
                there is none. Default: `false`.")),
    responses(
        (status = 200, content_type = "application/octet-stream", body = inline(BinaryPayload),
            description = "The backup. `x-backup-stale` is `true` if a part of it was read without \
                a quorum, and `x-backup-missing` counts the groups that were left empty."),
        (status = 503, description = "`no-leader` or `unavailable`: the catalog or another group \
            has no quorum. `overloaded`: this broker is already streaming 4 backups.")))]
async fn snapshot(
    State(broker): State<Arc<Broker>>,
    Query(SnapshotParams { stale }): Query<SnapshotParams>,
) -> Result<Response, Problem> {
    let freshness = if stale { Freshness::AllowStale } else { Freshness::Current };
    let download = broker.backups.back_up(freshness).await?;
    let summary = &download.summary;
    let standard = [
        (CONTENT_TYPE, "application/octet-stream"),
        (CONTENT_DISPOSITION, "attachment; filename=\"broker.backup\""),
        (CACHE_CONTROL, "no-store"),
    ];
    let own = [
        (BACKUP_STALE, summary.stale.to_string()),
        (BACKUP_MISSING, summary.missing.len().to_string()),
    ];
    Ok((standard, own, Body::from_stream(download.into_stream())).into_response())
}

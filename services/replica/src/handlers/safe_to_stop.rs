//! `GET /v1/node/safe-to-stop`.

use api::node::{SAFE_TO_STOP, SafeToStopResponse};
use axum::Router;
use axum::extract::State;
use chassis::deadline::Deadline;
use chassis::extract::{Json, Query};
use chassis::routing::get;
use chassis::safe_to_stop::{Params, respond};
use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use super::Result;
use crate::replica::ReplicaHandle;

pub(super) fn router(replica: ReplicaHandle, draining: CancellationToken) -> Router {
    Router::new().route(SAFE_TO_STOP, get(safe_to_stop)).with_state((replica, draining))
}

async fn safe_to_stop(
    State((replica, draining)): State<(ReplicaHandle, CancellationToken)>,
    deadline: Option<Deadline>,
    Query(params): Query<Params>,
) -> Result<Json<SafeToStopResponse>> {
    let survey = &replica.shared.survey;
    let check =
        || survey.reason_not_to_stop(params).map(|reason| Ok(Vec::from_iter(reason))).boxed();
    respond(&replica.shared.node, params, deadline, &draining, &check).await
}

//! `GET /v1/node/safe-to-stop`.

use std::sync::Arc;

use api::node::{SAFE_TO_STOP, SafeToStopResponse};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use chassis::deadline::Deadline;
use chassis::extract::{Json, Query};
use chassis::problem::Problem;
use chassis::routing::get;
use chassis::safe_to_stop::{Params, respond};
use futures_util::FutureExt as _;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(SAFE_TO_STOP, get(safe_to_stop))
}

async fn safe_to_stop(
    State(broker): State<Arc<Broker>>,
    deadline: Option<Deadline>,
    Query(params): Query<Params>,
) -> Result<Json<SafeToStopResponse>, Problem> {
    let stopping = || Problem::new(Code::Unavailable, "this broker is shutting down");
    let check = || {
        broker
            .cluster
            .reasons_not_to_stop(params)
            .map(move |reasons| reasons.ok_or_else(stopping))
            .boxed()
    };
    respond(&broker.node.name, params, deadline, &broker.node.draining, &check).await
}

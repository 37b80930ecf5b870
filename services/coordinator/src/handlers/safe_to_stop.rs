//! `GET /v1/node/safe-to-stop`.

use api::node::{SAFE_TO_STOP, SafeToStopResponse};
use axum::Router;
use chassis::deadline::Deadline;
use chassis::extract::{Json, Query};
use chassis::problem::Problem;
use chassis::routing::get;
use chassis::safe_to_stop::{Params, respond};
use futures_util::{FutureExt as _, TryFutureExt as _};

use super::{App, Authenticated};
use crate::cluster::redundancy::reasons_not_to_stop;
use crate::error::ToProblem as _;

pub(super) fn router() -> Router<App> {
    Router::new().route(SAFE_TO_STOP, get(safe_to_stop))
}

async fn safe_to_stop(
    Authenticated(app): Authenticated,
    deadline: Option<Deadline>,
    Query(params): Query<Params>,
) -> Result<Json<SafeToStopResponse>, Problem> {
    let check =
        || reasons_not_to_stop(app.groups(), params).map_err(|error| error.problem()).boxed();
    respond(&app.inner.node_name, params, deadline, &app.inner.draining, &check).await
}

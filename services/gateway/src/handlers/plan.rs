//! Handler for `/v1/plan`: checks routes and methods without storing them.

use std::sync::Arc;

use api::gateway::latest::RouteSpec;
use api::gateway::{MethodSpec, Name};
use api::plan::{PLAN, PlanRequest, PlanResponse, PlanResult, ResourceKind};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use chassis::extract::{Json, decode_json};
use chassis::problem::Problem;
use chassis::routing::post;
use serde_json::json;

use super::RoutesFileWatch;
use super::methods::reject_built_in;
use crate::routing::password_hashes;
use crate::routing::registry::{Draft, Registry};
use crate::sites::Sites;

pub(super) fn router() -> Router<super::State> {
    Router::new().route(PLAN, post(plan))
}

/// Plan changes to sites, routes and methods
///
/// Reports the effect or the error of a `PUT` of each resource, and changes nothing.
#[utoipa::path(
    post,
    path = "/v1/plan",
    tag = "routes",
    request_body(
        content = PlanRequest,
        example = json!({"resources": [{
            "kind": "route", "name": "shop",
            "settings": {"match": {"path_prefix": "/shop"}, "service": "shop"}
        }]})
    ),
    responses((status = 200, description = "One result per resource", body = PlanResponse))
)]
pub(super) async fn plan(
    State(routes): State<Registry<RouteSpec>>,
    State(methods): State<Registry<MethodSpec>>,
    State(file): State<RoutesFileWatch>,
    State(sites): State<Arc<Sites>>,
    Json(request): Json<PlanRequest>,
) -> Result<Json<PlanResponse>, Problem> {
    // A gateway may lack the permission to read sites, which must not fail other plans.
    let mut site_draft = None;
    if request.resources.iter().any(|resource| resource.kind == ResourceKind::Site) {
        site_draft = Some(super::sites::checked(&sites, &routes).draft().await?);
    }
    let mut routes = routes.with_context_check(file.context_check(&sites)).draft().await?;
    let mut methods = methods.draft().await?;
    let mut response = PlanResponse::default();
    for resource in &request.resources {
        let mut put = || {
            let settings = resource.settings.get().as_bytes();
            if resource.kind == ResourceKind::Site
                && let Some(draft) = &mut site_draft
            {
                return super::sites::plan(draft, &sites, &resource.name, decode_json(settings)?);
            }
            let name = resource.name.parse::<Name>();
            let name = name.map_err(|error| Problem::new(Code::InvalidRequest, error))?;
            match resource.kind {
                ResourceKind::Route => put_route(&mut routes, &file, &name, decode_json(settings)?),
                ResourceKind::Method => {
                    reject_built_in(&name)?;
                    Ok(methods.put(&name, decode_json(settings)?)?)
                }
                _ => {
                    let detail =
                        "the gateway holds only sites, routes and methods; use /broker/v1/plan";
                    Err(Problem::new(Code::InvalidRequest, detail))
                }
            }
        };
        let result = put().unwrap_or_else(|problem| PlanResult::rejected(problem.details()));
        response.push(result).map_err(|detail| Problem::new(Code::TooLarge, detail))?;
        tokio::task::yield_now().await;
    }
    Ok(Json(response))
}

fn put_route(
    routes: &mut Draft<RouteSpec>,
    file: &RoutesFileWatch,
    name: &Name,
    spec: RouteSpec,
) -> Result<PlanResult, Problem> {
    if file.0.borrow().routes.get(name.as_str()) == Some(&spec) {
        let spec = json!(password_hashes::hidden(spec));
        return Ok(PlanResult::accepted(Some(&spec), &spec));
    }
    file.reject_if_defined(name)?;
    Ok(routes.put(name, spec)?)
}

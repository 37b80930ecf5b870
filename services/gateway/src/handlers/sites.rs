//! Handlers for `/v1/sites`: management of the settings of hosts.

use std::sync::Arc;

use api::gateway::latest::{RouteSpec, SiteList, SiteSpec, SiteView};
use api::plan::PlanResult;
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use chassis::extract::{Json, MergePatch, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get};
use http::StatusCode;

use crate::routing::redirects::find_loop;
use crate::routing::registry::{Draft, Key as _, Registry, Update};
use crate::routing::site_settings::{SiteHost, SiteSpecs, check_host, requires_https};
use crate::sites::Sites;

pub(super) fn router() -> Router<super::State> {
    Router::new()
        .route(api::gateway::SITES, get(list))
        .route(api::gateway::SITE, get(get_one).or_put(put).or_patch(patch).or_delete(delete))
}

/// List sites
///
/// Returns the sites stored in the coordinator and those in this gateway's routes file.
#[utoipa::path(
    get,
    path = "/v1/sites",
    tag = "sites",
    params(PageQuery),
    responses((status = 200, description = "The sites, sorted by host", body = Paged<SiteList>))
)]
pub(super) async fn list(
    State(sites): State<Arc<Sites>>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Paged<SiteList>>, Problem> {
    let mut list = SiteList::default();
    list.refused = sites.registry.loaded().await?.invalid.clone();
    list.sites = sites.views();
    let cursor = page.page(&mut list.sites, |site| site.host.clone())?;
    Ok(Json(Paged::new(list, cursor)))
}

/// Get a site
#[utoipa::path(
    get,
    path = "/v1/sites/{host}",
    tag = "sites",
    params(
        ("host" = String, Path, description = "Host name or `*.DOMAIN`", example = "shop.example"),
    ),
    responses(
        (status = 200, description = "The site", body = SiteView),
        (status = 404, description = "The site does not exist (`not-found`)"),
    )
)]
pub(super) async fn get_one(
    State(sites): State<Arc<Sites>>,
    Path(host): Path<SiteHost>,
) -> Result<Representation, Problem> {
    let mut spec = sites.table().file.sites.get(host.as_str()).cloned();
    if spec.is_none() {
        spec = sites.registry.loaded().await?.entries.get(host.as_str()).cloned();
    }
    Ok(represent(&sites, &host, spec.ok_or_else(|| not_found(&host))?))
}

/// Create or replace a site
///
/// Stores the site in the coordinator, from which every gateway loads it. A request without a body
/// only creates the site, and returns an existing one unchanged.
#[utoipa::path(
    put,
    path = "/v1/sites/{host}",
    tag = "sites",
    params(
        ("host" = String, Path, description = "Host name or `*.DOMAIN`", example = "shop.example"),
    ),
    request_body(
        content = SiteSpec,
        description = "The complete definition of the site, or an edited response to `GET`",
        example = json!({"require_https": true})
    ),
    responses(
        (status = 201, description = "The site was created", body = SiteView),
        (status = 200, description = "The site was replaced", body = SiteView),
        (status = 400, description = "The definition is invalid"),
        (status = 409, description = "The site is defined in this gateway's routes file"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn put(
    State(sites): State<Arc<Sites>>,
    State(routes): State<Registry<RouteSpec>>,
    Path(host): Path<SiteHost>,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    let spec: SiteSpec =
        body.settings(&[("host", host.as_str())], &["source", "certificate_status"])?;
    reject_if_in_file(&sites, &host)?;
    let registry = checked(&sites, &routes);
    let (outcome, spec) = if body.is_absent() {
        registry.create(&host, Ok(spec), &options).await?
    } else {
        (registry.put(&host, &spec, &options).await?, spec)
    };
    Ok(represent(&sites, &host, spec).with_status(outcome.into()))
}

/// Update a site
///
/// Applies a JSON merge patch (RFC 7396) atomically.
#[utoipa::path(
    patch,
    path = "/v1/sites/{host}",
    tag = "sites",
    params(
        ("host" = String, Path, description = "Host name or `*.DOMAIN`", example = "shop.example"),
    ),
    request_body(
        content = Object,
        content_type = "application/merge-patch+json",
        description = "The fields of `SiteSpec` to change. `null` restores a field's default.",
        example = json!({"require_https": true})
    ),
    responses(
        (status = 200, description = "The updated site", body = SiteView),
        (status = 400, description = "The definition is invalid"),
        (status = 404, description = "The site does not exist (`not-found`)"),
        (status = 409, description = "The site is defined in this gateway's routes file"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn patch(
    State(sites): State<Arc<Sites>>,
    State(routes): State<Registry<RouteSpec>>,
    Path(host): Path<SiteHost>,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    reject_if_in_file(&sites, &host)?;
    let update = Update { patch: Some(&patch), replaced: &[], initial: None };
    let updated = checked(&sites, &routes).update(&host, &update, &options).await?;
    let (_, spec) = updated.ok_or_else(|| not_found(&host))?;
    Ok(represent(&sites, &host, spec))
}

/// Delete a site
#[utoipa::path(
    delete,
    path = "/v1/sites/{host}",
    tag = "sites",
    params(
        ("host" = String, Path, description = "Host name or `*.DOMAIN`", example = "shop.example"),
    ),
    responses(
        (status = 204, description = "The site was deleted"),
        (status = 404, description = "The site does not exist (`not-found`)"),
        (status = 409, description = "The site is defined in this gateway's routes file"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn delete(
    State(sites): State<Arc<Sites>>,
    Path(host): Path<SiteHost>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    reject_if_in_file(&sites, &host)?;
    let existed = sites.registry.delete_if(&host, &options).await?;
    if existed { Ok(StatusCode::NO_CONTENT) } else { Err(not_found(&host)) }
}

/// Returns the effect of a `PUT`.
pub(super) fn plan(
    draft: &mut Draft<SiteSpec>,
    sites: &Sites,
    host: &str,
    spec: SiteSpec,
) -> Result<PlanResult, Problem> {
    let host = SiteHost::try_from(host.to_owned())
        .map_err(|error| Problem::new(Code::InvalidRequest, error))?;
    if sites.table().file.sites.get(host.as_str()) == Some(&spec) {
        let spec = serde_json::json!(spec);
        return Ok(PlanResult::accepted(Some(&spec), &spec));
    }
    reject_if_in_file(sites, &host)?;
    Ok(draft.put(&host, spec)?)
}

/// Returns the registry, which also validates a site against its host and the routes.
pub(super) fn checked(sites: &Sites, routes: &Registry<RouteSpec>) -> Registry<SiteSpec> {
    let table = sites.table();
    let routes = routes.current();
    let check = move |host: &str, spec: &SiteSpec, _: &[&SiteSpecs]| -> Result<(), String> {
        check_host(host, spec)?;
        if !spec.require_https || requires_https(&table.specs, host) {
            return Ok(());
        }
        let mut changed = table.specs.clone();
        changed.insert(host.to_owned(), spec.clone());
        let sources = [&routes.entries, &table.file.routes];
        for (name, route) in sources.into_iter().flatten() {
            if let Some(found) = find_loop(name, route, &sources, &changed)
                && find_loop(name, route, &sources, &table.specs).is_none()
            {
                return Err(format!("require_https: {found}"));
            }
        }
        Ok(())
    };
    sites.registry.clone().with_context_check(Arc::new(check))
}

fn reject_if_in_file(sites: &Sites, host: &SiteHost) -> Result<(), Problem> {
    let host = host.as_str();
    if !sites.table().file.sites.contains_key(host) {
        return Ok(());
    }
    let detail = format!("site `{host}` is defined in this gateway's routes file; edit the file");
    Err(Problem::new(Code::Conflict, detail))
}

fn represent(sites: &Sites, host: &SiteHost, spec: SiteSpec) -> Representation {
    let tag = ETag::of(&spec);
    Representation::new(sites.view(host.as_str(), spec), tag)
}

fn not_found(host: &SiteHost) -> Problem {
    let host = host.as_str();
    let detail = format!("site `{host}` does not exist; list the sites with GET /v1/sites");
    Problem::new(Code::NotFound, detail)
}

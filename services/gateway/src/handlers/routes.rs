//! Handlers for `/v1/routes`: management of user routes.

use std::collections::BTreeMap;
use std::sync::Arc;

use api::gateway::latest::{RouteList, RouteSpec, RouteView};
use api::gateway::{Name, RouteSource};
use api::headers::REPLACE_FIELDS;
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use chassis::extract::{Json, MergePatch, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get};
use erased::InsertEach as _;
use http::{HeaderMap, StatusCode};

use super::{RoutesFileWatch, delete_document, get_document};
use crate::routing::password_hashes;
use crate::routing::registry::{ContextCheck, Registry, Update};
use crate::sites::Sites;

pub(super) fn router() -> Router<super::State> {
    Router::new()
        .route(api::gateway::ROUTES, get(list))
        .route(api::gateway::ROUTE, get(get_one).or_put(put).or_patch(patch).or_delete(delete))
}

/// List routes
///
/// Returns the routes stored in the coordinator and those in this gateway's routes file.
#[utoipa::path(
    get,
    path = "/v1/routes",
    tag = "routes",
    params(PageQuery),
    responses(
        (status = 200, description = "The routes, sorted by name", body = Paged<RouteList>),
    )
)]
pub(super) async fn list(
    State(routes): State<Registry<RouteSpec>>,
    State(file): State<RoutesFileWatch>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Paged<RouteList>>, Problem> {
    let documents = routes.loaded().await?;
    let file = file.0.borrow().clone();
    let view = |source| {
        move |(name, spec): (&String, &RouteSpec)| {
            (name.clone(), RouteView::new(name, source, password_hashes::hidden(spec.clone())))
        }
    };
    let stored = documents.entries.iter().map(view(RouteSource::Coordinator));
    let all = stored.chain(file.routes.iter().map(view(RouteSource::File)));
    // A route in the file overrides a stored route of the same name.
    let by_name: BTreeMap<String, RouteView> = all.insert_each();
    let mut list = RouteList::default();
    list.routes = by_name.into_values().collect();
    list.refused = documents.invalid.clone();
    let cursor = page.page(&mut list.routes, |route| route.name.clone())?;
    Ok(Json(Paged::new(list, cursor)))
}

/// Get a route
#[utoipa::path(
    get,
    path = "/v1/routes/{name}",
    tag = "routes",
    params(
        ("name" = String, Path, description = "Name of the route", example = "shop"),
    ),
    responses(
        (status = 200, description = "The route", body = RouteView),
        (status = 404, description = "The route does not exist (`route-not-found`)"),
    )
)]
pub(super) async fn get_one(
    State(routes): State<Registry<RouteSpec>>,
    State(file): State<RoutesFileWatch>,
    Path(name): Path<Name>,
) -> Result<Representation, Problem> {
    let in_file = file.0.borrow().routes.get(name.as_str()).cloned();
    let (source, spec) = match in_file {
        Some(spec) => (RouteSource::File, spec),
        None => (RouteSource::Coordinator, get_document(&routes, &name, not_found).await?),
    };
    Ok(represent(name, source, spec))
}

/// Create or replace a route
///
/// Stores the route in the coordinator, from which every gateway loads it without interrupting
/// requests. Omitted fields take their defaults; use `PATCH` to change individual fields. A request
/// without a body returns an existing route unchanged.
#[utoipa::path(
    put,
    path = "/v1/routes/{name}",
    tag = "routes",
    params(
        ("name" = String, Path, description = "Name of the route", example = "shop"),
        ("x-replace-fields" = Option<String>, Header,
            description = "Comma-separated top-level fields to replace. An existing route keeps \
            its other fields. Default: all fields."),
    ),
    request_body(
        content = RouteSpec,
        description = "The complete definition of the route, or an edited response to `GET`",
        example = json!({
            "match": {"path_prefix": "/shop"},
            "endpoints": ["http://127.0.0.1:9000"],
            "strip_prefix": true
        })
    ),
    responses(
        (status = 201, description = "The route was created", body = RouteView),
        (status = 200, description = "The route was replaced", body = RouteView),
        (status = 400, description = "The definition is invalid"),
        (status = 409, description = "The route is defined in this gateway's routes file"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn put(
    State(routes): State<Registry<RouteSpec>>,
    State(file): State<RoutesFileWatch>,
    State(sites): State<Arc<Sites>>,
    Path(name): Path<Name>,
    headers: HeaderMap,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    let identity = [("name", name.as_str())];
    let routes = routes.with_context_check(file.context_check(&sites));
    if body.is_absent() {
        file.reject_if_defined(&name)?;
        let (outcome, spec) = routes.create(&name, body.settings(&identity, &[]), &options).await?;
        return Ok(represent(name, RouteSource::Coordinator, spec).with_status(outcome.into()));
    }
    let spec: RouteSpec = body.settings(&identity, &["source"])?;
    file.reject_if_defined(&name)?;
    let replaced = replaced_fields(&headers)?;
    let (outcome, spec) = if replaced.is_empty() && !password_hashes::has_placeholder(&spec) {
        (routes.put(&name, &spec, &options).await?, spec)
    } else {
        let patch = MergePatch::new(body.settings(&identity, &["source"])?);
        let patch = (!replaced.is_empty()).then_some(&patch);
        let update = Update { patch, replaced: &replaced, initial: Some(&spec) };
        routes.update(&name, &update, &options).await?.ok_or_else(|| not_found(&name))?
    };
    Ok(represent(name, RouteSource::Coordinator, spec).with_status(outcome.into()))
}

/// Update a route
///
/// Applies a JSON merge patch (RFC 7396) atomically. Fields that the patch omits keep their values,
/// objects are merged, and arrays are replaced.
#[utoipa::path(
    patch,
    path = "/v1/routes/{name}",
    tag = "routes",
    params(
        ("name" = String, Path, description = "Name of the route", example = "shop"),
        ("x-replace-fields" = Option<String>, Header,
            description = "Comma-separated top-level fields that the patch replaces instead of \
            merging into them. Default: none."),
    ),
    request_body(
        content = Object,
        content_type = "application/merge-patch+json",
        description = "The fields of `RouteSpec` to change. `null` restores a field's default.",
        example = json!({"policy": {"timeout_ms": 2000}})
    ),
    responses(
        (status = 200, description = "The updated route", body = RouteView),
        (status = 400, description = "The patched definition is invalid; nothing was changed"),
        (status = 404, description = "The route does not exist (`route-not-found`)"),
        (status = 409, description = "The route is defined in this gateway's routes file"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn patch(
    State(routes): State<Registry<RouteSpec>>,
    State(file): State<RoutesFileWatch>,
    State(sites): State<Arc<Sites>>,
    Path(name): Path<Name>,
    headers: HeaderMap,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    file.reject_if_defined(&name)?;
    let routes = routes.with_context_check(file.context_check(&sites));
    let update =
        Update { patch: Some(&patch), replaced: &replaced_fields(&headers)?, initial: None };
    let (_, spec) =
        routes.update(&name, &update, &options).await?.ok_or_else(|| not_found(&name))?;
    Ok(represent(name, RouteSource::Coordinator, spec))
}

/// Delete a route
#[utoipa::path(
    delete,
    path = "/v1/routes/{name}",
    tag = "routes",
    params(
        ("name" = String, Path, description = "Name of the route", example = "shop"),
    ),
    responses(
        (status = 204, description = "The route was deleted"),
        (status = 404, description = "The route does not exist (`route-not-found`)"),
        (status = 409, description = "The route is defined in this gateway's routes file"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn delete(
    State(routes): State<Registry<RouteSpec>>,
    State(file): State<RoutesFileWatch>,
    Path(name): Path<Name>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    file.reject_if_defined(&name)?;
    delete_document(&routes, &name, &options, not_found).await
}

impl RoutesFileWatch {
    /// Returns the validation of a new route against the file and the stored routes.
    pub(super) fn context_check(&self, sites: &Sites) -> ContextCheck<RouteSpec> {
        let sites = sites.table();
        let file = self.0.borrow().clone();
        Arc::new(move |name: &str, spec: &RouteSpec, stored: &[&BTreeMap<String, RouteSpec>]| {
            file.check_addition(name, spec, stored, &sites.specs)
        })
    }

    /// Rejects a write to a route that the file defines, because the file would override it.
    pub(super) fn reject_if_defined(&self, name: &Name) -> Result<(), Problem> {
        if !self.0.borrow().routes.contains_key(name.as_str()) {
            return Ok(());
        }
        let detail = format!(
            "route `{name}` is defined in this gateway's routes file; edit the file, or use another name"
        );
        Err(Problem::new(Code::Conflict, detail))
    }
}

/// Returns the names in the header `x-replace-fields`.
fn replaced_fields(headers: &HeaderMap) -> Result<Vec<&str>, Problem> {
    let mut fields = Vec::new();
    for value in headers.get_all(REPLACE_FIELDS) {
        fields.extend(value.to_str().unwrap_or_default().split(',').map(str::trim));
    }
    if fields.contains(&"") {
        let detail = format!("{REPLACE_FIELDS} must list field names, as in `match,service`");
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    Ok(fields)
}

fn represent(name: Name, source: RouteSource, spec: RouteSpec) -> Representation {
    let tag = ETag::of(&spec);
    Representation::new(RouteView::new(name, source, password_hashes::hidden(spec)), tag)
}

fn not_found(name: &Name) -> Problem {
    let detail = format!("route `{name}` does not exist; list the routes with GET /v1/routes");
    Problem::new(Code::RouteNotFound, detail)
}

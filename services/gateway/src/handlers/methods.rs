//! Handlers for `/v1/methods`: registration of RPC methods.

use api::gateway::{MethodList, MethodSpec, MethodView, Name};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use chassis::extract::{Json, MergePatch, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get};
use http::StatusCode;

use super::{delete_document, get_document};
use crate::routing::registry::{Registry, Update};
use crate::rpc::builtin::Builtin;

pub(super) fn router() -> Router<super::State> {
    Router::new()
        .route(api::gateway::METHODS, get(list))
        .route(api::gateway::METHOD, get(get_one).or_put(put).or_patch(patch).or_delete(delete))
}

/// List RPC methods
///
/// Returns the built-in methods, followed by the registered ones.
#[utoipa::path(
    get,
    path = "/v1/methods",
    tag = "rpc",
    params(PageQuery),
    responses(
        (status = 200, description = "The methods", body = Paged<MethodList>),
    )
)]
pub(super) async fn list(
    State(methods): State<Registry<MethodSpec>>,
    Query(page): Query<PageQuery>,
) -> Result<Json<Paged<MethodList>>, Problem> {
    let documents = methods.loaded().await?;
    let registered =
        documents.entries.iter().map(|(name, spec)| registered(name.clone(), spec.clone()));
    let mut methods: Vec<_> = Builtin::ALL.into_iter().map(built_in).chain(registered).collect();
    let key = |method: &MethodView| format!("{}{}", u8::from(!method.built_in), method.name);
    let cursor = page.page(&mut methods, key)?;
    Ok(Json(Paged::new(MethodList { methods, refused: documents.invalid.clone() }, cursor)))
}

/// Get an RPC method
#[utoipa::path(
    get,
    path = "/v1/methods/{name}",
    tag = "rpc",
    params(
        ("name" = String, Path, description = "Name of the method", example = "price"),
    ),
    responses(
        (status = 200, description = "The method", body = MethodView),
        (status = 404, description = "The method does not exist (`method-not-found`)"),
    )
)]
pub(super) async fn get_one(
    State(methods): State<Registry<MethodSpec>>,
    Path(name): Path<Name>,
) -> Result<Representation, Problem> {
    if let Some(builtin) = Builtin::find(name.as_str()) {
        return Ok(represent(built_in(builtin)));
    }
    let spec = get_document(&methods, &name, not_found).await?;
    Ok(represent(registered(name.into(), spec)))
}

/// Register or replace an RPC method
///
/// Stores the definition in the coordinator, from which every gateway loads it. Omitted fields take
/// their defaults; use `PATCH` to change individual fields. A request without a body returns an
/// existing method unchanged.
#[utoipa::path(
    put,
    path = "/v1/methods/{name}",
    tag = "rpc",
    params(
        ("name" = String, Path, description = "Name of the method", example = "price"),
    ),
    request_body(
        content = MethodSpec,
        description = "The complete definition of the method, or an edited response to `GET`",
        example = json!({"service": "pricing", "path": "/v1/price/{sku}", "http_method": "GET"})
    ),
    responses(
        (status = 201, description = "The method was registered", body = MethodView),
        (status = 200, description = "The method was replaced", body = MethodView),
        (status = 400, description = "The definition is invalid"),
        (status = 409, description = "The name belongs to a built-in method"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn put(
    State(methods): State<Registry<MethodSpec>>,
    Path(name): Path<Name>,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    reject_built_in(&name)?;
    let spec = body.settings::<MethodSpec>(&[("name", name.as_str())], &["built_in", "summary"]);
    let (outcome, spec) = if body.is_absent() {
        methods.create(&name, spec, &options).await?
    } else {
        let spec = spec?;
        (methods.put(&name, &spec, &options).await?, spec)
    };
    Ok(represent(registered(name.into(), spec)).with_status(outcome.into()))
}

/// Update an RPC method
///
/// Applies a JSON merge patch (RFC 7396) atomically. Fields that the patch omits keep their values.
#[utoipa::path(
    patch,
    path = "/v1/methods/{name}",
    tag = "rpc",
    params(
        ("name" = String, Path, description = "Name of the method", example = "price"),
    ),
    request_body(
        content = Object,
        content_type = "application/merge-patch+json",
        description = "The fields of `MethodSpec` to change. `null` restores a field's default.",
        example = json!({"timeout_ms": 2000})
    ),
    responses(
        (status = 200, description = "The updated method", body = MethodView),
        (status = 400, description = "The patched definition is invalid; nothing was changed"),
        (status = 404, description = "The method does not exist (`method-not-found`)"),
        (status = 409, description = "The name belongs to a built-in method"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn patch(
    State(methods): State<Registry<MethodSpec>>,
    Path(name): Path<Name>,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    reject_built_in(&name)?;
    let update = Update { patch: Some(&patch), replaced: &[], initial: None };
    let (_, spec) =
        methods.update(&name, &update, &options).await?.ok_or_else(|| not_found(&name))?;
    Ok(represent(registered(name.into(), spec)))
}

/// Delete an RPC method
#[utoipa::path(
    delete,
    path = "/v1/methods/{name}",
    tag = "rpc",
    params(
        ("name" = String, Path, description = "Name of the method", example = "price"),
    ),
    responses(
        (status = 204, description = "The method was deleted"),
        (status = 404, description = "The method does not exist (`method-not-found`)"),
        (status = 409, description = "The name belongs to a built-in method"),
        (status = 503, description = "No coordinator is configured or reachable"),
    )
)]
pub(super) async fn delete(
    State(methods): State<Registry<MethodSpec>>,
    Path(name): Path<Name>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    reject_built_in(&name)?;
    delete_document(&methods, &name, &options, not_found).await
}

pub(super) fn reject_built_in(name: &Name) -> Result<(), Problem> {
    if Builtin::find(name.as_str()).is_none() {
        return Ok(());
    }
    let detail = format!("method `{name}` is built in and cannot be changed; choose another name");
    Err(Problem::new(Code::Conflict, detail))
}

fn not_found(name: &Name) -> Problem {
    let detail = format!("method {name} not found; list the methods with GET /v1/methods");
    Problem::new(Code::MethodNotFound, detail)
}

fn represent(view: MethodView) -> Representation {
    let tag = ETag::of(&view.spec);
    Representation::new(view, tag)
}

fn built_in(builtin: Builtin) -> MethodView {
    MethodView {
        name: builtin.name().to_owned(),
        built_in: true,
        summary: Some(builtin.summary().to_owned()),
        spec: None,
    }
}

fn registered(name: String, spec: MethodSpec) -> MethodView {
    MethodView { name, built_in: false, summary: None, spec: Some(spec) }
}

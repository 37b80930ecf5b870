//! `/v1/storage-limits`: storage limits per name prefix.

use std::sync::Arc;

use api::broker::{
    ALL_NAMES, MAX_LIMIT_PREFIX_BYTES, STORAGE_LIMIT, STORAGE_LIMITS, StorageLimitList,
    StorageLimitSpec, StorageLimitView,
};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::error::MessageError;
use broker_core::handlers::resource::{self, Command, Outcome, Resource};
use broker_core::storage_limits::display_prefix;
use chassis::extract::{Json, MergePatch, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get, put as put_method};
use http::StatusCode;
use messaging::catalog::{Catalog, Changed, StorageLimitCommand};

use super::settings::{self, invalid};

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(STORAGE_LIMITS, get(list))
        .route(STORAGE_LIMIT, put_method(put).or_patch(patch).or_get(show).or_delete(delete))
}

/// Set a storage limit
///
/// Limits the total size of the topics, queues and streams whose names start with the prefix. While
/// the limit is reached, new messages are rejected with 429 `limit-reached`. A limit never deletes
/// messages. If several limits cover a name, all of them apply.
#[utoipa::path(put, path = STORAGE_LIMIT, tag = "storage-limits",
    params(("prefix" = String, Path, example = "billing.",
        description = "Prefix of topic names, queue names and stream paths, or `*` for all.")),
    request_body = StorageLimitSpec,
    responses(
        (status = 201, body = StorageLimitView, description = "The limit was created."),
        (status = 200, body = StorageLimitView, description = "The limit was replaced."),
        (status = 409, description = "`conflict`: a broker runs an older release."),
        (status = 429, description = "`limit-reached`: the cluster has 1,000 storage limits.")))]
async fn put(
    State(broker): State<Arc<Broker>>,
    Path(prefix): Path<String>,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    let prefix = parse_prefix(&prefix)?;
    let spec: StorageLimitSpec =
        body.settings(&[("prefix", display_prefix(prefix))], &["used_bytes"])?;
    let command = Command::StorageLimit(command(prefix, &spec)?);
    resource::put(&broker, &options, &LimitResource(prefix), command).await
}

/// Update a storage limit
///
/// Applies a JSON merge patch (RFC 7396) to the stored settings, atomically.
#[utoipa::path(patch, path = STORAGE_LIMIT, tag = "storage-limits",
    params(("prefix" = String, Path, description = "Prefix of the limit.", example = "billing.")),
    request_body(content = Object, content_type = "application/merge-patch+json",
        description = "The fields of `StorageLimitSpec` to change.",
        example = json!({"bytes": 1_073_741_824})),
    responses(
        (status = 200, body = StorageLimitView, description = "The updated limit."),
        (status = 404, description = "`not-found`"),
        (status = 409, description = "`conflict`: a broker runs an older release.")))]
async fn patch(
    State(broker): State<Arc<Broker>>,
    Path(prefix): Path<String>,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    let prefix = parse_prefix(&prefix)?;
    let edit = |catalog: &Catalog| {
        let spec = patch.apply(&StorageLimitSpec::new(stored_bytes(catalog, prefix)?))?;
        Ok(Command::StorageLimit(command(prefix, &spec)?).into())
    };
    resource::update(&broker, &options, &LimitResource(prefix), &edit).await
}

/// Get a storage limit and its usage
#[utoipa::path(get, path = STORAGE_LIMIT, tag = "storage-limits",
    params(("prefix" = String, Path, description = "Prefix of the limit.", example = "billing.")),
    responses(
        (status = 200, body = StorageLimitView, description = "The limit."),
        (status = 404, description = "`not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path(prefix): Path<String>,
) -> Result<Representation, Problem> {
    let prefix = parse_prefix(&prefix)?;
    let directory = broker.node.current_directory().await.map_err(MessageError::from)?;
    let limit = directory.storage_limits.get(prefix).ok_or_else(|| not_found(prefix))?;
    Ok(represent(broker.storage_limiter.view(prefix, limit).await))
}

/// List storage limits and their usage
#[utoipa::path(get, path = "/v1/storage-limits", tag = "storage-limits", params(PageQuery),
    responses(
        (status = 200, body = Paged<StorageLimitList>,
            description = "The limits, ordered by prefix."),
        (status = 503,
            description = "`unavailable`: this broker has not caught up with the catalog yet.")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<StorageLimitList>>, Problem> {
    let directory = broker.node.complete_directory()?;
    let mut page: Vec<_> = directory.storage_limits.iter().collect();
    let cursor = query.page(&mut page, |(prefix, _)| display_prefix(prefix).to_owned())?;
    let mut list = StorageLimitList::default();
    list.storage_limits = broker.storage_limiter.views(page).await;
    list.default_retention = settings::retention_spec(broker.limits.default_retention.limits());
    list.unlimited_stream_bytes = broker.storage_limiter.unlimited_stream_bytes().await;
    Ok(Json(Paged::new(list, cursor)))
}

/// Delete a storage limit
#[utoipa::path(delete, path = STORAGE_LIMIT, tag = "storage-limits",
    params(("prefix" = String, Path, description = "Prefix of the limit.", example = "billing.")),
    responses(
        (status = 204, description = "The limit was deleted."),
        (status = 404, description = "`not-found`")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path(prefix): Path<String>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    let prefix = parse_prefix(&prefix)?;
    let command = Command::StorageLimit(StorageLimitCommand::Delete { prefix: prefix.to_owned() });
    match resource::delete(&broker, &options, &LimitResource(prefix), command).await? {
        Changed::Deleted => Ok(StatusCode::NO_CONTENT),
        _ => Err(not_found(prefix)),
    }
}

/// The storage limit of a prefix.
struct LimitResource<'a>(&'a str);

impl Resource for LimitResource<'_> {
    fn describe(&self, _broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem> {
        let bytes = stored_bytes(catalog, self.0)?;
        Ok(represent(StorageLimitView::new(display_prefix(self.0).to_owned(), bytes, 0)))
    }

    fn read<'a>(&'a self, broker: &'a Broker) -> Outcome<'a> {
        Box::pin(async move {
            let limit = broker.node.directory().storage_limits.get(self.0);
            let limit = limit.ok_or_else(|| not_found(self.0))?;
            Ok(represent(broker.storage_limiter.view(self.0, limit).await))
        })
    }
}

fn stored_bytes(catalog: &Catalog, prefix: &str) -> Result<u64, Problem> {
    catalog.storage_limits().get(prefix).ok_or_else(|| not_found(prefix))
}

fn represent(view: StorageLimitView) -> Representation {
    let tag = ETag::of(&view.bytes);
    Representation::new(view, tag)
}

fn not_found(prefix: &str) -> Problem {
    let detail = format!(
        "the prefix `{}` has no storage limit; list the limits with GET {STORAGE_LIMITS}",
        display_prefix(prefix)
    );
    Problem::new(Code::NotFound, detail)
}

/// Returns the prefix as the catalog stores it. `billing.*` means the same as `billing.`.
pub(super) fn parse_prefix(text: &str) -> Result<&str, Problem> {
    let prefix = text.strip_suffix(ALL_NAMES).unwrap_or(text);
    let fault = if text.is_empty() || prefix.len() > MAX_LIMIT_PREFIX_BYTES {
        format!("it must be 1 to {MAX_LIMIT_PREFIX_BYTES} bytes long, or `*` for all names")
    } else if prefix.contains(['*', '>']) {
        "it is not a pattern, so only a final `*` is allowed".to_owned()
    } else if prefix.contains(char::is_control) || prefix.trim() != prefix {
        "it must not contain control characters, or start or end with a space".to_owned()
    } else if prefix.starts_with('/') {
        "it must not start with `/`; for streams, give the path after /streams/".to_owned()
    } else {
        return Ok(prefix);
    };
    Err(invalid(format!("invalid prefix of a storage limit: {fault}")))
}

/// Validates the settings of a limit and builds the command that stores them.
pub(super) fn command(
    prefix: &str,
    spec: &StorageLimitSpec,
) -> Result<StorageLimitCommand, Problem> {
    if spec.bytes == 0 {
        return Err(invalid("bytes must be at least 1; to remove a limit, delete it"));
    }
    Ok(StorageLimitCommand::Put { prefix: prefix.to_owned(), bytes: spec.bytes })
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(put, patch, show, list, delete), components(schemas(StorageLimitList)))]
pub(super) struct Api;

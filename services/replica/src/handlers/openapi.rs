//! Types that exist only to generate the OpenAPI document. Handlers access these headers by name.
#![expect(dead_code, reason = "these types are described but never constructed")]

use api::problem::ProblemDetails;
use api::replica::{Page, Position, PrefixDeleted, Written};
use chassis::paging::Paged;
use utoipa::PartialSchema as _;
use utoipa::openapi::{OpenApi, RefOr, Required, Schema};

/// Adds what the derive macros cannot express.
pub(super) fn complete(document: &mut OpenApi) {
    // `Option<T>` would describe a body that may be `null`, not one that may be omitted.
    for path in [api::replica::PROMOTE, api::replica::DEMOTE, api::replica::INCREMENT] {
        let post = document.paths.paths.get_mut(path).and_then(|item| item.post.as_mut());
        if let Some(RefOr::T(body)) = post.and_then(|post| post.request_body.as_mut()) {
            body.required = Some(Required::False);
        }
    }
    let Some(schemas) = document.components.as_mut().map(|all| &mut all.schemas) else { return };
    if let Some(RefOr::T(Schema::Object(consistency))) = schemas.get_mut("Consistency") {
        consistency.enum_values.get_or_insert_default().push("linearizable".into());
    }
    schemas.insert("Compare".to_owned(), FlatCompare::schema());
    // The tag of an enum has no doc comment.
    let Some(RefOr::T(Schema::OneOf(operation))) = schemas.get_mut("Operation") else { return };
    for variant in &mut operation.items {
        if let RefOr::T(Schema::Object(variant)) = variant
            && let Some(RefOr::T(Schema::Object(tag))) = variant.properties.get_mut("op")
        {
            tag.description = Some("Kind of operation.".to_owned());
        }
    }
}

// Client generators cannot combine an object with a flattened enum, as `Compare` does.
/// A condition on one key. Set exactly one of `version` and `exists`.
#[derive(utoipa::ToSchema)]
struct FlatCompare {
    /// The key, percent-encoded as in a URL.
    key: String,
    /// The key must have exactly this version.
    #[schema(nullable = false)]
    version: Option<Position>,
    /// The key must exist (`true`) or must not exist (`false`).
    #[schema(nullable = false)]
    exists: Option<bool>,
}

/// Arbitrary bytes.
#[derive(utoipa::ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(super) struct Binary(Vec<u8>);

/// The key in a path.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct KeyParameter {
    /// The key: 1 to 1,024 bytes, percent-encoded. Slashes need no encoding.
    #[param(example = "color")]
    key: String,
}

/// The `group` parameter, which a middleware removes before the handler runs.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct GroupParameter {
    /// Replication group to address in a sharded store. Default: the group of the node that
    /// receives the request.
    group: Option<String>,
}

/// Request headers of a write.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct WriteHeaders {
    /// Write only if the key has one of these versions (`ETag` values, separated by commas). `*`:
    /// only if the key exists.
    #[param(rename = "if-match")]
    if_match: Option<String>,
    /// Write only if the key has none of these versions. `*`: only if the key does not exist.
    #[param(rename = "if-none-match")]
    if_none_match: Option<String>,
    /// Unique request ID of 1 to 255 bytes. A retry with the same ID returns the first result (a
    /// success, or a rejection because of the key's state) on any node, also after a failover or
    /// restart. After any other response, the retry is executed.
    #[param(rename = "idempotency-key")]
    idempotency_key: Option<String>,
    /// Session token from an earlier response, which the token in this response includes.
    #[param(rename = "x-session")]
    session: Option<String>,
}

/// Request headers of a membership change.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct MemberChangeHeaders {
    /// Unique request ID of 1 to 255 bytes. After a success, a retry with the same ID returns the first
    /// response and changes nothing.
    #[param(rename = "idempotency-key")]
    idempotency_key: Option<String>,
}

/// Error responses common to all membership changes.
#[derive(utoipa::IntoResponses)]
pub(super) enum MemberChangeProblems {
    /// The change conflicts with the current members, or would leave no quorum. `detail` has the remedy.
    #[response(status = 409)]
    Conflict(ProblemDetails),
    /// The `Idempotency-Key` was already used for a different request.
    #[response(status = 422)]
    Mismatch(ProblemDetails),
    /// There is no primary, or another change is running. Nothing has changed; retry.
    #[response(status = 503)]
    Unavailable(ProblemDetails),
    /// No quorum confirmed the change in time. It may still take effect; retry, or list the members.
    #[response(status = 504)]
    Indeterminate(ProblemDetails),
}

/// The session of a write that has no conditional headers.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct SessionHeader {
    /// Session token from an earlier response, which the token in this response includes.
    #[param(rename = "x-session")]
    session: Option<String>,
}

/// The `If-Match` or `If-None-Match` condition failed. `version` is the key's current version.
#[derive(utoipa::IntoResponses)]
#[response(status = 412)]
pub(super) struct ConditionProblem(ProblemDetails);

/// Request headers of a read.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Header)]
pub(super) struct ReadHeaders {
    /// Session token from an earlier response. The read waits until the node is at least as up to
    /// date as the token.
    #[param(rename = "x-session")]
    session: Option<String>,
}

/// The write reached the requested acknowledgement level.
#[derive(utoipa::IntoResponses)]
#[response(status = 200, headers(
    ("etag" = String, description = "The new version, for use in `If-Match`."),
    ("x-session" = String,
        description = "Session token. Send it with reads that must see this write."),
    ("x-acked-by" = u32, description = "Number of members that acknowledged the write."),
    ("x-served-by" = String, description = "Name of the primary."),
    ("x-role" = String, description = "Always `primary`.")
))]
pub(super) struct WrittenResponse(Written);

/// Result of a delete: `PrefixDeleted` with `prefix=true`, otherwise `Written`.
#[derive(serde::Serialize, utoipa::ToSchema)]
#[serde(untagged)]
pub(super) enum Deleted {
    /// One key was deleted.
    Key(Written),
    /// The keys with a prefix were deleted.
    Prefix(PrefixDeleted),
}

/// The delete reached the requested acknowledgement level.
#[derive(utoipa::IntoResponses)]
#[response(status = 200, headers(
    ("etag" = String, description = "The version of the delete. Omitted with `prefix=true`."),
    ("x-session" = String,
        description = "Session token. Send it with reads that must see this write."),
    ("x-acked-by" = u32, description = "Number of members that acknowledged the write."),
    ("x-served-by" = String, description = "Name of the primary."),
    ("x-role" = String, description = "Always `primary`.")
))]
pub(super) struct DeletedResponse(Deleted);

/// Error responses common to all writes.
#[derive(utoipa::IntoResponses)]
pub(super) enum WriteProblems {
    /// A parameter, header or field is invalid; `detail` names it.
    #[response(status = 400)]
    Invalid(ProblemDetails),
    /// `fenced`: a newer primary has taken over. Nothing was written.
    #[response(status = 409)]
    Fenced(ProblemDetails),
    /// The value or batch exceeds 4 MiB, or the body exceeds `limits.max_body_bytes`. `max_bytes`
    /// is the limit.
    #[response(status = 413)]
    TooLarge(ProblemDetails),
    /// The `Idempotency-Key` was already used for a different request.
    #[response(status = 422)]
    Mismatch(ProblemDetails),
    /// There is no primary, or it is overloaded. Nothing was written; retry after `Retry-After`.
    #[response(status = 503)]
    Unavailable(ProblemDetails),
    /// `indeterminate`: the acknowledgement level was not reached in time, and the write may still
    /// take effect. `applied` is true if it is on the primary's disk, and `acked` counts the
    /// members that have it. Retry with the same `Idempotency-Key`.
    #[response(status = 504)]
    Indeterminate(ProblemDetails),
    /// The disk is full. Deletes are still accepted.
    #[response(status = 507)]
    DiskFull(ProblemDetails),
}

/// Error responses common to all reads.
#[derive(utoipa::IntoResponses)]
pub(super) enum ReadProblems {
    /// A parameter or header is invalid; `detail` names it.
    #[response(status = 400)]
    Invalid(ProblemDetails),
    /// `history-lost`: the session has seen writes that a failover discarded. `last_common` is the
    /// last position that survived.
    #[response(status = 409)]
    Lost(ProblemDetails),
    /// The node cannot meet the requested consistency level in time. `lag_ms` and `position`
    /// describe its state.
    #[response(status = 503)]
    TooStale(ProblemDetails),
}

/// One page of keys.
#[derive(utoipa::IntoResponses)]
#[response(status = 200, headers(
    ("x-session" = String,
        description = "Session token. Send it when requesting the next page so that no node \
                       serves an older state."),
    ("x-lag-ms" = u64,
        description = "Replication lag of the node in milliseconds; omitted if unknown."),
    ("x-committed" = bool,
        description = "`false` if the page includes writes that no quorum has acknowledged yet; \
                       otherwise omitted."),
    ("x-served-by" = String, description = "Name of the node that served the read."),
    ("x-role" = String, description = "Role of that node: `primary` or `replica`.")
))]
pub(super) struct PageResponse(#[to_schema] Paged<Page>);

//! `GET /v1/kv`: paginated listing of keys.

use api::replica::{Consistency, DEFAULT_PAGE, MAX_BATCH_BYTES, MAX_KEY_BYTES};
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use chassis::extract::Query;
use replication::command::Space;
use serde::Deserialize;

use super::fallback::read_elsewhere;
use super::merged_list;
use super::page::{page_response, read_page};
use super::response::{SLOTS, set, set_read_headers};
use crate::forward::Forwarder;
use crate::handlers::forward::{to_response, with_retries};
use crate::handlers::input::{self, Call, OwnedParts, ReadQuery, parameter, raw_parameter};
use crate::handlers::openapi::{PageResponse, ReadHeaders, ReadProblems};
use crate::handlers::{Result, session};
use crate::replica::ReplicaHandle;
use crate::replica::read::Freshness;
use crate::view::Range;

/// The query of a listing.
#[derive(Clone, Debug, Default, Deserialize, utoipa::IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ListQuery {
    /// List only keys with this prefix. Default: all keys.
    prefix: String,
    /// The `cursor` of the previous page.
    cursor: Option<String>,
    /// Instead of `cursor`: a key to start after (write `~` as `~7E`), or the previous page's `next`.
    start: Option<String>,
    /// Maximum number of keys, 1 to 1,000. Default: 100. A page also ends at 4 MiB of keys and
    /// values.
    limit: Option<usize>,
    /// Omit the values. A page then ends at 256 MiB of stored values. Default: false.
    #[serde(deserialize_with = "input::flag")]
    keys_only: bool,
    /// Consistency level. Default: `bounded` if `max_lag_ms` is set, `session` if `x-session` is
    /// sent, otherwise `strong`.
    consistency: Option<Consistency>,
    /// Maximum replication lag in milliseconds. Implies `consistency=bounded`.
    max_lag_ms: Option<u64>,
}

/// List keys
///
/// Lists keys with their values in byte order. Each page is a consistent view of one log position.
/// A key that exists throughout a paginated listing appears exactly once, regardless of concurrent
/// writes. The item of a Redis stream, or of a collection of more than 1 MiB, has no value;
/// `GET /v1/elements/{key}` reads it.
#[utoipa::path(
    get,
    path = "/v1/kv",
    tag = "kv",
    params(ListQuery, ReadHeaders),
    responses(PageResponse, ReadProblems)
)]
pub(crate) async fn list(
    State(replica): State<ReplicaHandle>,
    Query(query): Query<ListQuery>,
    OwnedParts(parts): OwnedParts,
) -> Result<Response> {
    let read = ReadQuery { consistency: query.consistency, max_lag_ms: query.max_lag_ms };
    let freshness = read.freshness(&parts.headers, replica.tag())?;
    let call = Call::new(&replica, &parts);
    let range = range(&query, parts.uri.query().unwrap_or_default())?;
    if let Some(groups) = &replica.shared.groups
        && !Forwarder::is_forwarded(&parts.headers)
    {
        let attempt = || merged_list::list(call, groups, &range, freshness);
        return with_retries(call, attempt).await;
    }
    with_retries(call, || list_local(call, range.clone(), freshness)).await
}

async fn list_local(call: Call<'_>, range: Range, freshness: Freshness) -> Result<Response> {
    let (page, found, covered) = match read_page(call, range, freshness).await {
        Ok(listed) => listed,
        Err(problem) => {
            return Box::pin(read_elsewhere(call, freshness, problem, Bytes::new()))
                .await
                .map(to_response);
        }
    };
    let mut response = page_response(page)?;
    let token = session::token(call.replica, &call.parts.headers, found.position);
    set_read_headers(call.replica, &found, token, response.headers_mut());
    if let Some(covered) = covered {
        set(response.headers_mut(), SLOTS, covered.to_string());
    }
    Ok(response)
}

fn range(query: &ListQuery, raw: &str) -> Result<Range> {
    let limit = input::page_limit(query.limit.unwrap_or(DEFAULT_PAGE))?;
    let prefix = Space::User.key(&parameter(raw, "prefix")?.unwrap_or_default());
    let start = raw_parameter(raw, "start")?.filter(|start| !start.is_empty());
    let start =
        match input::list_position(query.cursor.as_deref(), start.as_ref().and(Some("start")))? {
            Some(key) if key.len() > MAX_KEY_BYTES => return Err(chassis::paging::invalid_cursor()),
            Some(key) => Some(key),
            None => start.as_deref().map(input::from_cursor).transpose()?,
        };
    let start = match start {
        // A cursor before the prefix starts at the prefix.
        Some(after) if prefix <= Space::User.key(&after) => {
            std::ops::Bound::Excluded(Space::User.key(&after))
        }
        _ => std::ops::Bound::Included(prefix.clone()),
    };
    Ok(if query.keys_only {
        Range::keys(prefix, start, limit)
    } else {
        Range { prefix, start, limit, max_bytes: MAX_BATCH_BYTES, keys_only: false }
    })
}

//! Handlers for `/v1/rpc`: single, batched and asynchronous calls.

use api::auth::Role;
use api::gateway::{MAX_CALLS, RpcPending, RpcRequest, RpcResponse};
use api::headers::IDEMPOTENCY_KEY;
use api::problem::{Code, ProblemDetails};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use chassis::clock::Clock;
use chassis::deadline::Deadline;
use chassis::extract::{Json, OneOrMany, Path};
use chassis::problem::Problem;
use chassis::routing::{get, post};
use futures_util::{StreamExt as _, stream};
use http::header::{LOCATION, RETRY_AFTER};
use http::{HeaderMap, HeaderName, StatusCode};

use crate::access_log::CalledMethod;
use crate::rpc::async_calls::{AsyncCalls, CallState, Receipt, Requester};
use crate::rpc::{Caller, Reply, Rpc};
use crate::spans;

pub(super) fn router() -> Router<super::State> {
    Router::new().route(api::gateway::RPC, post(call)).route(api::gateway::RPC_CALL, get(answer))
}

/// Call a method
///
/// Calls a built-in or registered method. If the request is well-formed, the response is an
/// `RpcResponse` whose HTTP status reflects the outcome.
///
/// **Retries.** The gateway forwards the `Idempotency-Key` header and retries such a call if its
/// response is lost. The service must deduplicate the retries. The built-in methods do so for at least
/// 5 minutes. The gateway does not resend a write that a Quartet service would apply twice.
///
/// **Batches.** An array of 1 to 100 calls returns 200 with an array of results in the same order.
/// Up to 16 calls run concurrently. Each call gets the batch's `Idempotency-Key` with its index
/// appended, such as `key.0`.
///
/// **Asynchronous calls.** With `Prefer: respond-async`, the gateway stores the call in the broker
/// and returns 202 with the `Location` of the result, which is retained for 1 hour. Any gateway may
/// execute the call, always with the same `Idempotency-Key`. While the service is unavailable, the
/// gateways retry the call for 1 hour, after which its result is an error. Resending a call
/// with the same key returns the same ID; reusing the key with different data fails with 422. The call
/// runs with the credentials of the client that submitted it.
#[utoipa::path(
    post,
    path = "/v1/rpc",
    tag = "rpc",
    params(
        ("Prefer" = Option<String>, Header, description = "`respond-async` makes the call asynchronous"),
        ("Idempotency-Key" = Option<String>, Header, description = "Unique key that makes the call safe to retry"),
    ),
    request_body(
        content = RpcRequest,
        description = "One call, or an array of 1 to 100 calls",
        example = json!({"id": "42", "method": "echo", "data": {"greeting": "hello"}})
    ),
    responses(
        (status = 200, description = "The method succeeded. A batch returns an array of results.", body = RpcResponse),
        (status = 202, description = "The asynchronous call was stored", body = RpcPending),
        (status = 400, description = "The request is malformed", body = ProblemDetails, content_type = "application/problem+json"),
        (status = 404, description = "The method does not exist, or the service returned 404", body = RpcResponse),
        (status = 422, description = "The key of an asynchronous call was reused with different data", body = ProblemDetails, content_type = "application/problem+json"),
        (status = "default", description = "The call failed; see `error` and `code`", body = RpcResponse),
    )
)]
pub(super) async fn call(
    State(rpc): State<Rpc>,
    State(async_calls): State<AsyncCalls>,
    State(clock): State<Clock>,
    deadline: Option<Deadline>,
    client: chassis::Caller,
    headers: HeaderMap,
    calls: OneOrMany<RpcRequest>,
) -> Result<Response, Problem> {
    let all_calls: &[RpcRequest] = match &calls {
        OneOrMany::One(call) => std::slice::from_ref(call),
        OneOrMany::Many(calls) => calls,
    };
    all_calls.iter().try_for_each(|call| client.may(Role::Write, &call.method))?;
    let called = match all_calls {
        [call] => {
            spans::rpc::record_request(&call.method);
            Some(Extension(CalledMethod(call.method.clone())))
        }
        _ => None,
    };
    let is_async = wants_async(&headers);
    let deadline = deadline.map(|deadline| deadline.0);
    let response = match calls {
        OneOrMany::One(call) if is_async => store(&async_calls, call, client, &headers).await,
        OneOrMany::One(call) => {
            reject_callback(&call)?;
            Ok(respond(
                rpc.call(call, Caller { headers, deadline, is_queued: false }, &clock).await,
            ))
        }
        OneOrMany::Many(_) if is_async => {
            let detail = "a batch cannot be asynchronous; send each call in a separate request";
            Err(Problem::new(Code::InvalidRequest, detail))
        }
        OneOrMany::Many(calls) => {
            batch(&rpc, calls, Caller { headers, deadline, is_queued: false }, &clock).await
        }
    };
    Ok((called, response).into_response())
}

/// Maximum number of calls of a batch that run concurrently.
const BATCH_CONCURRENCY: usize = 16;

async fn batch(
    rpc: &Rpc,
    calls: Vec<RpcRequest>,
    caller: Caller,
    clock: &Clock,
) -> Result<Response, Problem> {
    if !(1..=MAX_CALLS).contains(&calls.len()) {
        let detail = format!(
            "a batch must contain 1 to {MAX_CALLS} calls, but this one has {}",
            calls.len()
        );
        return Err(Problem::new(Code::InvalidJson, detail));
    }
    calls.iter().try_for_each(reject_callback)?;
    let results = (0..).zip(calls).map(|(index, call)| {
        let headers = with_indexed_key(&caller.headers, index);
        let caller = Caller { headers, deadline: caller.deadline, is_queued: false };
        async move { rpc.call(call, caller, clock).await.envelope }
    });
    let results: Vec<RpcResponse> =
        stream::iter(results).buffered(BATCH_CONCURRENCY).collect().await;
    Ok(Json(results).into_response())
}

/// Returns the headers for one call of a batch, with its index appended to the idempotency key.
fn with_indexed_key(headers: &HeaderMap, index: usize) -> HeaderMap {
    let mut headers = headers.clone();
    // An empty key must not become one that all such batches share.
    let key = headers.get(IDEMPOTENCY_KEY).filter(|key| !key.is_empty());
    let indexed = key.map(|key| [key.as_bytes(), format!(".{index}").as_bytes()].concat());
    if let Some(Ok(indexed)) = indexed.map(http::HeaderValue::try_from) {
        headers.insert(IDEMPOTENCY_KEY, indexed);
    }
    headers
}

fn reject_callback(call: &RpcRequest) -> Result<(), Problem> {
    if call.callback.is_none() && call.callback_secret.is_none() {
        return Ok(());
    }
    let detail = "a callback requires an asynchronous call; add the header `Prefer: respond-async`";
    Err(Problem::new(Code::InvalidRequest, detail))
}

/// Get the result of an asynchronous call
///
/// Returns 202 until the call has completed. Results are retained for 1 hour. Only the client that
/// submitted the call, or an administrator, can read its result.
#[utoipa::path(
    get,
    path = "/v1/rpc/{id}",
    tag = "rpc",
    params(
        ("id" = String, Path, description = "ID from the 202 response to the call: 32 hexadecimal digits"),
    ),
    responses(
        (status = 200, description = "The call has completed; `status` shows whether it succeeded", body = RpcResponse),
        (status = 202, description = "The call is queued, running or waiting for a retry", body = RpcPending),
        (status = 404, description = "The call does not exist, its result has expired, or it belongs to another client (`call-not-found`)"),
    )
)]
// The function name is the OpenAPI operation ID.
pub(super) async fn answer(
    State(async_calls): State<AsyncCalls>,
    Path(id): Path<String>,
    client: chassis::Caller,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let state = if is_id(&id) {
        async_calls.state(&id, &Requester::new(client, &headers)).await?
    } else {
        CallState::NotFound
    };
    match state {
        CallState::Completed(envelope) => Ok(Json(envelope).into_response()),
        CallState::Pending => Ok(pending(id, None)),
        CallState::NotFound => {
            let id: String = id.chars().take(64).collect();
            let detail = format!(
                "asynchronous call `{id}` not found; results expire after 1 hour, and only the \
                 client that submitted a call can read its result"
            );
            Err(Problem::new(Code::CallNotFound, detail))
        }
    }
}

/// Returns true for `Prefer: respond-async` (RFC 7240).
fn wants_async(headers: &HeaderMap) -> bool {
    let lines = headers.get_all("prefer").iter().filter_map(|line| line.to_str().ok());
    lines
        .flat_map(|line| line.split([',', ';']))
        .any(|token| token.trim().eq_ignore_ascii_case("respond-async"))
}

async fn store(
    async_calls: &AsyncCalls,
    call: RpcRequest,
    client: chassis::Caller,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let key = headers.get(IDEMPOTENCY_KEY).filter(|key| !key.is_empty());
    let key = key.map(|key| key.to_str()).transpose();
    let key = key.map_err(|_| {
        Problem::new(
            Code::InvalidRequest,
            "Idempotency-Key must contain only visible ASCII characters",
        )
    })?;
    async_calls.check(&call)?;
    let Receipt { id, generated_secret } =
        async_calls.store(call, key, &Requester::new(client, headers)).await?;
    let applied = (HeaderName::from_static("preference-applied"), "respond-async".to_owned());
    let location = (LOCATION, format!("{}/{id}", api::gateway::RPC));
    Ok(([applied, location], pending(id, generated_secret)).into_response())
}

fn pending(id: String, callback_secret: Option<String>) -> Response {
    let pending = RpcPending { id, status: "pending".to_owned(), callback_secret };
    let retry_after = [(RETRY_AFTER, "1")];
    (StatusCode::ACCEPTED, retry_after, Json(pending)).into_response()
}

/// Returns true if `id` has the format that [`AsyncCalls::store`] generates.
fn is_id(id: &str) -> bool {
    id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn respond(reply: Reply) -> Response {
    let mut response = Json(reply.envelope).into_response();
    *response.status_mut() = reply.status;
    if let Some(retry_after) = reply.retry_after {
        response.headers_mut().insert(RETRY_AFTER, retry_after);
    }
    if let Some(failure) = reply.failure {
        response.extensions_mut().insert(failure);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_batch_gets_index_unless_empty() {
        for (key, expected) in [("k", "k.2"), ("clé", "clé.2"), ("", "")] {
            let mut headers = HeaderMap::new();
            headers.insert(IDEMPOTENCY_KEY, key.as_bytes().try_into().unwrap());
            assert_eq!(
                with_indexed_key(&headers, 2)[IDEMPOTENCY_KEY].as_bytes(),
                expected.as_bytes()
            );
        }
    }
}

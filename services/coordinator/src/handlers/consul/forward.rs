//! Forwards a request for another datacenter to that datacenter's coordinators, within its trace.

use std::time::Duration;

use api::headers::FORWARDED_BY;
use api::problem::Code;
use axum::body::Body;
use axum::extract::{FromRequestParts as _, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use chassis::problem::Problem;
use chassis::{extract, long_poll};
use client::Outcome;
use client::http::{ForwardRequest, Streaming};
use futures_util::stream;

use super::Api;
use super::blocking::{longest_wait, may_block};
use super::call::Call;
use super::error::{as_500, bad_request};
use super::fields::{Fields, MAX_BODY_BYTES, parse_json};
use super::params::Params;

/// The requests that may name their datacenter in the body.
pub(super) const REGISTER: &str = "/v1/catalog/register";
pub(super) const DEREGISTER: &str = "/v1/catalog/deregister";

/// The time that the other datacenter has to respond, besides the wait of a blocking query. It
/// exceeds the time after which a coordinator reports an unknown outcome itself.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The largest body of any request.
const MAX_FORWARDED_BYTES: u64 = 2 * MAX_BODY_BYTES as u64;

pub(super) async fn layer(
    State(api): State<Api>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let query = request
        .uri()
        .query()
        .filter(|query| query.contains("dc=") || query.contains("datacenter="));
    let params = Params::parse(query);
    let mut datacenter =
        params.get("dc").or(params.get("datacenter")).unwrap_or_default().to_owned();
    if matches!(request.uri().path(), REGISTER | DEREGISTER) {
        let (parts, body) = read(request).await?;
        let in_body = Fields::of(&parse_json(&body)?)?.text("Datacenter")?;
        if !in_body.is_empty() {
            datacenter = in_body;
        }
        request = Request::from_parts(parts, body.into());
    }
    if api.consul.agent.is_local(&datacenter) {
        return Ok(next.run(request).await);
    }
    Box::pin(forward(&api, request, &datacenter)).await
}

async fn read(request: Request) -> Result<(Parts, Bytes), Problem> {
    let (parts, body) = request.into_parts();
    let extract::Body(body) =
        extract::Body::at_most(Request::new(body), MAX_FORWARDED_BYTES).await?;
    Ok((parts, body))
}

async fn forward(api: &Api, request: Request, datacenter: &str) -> Result<Response, Problem> {
    let is_blocking = may_block(&request);
    let (mut parts, body) = read(request).await?;
    let call = Call::from_request_parts(&mut parts, api).await?;
    // Otherwise any client could reach the other datacenter through this one.
    call.authenticate().await?;
    if parts.headers.contains_key(FORWARDED_BY) {
        let own = &call.agent().datacenter;
        let text = format!("No path to datacenter: its entry in consul.datacenters leads to {own}");
        return Err(as_500(Code::BadGateway, text));
    }
    let forwarder = call.consul.datacenters.get(datacenter);
    let forwarder = forwarder.ok_or_else(|| as_500(Code::NotFound, "No path to datacenter"))?;
    let wait = if is_blocking { longest_wait(&call.params)? } else { Duration::ZERO };
    let request = ForwardRequest {
        target: target(&parts),
        headers: request_headers(&call, &parts.headers),
        method: parts.method,
        body,
        timeout: TIMEOUT + wait,
    };
    let sent = if is_blocking {
        call.app.draining().run_until_cancelled(long_poll::mark(forwarder.send(&request))).await
    } else {
        Some(forwarder.send(&request).await)
    };
    match sent {
        Some(Ok(response)) => Ok(relay(response)),
        Some(Err(error)) if error.known_code() == Some(Code::InvalidRequest) => {
            Err(bad_request(&error.detail))
        }
        Some(Err(error)) if error.outcome == Outcome::Unknown && !request.method.is_safe() => {
            let text = format!(
                "the change may or may not have been applied in {datacenter}: {}",
                error.detail
            );
            Err(as_500(Code::Indeterminate, text))
        }
        Some(Err(error)) => {
            Err(as_500(Code::Unreachable, format!("No path to datacenter: {}", error.detail)))
        }
        None => {
            Err(as_500(Code::Unavailable, "this node is shutting down; retry with another node"))
        }
    }
}

/// Returns the path and query without the token, which is in `Authorization` by now.
fn target(parts: &Parts) -> String {
    let pairs = parts.uri.query().unwrap_or_default().split('&');
    let pairs: Vec<_> = pairs.filter(|pair| !pair.starts_with("token=")).collect();
    format!("{}?{}", parts.uri.path(), pairs.join("&"))
}

fn request_headers(call: &Call, received: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(credentials) = chassis::auth::credentials(received) {
        headers.insert(header::AUTHORIZATION, credentials);
    }
    let own = HeaderValue::from_bytes(call.agent().datacenter.as_bytes())
        .expect("the name was validated");
    headers.insert(FORWARDED_BY, own);
    if let Some(deadline) = call.deadline {
        let left = deadline.0.saturating_duration_since(tokio::time::Instant::now().into_std());
        headers.insert(api::headers::DEADLINE_MS, crate::consul::duration::millis(left).into());
    }
    headers
}

/// Streams a response with its status and Consul's headers.
fn relay(mut remote: Streaming) -> Response {
    let is_relayed = |name: &HeaderName| {
        let standard = [header::CONTENT_TYPE, header::CONTENT_LENGTH, header::RETRY_AFTER];
        name.as_str().starts_with("x-consul-") || standard.contains(name)
    };
    let status = remote.status;
    let headers = std::mem::take(&mut remote.headers);
    let chunks = stream::try_unfold(remote, |mut remote| async {
        remote.chunk().await.map(|chunk| Some((chunk?, remote)))
    });
    let mut response = Response::new(Body::from_stream(chunks));
    *response.status_mut() = status;
    let relayed = headers.iter().filter(|(name, _)| is_relayed(name));
    response.headers_mut().extend(relayed.map(|(name, value)| (name.clone(), value.clone())));
    response
}

//! Middleware for `?group=`: proxies a request to another replication group.

use api::headers::EVENT_STREAM;
use axum::body::Body;
use axum::extract::{FromRequest as _, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use chassis::extract;
use client::http::{Path, Streaming};
use futures_util::{Stream, StreamExt as _, stream};
use http::{HeaderName, Uri, header};
use tokio_util::sync::CancellationToken;

use super::Result;
use super::forward::{advice, with_retries};
use super::input::{Call, parameter};
use super::problem::forwarded_problem;
use crate::forward::{ForwardedRequest, Forwarder};
use crate::groups::rpc::GroupError;
use crate::groups::{Group, Groups};
use crate::replica::ReplicaHandle;

/// Serves the request locally, or proxies it to a node of the group that it names.
pub(super) async fn route_to_group(
    State((replica, draining)): State<(ReplicaHandle, CancellationToken)>,
    mut request: Request,
    next: Next,
) -> Result<Response> {
    let name = parameter(request.uri().query().unwrap_or_default(), "group")?;
    let Some(name) = name else { return Ok(next.run(request).await) };
    *request.uri_mut() = without_group(request.uri());
    if name == replica.shared.config.replication.group.as_bytes() {
        return Ok(next.run(request).await);
    }
    let no_group = || GroupError::NoGroup(String::from_utf8_lossy(&name).into_owned());
    let groups = replica.shared.groups.as_ref().ok_or_else(no_group)?;
    let group = groups.all().iter().find(|group| group.name.as_bytes() == name);
    let group =
        group.filter(|_| !Forwarder::is_forwarded(request.headers())).ok_or_else(no_group)?;
    let (parts, body) = request.into_parts();
    let extract::Body(body) = extract::Body::from_request(Request::new(body), &()).await?;
    let reply = send(Call::new(&replica, &parts), groups, group, body).await?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = reply.status;
    for name in [header::CONTENT_TYPE, header::CACHE_CONTROL, header::ETAG, UNBUFFERED, NODE] {
        if let Some(value) = reply.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    // A stall ends a proxied change feed like a local one. A download may finish.
    let is_feed = reply
        .headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|content_type| content_type == EVENT_STREAM);
    let end = if is_feed {
        replica.shared.progress.check()?;
        replica.shared.progress.serving()
    } else {
        draining
    };
    *response.body_mut() = Body::from_stream(chunks(reply).take_until(end.cancelled_owned()));
    Ok(response)
}

/// Sends the request to the group's primary, or to any member if that is unknown.
async fn send(call: Call<'_>, groups: &Groups, group: &Group, body: Bytes) -> Result<Streaming> {
    let Call { replica, parts, .. } = call;
    let attempt = || async {
        let node = groups.target(group).await;
        let node = node.ok_or_else(|| GroupError::NoPrimary(group.name.clone()))?;
        let request = ForwardedRequest::new(parts, Path::encoded(parts.uri.path()), body.clone());
        let left = call.deadline.saturating_duration_since(replica.shared.clock.now());
        let result = group.forward.stream(&node, request, left).await;
        let result = result.map_err(|error| forwarded_problem(error, advice(replica)));
        result.inspect_err(|problem| groups.on_failure(group, problem.code()))
    };
    chassis::rate_limit::charge_at_peer(&parts.extensions);
    with_retries(call, attempt).await
}

/// Disables response buffering in proxies.
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");
const NODE: HeaderName = HeaderName::from_static(api::headers::NODE);

fn chunks(reply: Streaming) -> impl Stream<Item = Result<Bytes, client::Error>> + Send {
    stream::try_unfold(reply, |mut reply| async move {
        Ok(reply.chunk().await?.map(|chunk| (chunk, reply)))
    })
}

/// Removes the `group` parameter, which the handlers would reject.
fn without_group(uri: &Uri) -> Uri {
    let others = uri.query().unwrap_or_default().split('&');
    let others: Vec<_> = others.filter(|pair| !pair.starts_with("group=")).collect();
    let target = if others.is_empty() {
        uri.path().to_owned()
    } else {
        format!("{}?{}", uri.path(), others.join("&"))
    };
    target.parse().unwrap_or_else(|_| uri.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_group_parameter_is_removed() {
        let cut = |uri: &str| without_group(&uri.parse().unwrap()).to_string();
        assert_eq!(cut("/v1/digest?group=b"), "/v1/digest");
        assert_eq!(
            cut("/v1/changes?from=1:2&group=b&prefix=a%20"),
            "/v1/changes?from=1:2&prefix=a%20"
        );
    }
}

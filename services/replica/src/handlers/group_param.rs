//! `?group=`: what is about one group, asked of a node of any other.

use axum::body::Body;
use axum::extract::{FromRequest as _, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use chassis::extract;
use chassis::problem::Problem;
use client::http::{Path, Streaming};
use futures_util::{Stream, StreamExt as _, stream};
use http::request::Parts;
use http::{HeaderName, Uri, header};
use tokio_util::sync::CancellationToken;

use super::forward::{advice, is_worth_waiting, pause};
use super::kv::{give_up_at, parameter};
use super::problem::passed_on;
use crate::forward::{Forward, Passing, left};
use crate::groups::{AskError, Group, Groups};
use crate::replica::ReplicaHandle;

/// Has a node of the group answer that is asked for, this one if it is of it.
pub(super) async fn of_group(
    State((replica, draining)): State<(ReplicaHandle, CancellationToken)>,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let name = parameter(request.uri().query().unwrap_or_default(), "group")?;
    let Some(name) = name else { return Ok(next.run(request).await) };
    *request.uri_mut() = without_group(request.uri());
    if name == replica.shared.config.replication.group.as_bytes() {
        return Ok(next.run(request).await);
    }
    let none = || AskError::NoGroup(String::from_utf8_lossy(&name).into_owned());
    let groups = replica.shared.groups.as_ref().ok_or_else(none)?;
    let group = groups.all().iter().find(|group| group.name.as_bytes() == name);
    let group = group.filter(|_| !Forward::is_passed_on(request.headers())).ok_or_else(none)?;
    let (parts, body) = request.into_parts();
    let extract::Body(body) = extract::Body::from_request(Request::new(body), &()).await?;
    let answer = ask(&replica, (groups, group), &parts, body).await?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = answer.status;
    for name in [header::CONTENT_TYPE, header::CACHE_CONTROL, UNBUFFERED, NODE] {
        if let Some(value) = answer.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    *response.body_mut() = Body::from_stream(pieces(answer).take_until(draining.cancelled_owned()));
    Ok(response)
}

/// Asks the group's primary if it is known. Waits for one where it is just being replaced.
async fn ask(
    replica: &ReplicaHandle,
    (groups, group): (&Groups, &Group),
    parts: &Parts,
    body: Bytes,
) -> Result<Streaming, Problem> {
    let until = give_up_at(replica, parts);
    loop {
        let primary = groups.known(&group.name).and_then(|known| known.primary);
        let nobody = || AskError::NoPrimary(group.name.clone());
        let node = primary.as_deref().or_else(|| group.forward.any()).ok_or_else(nobody)?;
        let passing = Passing {
            method: parts.method.clone(),
            path: Path::encoded(parts.uri.path()),
            query: parts.uri.query().map(str::to_owned),
            headers: parts.headers.clone(),
            body: body.clone(),
        };
        let left = left(until, replica.shared.clock.now());
        let answer = group.forward.stream(node, passing, left).await;
        let answer = answer.inspect_err(|_| groups.forget_primary(&group.name));
        let answer = answer.map_err(|error| passed_on(error, advice(replica)));
        if !is_worth_waiting(replica, &parts.headers, &answer, until) {
            return answer;
        }
        pause(replica).await;
    }
}

/// Asks proxies not to hold back a stream.
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");
const NODE: HeaderName = HeaderName::from_static(api::headers::NODE);

fn pieces(answer: Streaming) -> impl Stream<Item = Result<Bytes, client::Error>> + Send {
    stream::try_unfold(answer, |mut answer| async move {
        Ok(answer.chunk().await?.map(|chunk| (chunk, answer)))
    })
}

/// The same without the parameter, which the handlers do not know.
fn without_group(uri: &Uri) -> Uri {
    let others = uri.query().unwrap_or_default().split('&');
    let others: Vec<_> = others.filter(|pair| !pair.starts_with("group=")).collect();
    let target = match others.is_empty() {
        true => uri.path().to_owned(),
        false => format!("{}?{}", uri.path(), others.join("&")),
    };
    target.parse().unwrap_or_else(|_| uri.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_group_is_taken_out_of_a_query() {
        let cut = |uri: &str| without_group(&uri.parse().unwrap()).to_string();
        assert_eq!(cut("/v1/digest?group=b"), "/v1/digest");
        assert_eq!(
            cut("/v1/changes?from=1:2&group=b&prefix=a%20"),
            "/v1/changes?from=1:2&prefix=a%20"
        );
    }
}

//! `/v1/archive`: the base backups and the changes that the archiver of continuous backups stores.
//!
//! The primary of each group serves its part, so the pin on the log is where the log is written.

use api::problem::{Code, ProblemDetails};
use archive::{BaseRequest, ChangesRequest, Frame, MEDIA_TYPE};
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Router};
use bytes::{Bytes, BytesMut};
use chassis::archive_status::{self, ArchiveMonitor};
use chassis::extract;
use chassis::problem::Problem;
use chassis::routing::post;
use client::http::{Path, Streaming};
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt as _, stream};
use http::request::Parts;
use http::{HeaderValue, StatusCode, header};
use serde::de::DeserializeOwned;

use super::Result;
use super::forward::{advice, is_replica, primary_to_forward_to, with_retries};
use super::input::{Call, invalid};
use super::kv::spans;
use super::problem::forwarded_problem;
use crate::archiving::{self, Frames, merge};
use crate::forward::{ForwardedRequest, Forwarder};
use crate::groups::rpc::GroupError;
use crate::groups::{Group, Groups};
use crate::replica::ReplicaHandle;

/// Binary frames of the archive protocol.
#[derive(utoipa::ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes the API")]
pub(super) struct ArchiveFrames(Vec<u8>);

pub(super) fn router(monitor: ArchiveMonitor) -> Router<ReplicaHandle> {
    archive_status::router(monitor.clone())
        .route(archive::BASE_ROUTE, post(base))
        .route(archive::CHANGES_ROUTE, post(changes).layer(Extension(monitor)))
}

/// Download a base backup for an archive
///
/// Streams the keys of all groups, with the cursor from which `POST /v1/archive/changes` continues.
/// `quartet backup` calls it. The request and the response are binary frames of the archive protocol.
#[utoipa::path(
    post, path = "/v1/archive/base", tag = "replication", operation_id = "archive_base",
    request_body(content = inline(ArchiveFrames), content_type = "application/octet-stream",
        description = "One encoded request for a base backup.", example = json!("<binary request>")),
    responses(
        (status = 200, body = inline(ArchiveFrames), content_type = "application/octet-stream",
            description = "The frames of the base backup."),
        (status = 503, body = ProblemDetails,
            description = "`no-leader`: a group has no confirmed primary. `slot-moving`: a slot has no owner. `overloaded`: a primary is already serving 8 downloads.")
    )
)]
pub(super) async fn base(
    State(replica): State<ReplicaHandle>,
    parts: Parts,
    extract::Body(body): extract::Body,
) -> Result<Response> {
    // The base has no reusable parts.
    decode_request::<BaseRequest>(&body)?;
    let export = Export { call: Call::new(&replica, &parts), body, changes: None };
    Ok(respond(export.frames("ARCHIVE BASE").await?))
}

/// Download changes for an archive
///
/// Returns the committed log entries after a cursor, up to about 8 MiB per group, and describes the
/// destructive ones. `quartet backup` calls it. Each primary retains its log after the cursor for a
/// limited time and size. If one no longer has these entries, the response says that the archive needs a
/// new base. The response names the groups that are unavailable, and has the entries of the others.
#[utoipa::path(
    post, path = "/v1/archive/changes", tag = "replication", operation_id = "archive_changes",
    request_body(content = inline(ArchiveFrames), content_type = "application/octet-stream",
        description = "One encoded request for changes.", example = json!("<binary request>")),
    responses(
        (status = 200, body = inline(ArchiveFrames), content_type = "application/octet-stream",
            description = "The frames of one batch of changes."),
        (status = 503, body = ProblemDetails,
            description = "`no-leader`: a group has no confirmed primary. `overloaded`: a primary is already serving 8 downloads.")
    )
)]
pub(super) async fn changes(
    State(replica): State<ReplicaHandle>,
    Extension(monitor): Extension<ArchiveMonitor>,
    parts: Parts,
    extract::Body(body): extract::Body,
) -> Result<Response> {
    let request: ChangesRequest = decode_request(&body)?;
    let archived_ms = request.archived_ms;
    let failure = request.failure.clone();
    let export = Export { call: Call::new(&replica, &parts), body, changes: Some(request) };
    let frames = export.frames("ARCHIVE CHANGES").await?;
    // Only the node that merges the groups checks that the archive has this store's history.
    if Forwarder::is_forwarded(&parts.headers) {
        return Ok(respond(frames));
    }
    let frames = frames.inspect(move |frame| {
        if matches!(frame, Ok(Frame::Checkpoint(_))) {
            monitor.record(archived_ms);
            monitor.record_failure(&failure);
        }
    });
    let mut response = respond(frames.boxed());
    if let Some(urls) = member_urls(&replica) {
        response.headers_mut().insert(api::replica::MEMBER_URLS_HEADER, urls);
    }
    Ok(response)
}

/// Lists the voting members once they have changed, so that the archiver outlives its endpoints.
fn member_urls(replica: &ReplicaHandle) -> Option<HeaderValue> {
    let roster = Some(replica.roster()).filter(|roster| roster.is_logged())?;
    let voters = roster.members().iter().filter(|member| !member.is_learner);
    let urls: Vec<_> = voters.map(|member| member.url.as_str()).collect();
    urls.join(" ").parse().ok()
}

fn respond(frames: Frames) -> Response {
    let encoded = frames.map(|frame| match frame {
        Ok(frame) => Ok(archive::encode(&frame)),
        Err(problem) => Err(std::io::Error::other(problem.details().detail.clone())),
    });
    ([(header::CONTENT_TYPE, MEDIA_TYPE)], Body::from_stream(encoded)).into_response()
}

fn decode_request<R: DeserializeOwned>(body: &[u8]) -> Result<R> {
    let request = archive::decode(&mut BytesMut::from(body)).ok().flatten();
    request.ok_or_else(|| {
        invalid("the body is not a request of the archive protocol; use `quartet backup`")
    })
}

/// One request of the archiver.
struct Export<'a> {
    call: Call<'a>,
    body: Bytes,
    /// `None` for a base.
    changes: Option<ChangesRequest>,
}

impl Export<'_> {
    async fn frames(&self, operation: &'static str) -> Result<Frames> {
        let span = spans::archive(self.call.replica, operation);
        let frames = span.instrument(with_retries(self.call, || self.of_store())).await;
        spans::finish(span, &frames);
        frames
    }

    async fn of_store(&self) -> Result<Frames> {
        if Forwarder::is_forwarded(&self.call.parts.headers) {
            return self.of_own_group().await;
        }
        let frames = match &self.call.replica.shared.groups {
            Some(groups) => self.of_all_groups(groups).await?,
            None => self.of_own_group().await?,
        };
        match &self.changes {
            Some(request) => merge::expect_history(frames, &request.history).await,
            None => Ok(frames),
        }
    }

    async fn of_all_groups(&self, groups: &Groups) -> Result<Frames> {
        if let Some(request) = self.changes.as_ref().filter(|request| request.accepts_lag) {
            return self.of_available_groups(groups, request).await;
        }
        let responses = groups.all().iter().map(|group| self.of_group(groups, group));
        let responses = try_join_all(responses).await?;
        match &self.changes {
            None => merge::bases(responses).await,
            Some(request) => merge::changes(responses, &request.cursor).await,
        }
    }

    async fn of_available_groups(
        &self,
        groups: &Groups,
        request: &ChangesRequest,
    ) -> Result<Frames> {
        let responses = groups.all().iter().map(|group| self.of_group_in_time(groups, group));
        let mut available = Vec::new();
        let mut failure = None;
        for response in join_all(responses).await {
            match response {
                Ok(frames) => available.push(frames),
                Err(problem) => failure = Some(problem),
            }
        }
        match failure {
            None => merge::changes(available, &request.cursor).await,
            Some(problem) => merge::available_changes(available, groups.all().len(), request)
                .await
                .ok_or(problem),
        }
    }

    /// Leaves half of the request's time for the responses of the other groups.
    async fn of_group_in_time(&self, groups: &Groups, group: &Group) -> Result<Frames> {
        let Call { replica, deadline, .. } = self.call;
        let timeout = deadline.saturating_duration_since(replica.shared.clock.now()) / 2;
        let timeout = timeout.min(GROUP_TIMEOUT);
        let response = tokio::time::timeout(timeout, Box::pin(self.of_group(groups, group))).await;
        response.unwrap_or_else(|_elapsed| {
            groups.on_failure(group, Code::NoLeader);
            Err(GroupError::NoPrimary(group.name.clone()).into())
        })
    }

    async fn of_group(&self, groups: &Groups, group: &Group) -> Result<Frames> {
        if group.name == groups.me() {
            return self.of_own_group().await;
        }
        let node = groups.target(group).await;
        let node = node.ok_or_else(|| GroupError::NoPrimary(group.name.clone()))?;
        let frames = self.forward(&group.forward, &node).await;
        frames.inspect_err(|problem| groups.on_failure(group, problem.code()))
    }

    async fn of_own_group(&self) -> Result<Frames> {
        let Call { replica, parts, deadline } = self.call;
        if is_replica(replica) {
            let primary = primary_to_forward_to(self.call)?;
            return self.forward(&replica.shared.forward, &primary).await;
        }
        let confirmed_ms = replica.shared.clock.unix_ms();
        replica.catch_up(&parts.headers, deadline).await.map_err(|reason| {
            let node = &replica.shared.node;
            let detail = format!("the primary `{node}` cannot confirm its data ({reason}); retry");
            Problem::new(Code::NoLeader, detail)
        })?;
        match &self.changes {
            None => archiving::base::stream(replica).await,
            Some(request) => {
                archiving::changes::stream(replica, &request.cursor, confirmed_ms).await
            }
        }
    }

    async fn forward(&self, forwarder: &Forwarder, node: &str) -> Result<Frames> {
        let Call { replica, parts, deadline } = self.call;
        let request =
            ForwardedRequest::new(parts, Path::encoded(parts.uri.path()), self.body.clone());
        let timeout = deadline.saturating_duration_since(replica.shared.clock.now());
        let reply = forwarder.stream(node, request, timeout).await;
        let reply = reply.map_err(|error| match error.status {
            // The archiver would exit at a 404, although a switchover or an upgrade ends this state.
            Some(StatusCode::NOT_FOUND) => outdated_primary(node),
            _ => forwarded_problem(error, advice(replica)),
        })?;
        Ok(decode_frames(reply.idle_timeout(IDLE_TIMEOUT)))
    }
}

fn outdated_primary(node: &str) -> Problem {
    let detail = format!(
        "the primary `{node}` runs a release before 0.3.0, which cannot be archived; upgrade it, or \
         promote an upgraded node"
    );
    Problem::new(Code::NoLeader, detail)
}

/// Time after which a group that has not started its response lags.
const GROUP_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
/// Time after which the response of an unresponsive primary is aborted.
const IDLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

fn decode_frames(reply: Streaming) -> Frames {
    let frames =
        stream::try_unfold((reply, BytesMut::new()), |(mut reply, mut buffer)| async move {
            loop {
                let frame =
                    archive::decode::<Frame>(&mut buffer).map_err(|_corrupt| merge::malformed())?;
                if let Some(frame) = frame {
                    return Ok(Some((frame, (reply, buffer))));
                }
                match reply.chunk().await.map_err(|_interrupted| merge::malformed())? {
                    Some(chunk) => buffer.extend_from_slice(&chunk),
                    None => return Ok(None),
                }
            }
        });
    frames.boxed()
}

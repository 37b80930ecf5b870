//! `/v3/lease/*` and its aliases under `/v3/kv/lease/`.

use api::etcd::{
    Blob, HeaderOnly, Int, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream;

use super::super::App;
use super::super::json_body::{Brackets, JsonBody};
use super::request_stream::RequestStream;
use super::require_leader::{self, EtcdClient};
use super::response::{LargeReply, Message, Reply, chunk, live};
use super::{EtcdError, error};
use crate::error::CommandError;
use crate::store::{LeaseId, Snapshot};

/// etcd's minimum TTL at its default election timeout. Shorter TTLs are raised to it.
const MIN_TTL_SECONDS: i64 = 2;

/// Returns a linearizable snapshot if the client has valid credentials.
async fn authenticated(app: &App) -> Result<Snapshot, EtcdError> {
    let store = app.coordinator().snapshot().await?;
    app.coordinator().user(&store)?;
    Ok(store)
}

pub(super) async fn grant(
    EtcdClient(app): EtcdClient,
    Message(request): Message<LeaseGrantRequest>,
) -> Result<Reply<LeaseGrantResponse>, EtcdError> {
    let ttl = request.ttl.0.max(MIN_TTL_SECONDS).unsigned_abs();
    let lease = app.coordinator().grant(LeaseId(request.id.0), ttl).await?;
    let header = app.header_now().await;
    let ttl = Int(lease.ttl_seconds.cast_signed());
    Ok(Reply(LeaseGrantResponse { header, id: Int(lease.id.0), ttl }))
}

pub(super) async fn revoke(
    EtcdClient(app): EtcdClient,
    Message(request): Message<LeaseRequest>,
) -> Result<Reply<HeaderOnly>, EtcdError> {
    if app.coordinator().requires_auth() {
        // The store checks only the lease's keys, and a lease may have none.
        authenticated(&app).await?;
    }
    let revoked = app.coordinator().revoke(LeaseId(request.id.0)).await?;
    Ok(Reply(HeaderOnly { header: app.header(revoked.revision) }))
}

pub(super) async fn time_to_live(
    EtcdClient(app): EtcdClient,
    Message(request): Message<LeaseTimeToLiveRequest>,
) -> Result<LargeReply<LeaseTimeToLiveResponse>, EtcdError> {
    let id = LeaseId(request.id.0);
    let store = authenticated(&app).await?;
    let lease = store.leases.get(id);
    let header = app.header(store.revision());
    let mut response = LeaseTimeToLiveResponse {
        header,
        id: request.id,
        ttl: Int(-1),
        granted_ttl: Int(0),
        keys: Vec::new(),
    };
    if let Some(lease) = lease {
        let remaining = lease.remaining_seconds(app.coordinator().now_ms());
        response.ttl = Int(remaining.cast_signed());
        response.granted_ttl = Int(lease.ttl_seconds.cast_signed());
        if request.keys {
            app.may_read_lease_keys(&store, lease)?;
            let (mut body, keys) = (JsonBody::default(), lease.keys.clone().into_iter().map(Blob));
            body.unclosed(&response, "}");
            body.optional_items(Brackets::array(r#","keys":["#), keys).text("}");
            return Ok(LargeReply::streamed(&app, store.revision(), body));
        }
    }
    Ok(LargeReply::small(response))
}

pub(super) async fn leases(
    EtcdClient(app): EtcdClient,
) -> Result<LargeReply<LeaseLeasesResponse>, EtcdError> {
    let store = authenticated(&app).await?;
    let leases =
        store.leases.to_iter_by_deadline().map(|lease| LeaseStatus { id: Int(lease.id.0) });
    let head = LeaseLeasesResponse { header: app.header(store.revision()), leases: Vec::new() };
    let mut body = JsonBody::default();
    body.unclosed(&head, "}").optional_items(Brackets::array(r#","leases":["#), leases).text("}");
    Ok(LargeReply::streamed(&app, store.revision(), body))
}

/// Sends one response per request message. The response stream ends with the request stream,
/// because clients read it to the end.
pub(super) async fn keep_alive(EtcdClient(app): EtcdClient, request: Request) -> Response {
    let mut documents = RequestStream::new(request.into_body(), app.max_request_bytes());
    let first = match documents.first::<LeaseRequest>(&app).await {
        Ok(first) => first,
        Err(error) => return error.into_response(),
    };
    // As in etcd, a renewal needs no user, but a node with a tokens file requires credentials. They
    // are checked once, because a stream may outlive the token of a user.
    if app.inner.has_tokens_file
        && let Err(error) = authenticated(&app).await
    {
        return error.into_response();
    }

    let state = KeepAliveStream { app: app.clone(), documents, first, ended: false };
    let messages = stream::unfold(state, async |mut state| {
        let response = state.next().await?;
        Some((response, state))
    });
    live(require_leader::guard(&app, messages))
}

struct KeepAliveStream {
    app: App,
    documents: RequestStream,
    first: Option<LeaseRequest>,
    ended: bool,
}

impl KeepAliveStream {
    async fn next(&mut self) -> Option<Bytes> {
        if self.ended {
            return None;
        }
        let request = match self.first.take() {
            Some(request) => Ok(Some(request)),
            None => tokio::select! {
                () = self.app.draining().cancelled() => Err(error::STOPPED),
                next = self.documents.next() => next,
            },
        };
        let response = match request {
            Ok(Some(request)) => renew(&self.app, request).await,
            Ok(None) => return None,
            Err(error) => Err(error),
        };
        Some(response.unwrap_or_else(|error| {
            self.ended = true;
            error.streamed().into()
        }))
    }
}

async fn renew(app: &App, request: LeaseRequest) -> Result<Bytes, EtcdError> {
    let coordinator = app.coordinator();
    // Read the revision before the renewal, so that a successful renewal never reports a revision
    // later than the lease's revocation.
    let revision = coordinator.snapshot().await?.revision();
    let ttl = match coordinator.keep_alive(LeaseId(request.id.0)).await {
        Ok(lease) => lease.ttl_seconds,
        Err(CommandError::Refused(_not_found)) => 0,
        Err(CommandError::Failed(failure)) => return Err(failure.into()),
    };
    let ttl = Int(ttl.cast_signed());
    Ok(chunk(LeaseKeepAliveResponse { header: app.header(revision), id: request.id, ttl }))
}

//! The Lease service.

use api::etcd::{
    Blob, HeaderOnly, Int, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRequest, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};

use super::super::App;
use super::super::json_body::{Brackets, JsonBody};
use super::grpc::body::ProtobufBody;
use super::protocol::Protocol;
use super::request_body::{Message, NoMessage};
use super::request_stream::RequestStream;
use super::require_leader::EtcdClient;
use super::response::Reply;
use super::{EtcdError, credentials, error};
use crate::error::CommandError;
use crate::store::{LeaseId, Snapshot};

/// etcd's minimum TTL at its default election timeout. Shorter TTLs are raised to it.
const MIN_TTL_SECONDS: i64 = 2;

/// Renewals of one stream that are in flight together. A client renews all its leases on one
/// stream, and each renewal waits for a commit.
const MAX_CONCURRENT_RENEWALS: usize = 256;

const TIME_TO_LIVE_KEYS_FIELD: u32 = 5;
const LEASES_FIELD: u32 = 2;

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
    credentials::require(&app).await?;
    let ttl = request.ttl.0.max(MIN_TTL_SECONDS).unsigned_abs();
    let lease = app.coordinator().grant(LeaseId(request.id.0), ttl).await?;
    let header = app.header_now().await;
    let ttl = Int(lease.ttl_seconds.cast_signed());
    Ok(app.reply(LeaseGrantResponse { header, id: Int(lease.id.0), ttl }))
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
    Ok(app.reply(HeaderOnly { header: app.header(revoked.revision) }))
}

pub(super) async fn time_to_live(
    EtcdClient(app): EtcdClient,
    Message(request): Message<LeaseTimeToLiveRequest>,
) -> Result<Reply<LeaseTimeToLiveResponse>, EtcdError> {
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
            let keys = || lease.keys.clone().into_iter().map(Blob);
            if app.protocol == Protocol::Grpc {
                let keys = ProtobufBody::repeated(TIME_TO_LIVE_KEYS_FIELD, keys(), keys())?;
                let body = ProtobufBody::of(&response).and(keys)?;
                return Ok(Reply::grpc(&app, store.revision(), body));
            }
            let mut body = JsonBody::default();
            body.unclosed(&response, "}");
            body.optional_items(Brackets::array(r#","keys":["#), keys()).text("}");
            return Ok(Reply::json(&app, store.revision(), body));
        }
    }
    Ok(app.reply(response))
}

pub(super) async fn leases(
    EtcdClient(app): EtcdClient,
    _: NoMessage,
) -> Result<Reply<LeaseLeasesResponse>, EtcdError> {
    let store = authenticated(&app).await?;
    credentials::may_list_leases(&app, &store)?;
    let leases =
        || store.leases.to_iter_by_deadline().map(|lease| LeaseStatus { id: Int(lease.id.0) });
    let head = LeaseLeasesResponse { header: app.header(store.revision()), leases: Vec::new() };
    if app.protocol == Protocol::Grpc {
        let leases = ProtobufBody::repeated(LEASES_FIELD, leases(), leases())?;
        return Ok(Reply::grpc(&app, store.revision(), ProtobufBody::of(&head).and(leases)?));
    }
    let mut body = JsonBody::default();
    body.unclosed(&head, "}").optional_items(Brackets::array(r#","leases":["#), leases()).text("}");
    Ok(Reply::json(&app, store.revision(), body))
}

/// Sends one response per request message, in order. The response stream ends with the request
/// stream, because clients read it to the end.
pub(super) async fn keep_alive(
    EtcdClient(app): EtcdClient,
    request: Request,
) -> Result<Response, EtcdError> {
    let bearer = chassis::Caller::of(request.extensions());
    let mut requests = RequestStream::of(request, &app);
    let first = requests.first::<LeaseRequest>(&app).await?;
    // JSON clients authenticate again only if the call itself fails.
    if app.protocol == Protocol::Json && app.coordinator().requires_auth() {
        let id = first.as_ref().map_or(LeaseId::NONE, |request| LeaseId(request.id.0));
        app.coordinator().may_renew(&*app.coordinator().snapshot().await?, id)?;
    }
    let rest = stream::try_unfold((app.clone(), requests), async |(app, mut requests)| {
        let Some(next) = app.draining().run_until_cancelled(requests.next()).await else {
            return Err(error::STOPPED);
        };
        let request = next?;
        Ok(request.map(|request| (request, (app, requests))))
    });
    let renewer = app.clone();
    let messages = stream::iter(first.map(Ok))
        .chain(rest)
        .map(move |request| match bearer.is_revoked() {
            true => renew(renewer.clone(), Err(error::INVALID_AUTH_TOKEN)),
            false => renew(renewer.clone(), request),
        })
        .buffered(MAX_CONCURRENT_RENEWALS);
    // A JSON client usually sends one renewal per request, and a gRPC client keeps its stream.
    Ok(match app.protocol {
        Protocol::Json => app.stream(messages),
        Protocol::Grpc => app.endless_stream(messages),
    })
}

async fn renew(app: App, request: Result<LeaseRequest, EtcdError>) -> Result<Bytes, EtcdError> {
    let coordinator = app.coordinator();
    let request = request?;
    // Read the revision before the renewal, so that a successful renewal never reports a revision
    // later than the lease's revocation.
    let revision = coordinator.snapshot().await?.revision();
    let id = LeaseId(request.id.0);
    let ttl = match coordinator.keep_alive(id).await {
        Ok(lease) => lease.ttl_seconds,
        Err(CommandError::Refused(_not_found)) => 0,
        Err(CommandError::Failed(failure)) => return Err(failure.into()),
    };
    let ttl = Int(ttl.cast_signed());
    Ok(app.stream_message(&LeaseKeepAliveResponse {
        header: app.header(revision),
        id: request.id,
        ttl,
    }))
}

//! etcd's `hasleader` metadata, which its Go client sends for `WithRequireLeader`.
//!
//! As in etcd, a request that carries it fails on a node without a leader, and its stream ends only
//! after several election timeouts. Streams without it stay open, unless the disk is stalled or the member
//! is in the [minority](crate::cluster::minority).

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use bytes::Bytes;
use chassis::progress::Cause;
use futures_util::{Stream, TryStreamExt as _};

use super::super::caller::actor;
use super::super::{App, quorum_loss};
use super::error::{self, EtcdError, GrpcCode};
use super::protocol::Protocol;

const GRPC_HEADER: HeaderName = HeaderName::from_static("hasleader");
const JSON_HEADER: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");

/// Replaces `no leader` for a gRPC call that another member can serve. etcd's Go client closes a watch after
/// `no leader`, and retries a write only after this text, which means that nothing was executed
/// (`isSafeRetryMutableRPC`).
pub(super) const USE_OTHER_MEMBER: EtcdError =
    EtcdError::new(GrpcCode::Unavailable, "there is no connection available");

/// Returns true if [`USE_OTHER_MEMBER`] applies to a gRPC call that starts now.
pub(super) fn is_diverted(app: &App, headers: &HeaderMap) -> bool {
    app.progress().diversion().is_active()
        && headers.get(GRPC_HEADER).is_none_or(|value| value != "true")
}

/// Extractor that yields the [`App`] acting for the client of an etcd request. It enforces
/// `hasleader` but authorizes nothing; the handler must do that.
pub(super) struct EtcdClient(pub(super) App);

impl FromRequestParts<App> for EtcdClient {
    type Rejection = EtcdError;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, EtcdError> {
        let protocol = Protocol::of_path(parts.uri.path());
        let header = if protocol == Protocol::Grpc { GRPC_HEADER } else { JSON_HEADER };
        let requires_leader = parts.headers.get(header).is_some_and(|value| value == "true");
        if requires_leader && (!app.coordinator().has_leader() || app.progress().stall().is_some())
        {
            Box::pin(wait_for_election(app)).await?;
        }
        Ok(Self(App { requires_leader, protocol, ..app.acting_for(actor(app, parts)) }))
    }
}

/// Waits for a leader, unless the node is stalled.
///
/// An etcd member believes in a failed leader until its election timeout, so the clients of that
/// leader can resume their watches with it. This node notices the failure at once, and rejecting
/// those clients would end their watches.
async fn wait_for_election(app: &App) -> Result<(), EtcdError> {
    let mut leadership = app.coordinator().leadership();
    tokio::select! {
        biased;
        _ = app.progress().stalled() => Err(error::NO_LEADER),
        Ok(_) = leadership.wait_for(|leadership| leadership.leader.is_some()) => Ok(()),
        () = tokio::time::sleep(app.inner.election_timeout * 2) => Err(error::NO_LEADER),
    }
}

/// Ends `messages` with etcd's error when the node stalls.
pub(super) fn guard<S: Stream<Item = Result<Bytes, EtcdError>> + Send + 'static>(
    app: &App,
    messages: S,
) -> impl Stream<Item = Result<Bytes, EtcdError>> + Send + use<S> {
    let resumes = app.protocol == Protocol::Grpc && !app.requires_leader;
    let messages =
        quorum_loss::interrupt(messages, app.stall_signal().raised(), || Err(error::NO_LEADER));
    let progress = app.progress().clone();
    messages.map_err(move |error| {
        let is_diverted = progress.diversion().is_active() || progress.is_stalled_by(Cause::Disk);
        if resumes && is_diverted && error == error::NO_LEADER { USE_OTHER_MEMBER } else { error }
    })
}

//! etcd's `hasleader` metadata, which its Go client sends for `WithRequireLeader`.
//!
//! As in etcd, a request that carries it fails on a node without a leader, and its stream ends only
//! after several election timeouts. Streams without it stay open, unless the disk is stalled.

use axum::extract::FromRequestParts;
use axum::http::HeaderName;
use axum::http::request::Parts;
use bytes::Bytes;
use futures_util::Stream;

use super::super::caller::actor;
use super::super::{App, quorum_loss};
use super::error::{self, EtcdError};
use super::protocol::Protocol;

const GRPC_HEADER: HeaderName = HeaderName::from_static("hasleader");
const JSON_HEADER: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");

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
    quorum_loss::interrupt(messages, app.stall_signal().raised(), || Err(error::NO_LEADER))
}

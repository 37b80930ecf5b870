//! Requests to a peer (identity, membership, history, catch-up data), each on its own connection.

use std::time::Duration;

use bytes::Bytes;
use client::TlsConfig;
use client::peer::{DialError, PeerAddress};
use consensus::{GroupId, Index, NodeId};
use erased::boxed;
use http::{Method, Request, Response, StatusCode, header, request};
use http_body_util::{BodyExt as _, Full, Limited};

use hyper::body::Incoming;
use tokio::time::timeout;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::Transport;
use super::connect::{LinkError, read_detail};
use super::history::{Query, Report};
use super::peers::Peer;
use super::replicas::NodeReport;
use super::service::{CLUSTER, COPIES, HISTORY, IDENTITY, MEMBERS, REPLICAS, TO};
use super::timeout::pause_tolerant_timeout;
use crate::identity::NodeDescriptor;
use crate::membership::{MembershipReply, MembershipRpc};

/// Maximum size of a response in bytes.
const RESPONSE_MAX: usize = 256 << 10;
/// Maximum size of a history or replica report in bytes. It can list every group.
const REPORT_MAX: usize = 64 << 20;

#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The request was not executed.
    #[error(transparent)]
    NotSent(LinkError),
    /// The request may have been executed.
    #[error(transparent)]
    Broken(LinkError),
}

impl CallError {
    /// Returns true if the peer runs, but the TLS settings or cluster tokens of the two nodes differ.
    pub(crate) fn is_misconfiguration(&self) -> bool {
        matches!(self, Self::NotSent(LinkError::Dial(DialError::Tls(_))))
            || self.status() == Some(StatusCode::CONFLICT)
    }

    /// The status with which the peer rejected the request, if it did.
    pub(crate) fn status(&self) -> Option<StatusCode> {
        match self {
            Self::NotSent(LinkError::Status { status, .. }) => Some(*status),
            _ => None,
        }
    }
}

/// A client for peer requests. It needs no [`Transport`], so a joining node can use it.
pub(crate) struct Caller<'a> {
    pub(crate) tasks: &'a TaskTracker,
    pub(crate) cluster: u64,
    pub(crate) connect_timeout: Duration,
    pub(crate) trust: &'a TlsConfig,
}

impl Caller<'_> {
    /// Sends one request. Its timeouts tolerate pauses, because the startup checks skip a peer that
    /// does not respond, and would then accept an outdated or copied data directory.
    #[boxed]
    async fn call(
        &self,
        url: &str,
        to: Option<NodeId>,
        method: Method,
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let not_sent = |error: DialError| CallError::NotSent(error.into());
        let address = PeerAddress::parse(url).map_err(not_sent)?;
        let dial = Box::pin(address.dial(self.trust, Duration::MAX, self.tasks));
        let dialed = pause_tolerant_timeout(self.connect_timeout, dial).await;
        let mut connection = dialed.unwrap_or(Err(DialError::Timeout)).map_err(not_sent)?;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, address.authority())
            .header(CLUSTER, format!("{:016x}", self.cluster));
        if let Some(to) = to {
            request = request.header(TO, format!("{:016x}", to.0));
        }
        let request = request.body(Full::new(body));
        let request = request.expect("the request parts are valid");
        let exchange = async {
            let response = connection.sender.send_request(request).await;
            let response = response.map_err(|error| CallError::Broken(error.into()))?;
            let status = response.status();
            if !status.is_success() {
                let detail = read_detail(response.into_body()).await;
                return Err(CallError::NotSent(LinkError::Status { status, detail }));
            }
            let max = if matches!(path, HISTORY | REPLICAS) { REPORT_MAX } else { RESPONSE_MAX };
            let body = Limited::new(response.into_body(), max).collect().await;
            let body = body.map_err(|_| CallError::Broken(LinkError::IdleTimeout))?;
            Ok(body.to_bytes())
        };
        let body = pause_tolerant_timeout(limit, exchange).await;
        body.unwrap_or(Err(CallError::Broken(LinkError::Timeout)))
    }

    /// Sends a membership request to the node at `url`. If `to` is set, any other node rejects it.
    #[boxed]
    pub(crate) async fn members(
        &self,
        url: &str,
        to: Option<NodeId>,
        rpc: &MembershipRpc,
        limit: Duration,
    ) -> Result<MembershipReply, CallError> {
        let body = serde_json::to_vec(rpc).expect("serializing a request cannot fail");

        let body = self.call(url, to, Method::POST, MEMBERS, body.into(), limit).await?;
        serde_json::from_slice(&body).map_err(|_| undecodable(url))
    }
}

fn undecodable(url: &str) -> CallError {
    CallError::Broken(LinkError::Undecodable { url: url.to_owned() })
}

impl Transport {
    fn caller(&self) -> Caller<'_> {
        let config = &self.shared.config;
        let cluster = config.cluster;
        let connect_timeout = config.connect_timeout;
        Caller { tasks: &self.shared.tasks, cluster, connect_timeout, trust: &config.trust }
    }

    /// Sends a request with a streamed response to `peer`. Dropping the returned handle closes the
    /// connection.
    pub(super) async fn request_stream(
        &self,
        peer: &Peer,
        request: request::Builder,
        body: Bytes,
    ) -> Result<(Response<Incoming>, AbortOnDropHandle<()>), LinkError> {
        let address = PeerAddress::parse(&peer.url.borrow())?;
        let config = &self.shared.config;
        let limit = config.connect_timeout;
        let mut connection = address.dial(&config.trust, limit, &self.shared.tasks).await?;
        let request = request
            .header(header::HOST, address.authority())
            .header(CLUSTER, format!("{:016x}", config.cluster))
            .header(TO, format!("{:016x}", peer.node.0))
            .body(Full::new(body))
            .expect("the request parts are valid");
        let response = timeout(limit, connection.sender.send_request(request)).await;
        Ok((response.map_err(|_elapsed| LinkError::Timeout)??, connection.task))
    }

    /// Fetches the identity of the node at `url`.
    #[boxed]
    pub(crate) async fn identify(&self, url: &str) -> Result<NodeDescriptor, CallError> {
        let caller = self.caller();
        let limit = self.shared.config.connect_timeout;
        let body = caller.call(url, None, Method::GET, IDENTITY, Bytes::new(), limit).await?;
        serde_json::from_slice(&body).map_err(|_| undecodable(url))
    }

    /// Queries the node at `url` about this node's history. `limit` includes the time to connect.
    #[boxed]
    pub(crate) async fn history(
        &self,
        url: &str,
        query: Query,
        limit: Duration,
    ) -> Result<Report, CallError> {
        let body = serde_json::to_vec(&query).expect("serializing a request cannot fail");
        let caller = self.caller();
        let call = caller.call(url, None, Method::POST, HISTORY, body.into(), limit);
        let body = pause_tolerant_timeout(limit, Box::pin(call)).await;
        let body = body.unwrap_or(Err(CallError::Broken(LinkError::Timeout)));
        serde_json::from_slice(&body?).map_err(|_| undecodable(url))
    }

    /// Requests the state of the replicas on `node`. Returns `None` if it is no peer or does not
    /// respond within `limit`.
    pub(crate) async fn replicas(
        &self,
        node: NodeId,
        limit: Duration,
    ) -> Option<Result<NodeReport, CallError>> {
        let body = self.post_empty(node, REPLICAS, limit).await?;
        Some(body.and_then(|body| serde_json::from_slice(&body).map_err(|_| undecodable(REPLICAS))))
    }

    /// Requests the running copies of `node`, as JSON. Returns `None` as [`Self::replicas`] does.
    pub(crate) async fn copies_of(
        &self,
        node: NodeId,
        limit: Duration,
    ) -> Option<Result<Bytes, CallError>> {
        self.post_empty(node, COPIES, limit).await
    }

    /// Tests with an empty backfill request whether `node` has applied the entry `index`. Returns
    /// `None` if it does not respond.
    pub(crate) async fn has_applied(
        &self,
        node: NodeId,
        group: GroupId,
        index: Index,
        limit: Duration,
    ) -> Option<bool> {
        let path = format!("{}{}?through={}", super::entries::PREFIX, group.0, index.0);
        match self.post_empty(node, &path, limit).await? {
            Ok(_) => Some(true),
            Err(error) => error.status().map(|_| false),
        }
    }

    async fn post_empty(
        &self,
        node: NodeId,
        path: &str,
        limit: Duration,
    ) -> Option<Result<Bytes, CallError>> {
        let url = self.dialed_url(node)?;
        let caller = self.caller();
        let call = caller.call(&url, Some(node), Method::POST, path, Bytes::new(), limit);
        pause_tolerant_timeout(limit, Box::pin(call)).await
    }

    /// As [`Caller::members`].
    #[boxed]
    pub(crate) async fn members(
        &self,
        url: &str,
        to: Option<NodeId>,
        rpc: &MembershipRpc,
        limit: Duration,
    ) -> Result<MembershipReply, CallError> {
        // The member may have been found at another URL than the stored one.
        let dialed = to.and_then(|node| self.dialed_url(node));
        self.caller().members(dialed.as_deref().unwrap_or(url), to, rpc, limit).await
    }
}

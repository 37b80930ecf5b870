//! One request to a node, on a connection of its own: who it is, and who the members are.

use std::time::Duration;

use bytes::Bytes;
use client::Trust;
use consensus::NodeId;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::Transport;
use super::connect::{Address, LinkError, words};
use super::service::{CLUSTER, HISTORY, IDENTITY, MEMBERS, TO};
use crate::data_dir::{Query, Report};
use crate::identity::NodeCard;
use crate::membership::{Envelope, Outcome};

/// The longest answer, in bytes.
const ANSWER_MAX: usize = 256 << 10;
/// The longest history report, in bytes. It can list every group.
const REPORT_MAX: usize = 64 << 20;

/// Why a request was not answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// Nothing was done.
    #[error(transparent)]
    NotSent(LinkError),
    /// It may have been done.
    #[error(transparent)]
    Broken(LinkError),
}

impl CallError {
    /// The status with which the peer rejected the request, if it did.
    pub(crate) fn status(&self) -> Option<StatusCode> {
        match self {
            Self::NotSent(LinkError::Status { status, .. }) => Some(*status),
            _ => None,
        }
    }
}

/// Who asks, and on whose time.
pub(crate) struct Caller<'a> {
    pub(crate) tasks: &'a TaskTracker,
    pub(crate) cluster: u64,
    /// For connecting.
    pub(crate) connect_timeout: Duration,
    pub(crate) trust: &'a Trust,
}

impl Caller<'_> {
    async fn call(
        &self,
        (url, to): (&str, Option<NodeId>),
        (method, path): (Method, &str),
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, CallError> {
        let address = Address::of(url).map_err(CallError::NotSent)?;
        let socket = address.dial(self.trust, self.connect_timeout).await;
        let socket = socket.map_err(CallError::NotSent)?;
        let opened = http1::handshake(TokioIo::new(socket)).await;
        let (mut sender, connection) = opened.map_err(|error| CallError::NotSent(error.into()))?;
        let _connection = AbortOnDropHandle::new(self.tasks.spawn(async move {
            // Its end shows at the answer.
            let _ = connection.await;
        }));
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, address.authority)
            .header(CLUSTER, format!("{:016x}", self.cluster));
        if let Some(to) = to {
            request = request.header(TO, format!("{:016x}", to.0));
        }
        let request = request.body(Full::new(body));
        let request = request.expect("the request parts are valid");
        let asked = async {
            let answer = sender.send_request(request).await;
            let answer = answer.map_err(|error| CallError::Broken(error.into()))?;
            let status = answer.status();
            if !status.is_success() {
                let detail = words(answer.into_body()).await;
                return Err(CallError::NotSent(LinkError::Status { status, detail }));
            }
            let max = if path == HISTORY { REPORT_MAX } else { ANSWER_MAX };
            let body = Limited::new(answer.into_body(), max).collect().await;
            let body = body.map_err(|_| CallError::Broken(LinkError::Silent))?;
            Ok(body.to_bytes())
        };
        timeout(limit, asked).await.unwrap_or(Err(CallError::Broken(LinkError::Timeout)))
    }

    /// What the node at this base URL says about itself.
    pub(crate) async fn identify(&self, url: &str) -> Result<NodeCard, CallError> {
        let request = (Method::GET, IDENTITY);
        let body = self.call((url, None), request, Bytes::new(), self.connect_timeout).await?;
        serde_json::from_slice(&body).map_err(|_| strange(url))
    }

    /// What becomes of a request about members at the node at this base URL.
    pub(crate) async fn ask(
        &self,
        (url, to): (&str, Option<NodeId>),
        envelope: &Envelope,
        limit: Duration,
    ) -> Result<Outcome, CallError> {
        let body = serde_json::to_vec(envelope).expect("serializing a request cannot fail");
        let request = (Method::POST, MEMBERS);
        let body = self.call((url, to), request, body.into(), limit).await?;
        serde_json::from_slice(&body).map_err(|_| strange(url))
    }
}

fn strange(url: &str) -> CallError {
    CallError::Broken(LinkError::Strange { url: url.to_owned() })
}

impl Transport {
    fn caller(&self) -> Caller<'_> {
        let config = &self.shared.config;
        let (cluster, connect_timeout) = (config.cluster, config.connect_timeout);
        Caller { tasks: &self.shared.tasks, cluster, connect_timeout, trust: &config.trust }
    }

    /// As [`Caller::identify`].
    pub(crate) async fn identify(&self, url: &str) -> Result<NodeCard, CallError> {
        self.caller().identify(url).await
    }

    /// Queries the node at `url` about this node's history. `limit` includes the time to connect.
    pub(crate) async fn history(
        &self,
        url: &str,
        query: Query,
        limit: Duration,
    ) -> Result<Report, CallError> {
        let body = serde_json::to_vec(&query).expect("serializing a request cannot fail");
        let caller = self.caller();
        let call = caller.call((url, None), (Method::POST, HISTORY), body.into(), limit);
        let body = timeout(limit, call).await.unwrap_or(Err(CallError::Broken(LinkError::Timeout)));
        serde_json::from_slice(&body?).map_err(|_| strange(url))
    }

    /// As [`Caller::ask`].
    pub(crate) async fn ask(
        &self,
        url: &str,
        to: Option<NodeId>,
        envelope: &Envelope,
        limit: Duration,
    ) -> Result<Outcome, CallError> {
        // The member may have been found at another URL than the stored one.
        let dialed = to.and_then(|node| self.dialed_url(node));
        self.caller().ask((dialed.as_deref().unwrap_or(url), to), envelope, limit).await
    }
}

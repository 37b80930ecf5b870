//! The service from which the archiver reads frames.

use archive::{ChangesRequest, Frame, Start};
use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;

use crate::format::Origin;

/// A failure of the service, as opposed to one of the storage.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    /// A retry or another endpoint may succeed.
    #[error("{0}")]
    Failed(String),
    /// The endpoint is of no use until an operator changes something.
    #[error("{0}")]
    Rejected(String),
}

pub(crate) type Body = BoxStream<'static, Result<Bytes, ServiceError>>;

/// The endpoints of one service, of which one is current.
#[async_trait]
pub(crate) trait Source: Send + Sync {
    /// Sends a request to the current endpoint.
    async fn post(&self, route: &'static str, request: Bytes) -> Result<Body, ServiceError>;

    /// Makes the next endpoint the current one.
    fn fail_over(&self);

    fn endpoint_count(&self) -> usize;

    /// Returns the addresses of the cluster that has just sent `start`.
    async fn origin(&self, start: &Start) -> Origin;

    /// Returns the state of the nodes of `service` that respond at `endpoints`.
    async fn probe(&self, service: &str, endpoints: &[String]) -> Vec<NodeStatus>;
}

/// The state that a node shows without a token.
#[derive(Clone, Debug)]
pub(crate) struct NodeStatus {
    pub(crate) endpoint: String,
    pub(crate) cluster_id: String,
    pub(crate) is_ready: bool,
}

/// Returns the history of the current endpoint. No cluster has that of the request, so it pins no log.
pub(crate) async fn identify(source: &dyn Source) -> Result<Start, ServiceError> {
    let request = ChangesRequest::new(String::new(), Bytes::new(), 0);
    let body = source.post(archive::CHANGES_ROUTE, archive::encode(&request)).await?;
    let (start, _encoded) = Response::new(body).start().await?;
    Ok(start)
}

/// A frame, and its bytes as the service has sent them.
pub(crate) struct Received {
    pub(crate) frame: Frame,
    pub(crate) encoded: BytesMut,
}

/// The frames of a response.
pub(crate) struct Response {
    body: Body,
    buffer: BytesMut,
}

impl Response {
    pub(crate) fn new(body: Body) -> Self {
        Self { body, buffer: BytesMut::new() }
    }

    /// Reads the first frame, and checks its version.
    pub(crate) async fn start(&mut self) -> Result<(Start, BytesMut), ServiceError> {
        let Received { frame: Frame::Start(start), encoded } = self.next().await? else {
            return Err(out_of_order());
        };
        if start.version > archive::VERSION {
            let text = "the service uses a newer archive protocol; upgrade quartet-backup";
            return Err(ServiceError::Rejected(text.to_owned()));
        }
        Ok((start, encoded))
    }

    /// Reads the frame that must follow a checkpoint.
    pub(crate) async fn end(&mut self) -> Result<BytesMut, ServiceError> {
        let Received { frame: Frame::End, encoded } = self.next().await? else {
            return Err(out_of_order());
        };
        Ok(encoded)
    }

    /// Reads the next frame. The end of the body is an error, because every response has a last frame.
    pub(crate) async fn next(&mut self) -> Result<Received, ServiceError> {
        loop {
            let split = archive::split(&mut self.buffer);
            let split = split.map_err(|error| ServiceError::Failed(error.to_string()))?;
            if let Some((frame, encoded)) = split {
                return Ok(Received { frame, encoded });
            }
            let Some(chunk) = self.body.next().await else {
                return Err(ServiceError::Failed(
                    "the service's response is incomplete".to_owned(),
                ));
            };
            self.buffer.extend_from_slice(&chunk?);
        }
    }
}

pub(crate) fn out_of_order() -> ServiceError {
    ServiceError::Failed("the frames of the service's response are out of order".to_owned())
}

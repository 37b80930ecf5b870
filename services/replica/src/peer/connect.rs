//! Opens the bidirectional HTTP exchange of a replication stream or a Pub/Sub link.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::TlsConfig;
use client::peer::PeerAddress;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use http::{Request, Response, StatusCode, header, request};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::copy::{self, CopyRequest};
use super::{ByteStream, HANDSHAKE_TIMEOUT, PeerError, Process, Result, STREAM, process};

/// The resources for connecting to peers.
#[derive(Clone)]
pub(crate) struct PeerConnector {
    /// Runs the connections.
    pub(crate) tasks: TaskTracker,
    /// Ends the requests that continue in the background.
    pub(crate) stop: CancellationToken,
    /// TLS settings for `https` peers.
    pub(crate) trust: Arc<TlsConfig>,
    /// Identifies this process to its peers.
    pub(crate) process: Process,
}

/// The way in which a peer sends a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyProtocol {
    /// See [`copy`].
    Resumable,
    /// The peer has release 0.2.0 or an earlier one.
    SingleSnapshot,
}

/// Connects to `peer_url`, sends the frames of `outbound`, and returns the response body.
pub(crate) async fn open(
    peer_url: &str,
    outbound: mpsc::Receiver<Bytes>,
    copy_request: &CopyRequest,
    connector: &PeerConnector,
) -> Result<(impl ByteStream + use<>, CopyProtocol)> {
    let request = Request::post(STREAM).header(copy::HEADER, copy_request.header_value());
    let response = exchange(peer_url, request, ReceiverStream::new(outbound), connector).await?;
    let protocol = if response.headers().contains_key(copy::HEADER) {
        CopyProtocol::Resumable
    } else {
        CopyProtocol::SingleSnapshot
    };
    Ok((response.into_body(), protocol))
}

/// Sends `request` to `peer_url` with the frames of `outbound`, and returns the successful response.
pub(crate) async fn exchange<S: Stream<Item = Bytes> + Send + 'static>(
    peer_url: &str,
    request: request::Builder,
    outbound: S,
    connector: &PeerConnector,
) -> Result<Response<impl ByteStream + use<S>>> {
    let response = send(peer_url, request, outbound.boxed(), connector);
    let response = tokio::time::timeout(HANDSHAKE_TIMEOUT, response);
    let response = response.await.map_err(|_elapsed| PeerError::Timeout)??;
    if response.status() != StatusCode::OK {
        return Err(PeerError::Status(response.status()));
    }
    Ok(response
        .map(|body| body.into_data_stream().map_err(|error| PeerError::Broken(error.into()))))
}

async fn send(
    peer_url: &str,
    request: request::Builder,
    outbound: BoxStream<'static, Bytes>,
    connector: &PeerConnector,
) -> Result<Response<hyper::body::Incoming>> {
    let address = PeerAddress::parse(peer_url)?;
    let mut connection =
        address.dial(&connector.trust, HANDSHAKE_TIMEOUT, &connector.tasks).await?;
    // The task ends with the request and response bodies.
    connection.task.detach();
    let frames = outbound.map(|data| Ok::<_, Infallible>(Frame::data(data)));
    let request = request
        .header(header::HOST, address.authority())
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(process::HEADER, connector.process.header_value())
        .body(StreamBody::new(frames))
        .expect("the peer URL was validated with the configuration");
    Ok(connection.sender.send_request(request).await?)
}

/// Returns whether `peer_url` refuses connections, as after its process has exited. A paused or
/// partitioned peer times out instead.
pub(crate) async fn is_refused(peer_url: &str, timeout: Duration) -> bool {
    let Ok(address) = PeerAddress::parse(peer_url) else { return false };
    address.is_refused(timeout).await
}

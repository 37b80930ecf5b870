//! The HTTP exchange, from the replica's side.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::Trust;
use futures_util::{Stream, StreamExt as _};
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::either::Either;
use tokio_util::task::TaskTracker;

use super::{HANDSHAKE_TIMEOUT, PeerError, Process, STREAM, process};

/// What it takes to connect to peers.
#[derive(Clone)]
pub(crate) struct Ways {
    /// Runs the connections.
    pub(crate) tasks: TaskTracker,
    /// For those on `https`.
    pub(crate) trust: Arc<Trust>,
    /// Identifies this process to its peers.
    pub(crate) process: Process,
}

/// Opens the exchange with `peer_url`. What is sent on `outbound` goes out; what comes in comes
/// out of the returned stream.
pub(super) async fn open(
    peer_url: &str,
    outbound: mpsc::Receiver<Bytes>,
    ways: &Ways,
) -> Result<impl Stream<Item = Result<Bytes, hyper::Error>> + Unpin + use<>, PeerError> {
    let exchange = exchange(peer_url, outbound, ways);
    let response = tokio::time::timeout(HANDSHAKE_TIMEOUT, exchange);
    let response = response.await.map_err(|_elapsed| PeerError::Silent)??;
    if response.status() != StatusCode::OK {
        return Err(PeerError::Status(response.status()));
    }
    Ok(response.into_body().into_data_stream())
}

async fn exchange(
    peer_url: &str,
    outbound: mpsc::Receiver<Bytes>,
    ways: &Ways,
) -> Result<http::Response<hyper::body::Incoming>, PeerError> {
    let (authority, secure) = address(peer_url);
    let socket = TcpStream::connect(&authority).await.map_err(PeerError::Connect)?;
    socket.set_nodelay(true).map_err(PeerError::Connect)?;
    let socket = match secure {
        None => Either::Left(socket),
        Some(host) => {
            let secured = ways.trust.secure(&host, None, socket).await.map_err(PeerError::Tls)?;
            Either::Right(Box::new(secured))
        }
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
    // It ends with its two bodies.
    ways.tasks.spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "peer connection closed");
        }
    });
    let frames = ReceiverStream::new(outbound).map(|data| Ok::<_, Infallible>(Frame::data(data)));
    let request = Request::post(STREAM)
        .header(header::HOST, authority)
        .header(header::CONTENT_TYPE, "application/octet-stream")
        .header(process::HEADER, ways.process.header_value())
        .body(StreamBody::new(frames))
        .expect("the peer URL was validated with the configuration");
    Ok(sender.send_request(request).await?)
}

/// Whether nobody listens at `peer_url` any more, as after the end of a process. One that is paused,
/// or cut off, does not refuse.
pub(crate) async fn refuses(peer_url: &str, patience: Duration) -> bool {
    let connecting = TcpStream::connect(address(peer_url).0);
    let outcome = tokio::time::timeout(patience, connecting).await;
    matches!(outcome, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

/// `host:port` of a URL that `Config::validate` has seen; and on `https` whom the other side has to prove to be.
fn address(url: &str) -> (String, Option<String>) {
    let uri: Uri = url.parse().unwrap_or_default();
    let host = uri.host().unwrap_or("localhost");
    let is_secure = uri.scheme_str() == Some("https");
    let port = uri.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
    (format!("{host}:{port}"), is_secure.then(|| host.to_owned()))
}

//! The outbound stream to one peer, with reconnection.
//!
//! A POST with an endless body carries the frames. In the response body the receiver sends
//! keepalives, receipts and, at the end, the reason for closing the stream.

use std::convert::Infallible;
use std::error::Error;

use std::sync::Arc;

use api::problem::ProblemDetails;
use bytes::{Bytes, BytesMut};
use client::peer::{DialError, PeerAddress};
use futures_util::{Stream, StreamExt as _, stream};
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Limited, StreamBody};
use hyper::body::{Frame, Incoming as IncomingBody};

use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout};

use tokio_util::task::AbortOnDropHandle;

use super::backoff::Backoff;
use super::frame::{Incoming, PeerFrame};
use super::peers::{Peer, Shared};
use super::receipt::{RECEIPTS, Receipt};
use super::timeout::pause_tolerant_timeout;
use super::watermarks::{Conflict, Watermarks};
use super::wire::{self, Hello};

pub(super) const STREAM: &str = "/peer/v1/stream";
/// In a frame larger than this, the heartbeat is sent ahead as a frame of its own.
const SPLIT_BYTES: usize = 32 * 1024;
/// Maximum bytes read of an error response or a close reason.
const DETAIL_MAX: usize = 8 * 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("timed out waiting for the peer")]
    Timeout,
    #[error("the connection failed")]
    Http(#[from] hyper::Error),
    #[error("the peer rejected the request with status {status}: {detail}")]
    Status { status: StatusCode, detail: String },
    #[error("the peer stopped responding")]
    IdleTimeout,
    #[error("cannot decode the response from {url}; check the peer URL and the node's release")]
    Undecodable { url: String },
    #[error("the peer closed the stream: {reason}")]
    Ended { reason: String },
}

/// Keeps the stream to `peer` open until the peer is removed or the process stops.
pub(super) async fn run(shared: Arc<Shared>, peer: Arc<Peer>) {
    let mut link = Link { shared, peer, backoff: Backoff::default(), reported: None };
    let stopping = link.shared.stop.clone();
    let removed = link.peer.stop.clone();
    tokio::select! {
        () = stopping.cancelled() => {}
        () = removed.cancelled() => {}
        _never = link.keep_open() => {}
    }
    link.disconnect().await;
}

struct Link {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    backoff: Backoff,
    /// The last logged error, so that a persistent failure is logged once.
    reported: Option<String>,
}

impl Link {
    async fn keep_open(&mut self) -> Infallible {
        let mut url = self.peer.url.subscribe();
        let mut is_reported_down = false;
        loop {
            let address = url.borrow_and_update().clone();
            let started = Instant::now();
            let error = tokio::select! {
                error = self.session(&address, &mut is_reported_down) => error,
                // This cannot fail, because the peer owns the sender.
                _changed = url.changed() => {
                    self.disconnect().await;
                    self.backoff.reset();
                    is_reported_down = false;
                    continue;
                }
            };
            if self.disconnect().await {
                self.reported = None;
                if started.elapsed() > self.shared.config.keepalive {
                    self.backoff.reset();
                }
            }
            self.peer.metrics.failures.inc();
            self.report(&address, &error);
            if matches!(error, LinkError::Status { status: StatusCode::CONFLICT, .. }) {
                let conflict = Conflict { url: address.clone(), expected: None };
                self.shared.watermarks.note_conflict(conflict);
            }
            // A peer with an open inbound stream is still running.
            if matches!(error, LinkError::Dial(DialError::Refused)) {
                if !is_reported_down && !self.shared.has_inbound_stream(self.peer.node) {
                    is_reported_down = true;
                    self.notify(Incoming::Refused { node: self.peer.node }).await;
                }
            } else {
                is_reported_down = false;
            }
            self.wait(&error, &mut url).await;
        }
    }

    async fn wait(&mut self, error: &LinkError, url: &mut watch::Receiver<String>) {
        let config = &self.shared.config;
        let first = match error {
            LinkError::Status { status: StatusCode::CONFLICT, .. } => config.backoff_max,
            _ => config.backoff_first,
        };
        let wait = self.backoff.next(first, config.backoff_max);
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = self.peer.retry.notified() => {}
            // Keep the change pending for the next session.
            _ = url.changed() => url.mark_changed(),
        }
    }

    /// Opens a stream and returns the reason when it ends.
    async fn session(&self, url: &str, is_reported_down: &mut bool) -> LinkError {
        let stream = match self.open(url).await {
            Ok(stream) => stream,
            Err(error) => return error,
        };
        *is_reported_down = false;
        let node = self.peer.node;
        tracing::info!(peer = %node, url, "connected to peer");
        self.peer.metrics.connected.set(1.0);
        self.peer.metrics.connects.inc();
        let connection = self.peer.outbox.connect();
        if stream.has_receipts {
            self.peer.meter.lock().open(connection);
        }
        // This fails only if the connection has already closed.
        let _ = stream.start.send(connection);
        self.notify(Incoming::Connected { node }).await;
        self.read_until_closed(stream.response).await
    }

    /// Reads the lines of the response until it ends, and returns the reason, which is the last one.
    async fn read_until_closed(&self, mut response: IncomingBody) -> LinkError {
        let mut line = Vec::new();
        loop {
            let next = pause_tolerant_timeout(self.shared.config.idle_timeout, response.frame());
            let data = match next.await {
                None => return LinkError::IdleTimeout,
                Some(Some(Err(error))) => return LinkError::Http(error),
                Some(Some(Ok(frame))) => frame.into_data().unwrap_or_default(),
                Some(None) => {
                    let reason = String::from_utf8_lossy(line.trim_ascii()).into_owned();
                    return LinkError::Ended { reason };
                }
            };
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                if line.ends_with(b"\n") {
                    line.clear();
                }
                line.extend_from_slice(&part[..part.len().min(DETAIL_MAX - line.len())]);
                if line.ends_with(b"\n")
                    && let Some(receipt) = Receipt::decode(&line)
                {
                    self.peer.meter.lock().note_receipt(receipt);
                    self.shared.link_advanced.notify_one();
                }
            }
        }
    }

    async fn open(&self, url: &str) -> Result<OpenStream, LinkError> {
        let limit = self.shared.config.connect_timeout;
        let address = PeerAddress::parse(url)?;
        let mut connection =
            address.dial(&self.shared.config.trust, limit, &self.shared.tasks).await?;
        let (start, accepted) = oneshot::channel();
        let request = Request::post(STREAM)
            .header(header::HOST, address.authority())
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header(RECEIPTS, "1")
            .body(StreamBody::new(self.frames(accepted)))
            .map_err(|_| DialError::InvalidUrl { url: url.to_owned() })?;
        let response = timeout(limit, connection.sender.send_request(request));
        let response = response.await.map_err(|_elapsed| LinkError::Timeout)??;
        if response.status() != StatusCode::OK {
            let status = response.status();
            let detail =
                timeout(limit, read_detail(response.into_body())).await.unwrap_or_default();
            return Err(LinkError::Status { status, detail });
        }
        let has_receipts = response.headers().contains_key(RECEIPTS);
        Ok(OpenStream {
            _connection: connection.task,
            start,
            has_receipts,
            response: response.into_body(),
        })
    }

    /// Returns the request body: the hello frame and, once the peer has accepted it, the outbox's
    /// frames.
    fn frames(
        &self,
        accepted: oneshot::Receiver<u64>,
    ) -> impl Stream<Item = Result<Frame<Bytes>, Infallible>> + Send + use<> {
        let config = &self.shared.config;
        let hello = Hello {
            version: wire::VERSION,
            cluster: config.cluster,
            from: config.node,
            to: self.peer.node,
            epoch: config.epoch,
            url: self.shared.own_url.load().to_string(),
            origin: self.shared.watermarks.origin(),
        };
        let peer = self.peer.clone();
        let shared = self.shared.clone();
        let frames = stream::once(accepted).flat_map(move |connection| {
            let connection = connection.ok();
            stream::unfold((shared.clone(), peer.clone()), move |(shared, peer)| async move {
                let bytes = next_frame(&shared, &peer, connection?).await?;
                Some((bytes, (shared, peer)))
            })
        });
        let hello = stream::once(std::future::ready(hello.encode()));
        hello.chain(frames).map(|bytes| Ok(Frame::data(bytes)))
    }

    /// Marks the peer as disconnected. Returns true if it was connected.
    async fn disconnect(&self) -> bool {
        let (was_connected, lost) = self.peer.outbox.disconnect();
        self.peer.meter.lock().close();
        self.peer.metrics.connected.set(0.0);
        self.peer.metrics.dropped_messages.add(lost.dropped);
        if was_connected {
            let node = self.peer.node;
            self.notify(Incoming::Disconnected { node, unsent: lost.unsent }).await;
        }
        was_connected
    }

    async fn notify(&self, event: Incoming) {
        tokio::select! {
            biased;
            // This fails only if the driver has exited.
            _ = self.shared.inbox.send(event) => {}
            () = self.shared.stop.cancelled() => {}
        }
    }

    fn report(&mut self, url: &str, error: &LinkError) {
        let cause = error.source().map(|source| format!(": {source}")).unwrap_or_default();
        let text = format!("{error}{cause}");
        let peer = self.peer.node;
        if self.reported.as_ref() == Some(&text) {
            tracing::debug!(%peer, url, error = text, "still cannot connect to peer");
        } else {
            tracing::warn!(%peer, url, error = text, "cannot connect to peer; retrying");
            self.reported = Some(text);
        }
    }
}

/// A stream that the peer has accepted.
struct OpenStream {
    _connection: AbortOnDropHandle<()>,
    /// Starts the flow of frames for the given connection number.
    start: oneshot::Sender<u64>,
    has_receipts: bool,
    response: IncomingBody,
}

/// Returns the next encoded frame or keepalive, or `None` once `connection` is no longer current.
async fn next_frame(shared: &Shared, peer: &Peer, connection: u64) -> Option<Bytes> {
    let next = peer.outbox.take(connection, shared.config.frame_bytes);
    let mut entry_bytes = 0;
    let bytes = match timeout(shared.config.keepalive, next).await {
        Ok(frame) => {
            let frame = frame?;
            entry_bytes = frame.entry_bytes();
            encode(peer, frame, &shared.watermarks)
        }
        Err(_elapsed) => encode_keepalive(&shared.watermarks),
    };
    peer.meter.lock().note_written(connection, bytes.len(), entry_bytes);
    Some(bytes)
}

/// Two followers exchange nothing but keepalives, so these carry the watermark too. Otherwise only
/// the leader could detect that a follower was rolled back.
fn encode_keepalive(watermarks: &Watermarks) -> Bytes {
    let mut bytes = BytesMut::new();
    wire::encode_with(&PeerFrame::default(), watermarks.progress(), &mut bytes);
    bytes.freeze()
}

fn encode(peer: &Peer, mut frame: PeerFrame, watermarks: &Watermarks) -> Bytes {
    let mut bytes = BytesMut::new();
    let messages = frame.parts();
    if frame.heartbeat.is_some() && frame.cost() > SPLIT_BYTES {
        let heartbeat = frame.heartbeat.take();
        wire::encode(&PeerFrame { heartbeat, ..PeerFrame::default() }, &mut bytes);
        peer.metrics.sent_frames.inc();
    }
    wire::encode_with(&frame, watermarks.progress(), &mut bytes);
    peer.metrics.sent_frames.inc();
    peer.metrics.sent_messages.add(messages as u64);
    peer.metrics.sent_bytes.add(bytes.len() as u64);
    bytes.freeze()
}

/// Reads the detail of an error response, for the log.
pub(super) async fn read_detail(body: IncomingBody) -> String {
    let Ok(body) = Limited::new(body, DETAIL_MAX).collect().await else { return String::new() };
    let body = body.to_bytes();
    match serde_json::from_slice::<ProblemDetails>(&body) {
        Ok(problem) => problem.detail,
        Err(_) => String::from_utf8_lossy(&body).into_owned(),
    }
}

/// Returns the host name of a peer URL.
pub(super) fn host(url: &str) -> Option<String> {
    url.parse::<Uri>().ok()?.host().map(str::to_owned)
}

//! Inbound streams: validates the hello frame, then delivers frames to the driver in order.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use api::problem::Code;
use bytes::Bytes;
use consensus::NodeId;
use futures_util::stream;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use runtime::Spawn as _;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::frame::Incoming;
use super::metrics::PeerMetrics;
use super::peers::Shared;
use super::receipt::{RECEIPT_BYTES, RECEIPTS, Receipt};
use super::respond::{BodyError, PeerBody, problem};
use super::timeout::pause_tolerant_timeout;
use super::watermarks::{Conflict, Watermark};
use super::wire::{DecodeError, Decoder, FRAME_MAX, HELLO_MAX, Hello, Received, VERSION};

/// Fewer bytes between two receipts may be keepalives, which do not show that the sender's driver runs.
const MIN_DATA_BYTES: u64 = 512;

/// The number of the next inbound stream.
static STREAMS: AtomicU64 = AtomicU64::new(1);

/// The reason why an inbound stream ended.
#[derive(Debug, thiserror::Error)]
enum StreamError {
    #[error("{0}")]
    Decode(#[from] DecodeError),
    #[error("the connection failed")]
    Broken(#[source] BodyError),
    #[error("the peer closed the stream")]
    Ended,
    #[error("idle timeout")]
    IdleTimeout,
    #[error("replaced by a newer stream from the same node")]
    Superseded,
    #[error("this node is shutting down")]
    Stopped,
}

/// Accepts a stream from a peer and spawns a task that reads it. The response body stays open until
/// the stream ends.
pub(super) async fn accept(
    shared: Arc<Shared>,
    headers: &HeaderMap,
    body: PeerBody,
) -> Response<PeerBody> {
    let mut frames =
        FrameReader { body, decoder: Decoder::new(HELLO_MAX), metrics: None, arrivals: None };
    let first =
        timeout(shared.config.connect_timeout, frames.next(shared.config.idle_timeout)).await;
    let hello = match first {
        Err(_elapsed) => {
            let detail = "timed out waiting for the stream's hello frame";
            return problem(Code::RequestTimeout, detail);
        }
        Ok(Err(error)) => {
            let detail = format!("cannot read the stream's hello frame: {error}");
            return problem(Code::InvalidRequest, detail);
        }
        Ok(Ok(Received { hello: None, .. })) => {
            return problem(Code::InvalidRequest, "the stream does not start with a hello frame");
        }
        Ok(Ok(Received { hello: Some(hello), .. })) => hello,
    };
    if let Err(detail) = check(&shared, &hello) {
        shared.report_mismatch(hello.from, &detail);
        return problem(Code::Conflict, detail);
    }
    shared.overrides().note_advertised(hello.from, &hello.url);
    frames.decoder.set_max_frame_bytes(FRAME_MAX);
    frames.metrics = Some(shared.metrics.peer(hello.from));
    let (receipt_sender, receipts) = watch::channel(Receipt::default());
    frames.arrivals = Some(Arrivals {
        shared: shared.clone(),
        from: hello.from,
        receipts: headers.contains_key(RECEIPTS).then_some(receipt_sender),
        received: 0,
        confirmed: 0,
        receipt_due: Instant::now(),
    });
    let (close_reason, ended) = oneshot::channel();
    let keepalive = shared.config.keepalive;
    let number = STREAMS.fetch_add(1, Ordering::Relaxed);
    let superseded = shared.begin_inbound(hello.from, number);
    tracing::info!(peer = %hello.from, epoch = hello.epoch, "peer connected");
    let Hello { from, url, epoch, .. } = hello;
    let inbound = InboundStream { shared: shared.clone(), from, epoch, url, number, superseded };
    // If this task is lost, the peer reconnects, and its new stream supersedes this one.
    shared.tasks.spawn_for_request("peer_stream", async move {
        let error = inbound.run(frames).await;
        // The peer may have closed the response already.
        let _ = close_reason.send(error.to_string());
    });
    let mut response = Response::new(response_body(keepalive, receipts, ended));
    response.headers_mut().insert(RECEIPTS, HeaderValue::from_static("1"));
    response
}

/// Validates a hello frame. The error is the reason for the rejection.
fn check(shared: &Shared, hello: &Hello) -> Result<(), String> {
    let config = &shared.config;
    if hello.cluster != config.cluster {
        return Err(format!(
            "cluster ID mismatch: the receiver has {:016x}, the sender {:016x}; check the peer \
             URLs and cluster.token of both nodes",
            config.cluster, hello.cluster
        ));
    }
    if hello.version != VERSION {
        return Err(format!(
            "peer protocol mismatch: the receiver uses version {VERSION}, the sender {}; run \
             compatible releases",
            hello.version
        ));
    }
    if hello.to != config.node {
        let conflict = Conflict { url: hello.url.clone(), expected: Some(hello.to) };
        shared.watermarks.note_conflict(conflict);
        if let Some(detail) =
            hello.origin.as_ref().and_then(|origin| shared.watermarks.other_cluster(origin))
        {
            return Err(detail);
        }
        return Err(format!(
            "node ID mismatch: the receiver is {}, but the sender expected {}; the peer URL is out \
             of date, or the receiver has lost its data directory",
            config.node, hello.to
        ));
    }
    if shared.overrides().is_fenced(hello.from) {
        return Err(format!(
            "node {} is fenced: the receiver continued without it after --force-new-cluster",
            hello.from
        ));
    }
    if hello.from == config.node {
        return Err(format!(
            "sender and receiver have the same node ID {}: one data directory is a copy of the \
             other",
            config.node
        ));
    }
    check_watermark(shared, hello)
}

/// Rejects a sender that has lost writes since an earlier stream.
fn check_watermark(shared: &Shared, hello: &Hello) -> Result<(), String> {
    let Some(origin) = &hello.origin else { return Ok(()) };
    let generation = origin.generation;
    let lsn = origin.start_lsn;
    let start = Watermark { epoch: hello.epoch, generation, lsn, is_sole_voter: false };
    if shared.watermarks.admit(hello.from, start) {
        return Ok(());
    }
    Err("the sender's data directory is an older copy: the receiver has seen later writes of that \
         node; restart the sender so that it catches up"
        .to_owned())
}

/// Returns the response body: receipts or a newline as keepalive while the stream lasts, then the close
/// reason.
fn response_body(
    keepalive: Duration,
    receipts: watch::Receiver<Receipt>,
    ended: oneshot::Receiver<String>,
) -> PeerBody {
    let chunks = stream::unfold(Some((receipts, ended)), move |state| async move {
        let (mut receipts, mut ended) = state?;
        let data = |text: String| Ok::<_, BodyError>(Frame::data(Bytes::from(text)));
        let line = tokio::select! {
            biased;
            reason = &mut ended => return Some((data(reason.unwrap_or_default() + "\n"), None)),
            Ok(()) = receipts.changed() => receipts.borrow_and_update().encode(),
            () = sleep(keepalive) => "\n".to_owned(),
        };
        Some((data(line), Some((receipts, ended))))
    });
    BodyExt::boxed_unsync(StreamBody::new(chunks))
}

struct InboundStream {
    shared: Arc<Shared>,
    from: NodeId,
    /// Random ID of the sender's process.
    epoch: u64,
    /// The peer URL that the sender advertises.
    url: String,
    number: u64,
    superseded: CancellationToken,
}

impl InboundStream {
    async fn run(self, mut frames: FrameReader) -> StreamError {
        let from = self.from;
        let error = tokio::select! {
            biased;
            () = self.shared.stop.cancelled() => StreamError::Stopped,
            () = self.superseded.cancelled() => StreamError::Superseded,
            error = self.deliver(&mut frames) => error,
        };
        let cause = error.source().map(ToString::to_string);
        match &error {
            StreamError::Decode(_) => {
                tracing::error!(peer = %from, %error, cause, "peer stream is corrupt");
            }
            _ => tracing::info!(peer = %from, %error, cause, "peer disconnected"),
        }
        if !matches!(error, StreamError::Stopped) {
            // The driver may have exited.
            let _ = self.shared.inbox.send(Incoming::InboundClosed { node: from }).await;
        }
        self.shared.end_inbound(from, self.number);
        error
    }

    /// Delivers frames to the inbox. While that is full nothing is read, which applies backpressure
    /// to the sender.
    async fn deliver(&self, frames: &mut FrameReader) -> StreamError {
        let advertised = Incoming::Advertised { node: self.from, url: self.url.clone() };
        if !self.url.is_empty() && self.shared.inbox.send(advertised).await.is_err() {
            return StreamError::Stopped;
        }
        loop {
            let received = match frames.next(self.shared.config.idle_timeout).await {
                Ok(received) => received,
                Err(error) => return error,
            };
            if let Some(progress) = received.progress {
                self.shared.watermarks.advance(self.from, self.epoch, progress);
            }
            let frame = received.frame;
            if frame.is_empty() {
                continue;
            }
            let event = Incoming::Frame { from: self.from, frame };
            if self.shared.inbox.send(event).await.is_err() {
                return StreamError::Stopped;
            }
        }
    }
}

/// Reports the progress of an inbound stream to the failure detector and to the sender.
struct Arrivals {
    shared: Arc<Shared>,
    from: NodeId,
    /// `None` if the sender's release does not read receipts.
    receipts: Option<watch::Sender<Receipt>>,
    received: u64,
    /// The bytes that the last receipt covers.
    confirmed: u64,
    receipt_due: Instant,
}

impl Arrivals {
    fn note(&mut self, bytes: usize) {
        let now = Instant::now();
        self.received += bytes as u64;
        let unconfirmed = self.received - self.confirmed;
        if now < self.receipt_due && unconfirmed < RECEIPT_BYTES {
            return;
        }
        self.confirmed = self.received;
        self.receipt_due = now + self.shared.config.receipt_interval;
        let mut receipt = Receipt { received: self.received, ..Receipt::default() };
        if let Some(peer) = self.shared.peer(self.from) {
            let mut meter = peer.meter.lock();
            receipt.report = meter.own_report;
            if unconfirmed >= MIN_DATA_BYTES {
                meter.note_received(now);
            }
        }
        if let Some(receipts) = &self.receipts {
            receipts.send_replace(receipt);
        }
    }
}

/// Decodes frames from a request body.
struct FrameReader {
    body: PeerBody,
    decoder: Decoder,
    /// Set once the sender is known.
    metrics: Option<PeerMetrics>,
    arrivals: Option<Arrivals>,
}

impl FrameReader {
    async fn next(&mut self, idle_timeout: Duration) -> Result<Received, StreamError> {
        loop {
            if let Some(received) = self.decoder.next()? {
                self.count(&received);
                return Ok(received);
            }
            match pause_tolerant_timeout(idle_timeout, self.body.frame()).await {
                None => return Err(StreamError::IdleTimeout),
                Some(None) => return Err(StreamError::Ended),
                Some(Some(Err(error))) => return Err(StreamError::Broken(error)),
                Some(Some(Ok(frame))) => {
                    let data = frame.into_data().unwrap_or_default();
                    if let Some(metrics) = &self.metrics {
                        metrics.received_bytes.add(data.len() as u64);
                    }
                    if let Some(arrivals) = &mut self.arrivals {
                        arrivals.note(data.len());
                    }
                    self.decoder.extend(&data);
                }
            }
        }
    }

    fn count(&self, received: &Received) {
        let Some(metrics) = &self.metrics else { return };
        metrics.received_frames.inc();
        metrics.received_messages.add(received.frame.parts() as u64);
        if let Some(first) = received.unknown.first() {
            metrics.unknown_messages.add(received.unknown.len() as u64);
            tracing::debug!(?first, "skipped unknown messages from a newer release");
        }
    }
}

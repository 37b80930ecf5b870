//! HTTP upgrades, such as WebSocket: tunnels bytes between the client and the upstream.
//!
//! The tunnel opens only after the upstream has returned 101 with the requested protocol. A proxy
//! that trusted the request alone would let a client bypass it. The gateway ends a tunnel when it is
//! idle or the drain period has expired, and a WebSocket then gets a Close frame in both directions.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use chassis::chunk_reader::read_chunk;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Response};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use runtime::Spawn as _;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

use crate::call::response_body::Exchange;
use crate::call::{Call, Upgrade};
use crate::message::body::{BoxBody, full};
use crate::message::headers::to_client;
use crate::message::websocket::{CLOSE_TO_CLIENT, CLOSE_TO_SERVER, Frames};

/// Time for the peers to close a tunnel that the gateway has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that the two directions of a tunnel share.
struct Tunnel {
    is_websocket: bool,
    idle_timeout: Duration,
    copied: AtomicU64,
    /// Cancelled when the gateway ends the tunnel.
    ending: CancellationToken,
}

/// Starts a tunnel after a 101 response. Returns `None` if the client did not request that
/// protocol.
pub(crate) fn switch(
    call: &Call,
    mut response: Response<Incoming>,
    mut exchange: Exchange,
) -> Option<Response<BoxBody>> {
    let Some((client, agreed)) = negotiate(call.upgrade.as_ref(), &response) else {
        exchange.fail_span("wrong_protocol", "switched to a protocol that was not requested");
        return None;
    };
    let tunnel = Tunnel {
        is_websocket: agreed.as_bytes().eq_ignore_ascii_case(b"websocket"),
        idle_timeout: call.plan.idle_timeout,
        copied: AtomicU64::new(0),
        ending: call.plan.drain.expired().child_token(),
    };
    let drain = call.plan.drain.hold();
    let upstream = hyper::upgrade::on(&mut response);
    let (mut head, _) = response.into_parts();
    to_client(&mut head.headers);
    head.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    head.headers.insert(UPGRADE, agreed);
    head.extensions.clear();
    let tasks = exchange.connection.tasks();
    tasks.tracker.spawn_for_request("tunnel", async move {
        let upstream = exchange.connection.switched(upstream);
        tokio::select! {
            () = tunnel.run(client, upstream) => (),
            () = tasks.stop.cancelled() => (),
        }
        // The connection counts against the pool's limit until the tunnel ends.
        exchange.span.end();
        drop((exchange.connection, drain));
    });
    Some(Response::from_parts(head, full("")))
}

/// Returns the client's connection and the new protocol, if the client requested that protocol.
fn negotiate(
    upgrade: Option<&Upgrade>,
    response: &Response<Incoming>,
) -> Option<(OnUpgrade, HeaderValue)> {
    let Upgrade { protocol, client } = upgrade?;
    let client = client.lock().take()?;
    let agreed = response.headers().get(UPGRADE).filter(|agreed| same_protocol(agreed, protocol));
    Some((client, agreed?.clone()))
}

/// Protocol names are case-insensitive (RFC 9110 §7.8).
fn same_protocol(one: &HeaderValue, other: &HeaderValue) -> bool {
    one.as_bytes().eq_ignore_ascii_case(other.as_bytes())
}

impl Tunnel {
    async fn run(
        &self,
        client: OnUpgrade,
        upstream: impl Future<Output = hyper::Result<Upgraded>>,
    ) {
        let (client, upstream) = match tokio::try_join!(client, upstream) {
            Ok(ends) => ends,
            Err(error) => return tracing::debug!(%error, "protocol upgrade failed"),
        };
        let (client_read, client_write) = tokio::io::split(TokioIo::new(client));
        let (upstream_read, upstream_write) = tokio::io::split(TokioIo::new(upstream));
        let both = async {
            tokio::join!(
                self.pump(client_read, upstream_write, CLOSE_TO_SERVER),
                self.pump(upstream_read, client_write, CLOSE_TO_CLIENT)
            );
        };
        let idle = async {
            self.wait_for_idle().await;
            tracing::debug!("closing an idle tunnel");
            self.ending.cancel();
            tokio::time::sleep(CLOSE_TIMEOUT).await;
        };
        tokio::select! {
            () = both => (),
            () = idle => (),
        }
    }

    /// Copies bytes until EOF, an error or the end of the tunnel, then half-closes `to`. The other
    /// direction continues.
    async fn pump(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        close: &[u8],
    ) {
        let mut frames = Frames::default();
        let is_ended = loop {
            let read = match self.ending.run_until_cancelled(read_chunk(&mut from)).await {
                Some(read) => read,
                None if frames.missing() == 0 => break true,
                // A Close frame cannot interrupt another frame.
                None => read_chunk((&mut from).take(frames.missing())).await,
            };
            let Some(chunk) = read.ok().filter(|chunk| !chunk.is_empty()) else { break false };
            self.copied.fetch_add(chunk.len() as u64, Relaxed);
            if self.is_websocket {
                frames.advance(&chunk);
            }
            // TLS holds back what the socket cannot take at once, until it is flushed.
            if to.write_all(&chunk).await.is_err() || to.flush().await.is_err() {
                break false;
            }
        };
        // The peer may already have disconnected.
        if is_ended && self.is_websocket && !frames.has_closed {
            let _ = to.write_all(close).await;
        }
        let _ = to.shutdown().await;
        // Unread bytes would turn the close into a reset, which can overtake the Close frame.
        while is_ended && read_chunk(&mut from).await.is_ok_and(|chunk| !chunk.is_empty()) {}
    }

    /// Completes when no bytes were copied in either direction for the idle timeout.
    async fn wait_for_idle(&self) {
        let mut before = self.copied.load(Relaxed);
        loop {
            tokio::time::sleep(self.idle_timeout).await;
            let now = self.copied.load(Relaxed);
            if now == before {
                return;
            }
            before = now;
        }
    }
}

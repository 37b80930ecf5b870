//! HTTP upgrades, such as WebSocket: tunnels bytes between the client and the upstream.
//!
//! The tunnel opens only after the upstream has returned 101 with the requested protocol. A proxy
//! that trusted the request alone would let a client bypass it. Only the idle timeout applies to a
//! tunnel.

use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, Response};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::call::Upgrade;
use crate::call::response_body::Exchange;
use crate::message::body::{BoxBody, full};
use crate::message::headers::to_client;

/// Size of the copy buffer in each direction.
const CHUNK_BYTES: usize = 16 * 1024;

/// Starts a tunnel after a 101 response. Returns `None` if the client did not request that
/// protocol.
pub(crate) fn switch(
    upgrade: Option<&Upgrade>,
    mut response: Response<Incoming>,
    mut exchange: Exchange,
    idle_timeout: Duration,
) -> Option<Response<BoxBody>> {
    let Some((client, agreed)) = negotiate(upgrade, &response) else {
        exchange.fail_span("wrong_protocol", "switched to a protocol that was not requested");
        return None;
    };
    let upstream = hyper::upgrade::on(&mut response);
    let (mut head, _) = response.into_parts();
    to_client(&mut head.headers);
    head.headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    head.headers.insert(UPGRADE, agreed);
    head.extensions.clear();
    let tasks = exchange.connection.tasks();
    tasks.tracker.spawn(async move {
        let upstream = exchange.connection.switched(upstream);
        tokio::select! {
            () = tunnel(client, upstream, idle_timeout) => (),
            () = tasks.stop.cancelled() => (),
        }
        // The connection counts against the pool's limit until the tunnel ends.
        exchange.span.end();
        drop(exchange.connection);
    });
    Some(Response::from_parts(head, full("")))
}

/// Returns the client's connection and the new protocol, if the client requested that protocol.
fn negotiate(
    upgrade: Option<&Upgrade>,
    response: &Response<Incoming>,
) -> Option<(OnUpgrade, HeaderValue)> {
    let Upgrade { protocol, client } = upgrade?;
    let client = client.lock().unwrap_or_else(PoisonError::into_inner).take()?;
    let agreed = response.headers().get(UPGRADE).filter(|agreed| same_protocol(agreed, protocol));
    Some((client, agreed?.clone()))
}

/// Protocol names are case-insensitive (RFC 9110 §7.8).
fn same_protocol(one: &HeaderValue, other: &HeaderValue) -> bool {
    one.as_bytes().eq_ignore_ascii_case(other.as_bytes())
}

async fn tunnel(
    client: OnUpgrade,
    upstream: impl Future<Output = hyper::Result<Upgraded>>,
    idle_timeout: Duration,
) {
    let (client, upstream) = match tokio::try_join!(client, upstream) {
        Ok(ends) => ends,
        Err(error) => {
            tracing::debug!(%error, "protocol upgrade failed");
            return;
        }
    };
    let (client_read, client_write) = tokio::io::split(TokioIo::new(client));
    let (upstream_read, upstream_write) = tokio::io::split(TokioIo::new(upstream));
    let copied = AtomicU64::new(0);
    let both = async {
        tokio::join!(
            pump(client_read, upstream_write, &copied),
            pump(upstream_read, client_write, &copied)
        );
    };
    tokio::select! {
        () = both => (),
        () = wait_for_idle(&copied, idle_timeout) => tracing::debug!("closed an idle tunnel"),
    }
}

/// Copies bytes until EOF or an error, then half-closes `to`. The other direction continues.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    copied: &AtomicU64,
) {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(len @ 1..) = from.read(&mut chunk).await {
        copied.fetch_add(len as u64, Relaxed);
        if to.write_all(&chunk[..len]).await.is_err() {
            break;
        }
    }
    // The peer may already have disconnected.
    let _ = to.shutdown().await;
}

/// Completes when no bytes were copied in either direction for `idle_timeout`.
async fn wait_for_idle(copied: &AtomicU64, idle_timeout: Duration) {
    let mut before = copied.load(Relaxed);
    loop {
        tokio::time::sleep(idle_timeout).await;
        let now = copied.load(Relaxed);
        if now == before {
            return;
        }
        before = now;
    }
}

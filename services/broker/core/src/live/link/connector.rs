//! The task that keeps a link open with one peer.

use std::sync::Arc;
use std::time::Duration;

use chassis::problem::chain;
use http::StatusCode;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::Links;
use super::handshake::{Connection, HandshakeError};
use super::peer_table::PeerEntry;
use super::session::{CloseReason, Session};
use crate::retry::Backoff;

const BACKOFF: Backoff = Backoff::doubling_ms(10, 500);
/// Dial interval for a peer whose release has no link. After its upgrade, that peer dials this broker.
const UNSUPPORTED_INTERVAL: Duration = Duration::from_secs(30);
/// A link that has lasted this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Connector {
    pub(super) links: Arc<Links>,
    pub(super) peer: Arc<PeerEntry>,
    /// The connections that the peer has dialed.
    pub(super) accepted: mpsc::Receiver<Connection>,
}

impl Connector {
    /// Runs one session after another, until the peer is removed or this broker stops.
    pub(super) async fn run(mut self) {
        let links = self.links.clone();
        let peer = self.peer.clone();
        let mut attempts = 0;
        let mut replacement = None;
        while !peer.stop.is_cancelled() {
            let Connection { socket, hello } = match replacement.take() {
                Some(connection) => connection,
                None => tokio::select! {
                    () = peer.stop.cancelled() => return,
                    Some(connection) = self.accepted.recv() => connection,
                    connection = dial(&links, &peer, &mut attempts) => connection,
                },
            };
            let broker = hello.name.as_str();
            tracing::info!(broker, "live link opened");
            let opened = Instant::now();
            let session = Session::open(&links, &peer, broker);
            let reason = tokio::select! {
                reason = session.run(socket) => reason,
                Some(connection) = self.replacement(hello.incarnation) => {
                    replacement = Some(connection);
                    CloseReason::Replaced
                }
            };
            // The drops of a planned restart need no action.
            let drops = peer.take_new_drops();
            if reason.is_expected() {
                tracing::info!(broker, reason = chain(&reason), "live link closed");
            } else {
                tracing::warn!(broker, reason = chain(&reason), "live link closed");
                links.hub.report_link_drops(broker, drops, "the link to it has failed");
            }
            if opened.elapsed() >= STABLE_AFTER {
                attempts = 0;
            }
        }
    }

    /// Waits for a connection that replaces the open one. An arbiter keeps its connection unless the peer
    /// has restarted. The other broker follows the arbiter's choice.
    async fn replacement(&mut self, incarnation: u64) -> Option<Connection> {
        let is_arbiter = self.links.local.is_arbiter_for(self.peer.node);
        loop {
            let connection = self.accepted.recv().await?;
            if !is_arbiter || connection.hello.incarnation != incarnation {
                return Some(connection);
            }
        }
    }
}

/// Dials until a connection opens. Failures are logged at debug level, because the Raft transport
/// already warns about an unreachable peer.
async fn dial(links: &Links, peer: &PeerEntry, attempts: &mut u32) -> Connection {
    loop {
        if *attempts > 0 {
            sleep(BACKOFF.delay(*attempts)).await;
        }
        *attempts = attempts.saturating_add(1);
        let url = peer.url.borrow().clone();
        let error = match links.local.dial(peer.node, &url).await {
            Ok(connection) => return connection,
            Err(error) => error,
        };
        tracing::debug!(peer = %peer.node, url, error = chain(&error), "cannot open a live link");
        // After any other error the peer is running, and may have chosen a connection of its own.
        if matches!(error, HandshakeError::Dial(_) | HandshakeError::Status(_)) {
            links.peers.stop_awaiting(peer);
        }
        if matches!(error, HandshakeError::Status(StatusCode::NOT_FOUND)) {
            sleep(UNSUPPORTED_INTERVAL).await;
        }
    }
}

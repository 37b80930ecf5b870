//! Carries [causal cluster time](crate::time) in the requests and replies of the peer RPC.

use std::time::Duration;

use erased::join_all;
use http::HeaderMap;
use messaging::catalog::CATALOG;
use serde::Serialize;

use super::{OpKind, PeerRequest, Router};
use crate::time::{MAX_LEAD_MS, Time};

/// The sender's cluster time in milliseconds. Older releases ignore it.
pub(crate) const HEADER: &str = "x-cluster-time";

/// Returns `None` unless the time is causal.
pub(crate) fn header_value(time: &Time) -> Option<String> {
    time.is_causal().then(|| time.now_ms().to_string())
}

/// Observes the time in a peer's headers. If there is one, the cluster has been archived.
pub(crate) fn receive(time: &Time, headers: &HeaderMap) {
    let time_ms = headers.get(HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    if let Some(time_ms) = time_ms {
        time.make_causal();
        time.observe(time_ms);
    }
}

/// A call that has no effect other than that of its headers.
#[derive(Serialize)]
struct ExchangeTime;

impl PeerRequest for ExchangeTime {
    const KIND: OpKind = OpKind::ExchangeTime;
    const IDEMPOTENT: bool = true;
    type Reply = ();
}

impl Router {
    /// Advances a causal time to that of every responsive broker, and theirs to this one.
    pub(crate) async fn exchange_time(&self) {
        if !self.node.time.is_causal() {
            return;
        }
        let others = self.peers.nodes().into_iter().filter(|node| *node != self.node.id());
        let calls = join_all(others.map(|node| self.call(node, CATALOG, &ExchangeTime)));
        // After this long, each clock has passed the time that the others had.
        let _ = tokio::time::timeout(Duration::from_millis(MAX_LEAD_MS), calls).await;
    }
}

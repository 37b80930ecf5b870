//! Makes gRPC clients prefer other nodes, while this node still serves clients that know no other.
//!
//! gRPC's default policy, `pick_first`, keeps its connection whatever the calls return, and after a
//! `GOAWAY` it starts again with the first address. It also dials the next address if a handshake takes
//! 250 ms (gRFC A61). A diverting node therefore closes its HTTP/2 connections gracefully, and delays the
//! handshake of new ones.
//!
//! This module is internal to Quartet.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Long enough for a client to dial two more addresses, and shorter than the usual probe timeout of 1 s.
const HANDSHAKE_DELAY: Duration = Duration::from_millis(750);
/// The time after which a client that has connected despite the delay must choose again.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(8);

/// The switch for all client listeners of a node. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Diversion(Arc<AtomicBool>);

impl Diversion {
    /// Starts or ends the diversion. A connection notices it at its next I/O or timer tick.
    pub fn set(&self, is_active: bool) {
        self.0.store(is_active, Relaxed);
    }

    #[must_use]
    pub fn is_active(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// The effect of a diversion on one HTTP/2 connection.
pub(crate) struct DiversionGate {
    /// Set if the connection was opened during a diversion.
    delay: Option<Pin<Box<Sleep>>>,
}

impl DiversionGate {
    pub(crate) fn new(is_diverting: bool) -> Self {
        Self { delay: is_diverting.then(|| Box::pin(sleep(HANDSHAKE_DELAY))) }
    }

    /// Waits until the connection may be served during a diversion. Returns true if it must close.
    pub(crate) fn poll_must_close(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        let Some(delay) = &mut self.delay else { return Poll::Ready(true) };
        ready!(delay.as_mut().poll(cx));
        Poll::Ready(delay.deadline().elapsed() >= MAX_CONNECTION_AGE)
    }
}

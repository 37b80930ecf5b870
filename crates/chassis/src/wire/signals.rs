//! The drain and the revocation of a token, either of which ends a connection.

use std::future::pending;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::CloseReason;
use crate::auth::Caller;
use crate::drain_period::DrainPeriod;

pub(super) struct Signals {
    /// `FuturesUnordered` polls a signal only after its wakeup. Polling a cancellation token directly
    /// would take a lock that all connections share.
    futures: FuturesUnordered<BoxFuture<'static, CloseReason>>,
}

impl Signals {
    pub(super) fn new(drain: &DrainPeriod, caller: &Caller) -> Self {
        let futures = FuturesUnordered::new();
        let draining = drain.started.clone().cancelled_owned();
        futures.push(draining.map(|()| CloseReason::Draining).boxed());
        if let Some(revocation) = caller.revocation() {
            futures.push(revocation.map(|()| CloseReason::Revoked).boxed());
        }
        Self { futures }
    }

    /// Waits for the first signal. It is cancel-safe.
    pub(super) async fn next(&mut self) -> CloseReason {
        match self.futures.next().await {
            Some(reason) => reason,
            None => pending().await,
        }
    }
}

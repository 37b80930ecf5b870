//! The monitor's verdict on one node, and the conditions under which it ends a request in flight.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::watch;

use super::verdict::Fault;

/// The duration from which a fault also ends the requests that are costly to interrupt. It is the time
/// after which a node counts its own disk as stalled.
const LASTING_FAULT: Duration = Duration::from_secs(5);

/// The kind of a request, by the cost of abandoning it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    /// A read, or a write with an idempotency key. Another node can serve it.
    Repeatable,
    /// Any other write. Its client gets an unknown outcome, so it outlasts a slow fsync.
    Unrepeatable,
    /// A long poll or an event stream. A node that responds ends these itself when it stalls.
    Waiting,
}

impl RequestKind {
    fn is_ended_by(self, fault: Fault) -> bool {
        match (self, fault) {
            (Self::Waiting, Fault::Unresponsive(duration))
            | (Self::Unrepeatable, Fault::DiskHangs(duration)) => duration >= LASTING_FAULT,
            (Self::Waiting, _) | (_, Fault::NotReady) => false,
            (Self::Repeatable | Self::Unrepeatable, _) => true,
        }
    }
}

/// The state that the monitor shares with the requests to an endpoint.
#[derive(Debug, Default)]
pub(crate) struct NodeHealth {
    fault: watch::Sender<Option<Fault>>,
    /// A request has succeeded since the monitor's last round.
    has_responded: AtomicBool,
}

impl NodeHealth {
    pub(crate) fn record_response(&self) {
        // Most calls only read, so the threads do not contend for the cache line.
        if !self.has_responded.load(Relaxed) {
            self.has_responded.store(true, Relaxed);
        }
    }

    pub(super) fn take_has_responded(&self) -> bool {
        self.has_responded.swap(false, Relaxed)
    }

    /// Sets the verdict, and returns the previous one.
    pub(super) fn replace(&self, verdict: Option<Fault>) -> Option<Fault> {
        let previous = *self.fault.borrow();
        if previous != verdict {
            self.fault.send_replace(verdict);
        }
        previous
    }

    pub(crate) fn is_ejected(&self) -> bool {
        self.fault.borrow().is_some()
    }

    /// Resolves to the reason when a request of this kind must stop waiting for the node.
    pub(crate) async fn failed(&self, kind: RequestKind) -> &'static str {
        let mut verdicts = self.fault.subscribe();
        loop {
            let verdict = *verdicts.borrow_and_update();
            if let Some(fault) = verdict.filter(|fault| kind.is_ended_by(*fault)) {
                return fault.reason();
            }
            // Cannot fail, because `self` owns the sender.
            let _ = verdicts.changed().await;
        }
    }
}

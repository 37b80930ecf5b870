//! Stall detection for the stateful services: a node is healthy only while it makes progress.
//!
//! Probes (`detector`, `disk`) report to one [`Progress`] per node. While a stall lasts, `/readyz`
//! fails with its reason and the service registration is withdrawn. The service gives up its
//! leadership and ends its clients' streams. The probes continue, so the node rejoins by itself.
//!
//! **Invariant:** a [`Cause::Quorum`] stall never restricts elections or peer traffic. All nodes
//! have one during a cold start.

mod detector;
mod disk;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use api::problem::Code;
use telemetry::metrics::{Counter, Family, Gauge, Registry};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::diversion::Diversion;
use crate::health::Health;
use crate::problem::Problem;

/// The kind of a stall. If there are several, the first is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Cause {
    /// Writes to the data directory hang or fail. A full disk is not a stall.
    Disk,
    /// The node cannot confirm with a majority that it is up to date.
    Quorum,
    /// Another node has taken over this node's role.
    Replaced,
}

impl Cause {
    /// The name of the readiness check, and the value of the `cause` label.
    const fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Quorum => "quorum",
            Self::Replaced => "replaced",
        }
    }
}

/// A condition under which a node makes no progress.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stall {
    /// The kind of the stall.
    pub cause: Cause,
    /// The description in `/readyz`.
    pub reason: String,
}

/// The stall state of a node. Clones share it.
#[derive(Clone, Debug)]
pub struct Progress(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// Notifies only when a stall starts or ends, because every stream subscribes to it.
    state: watch::Sender<State>,
    /// The number of the next detector. [`Progress::report`] has 0.
    next_source: AtomicUsize,
    draining: CancellationToken,
    health: Health,
    diversion: Diversion,
    stalled: Family<Gauge>,
    stalls: Family<Counter>,
}

#[derive(Debug)]
struct State {
    /// The reasons for the current stalls, by cause and source.
    reasons: BTreeMap<(Cause, usize), String>,
    serving: CancellationToken,
}

impl State {
    fn reason(&self, of: Cause) -> Option<&String> {
        self.reasons.iter().find_map(|((cause, _), reason)| (*cause == of).then_some(reason))
    }

    fn stall(&self) -> Option<Stall> {
        let ((cause, _), reason) = self.reasons.first_key_value()?;
        Some(Stall { cause: *cause, reason: reason.clone() })
    }
}

impl Default for Progress {
    /// Creates a state that belongs to no server.
    fn default() -> Self {
        Self::new(Health::default(), &Registry::default(), CancellationToken::new())
    }
}

impl Progress {
    pub(crate) fn new(health: Health, metrics: &Registry, draining: CancellationToken) -> Self {
        let state = State { reasons: BTreeMap::new(), serving: draining.child_token() };
        Self(Arc::new(Shared {
            state: watch::Sender::new(state),
            next_source: AtomicUsize::new(1),
            draining,
            health: health.without_checks(),
            diversion: Diversion::default(),
            stalled: metrics.gauges(
                "node_stalled",
                "1 while the node makes no progress and is therefore not ready, otherwise 0.",
                &["cause"],
            ),
            stalls: metrics.counters(
                "node_stalls",
                "Times that the node stopped making progress.",
                &["cause"],
            ),
        }))
    }

    /// Starts or ends a stall immediately, for a condition that needs no probe.
    pub fn report(&self, cause: Cause, verdict: Result<(), String>) {
        self.set(cause, 0, verdict);
    }

    fn set(&self, cause: Cause, source: usize, verdict: Result<(), String>) {
        let shared = &*self.0;
        let name = cause.name();
        shared.state.send_if_modified(|state| {
            let was_stalled = state.reason(cause).is_some();
            match verdict {
                Ok(()) => state.reasons.remove(&(cause, source)),
                Err(reason) => state.reasons.insert((cause, source), reason),
            };
            let reason = state.reason(cause).cloned();
            shared.health.set_stall(name, reason.clone());
            shared.stalled.with(&[name]).set_count(reason.is_some().into());
            // The series exists before the first stall, so that `increase` counts that one.
            let stalls = shared.stalls.with(&[name]);
            if reason.is_some() == was_stalled {
                return false;
            }
            if let Some(reason) = reason {
                tracing::warn!(cause = name, reason, "node is stalled; ending its client streams");
                stalls.inc();
                state.serving.cancel();
            } else {
                tracing::info!(cause = name, "node has recovered from a stall");
            }
            if state.reasons.is_empty() {
                state.serving = shared.draining.child_token();
            }
            true
        });
    }

    /// Returns the switch that sends gRPC clients to other nodes.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn diversion(&self) -> &Diversion {
        &self.0.diversion
    }

    /// Returns the current stall, if there is one.
    #[must_use]
    pub fn stall(&self) -> Option<Stall> {
        self.0.state.borrow().stall()
    }

    /// Returns true during a stall with this cause.
    #[must_use]
    pub fn is_stalled_by(&self, cause: Cause) -> bool {
        self.0.state.borrow().reason(cause).is_some()
    }

    /// Resolves when the node is stalled.
    pub fn stalled(&self) -> impl Future<Output = Stall> + Send + use<> {
        self.clone().until(State::stall)
    }

    /// Resolves when the node has a stall with this cause.
    pub fn stalled_by(&self, cause: Cause) -> impl Future<Output = ()> + Send + use<> {
        self.clone().until(move |state| state.reason(cause).map(|_| ()))
    }

    /// Resolves when the node has no stall with this cause.
    pub fn recovered_from(&self, cause: Cause) -> impl Future<Output = ()> + Send + use<> {
        self.clone().until(move |state| state.reason(cause).is_none().then_some(()))
    }

    /// Resolves when the node has no stall.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn recovered(&self) -> impl Future<Output = ()> + Send + use<> {
        self.clone().until(|state| state.reasons.is_empty().then_some(()))
    }

    async fn until<T>(self, find: impl Fn(&State) -> Option<T>) -> T {
        let mut state = self.0.state.subscribe();
        loop {
            if let Some(found) = find(&state.borrow_and_update()) {
                return found;
            }
            // Cannot fail, because `self` owns the sender.
            let _ = state.changed().await;
        }
    }

    /// Returns a token that a stall or the drain cancels. Each client stream needs a fresh one.
    #[must_use]
    pub fn serving(&self) -> CancellationToken {
        self.0.state.borrow().serving.clone()
    }

    /// Admits a new stream.
    ///
    /// # Errors
    ///
    /// Returns a 503 problem with the reason while the node is stalled.
    pub fn check(&self) -> Result<(), Problem> {
        let Some(Stall { cause, reason }) = self.stall() else { return Ok(()) };
        let code = if cause == Cause::Quorum { Code::NoLeader } else { Code::Unavailable };
        Err(Problem::new(code, format!("{reason}; connect to another node, or retry later")))
    }
}

#[cfg(test)]
mod tests {
    use telemetry::metrics::Format;

    use super::*;

    #[test]
    fn stall_fails_readiness_and_ends_streams_until_all_causes_are_gone() {
        let health = Health::default();
        let metrics = Registry::default();
        let draining = CancellationToken::new();
        let progress = Progress::new(health.clone(), &metrics, draining.clone());
        health.probe("disk", || Ok(()));
        let stream = progress.serving();
        progress.report(Cause::Quorum, Err("partitioned".into()));
        progress.report(Cause::Disk, Err("hung".into()));
        progress.report(Cause::Disk, Err("still hung".into()));
        assert!(stream.is_cancelled() && progress.check().is_err());
        let failures: Vec<_> =
            health.findings().into_iter().map(|finding| finding.failure).collect();
        assert_eq!(failures, [Some("still hung".into()), Some("partitioned".into())]);
        let text = metrics.encode(Format::Prometheus);
        assert!(text.contains("node_stalled{cause=\"disk\"} 1"), "{text}");
        assert!(text.contains("node_stalls_total{cause=\"disk\"} 1"), "{text}");

        progress.report(Cause::Disk, Ok(()));
        assert!(progress.serving().is_cancelled() && !health.is_ready());
        progress.report(Cause::Quorum, Ok(()));
        let stream = progress.serving();
        assert!(!stream.is_cancelled() && health.is_ready());
        draining.cancel();
        assert!(stream.is_cancelled());
    }
}

//! Readiness checks, which `/readyz` reports. Liveness (`/livez`) has no checks.
//!
//! **Invariant:** liveness depends only on this process. A check that needs a quorum, a leader or a
//! disk belongs to readiness, because a restart would not restore any of them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use mutex::Mutex;
use telemetry::ExportHealth;

use crate::probe_waits::PendingProbes;

/// The notice of a node whose spans do not reach the collector.
pub(crate) const TRACE_EXPORT: &str = "trace_export";

/// The named readiness checks of a server. Clones share them.
#[derive(Clone, Default)]
pub struct Health {
    checks: Arc<Mutex<BTreeMap<String, RegisteredCheck>>>,
    /// The verdicts of the stall detectors. A stall overrides a check of the same name.
    stalls: Arc<Mutex<BTreeMap<&'static str, Option<String>>>>,
    pub(crate) pending_probes: Arc<PendingProbes>,
    /// Notices that are listed only while they fail.
    transient_notices: Arc<Mutex<BTreeMap<&'static str, Probe>>>,
    /// `None` if the process has no OTLP exporter.
    trace_export: Arc<Mutex<Option<ExportHealth>>>,
}

#[derive(Clone)]
struct RegisteredCheck {
    probe: Probe,
    is_notice: bool,
}

/// Evaluates a check without blocking. The error is the reason for the failure.
type Probe = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// A handle through which a component sets the state of its check.
#[derive(Clone, Debug)]
pub struct Check {
    state: Arc<Mutex<Result<(), String>>>,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The check's name.
    pub name: String,
    /// The reason for the failure, or `None` if the check passes.
    pub failure: Option<String>,
    /// The check is informational: its failure does not affect readiness, because routing requests
    /// to another node would not help.
    pub is_notice: bool,
}

impl Finding {
    /// Returns true if this result makes the node not ready.
    #[must_use]
    pub fn blocks_readiness(&self) -> bool {
        self.failure.is_some() && !self.is_notice
    }
}

impl Health {
    /// Adds a check that fails with `reason` until its handle changes the state.
    pub fn check(&self, name: impl Into<String>, reason: impl Into<String>) -> Check {
        let check = Check { state: Arc::new(Mutex::new(Err(reason.into()))) };
        let state = Arc::clone(&check.state);
        self.probe(name, move || state.lock().clone());
        check
    }

    /// Adds a check that calls `probe` on every evaluation. It must not block.
    pub fn probe(
        &self,
        name: impl Into<String>,
        probe: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.checks
            .lock()
            .insert(name.into(), RegisteredCheck { probe: Arc::new(probe), is_notice: false });
    }

    /// Adds an informational [probe](Self::probe), which never affects readiness.
    pub fn notice(
        &self,
        name: impl Into<String>,
        probe: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.checks
            .lock()
            .insert(name.into(), RegisteredCheck { probe: Arc::new(probe), is_notice: true });
    }

    /// Adds a [notice](Self::notice) about a temporary condition. It is listed only while it fails.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn transient_notice(
        &self,
        name: &'static str,
        probe: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) {
        self.transient_notices.lock().insert(name, Arc::new(probe));
    }

    /// Lists the notice [`TRACE_EXPORT`] while exports fail.
    pub(crate) fn watch_trace_export(&self, export: ExportHealth) {
        *self.trace_export.lock() = Some(export.clone());
        self.transient_notice(TRACE_EXPORT, move || export.problem().map_or(Ok(()), Err));
    }

    /// Tests the span exporter. Returns `None` if there is none.
    pub(crate) async fn test_trace_export(&self) -> Option<Finding> {
        let export = self.trace_export.lock().clone()?;
        export.test().await;
        Some(Finding { name: TRACE_EXPORT.to_owned(), failure: export.problem(), is_notice: true })
    }

    /// Returns a handle that shares only the stalls. The probes own the service, which owns its
    /// `Progress`, so a full handle there would form a cycle and keep the WAL locked.
    pub(crate) fn without_checks(self) -> Self {
        Self { stalls: self.stalls, pending_probes: self.pending_probes, ..Self::default() }
    }

    pub(crate) fn set_stall(&self, name: &'static str, reason: Option<String>) {
        self.stalls.lock().insert(name, reason);
    }

    /// Evaluates all checks, in name order.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        let mut checks = self.checks.lock().clone();
        let stalls = self.stalls.lock().clone();
        for (name, reason) in stalls {
            if reason.is_some() || !checks.contains_key(name) {
                let probe = Arc::new(move || reason.clone().map_or(Ok(()), Err));
                checks.insert(name.to_owned(), RegisteredCheck { probe, is_notice: false });
            }
        }
        let transient_notices = self.transient_notices.lock().clone();
        for (name, probe) in transient_notices {
            if let Err(reason) = probe() {
                let probe = Arc::new(move || Err(reason.clone()));
                checks.insert(name.to_owned(), RegisteredCheck { probe, is_notice: true });
            }
        }
        let evaluate = |(name, RegisteredCheck { probe, is_notice }): (String, RegisteredCheck)| {
            Finding { name, failure: probe().err(), is_notice }
        };
        checks.into_iter().map(evaluate).collect()
    }

    /// Returns true if all checks other than notices pass.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.findings().iter().any(Finding::blocks_readiness)
    }
}

impl fmt::Debug for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.findings()).finish()
    }
}

impl Check {
    /// Marks the check as passing.
    pub fn pass(&self) {
        *self.state.lock() = Ok(());
    }

    /// Marks the check as failing. `/readyz` shows `reason`.
    pub fn fail(&self, reason: impl Into<String>) {
        *self.state.lock() = Err(reason.into());
    }

    /// Passes on `Ok`, fails on `Err`.
    pub fn set(&self, state: Result<(), String>) {
        *self.state.lock() = state;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_ready_when_all_checks_pass() {
        let health = Health::default();
        assert!(health.is_ready());
        let leader = health.check("leader", "no leader yet");
        health.probe("disk", || Ok(()));
        let failure = Some("no leader yet".to_owned());
        assert_eq!(
            health.findings()[1],
            Finding { name: "leader".into(), failure, is_notice: false }
        );
        assert!(!health.is_ready());
        leader.pass();
        health.notice("clock", || Err("it is wrong".to_owned()));
        assert!(health.is_ready());
    }
}

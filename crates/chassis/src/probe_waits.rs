//! The time for which the stall probes of a node have been waiting, as reported to gateways.
//!
//! A stall disconnects clients, so it starts only after several seconds. Sending new requests to another
//! node is harmless, so a gateway does that much earlier. It polls `/readyz` with [`MONITOR_HEADER`],
//! and the response then has the current [`Waits`].
//!
//! This module is internal to Quartet.

use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use mutex::Mutex;
use tokio::time::Instant;

/// Marks the `/readyz` requests of a gateway's node monitor.
pub const MONITOR_HEADER: HeaderName = HeaderName::from_static("x-quartet-monitor");
/// The interval of those requests.
pub const MONITOR_INTERVAL: Duration = Duration::from_millis(250);

const DISK_HEADER: HeaderName = HeaderName::from_static("x-quartet-disk-wait-ms");
const QUORUM_HEADER: HeaderName = HeaderName::from_static("x-quartet-quorum-wait-ms");
/// The time after its last request for which a gateway counts as monitoring this node.
const MONITOR_TIMEOUT: Duration = Duration::from_secs(2);
/// The time in which every monitor notices that the node is no longer ready.
const NOTICE_PERIOD: Duration = Duration::from_millis(600);

/// The age of a node's oldest pending probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waits {
    pub disk: Duration,
    pub quorum: Duration,
}

impl Waits {
    /// Returns `None` for the response of a release up to 0.3.0.
    #[must_use]
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let read = |name| {
            let text = headers.get(name)?.to_str().ok()?;
            text.parse().ok().map(Duration::from_millis)
        };
        Some(Self { disk: read(DISK_HEADER)?, quorum: read(QUORUM_HEADER)? })
    }

    pub(crate) fn add_to(self, headers: &mut HeaderMap) {
        headers.insert(DISK_HEADER, HeaderValue::from(self.disk.as_millis() as u64));
        headers.insert(QUORUM_HEADER, HeaderValue::from(self.quorum.as_millis() as u64));
    }
}

/// The resource that a probe waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Awaited {
    Disk,
    Quorum,
}

/// The pending probes of one node.
#[derive(Debug, Default)]
pub(crate) struct PendingProbes(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The start of each pending probe, by the number of its detector.
    started: BTreeMap<usize, (Awaited, Instant)>,
    expected_quorum_wait: Duration,
    monitored_at: Option<Instant>,
}

impl PendingProbes {
    pub(crate) fn start(&self, source: usize, awaited: Awaited) {
        self.0.lock().started.insert(source, (awaited, Instant::now()));
    }

    pub(crate) fn finish(&self, source: usize) {
        self.0.lock().started.remove(&source);
    }

    pub(crate) fn expect_quorum_wait(&self, wait: Duration) {
        self.0.lock().expected_quorum_wait = wait;
    }

    /// Records the request of a monitor, and returns the waits for its response.
    pub(crate) fn report(&self) -> Waits {
        let mut state = self.0.lock();
        state.monitored_at = Some(Instant::now());
        let mut waits = Waits::default();
        for (awaited, started) in state.started.values() {
            let longest = match awaited {
                Awaited::Disk => &mut waits.disk,
                Awaited::Quorum => &mut waits.quorum,
            };
            *longest = started.elapsed().max(*longest);
        }
        waits.quorum = waits.quorum.saturating_sub(state.expected_quorum_wait);
        waits
    }

    pub(crate) fn is_monitored(&self) -> bool {
        self.0.lock().monitored_at.is_some_and(|at| at.elapsed() < MONITOR_TIMEOUT)
    }

    /// Returns the minimum time between failing `/readyz` and closing the listeners. A request that a
    /// gateway writes to a closing connection has an unknown outcome.
    pub(crate) fn notice_period(&self) -> Duration {
        if self.is_monitored() { NOTICE_PERIOD } else { Duration::ZERO }
    }
}

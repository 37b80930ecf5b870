//! The HTTP client metric `http_client_request_duration_seconds`, with one observation per attempt.
//!
//! The metric is process-wide and appears in every registry passed to [`register_client_metrics`].
//! The server address is its only unbounded label. The series of an address are removed with its
//! last [`Peer`], so short-lived peers do not accumulate.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Instant;

use http::Method;
use mutex::{Mutex, RwLock};

use crate::clock::now;
use crate::method::known_method;
use crate::metrics::{Family, Histogram, Registry, SECONDS};
use crate::trace::{self, TraceContext};

const NAME: &str = "http_client_request_duration_seconds";

const LABELS: &[&str] = &[
    "http_request_method",
    "server_address",
    "server_port",
    "http_response_status_code",
    "error_type",
];

static DURATIONS: LazyLock<Family<Histogram>> =
    LazyLock::new(|| Family::new(LABELS, || Histogram::new(SECONDS)));

/// The live peers by address, so that clients of the same address share its series.
static PEERS: Mutex<BTreeMap<Address, Weak<PeerState>>> = Mutex::new(BTreeMap::new());

type Address = (Box<str>, u16);

/// Adds the process-wide client metric to `registry`.
pub fn register_client_metrics(registry: &Registry) {
    let help = "Duration of outgoing HTTP requests until the response headers arrive, per attempt.";
    registry.register_family(NAME, help, &DURATIONS);
}

/// A server that this process calls. Clones share it.
#[derive(Clone, Debug)]
pub struct Peer(Arc<PeerState>);

#[derive(Debug)]
struct PeerState {
    address: Address,
    /// A peer has few series, so a scan is faster than a hash lookup.
    series: RwLock<Vec<(Key, Histogram)>>,
}

/// The labels that differ between the series of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Key {
    method: &'static str,
    /// 0 if there was no response.
    status: u16,
    /// Empty if there was a response.
    error: &'static str,
}

impl Peer {
    /// Returns the handle for this host and port.
    #[must_use]
    pub fn new(host: &str, port: u16) -> Self {
        let address = (host.into(), port);
        let mut peers = PEERS.lock();
        if let Some(existing) = peers.get(&address).and_then(Weak::upgrade) {
            return Self(existing);
        }
        let state = Arc::new(PeerState { address: address.clone(), series: RwLock::default() });
        peers.insert(address, Arc::downgrade(&state));
        Self(state)
    }

    /// Starts measuring an attempt in the current trace context.
    pub fn begin(&self, method: &Method) -> Attempt {
        let context = trace::current();
        Attempt { peer: self.clone(), method: known_method(method), context, start: now() }
    }
}

/// An attempt in flight. If it is dropped, it is not recorded.
#[derive(Debug)]
#[must_use = "the call is measured when it ends"]
pub struct Attempt {
    peer: Peer,
    method: &'static str,
    context: Option<TraceContext>,
    start: Instant,
}

impl Attempt {
    /// Records that the response headers have arrived.
    pub fn answered(self, status: u16) {
        self.finish(status, "");
    }

    /// Records a failure without a response. `error_type` must come from a closed set.
    pub fn failed(self, error_type: &'static str) {
        self.finish(0, error_type);
    }

    fn finish(self, status: u16, error: &'static str) {
        let seconds = now().duration_since(self.start).as_secs_f64();
        let key = Key { method: self.method, status, error };
        self.peer.0.observe(key, seconds, self.context);
    }
}

impl PeerState {
    fn observe(&self, key: Key, seconds: f64, context: Option<TraceContext>) {
        let series = self.series.read();
        if let Some((_, histogram)) = series.iter().find(|(existing, _)| *existing == key) {
            return histogram.observe_for(seconds, context);
        }
        drop(series);
        let histogram = self.with_values(key, |values| DURATIONS.with(values));
        let mut series = self.series.write();
        if !series.iter().any(|(existing, _)| *existing == key) {
            series.push((key, histogram.clone()));
        }
        histogram.observe_for(seconds, context);
    }

    fn with_values<T>(&self, key: Key, then: impl FnOnce(&[&str]) -> T) -> T {
        let (host, port) = &self.address;
        let port = port.to_string();
        let status = key.status.to_string();
        // By the semantic conventions, an error status is also the `error.type`.
        let error = if key.status >= 400 { &status } else { key.error };
        let status = if key.status > 0 { status.as_str() } else { "" };
        then(&[key.method, host, &port, status, error])
    }
}

impl Drop for PeerState {
    fn drop(&mut self) {
        let mut peers = PEERS.lock();
        // A new handle for the address may have been created since the last one was dropped.
        if peers.get(&self.address).is_some_and(|existing| existing.strong_count() > 0) {
            return;
        }
        peers.remove(&self.address);
        let series = std::mem::take(&mut *self.series.write());
        for (key, _) in series {
            self.with_values(key, |values| DURATIONS.remove(values));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Format;

    fn lines(registry: &Registry, host: &str) -> Vec<String> {
        let text = registry.encode(Format::OpenMetrics);
        let ours = text.lines().filter(|line| line.contains(host) && line.contains("_count{"));
        ours.map(ToOwned::to_owned).collect()
    }

    #[test]
    fn attempts_are_counted_by_method_peer_and_outcome() {
        let registry = Registry::default();
        register_client_metrics(&registry);
        let peer = Peer::new("outcomes.test", 7070);
        peer.begin(&Method::GET).answered(200);
        peer.begin(&Method::GET).answered(200);
        peer.begin(&Method::from_bytes(b"BREW").unwrap()).answered(418);
        Peer::new("outcomes.test", 7070).begin(&Method::PUT).failed("timeout");
        drop(peer.begin(&Method::GET));
        let mut found = lines(&registry, "outcomes.test");
        found.sort();
        let line = |method: &str, status: &str, error: &str, count: u32| {
            format!(
                "{NAME}_count{{http_request_method=\"{method}\",server_address=\"outcomes.test\",\
                 server_port=\"7070\",http_response_status_code=\"{status}\",\
                 error_type=\"{error}\"}} {count}"
            )
        };
        let expected = [
            line("GET", "200", "", 2),
            line("PUT", "", "timeout", 1),
            line("_OTHER", "418", "418", 1),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn series_are_removed_with_last_peer_handle() {
        let registry = Registry::default();
        register_client_metrics(&registry);
        let first = Peer::new("gone.test", 1);
        let second = Peer::new("gone.test", 1);
        first.begin(&Method::GET).answered(200);
        drop(first);
        assert_eq!(lines(&registry, "gone.test").len(), 1);
        drop(second);
        assert_eq!(lines(&registry, "gone.test"), Vec::<String>::new());
        Peer::new("gone.test", 1).begin(&Method::GET).answered(200);
    }
}

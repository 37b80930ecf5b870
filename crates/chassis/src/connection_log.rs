//! The metrics and log lines of a listener's connections: how many are open, and why the server has
//! rejected or closed one.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use mutex::Mutex;
use telemetry::metrics::{Counter, Family, Gauge, Registry};
use tokio::time::Instant;

use crate::config::Purpose;
use crate::connection_table::{Connections, Listing, Registration};

/// Minimum time between two warnings with the same listener and reason. Clients cause these events, so
/// they must not be able to flood the log.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The reason for which a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloseReason {
    /// The client has closed or reset the connection.
    ClientClosed,
    /// The protocol ends the connection in an ordinary way, for example after `QUIT`.
    Finished,
    /// The node is shutting down.
    Draining,
    /// The service has not started yet.
    Starting,
    /// The client's address has used up its share of the listener's connections.
    AddressLimit,
    /// The TLS handshake has failed, a record was invalid, or the client has sent plaintext.
    Tls,
    /// The client has not logged in before the deadline.
    LoginTimeout,
    /// The client's credentials were rejected, or it has sent a request without them.
    LoginFailed,
    /// The client's token has expired, was removed or has lost a permission.
    Revoked,
    /// The client has sent no request for too long.
    IdleTimeout,
    /// The rest of a request has not arrived in time.
    RequestTimeout,
    /// A request exceeds the protocol's size limit.
    FrameTooLarge,
    /// The client has violated the protocol.
    Malformed,
    /// The client does not read its replies or messages fast enough.
    SlowReader,
    /// The memory budget has no capacity for the connection's buffers.
    MemoryBudget,
    /// The client's machine acknowledges neither data nor keepalive probes.
    Unresponsive,
}

/// The text that operators see for a [`CloseReason`].
struct Description {
    label: &'static str,
    cause: &'static str,
}

impl CloseReason {
    /// Classifies the error of a read or a write.
    pub(crate) fn of_io_error(error: &io::Error) -> Self {
        match error.kind() {
            // After a timeout, the kernel reports the last routing error instead, if it has seen one.
            ErrorKind::TimedOut | ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => {
                Self::Unresponsive
            }
            _ if error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) => Self::Tls,
            _ => Self::ClientClosed,
        }
    }

    /// Returns true for an end that is not reported, because nothing has gone wrong.
    pub(crate) const fn is_ordinary(self) -> bool {
        self.description().is_none()
    }

    const fn description(self) -> Option<Description> {
        const fn text(label: &'static str, cause: &'static str) -> Option<Description> {
            Some(Description { label, cause })
        }
        match self {
            Self::ClientClosed | Self::Finished | Self::Draining => None,
            Self::Starting => text("starting", "the service has not started yet"),
            Self::AddressLimit => text(
                "address_limit",
                "the client's address has too many connections (limits.address_share)",
            ),
            Self::Tls => text("tls", "the client has sent plaintext or an invalid TLS record"),
            Self::LoginTimeout => text(
                "login_timeout",
                "the client did not log in within limits.body_timeout_seconds",
            ),
            Self::LoginFailed => text("login_failed", "the client has no valid credentials"),
            Self::Revoked => text("revoked", "the client's token has expired or was revoked"),
            Self::IdleTimeout => {
                text("idle_timeout", "the client has sent no request for too long")
            }
            Self::RequestTimeout => {
                text("request_timeout", "the rest of a request did not arrive in time")
            }
            Self::FrameTooLarge => text("frame_too_large", "a request exceeds the size limit"),
            Self::Malformed => {
                text("malformed", "a request is malformed; check the client's protocol and port")
            }
            Self::SlowReader => text("slow_reader", "the client does not read fast enough"),
            Self::MemoryBudget => text("memory_budget", "limits.max_buffered_bytes is exhausted"),
            Self::Unresponsive => {
                text("unresponsive", "the client acknowledges neither data nor keepalive probes")
            }
        }
    }
}

/// The logs of all listeners of a process.
#[derive(Debug)]
pub(crate) struct ConnectionLogs {
    open: Family<Gauge>,
    closed: Family<Counter>,
    limit_reached: Family<Counter>,
    by_listener: BTreeMap<&'static str, Arc<ConnectionLog>>,
    pub(crate) connections: Connections,
}

impl ConnectionLogs {
    pub(crate) fn new(metrics: &Registry) -> Self {
        Self {
            open: metrics.gauges(
                "listener_connections",
                "Open connections that count against `limits.max_connections`.",
                &["listener"],
            ),
            closed: metrics.counters(
                "listener_closed_connections",
                "Connections that the node has rejected or closed forcibly, by reason.",
                &["listener", "reason"],
            ),
            limit_reached: metrics.counters(
                "listener_limit_reached",
                "Times that a listener has stopped accepting because it had `limits.max_connections` connections.",
                &["listener"],
            ),
            by_listener: BTreeMap::new(),
            connections: Connections::new(),
        }
    }

    /// Returns the log of the listener whose setting is `listener`. All its addresses share it.
    pub(crate) fn of_listener(&mut self, listener: &'static str) -> Arc<ConnectionLog> {
        let has_clients = listener != Purpose::Peers.listener_name();
        let log = self.by_listener.entry(listener).or_insert_with(|| {
            Arc::new(ConnectionLog {
                listener,
                open: self.open.with(&[listener]),
                closed: self.closed.clone(),
                limit_reached: self.limit_reached.with(&[listener]),
                warnings: Mutex::default(),
                connections: has_clients.then(|| self.connections.clone()),
            })
        });
        Arc::clone(log)
    }
}

/// Counts and logs the connections of one listener.
#[derive(Debug)]
pub(crate) struct ConnectionLog {
    listener: &'static str,
    open: Gauge,
    closed: Family<Counter>,
    limit_reached: Counter,
    warnings: Mutex<BTreeMap<&'static str, LastWarning>>,
    /// `None` for the peer listener, whose connections are not listed.
    connections: Option<Connections>,
}

#[derive(Debug)]
struct LastWarning {
    at: Instant,
    /// The events since then, which have had no warning.
    suppressed: u64,
}

/// Counts and lists a connection as open until it is dropped.
#[derive(Debug)]
pub(crate) struct OpenConnection {
    gauge: Gauge,
    registration: Option<Registration>,
}

impl OpenConnection {
    pub(crate) fn listing(&self) -> Listing {
        self.registration.as_ref().map(Registration::listing).unwrap_or_default()
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.gauge.dec();
    }
}

impl ConnectionLog {
    pub(crate) fn count_open(&self, client: SocketAddr) -> OpenConnection {
        self.open.inc();
        let register = |connections: &Connections| connections.register(self.listener, client);
        let registration = self.connections.as_ref().map(register);
        OpenConnection { gauge: self.open.clone(), registration }
    }

    /// Reports the end of a connection, unless it [is ordinary](CloseReason::is_ordinary).
    pub(crate) fn report(&self, reason: CloseReason, peer: Option<SocketAddr>) {
        if let Some(description) = reason.description() {
            self.report_with_cause(reason, peer, &description.cause);
        }
    }

    /// Like [`Self::report`], with a more specific cause for the log line.
    pub(crate) fn report_with_cause(
        &self,
        reason: CloseReason,
        peer: Option<SocketAddr>,
        cause: &dyn Display,
    ) {
        let Some(Description { label, .. }) = reason.description() else { return };
        let listener = self.listener;
        let peer = peer.map(tracing::field::display);
        // Connection pools leave connections idle, and clients reconnect while a node starts.
        let is_routine = matches!(reason, CloseReason::IdleTimeout | CloseReason::Starting);
        if !is_routine && let Some(suppressed) = self.claim_warning(label) {
            tracing::warn!(listener, reason = label, peer, %cause, suppressed, "closed a connection");
        } else {
            tracing::debug!(listener, reason = label, peer, %cause, "closed a connection");
        }
        self.closed.with(&[listener, label]).inc();
    }

    /// Reports that the listener stops accepting until one of its connections closes.
    pub(crate) fn report_limit_reached(&self) {
        if let Some(suppressed) = self.claim_warning("limit_reached") {
            tracing::warn!(
                listener = self.listener,
                suppressed,
                "connection limit reached, so new connections wait; raise limits.max_connections \
                 or the open file limit"
            );
        }
        self.limit_reached.inc();
    }

    /// Returns `None` if an event must not have a warning. Otherwise it returns the number of events
    /// that have had none since the previous warning.
    fn claim_warning(&self, label: &'static str) -> Option<u64> {
        let now = Instant::now();
        let mut warnings = self.warnings.lock();
        if let Some(last) = warnings.get_mut(label)
            && now < last.at + WARNING_INTERVAL
        {
            last.suppressed += 1;
            return None;
        }
        let previous = warnings.insert(label, LastWarning { at: now, suppressed: 0 });
        Some(previous.map_or(0, |previous| previous.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_reason_warns_once_per_interval_with_number_of_suppressed_events() {
        let log = ConnectionLogs::new(&Registry::default()).of_listener("listen");
        assert_eq!(log.claim_warning("tls"), Some(0));
        assert_eq!(log.claim_warning("tls"), None);
        assert_eq!(log.claim_warning("tls"), None);
        assert_eq!(log.claim_warning("malformed"), Some(0));
        tokio::time::advance(WARNING_INTERVAL).await;
        assert_eq!(log.claim_warning("tls"), Some(2));
        assert_eq!(log.claim_warning("tls"), None);
    }
}

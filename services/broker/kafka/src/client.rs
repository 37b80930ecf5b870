//! The context in which the requests of one connection run.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use broker_core::Broker;
use chassis::Caller;
use kafka::Error;
use kafka::protocol::RequestHeader;

use crate::last_commit::LastCommit;
use crate::read_ahead::ReadAhead;
use crate::server::Server;
use crate::unserved::{Reason, Sender};

/// One connection's client. Each request in flight has a clone.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) server: Arc<Server>,
    /// The name of the listener that it has connected to, or `None` for the default listener.
    pub(crate) listener: Option<Arc<str>>,
    pub(crate) address: SocketAddr,
    /// The address that it has connected to.
    pub(crate) local_address: SocketAddr,
    pub(crate) caller: Caller,
    /// The `client.id` of its first request.
    pub(crate) id: Option<Arc<str>>,
    /// The name and the version of its library, if it has sent them.
    pub(crate) software: Option<Arc<str>>,
    /// It has identified itself as Kafka's Java client.
    pub(crate) is_java: bool,
    /// It adds partitions to its transactions itself, and was not offered `transaction.version`. Such a
    /// client may send the highest version of each request without expecting a new epoch.
    pub(crate) keeps_older_transactions: bool,
    pub(crate) read_ahead: ReadAhead,
    pub(crate) last_commit: LastCommit,
    /// The number of times that librdkafka has found no coordinator for a group.
    pub(crate) failed_lookups: Arc<AtomicU32>,
}

impl Client {
    pub(crate) fn is_librdkafka(&self) -> bool {
        let software = self.software.as_deref().unwrap_or_default();
        software.contains("rdkafka") || software.starts_with("confluent-kafka")
    }

    pub(crate) fn is_franz_go(&self) -> bool {
        self.software.as_deref().is_some_and(|software| software.starts_with("kgo "))
    }

    pub(crate) fn broker(&self) -> &Broker {
        &self.server.broker
    }

    /// Counts and logs a request that the broker cannot serve.
    pub(crate) fn report_unserved(
        &self,
        header: Option<&RequestHeader>,
        reason: Reason,
        cause: &str,
    ) {
        let sender = Sender {
            id: self.id.as_deref(),
            software: self.software.as_deref(),
            address: self.address,
            principal: self.caller.name(),
        };
        self.server.unserved.report(&sender, header, reason, cause);
    }

    /// Counts an error in the metrics, and logs it.
    pub(crate) fn report(&self, error: &Error) {
        self.server.errors.with(&[&format!("{:?}", error.code)]).inc();
        let reason = error.message.as_deref();
        tracing::debug!(peer = %self.address, code = ?error.code, reason, "Kafka request failed");
    }
}

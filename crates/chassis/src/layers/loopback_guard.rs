//! Rejects the requests of a public gateway on a listener that relies on being on loopback.
//!
//! The gateway's mark names the port to which it has connected. An application that authenticates its
//! users may therefore pass their headers on to a node.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use api::headers::PUBLIC;
use api::problem::Code;
use http::{HeaderMap, HeaderValue};

use crate::config::{Purpose, ServiceInfo};
use crate::context::Context;
use crate::problem::Problem;

/// The loopback ports of a node that require neither a token nor a client certificate.
#[derive(Debug)]
pub(super) struct LoopbackGuard {
    service: &'static str,
    client_ports: Vec<HeaderValue>,
    peer_ports: Vec<HeaderValue>,
    own_authentication: Arc<OnceLock<Arc<AtomicBool>>>,
}

impl LoopbackGuard {
    pub(super) fn new(context: &Context<ServiceInfo>) -> Self {
        let ServiceInfo { service, base, auth, .. } = &*context.config;
        let listeners = context.listeners();
        let mut client_ports = Vec::new();
        let mut peer_ports = Vec::new();
        for endpoint in &listeners.endpoints {
            if base.insecure || !endpoint.address.ip().is_loopback() {
                continue;
            }
            let port = HeaderValue::from(endpoint.address.port());
            let requires_certificate = endpoint.is_tls && base.tls.requires_client_certificate();
            match endpoint.purpose {
                Purpose::Peers if endpoint.is_tls => (),
                Purpose::Peers => peer_ports.push(port),
                _ if auth.is_on() || requires_certificate => (),
                _ => client_ports.push(port),
            }
        }
        let own_authentication = Arc::clone(&listeners.own_authentication);
        Self { service, client_ports, peer_ports, own_authentication }
    }

    /// Rejects a request that a public gateway has sent to one of the ports.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Problem> {
        let Some(port) = headers.get(PUBLIC) else { return Ok(()) };
        if self.peer_ports.contains(port) {
            let detail =
                "the peer listener does not serve a public gateway; use the address in `listen`";
            return Err(Problem::new(Code::Forbidden, detail));
        }
        let authenticates = self.own_authentication.get().is_some_and(|flag| flag.load(Relaxed));
        if authenticates || !self.client_ports.contains(port) {
            return Ok(());
        }
        let detail = format!(
            "`{}` has no authentication and relies on being on loopback, so it does not serve a \
             gateway on a public address; set auth.tokens_file in that service, or start it or the \
             gateway with --insecure",
            self.service
        );
        Err(Problem::new(Code::Forbidden, detail))
    }
}

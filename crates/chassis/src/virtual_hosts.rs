//! The hooks with which a proxy gives each host its own certificate and response headers.
//!
//! This module is internal to Quartet.

use std::fmt;
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use http::HeaderMap;
use http::header::{SET_COOKIE, VARY};
use rustls::sign::CertifiedKey;

/// The properties of a proxy's hosts.
pub trait VirtualHosts: fmt::Debug + Send + Sync {
    /// Returns the certificate for a server name (SNI). It takes precedence over those of `[tls]`.
    fn certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>>;

    /// Returns the headers for the response to `request`, whichever layer produces it.
    fn response_headers(&self, request: &Request) -> Option<Arc<HeaderMap>>;
}

/// Empty until the service has started, which is after its listeners.
pub(crate) type HostsSlot = Arc<OnceLock<Arc<dyn VirtualHosts>>>;

/// An address in `listen` or `extra_listen`.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct ClientListener {
    /// The local port.
    pub port: u16,
    /// The node itself terminates TLS.
    pub is_tls: bool,
    /// A load balancer terminates TLS.
    pub is_public_https: bool,
}

/// Sets a host's headers. Replacing `Set-Cookie` or `Vary` would break sessions and caches.
pub(crate) fn set_headers(response: &mut HeaderMap, headers: &HeaderMap) {
    for (name, value) in headers {
        if name == SET_COOKIE || name == VARY {
            response.append(name, value.clone());
        } else {
            response.insert(name, value.clone());
        }
    }
}

//! A TLS session cache that can be cleared.
//!
//! A resumed session exchanges no certificates, so it would outlast a removed CA or a replaced client
//! certificate.

use mutex::Mutex;
use rustls::NamedGroup;
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue,
};
use rustls::pki_types::ServerName;

/// The default of rustls.
const MAX_SESSIONS: usize = 256;

/// The sessions of one client. The cache is allocated on first use.
#[derive(Debug, Default)]
pub(crate) struct Sessions(Mutex<Option<ClientSessionMemoryCache>>);

impl Sessions {
    pub(super) fn clear(&self) {
        *self.0.lock() = None;
    }

    fn with<T>(&self, access: impl FnOnce(&ClientSessionMemoryCache) -> T) -> T {
        access(self.0.lock().get_or_insert_with(|| ClientSessionMemoryCache::new(MAX_SESSIONS)))
    }
}

impl ClientSessionStore for Sessions {
    fn set_kx_hint(&self, server: ServerName<'static>, group: NamedGroup) {
        self.with(|cache| cache.set_kx_hint(server, group));
    }

    fn kx_hint(&self, server: &ServerName<'_>) -> Option<NamedGroup> {
        self.with(|cache| cache.kx_hint(server))
    }

    fn set_tls12_session(&self, server: ServerName<'static>, value: Tls12ClientSessionValue) {
        self.with(|cache| cache.set_tls12_session(server, value));
    }

    fn tls12_session(&self, server: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.with(|cache| cache.tls12_session(server))
    }

    fn remove_tls12_session(&self, server: &ServerName<'static>) {
        self.with(|cache| cache.remove_tls12_session(server));
    }

    fn insert_tls13_ticket(&self, server: ServerName<'static>, value: Tls13ClientSessionValue) {
        self.with(|cache| cache.insert_tls13_ticket(server, value));
    }

    fn take_tls13_ticket(&self, server: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.with(|cache| cache.take_tls13_ticket(server))
    }
}

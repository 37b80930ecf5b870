//! Selects the key exchange group that the client prefers.
//!
//! A rustls server selects P-384 whenever the client lists it. Most clients list it but send a key
//! share for X25519, so they would need a second round trip and a much slower curve. rustls has no
//! option for this, so a listener keeps a second configuration without P-384.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::server::ResolvesServerCert;
use rustls::{NamedGroup, ServerConfig};

/// Two configurations of a listener that differ only in their key exchange groups.
pub(super) struct ServerConfigs {
    all_groups: Arc<ServerConfig>,
    without_p384: Arc<ServerConfig>,
}

impl ServerConfigs {
    /// Calls `configure` with each variant of `provider`.
    pub(super) fn new<E>(
        mut provider: CryptoProvider,
        configure: impl Fn(Arc<CryptoProvider>) -> Result<ServerConfig, E>,
    ) -> Result<Self, E> {
        let all_groups = Arc::new(configure(Arc::new(provider.clone()))?);
        provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
        let mut without_p384 = configure(Arc::new(provider))?;
        without_p384.session_storage = Arc::clone(&all_groups.session_storage);
        Ok(Self { all_groups, without_p384: Arc::new(without_p384) })
    }

    /// Returns a copy that serves other certificates.
    pub(super) fn with_certificates(&self, resolver: &Arc<dyn ResolvesServerCert>) -> Self {
        let copy = |config: &ServerConfig| {
            let mut config = config.clone();
            config.cert_resolver = Arc::clone(resolver);
            Arc::new(config)
        };
        Self { all_groups: copy(&self.all_groups), without_p384: copy(&self.without_p384) }
    }

    /// Returns the configuration with which rustls selects the first supported group of `offered`.
    pub(super) fn select(&self, offered: &[NamedGroup]) -> Arc<ServerConfig> {
        let supported = &self.all_groups.crypto_provider().kx_groups;
        let is_supported =
            |name: &&NamedGroup| supported.iter().any(|group| group.name() == **name);
        Arc::clone(match offered.iter().find(is_supported) {
            Some(NamedGroup::secp384r1) | None => &self.all_groups,
            Some(_) => &self.without_p384,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_groups_do_not_affect_selection() {
        let configs = ServerConfigs::new(tls_provider::ring(), |provider| {
            let builder = ServerConfig::builder_with_provider(provider);
            let certificates = Arc::new(rustls::server::ResolvesServerCertUsingSni::new());
            let builder = builder.with_safe_default_protocol_versions();
            builder.map(|builder| builder.with_no_client_auth().with_cert_resolver(certificates))
        })
        .unwrap();
        let browser = [NamedGroup::X25519MLKEM768, NamedGroup::X25519, NamedGroup::secp384r1];
        assert!(Arc::ptr_eq(&configs.select(&browser), &configs.without_p384));
        let large_curves = [NamedGroup::secp521r1, NamedGroup::secp384r1, NamedGroup::X25519];
        assert!(Arc::ptr_eq(&configs.select(&large_curves), &configs.all_groups));
    }
}

//! The cryptography of all TLS connections.
//!
//! This crate is internal to Quartet, so any release may change its items.

use rustls::crypto::CryptoProvider;

/// Returns the provider that *ring* backs.
///
/// rustls deprecates it, because it has no post-quantum key exchange. The other provider of rustls
/// compiles aws-lc, which would be a second set of ciphers beside *ring*.
#[must_use]
#[expect(deprecated, reason = "the one place that selects the provider")]
pub fn ring() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

//! The cryptography of all TLS connections.
//!
//! This crate is internal to Quartet, so any release may change its items.

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};

/// Returns the provider that *ring* backs.
///
/// rustls deprecates it, because it has no post-quantum key exchange. The other provider of rustls
/// compiles aws-lc, which would be a second set of ciphers beside *ring*.
///
/// A client sends a key share for the first group. rustls lists P-384 first, which is by far the
/// slowest group, and which costs a second round trip with a server that prefers X25519.
#[must_use]
#[expect(deprecated, reason = "the one place that selects the provider")]
pub fn ring() -> CryptoProvider {
    let kx_groups = vec![X25519, SECP256R1, SECP384R1];
    CryptoProvider { kx_groups, ..rustls::crypto::ring::default_provider() }
}

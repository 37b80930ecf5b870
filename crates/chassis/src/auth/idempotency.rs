//! Scopes idempotency keys to the client that sent them.
//!
//! A service stores a hash of the client's identity and the key in place of the key. Stored formats
//! and peer messages therefore carry no identity.

use sha2::{Digest as _, Sha256};

/// The identity of an authenticated client. Tokens with the same name are one principal, so a retry
/// is still recognized after a token rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Principal<'a> {
    /// The name of a token in the tokens file.
    Token(&'a str),
    /// The name of a user that the service manages itself.
    User(&'a str),
}

impl Principal<'_> {
    /// Derives the key to store for this principal's idempotency key: 32 hexadecimal digits.
    #[must_use]
    pub fn scope(self, key: &[u8]) -> String {
        let (kind, name) = match self {
            Self::Token(name) => (b't', name),
            Self::User(name) => (b'u', name),
        };
        let digest = Sha256::new()
            .chain_update([kind])
            .chain_update((name.len() as u64).to_be_bytes())
            .chain_update(name)
            .chain_update(key)
            .finalize();
        let half = digest[..16].iter().fold(0, |half, byte| (half << 8) | u128::from(*byte));
        format!("{half:032x}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Services store the result, so the derivation must not change.
    #[test]
    fn scoped_key_is_stable() {
        assert_eq!(Principal::Token("ann").scope(b"k"), "5751e2e2ec3389125aa6b9bfe2056e0b");
    }

    #[test]
    fn different_principals_get_different_keys() {
        let key = Principal::Token("ann").scope(b"k");
        assert_ne!(key, Principal::User("ann").scope(b"k"));
        assert_ne!(key, Principal::Token("an").scope(b"nk"));
    }
}

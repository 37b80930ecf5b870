//! Encrypts secrets for storage in another service.
//!
//! The cipher is ChaCha20-Poly1305 (RFC 8439). Each message has its own key, derived with
//! HKDF-SHA256 (RFC 5869) from a secret of the gateways and a random salt. The binding is the
//! associated data, so a sealed value also proves that a gateway stored it for exactly this object.
//!
//! Format: base64 of the salt, the ciphertext and the tag.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom as _, SystemRandom};

const SALT_BYTES: usize = 32;

/// The cipher for one kind of value.
pub(crate) struct Cipher {
    /// The HKDF context. A new format gets a new version here.
    pub context: &'static [u8],
}

impl Cipher {
    /// Seals `plaintext` for `binding`. Returns `None` if the system has no randomness.
    pub(crate) fn seal(&self, secret: &[u8], binding: &[u8], plaintext: &[u8]) -> Option<String> {
        let mut salt = [0; SALT_BYTES];
        SystemRandom::new().fill(&mut salt).ok()?;
        let mut sealed = plaintext.to_vec();
        self.key(secret, &salt)?
            .seal_in_place_append_tag(nonce(), Aad::from(binding), &mut sealed)
            .ok()?;
        Some(BASE64.encode([&salt[..], &sealed[..]].concat()))
    }

    /// Returns the plaintext, or `None` unless it was sealed with this secret for this binding.
    pub(crate) fn open(&self, secret: &[u8], binding: &[u8], sealed: &str) -> Option<Vec<u8>> {
        let mut bytes = BASE64.decode(sealed).ok()?;
        let (salt, ciphertext) = bytes.split_at_mut_checked(SALT_BYTES)?;
        let plaintext =
            self.key(secret, salt)?.open_in_place(nonce(), Aad::from(binding), ciphertext).ok()?;
        Some(plaintext.to_vec())
    }

    fn key(&self, secret: &[u8], salt: &[u8]) -> Option<LessSafeKey> {
        let extracted = Salt::new(HKDF_SHA256, salt).extract(secret);
        let info = [self.context];
        let key = extracted.expand(&info, &CHACHA20_POLY1305).ok()?;
        Some(LessSafeKey::new(UnboundKey::from(key)))
    }
}

/// A constant nonce is safe because each key encrypts one message.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CIPHER: Cipher = Cipher { context: b"test" };

    #[test]
    fn sealed_value_opens_only_with_its_secret_and_call() {
        let sealed = CIPHER.seal(b"secret", b"call", b"Bearer qt_a").unwrap();
        assert_eq!(CIPHER.open(b"secret", b"call", &sealed).unwrap(), b"Bearer qt_a");
        assert_eq!(CIPHER.open(b"other", b"call", &sealed), None);
        assert_eq!(CIPHER.open(b"secret", b"other", &sealed), None);
        assert_eq!(CIPHER.open(b"secret", b"call", "AAAA"), None);
        assert_ne!(CIPHER.seal(b"secret", b"call", b"Bearer qt_a").unwrap(), sealed);
    }
}

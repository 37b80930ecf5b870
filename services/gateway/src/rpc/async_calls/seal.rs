//! Encrypts a caller's `Authorization` header for storage with an asynchronous call.
//!
//! The cipher is ChaCha20-Poly1305 (RFC 8439). Each message has its own key, derived with
//! HKDF-SHA256 (RFC 5869) from the gateway's service token and a random salt. The call is the
//! associated data, so a sealed value also proves that a gateway accepted exactly this call.
//!
//! Format: base64 of the salt, the ciphertext and the tag.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::{SecureRandom as _, SystemRandom};

const SALT_BYTES: usize = 32;
/// The HKDF context. A new format gets a new version here.
const CONTEXT: &[u8] = b"quartet asynchronous call v1";

/// Seals `plaintext` and binds it to `call`. Returns `None` if the system has no randomness.
pub(super) fn seal(secret: &[u8], call: &[u8], plaintext: &[u8]) -> Option<String> {
    let mut salt = [0; SALT_BYTES];
    SystemRandom::new().fill(&mut salt).ok()?;
    let mut sealed = plaintext.to_vec();
    key(secret, &salt)?.seal_in_place_append_tag(nonce(), Aad::from(call), &mut sealed).ok()?;
    Some(BASE64.encode([&salt[..], &sealed[..]].concat()))
}

/// Returns the plaintext, or `None` unless it was sealed with this secret for this call.
pub(super) fn open(secret: &[u8], call: &[u8], sealed: &str) -> Option<Vec<u8>> {
    let mut bytes = BASE64.decode(sealed).ok()?;
    let (salt, ciphertext) = bytes.split_at_mut_checked(SALT_BYTES)?;
    let plaintext = key(secret, salt)?.open_in_place(nonce(), Aad::from(call), ciphertext).ok()?;
    Some(plaintext.to_vec())
}

fn key(secret: &[u8], salt: &[u8]) -> Option<LessSafeKey> {
    let extracted = Salt::new(HKDF_SHA256, salt).extract(secret);
    let key = extracted.expand(&[CONTEXT], &CHACHA20_POLY1305).ok()?;
    Some(LessSafeKey::new(UnboundKey::from(key)))
}

/// A constant nonce is safe because each key encrypts one message.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sealed_value_opens_only_with_its_secret_and_call() {
        let sealed = seal(b"secret", b"call", b"Bearer qt_a").unwrap();
        assert_eq!(open(b"secret", b"call", &sealed).unwrap(), b"Bearer qt_a");
        assert_eq!(open(b"other", b"call", &sealed), None);
        assert_eq!(open(b"secret", b"other", &sealed), None);
        assert_eq!(open(b"secret", b"call", "AAAA"), None);
        assert_ne!(seal(b"secret", b"call", b"Bearer qt_a").unwrap(), sealed);
    }
}

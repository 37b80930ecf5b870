//! Webhook signatures according to Standard Webhooks 1.0.0: HMAC-SHA256 over `id.timestamp.body`.
//!
//! A secret has 24 to 64 bytes. Its text form is `whsec_` followed by the bytes in base64.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

const PREFIX: &str = "whsec_";
const LENGTHS: std::ops::RangeInclusive<usize> = 24..=64;

/// Error for text that is not a valid secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a secret must be `whsec_` followed by 24 to 64 bytes in base64; omit it to have one generated"
)]
pub struct InvalidSecret;

/// Parses the text form of a secret.
///
/// # Errors
///
/// Fails if the prefix, the base64 or the length is invalid.
pub fn parse(text: &str) -> Result<Vec<u8>, InvalidSecret> {
    let encoded = text.strip_prefix(PREFIX).ok_or(InvalidSecret)?;
    let bytes = BASE64.decode(encoded).map_err(|_| InvalidSecret)?;
    LENGTHS.contains(&bytes.len()).then_some(bytes).ok_or(InvalidSecret)
}

/// Returns the text form of a secret.
#[must_use]
pub fn encode(secret: &[u8]) -> String {
    format!("{PREFIX}{}", BASE64.encode(secret))
}

/// Generates a random 32-byte secret.
#[must_use]
pub fn generate() -> Vec<u8> {
    (0..4).flat_map(|_| resilience::system_random().to_le_bytes()).collect()
}

/// Returns the value of the `webhook-signature` header, with one signature per secret.
pub fn signature_header<'a>(
    secrets: impl Iterator<Item = &'a [u8]>,
    id: &str,
    unix_seconds: u64,
    body: &[u8],
) -> String {
    let signed_prefix = format!("{id}.{unix_seconds}.");
    let mut text = String::new();
    for secret in secrets {
        let mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes a key of any length");
        let digest = mac.chain_update(&signed_prefix).chain_update(body).finalize();
        let signature = BASE64.encode(digest.into_bytes());
        let space = if text.is_empty() { "" } else { " " };
        write!(text, "{space}v1,{signature}").expect("writing to a String cannot fail");
    }
    text
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{draw, show, signature};

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISHED: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    #[test]
    fn signature_matches_published_test_vector() {
        let secret = parse(PUBLISHED).unwrap();
        let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        let body = br#"{"test": 2432232314}"#;
        let signed = signature_header([&secret[..]].into_iter(), id, 1_614_265_330, body);
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn two_secrets_produce_two_signatures() {
        let one = generate();
        let two = generate();
        let alone = |secret| signature_header(std::iter::once(secret), "m", 1, b"x");
        let both = signature_header([&one[..], &two].into_iter(), "m", 1, b"x");
        assert_eq!(both, format!("{} {}", alone(&one), alone(&two)));
        assert_ne!(alone(&one), alone(&two));
    }

    #[test]
    fn secret_round_trips_and_invalid_text_is_rejected() {
        let secret = generate();
        assert_eq!(parse(&encode(&secret)), Ok(secret));
        assert_eq!(encode(&parse(PUBLISHED).unwrap()), PUBLISHED);
        let long = format!("whsec_{}", BASE64.encode([7; 65]));
        for bad in ["", "whsec_", "whsec_AAAA", "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", &long] {
            assert_eq!(parse(bad), Err(InvalidSecret), "{bad}");
        }
    }
}

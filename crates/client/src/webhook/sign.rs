//! Signatures as Standard Webhooks 1.0.0 describes them: HMAC-SHA256 over `id.timestamp.body`.
//!
//! A secret is 24 to 64 bytes; as text it is `whsec_` and these in base64.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

const PREFIX: &str = "whsec_";
/// How long a secret may be, in bytes.
const LENGTHS: std::ops::RangeInclusive<usize> = 24..=64;

/// The text is no secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a secret must be `whsec_` followed by 24 to 64 bytes in base64; omit it to have one generated"
)]
pub struct InvalidSecret;

/// A secret as people hand it round.
///
/// # Errors
///
/// When it is none.
pub fn parse(text: &str) -> Result<Vec<u8>, InvalidSecret> {
    let encoded = text.strip_prefix(PREFIX).ok_or(InvalidSecret)?;
    let bytes = BASE64.decode(encoded).map_err(|_| InvalidSecret)?;
    LENGTHS.contains(&bytes.len()).then_some(bytes).ok_or(InvalidSecret)
}

/// The same text again.
#[must_use]
pub fn show(secret: &[u8]) -> String {
    format!("{PREFIX}{}", BASE64.encode(secret))
}

/// A new one, of 32 bytes.
#[must_use]
pub fn draw() -> Vec<u8> {
    (0..4).flat_map(|_| resilience::system_random().to_le_bytes()).collect()
}

/// The header `webhook-signature`: one signature for each secret.
pub fn signature<'a>(
    secrets: impl Iterator<Item = &'a [u8]>,
    (id, unix_seconds): (&str, u64),
    body: &[u8],
) -> String {
    let head = format!("{id}.{unix_seconds}.");
    let mut text = String::new();
    for secret in secrets {
        let mac = Hmac::<Sha256>::new_from_slice(secret).expect("HMAC takes a key of any length");
        let digest = mac.chain_update(&head).chain_update(body).finalize();
        let signature = BASE64.encode(digest.into_bytes());
        let space = if text.is_empty() { "" } else { " " };
        write!(text, "{space}v1,{signature}").expect("writing to a String cannot fail");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLISHED: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

    #[test]
    fn the_published_example_has_its_published_signature() {
        let secret = parse(PUBLISHED).unwrap();
        let id = "msg_p5jXN8AQM9LWM0D4loKWxJek";
        let body = br#"{"test": 2432232314}"#;
        let signed = signature([&secret[..]].into_iter(), (id, 1_614_265_330), body);
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn two_secrets_sign_side_by_side() {
        let (one, two) = (draw(), draw());
        let alone = |secret| signature(std::iter::once(secret), ("m", 1), b"x");
        let both = signature([&one[..], &two].into_iter(), ("m", 1), b"x");
        assert_eq!(both, format!("{} {}", alone(&one), alone(&two)));
        assert_ne!(alone(&one), alone(&two));
    }

    #[test]
    fn a_secret_survives_its_text_and_others_are_refused() {
        let drawn = draw();
        assert_eq!(parse(&show(&drawn)), Ok(drawn));
        assert_eq!(show(&parse(PUBLISHED).unwrap()), PUBLISHED);
        let long = format!("whsec_{}", BASE64.encode([7; 65]));
        for bad in ["", "whsec_", "whsec_AAAA", "MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", &long] {
            assert_eq!(parse(bad), Err(InvalidSecret), "{bad}");
        }
    }
}

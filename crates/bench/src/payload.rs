//! Deterministic payloads: the same in every run and for every system.
//!
//! They are base64 text, so that every API and tool accepts them unchanged, and random, so that no
//! layer can compress them.

use base64::Engine;
use base64::engine::general_purpose::{GeneralPurpose, STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Width of the number that [`stamped`] writes. It is a multiple of 3, so the number can be
/// decoded on its own from a base64-encoded value.
pub(crate) const TIME_DIGITS: usize = 12;

pub(crate) fn text(seed: usize, size: usize) -> String {
    generate(&STANDARD_NO_PAD, seed, size)
}

/// Like [`text`], but needs no escaping in a URL.
pub(crate) fn url_safe(seed: usize, size: usize) -> String {
    generate(&URL_SAFE_NO_PAD, seed, size)
}

/// Overwrites the start of `payload` with a send time or a sequence number.
pub(crate) fn stamped(number: u64, payload: &str) -> String {
    format!("{number:0TIME_DIGITS$}{}", &payload[TIME_DIGITS..])
}

fn generate(alphabet: &GeneralPurpose, seed: usize, size: usize) -> String {
    let mut bytes = vec![0; size.div_ceil(4) * 3];
    StdRng::seed_from_u64(seed as u64).fill_bytes(&mut bytes);
    let mut text = alphabet.encode(bytes);
    text.truncate(size);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_requested_length_and_depends_only_on_seed() {
        assert_eq!((text(1, 256).len(), text(1, 1_024).len()), (256, 1_024));
        assert_ne!(text(1, 256), text(2, 256));
        assert_eq!(text(3, 256), text(3, 256));
    }

    #[test]
    fn url_safe_text_has_requested_length_and_needs_no_escaping() {
        for size in [1, 100, 256, 1024] {
            let value = url_safe(7, size);
            assert_eq!(value.len(), size);
            assert!(
                value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            );
        }
        assert_ne!(url_safe(1, 256), url_safe(2, 256));
    }
}

//! Generates bearer tokens, and the hashes and SCRAM keys under which a token file lists them.

use api::auth::TOKEN_PREFIX;
use rand::distr::{Alphanumeric, SampleString as _};
use sha2::{Digest as _, Sha256};

/// 43 alphanumeric characters carry 256 bits of entropy.
const SECRET_LENGTH: usize = 43;

pub(crate) fn generate() -> String {
    let secret = Alphanumeric.sample_string(&mut rand::rng(), SECRET_LENGTH);
    format!("{TOKEN_PREFIX}{secret}")
}

/// Returns the SHA-256 of a token in hexadecimal.
pub(crate) fn hash(token: &str) -> String {
    Sha256::digest(token).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns the lines of a token file that let a Kafka client log in with SCRAM as the user `name`.
pub(crate) fn scram_lines(name: &str, token: &str) -> String {
    scram::KeyLine::derive_all(name, token, &hash(token))
}

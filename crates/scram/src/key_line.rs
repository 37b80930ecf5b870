//! The SCRAM keys in a tokens file.
//!
//! ```text
//! #scram SHA256_OF_THE_TOKEN SCRAM-SHA-256$4096:SALT$STORED_KEY:SERVER_KEY
//! ```
//!
//! The line is a TOML comment, because the releases before 0.3.0 reject a file with an unknown field,
//! and all services share the file. It names its token by the hash, so it can stand anywhere in the
//! file, and has no effect once the token's entry is deleted.

use std::fmt::Write as _;

use crate::{Credential, InvalidCredential, Mechanism, Salt};

const KEYWORD: &str = "scram";
/// The length of a SHA-256 hash in hexadecimal.
const HASH_DIGITS: usize = 64;

/// A line of a tokens file that has SCRAM keys.
#[derive(Clone, Copy, Debug)]
pub struct KeyLine<'a> {
    /// The `sha256` of the token's entry.
    pub token_hash: &'a str,
    credential: &'a str,
}

impl<'a> KeyLine<'a> {
    /// Returns `None` for any other line, including an ordinary comment.
    #[must_use]
    pub fn parse(line: &'a str) -> Option<Self> {
        let comment = line.trim().strip_prefix('#')?.trim_start();
        let arguments = comment.strip_prefix(KEYWORD)?.trim_start();
        let (token_hash, credential) = arguments.split_at_checked(HASH_DIGITS)?;
        let is_hash = token_hash.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_hash.then_some(Self { token_hash, credential: credential.trim_start() })
    }

    /// # Errors
    ///
    /// Fails if the line was cut off or edited.
    pub fn credential(&self) -> Result<Credential, InvalidCredential> {
        self.credential.parse()
    }

    /// Derives the keys of all mechanisms for a token with the name `user`, and returns their lines.
    #[must_use]
    pub fn derive_all(user: &str, token: &str, token_hash: &str) -> String {
        let mut lines = String::new();
        for &mechanism in Mechanism::ALL {
            let credential = Credential::derive(mechanism, token, Salt::of_user(mechanism, user));
            writeln!(lines, "#{KEYWORD} {token_hash} {credential}")
                .expect("writing to a String cannot fail");
        }
        lines
    }
}

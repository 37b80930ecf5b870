//! The file of tokens, and what each of them is worth.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use api::auth::{Role, TokenEntry, TokenFile};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// What the bearer of one token may do.
#[derive(Debug, PartialEq, Eq)]
pub struct Grant {
    pub(super) name: String,
    pub(super) roles: Vec<Role>,
    pub(super) prefixes: Vec<String>,
    digest: [u8; 32],
    /// Milliseconds since 1970.
    expires_ms: Option<u64>,
}

impl Grant {
    pub(super) fn has(&self, role: Role) -> bool {
        self.roles.iter().any(|own| *own == role || *own == Role::Admin)
    }

    /// Whether all that begins with `name` is in its part.
    pub(super) fn covers(&self, name: &[u8]) -> bool {
        let is_below = |prefix: &String| name.starts_with(prefix.as_bytes());
        self.prefixes.is_empty() || self.prefixes.iter().any(is_below)
    }
}

/// Why tokens cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokensError {
    #[error("auth.tokens_file: cannot read `{path}`")]
    Unreadable { path: String, source: std::io::Error },
    #[error(
        "auth.tokens_file: `{path}` is not a valid tokens file; create one with `quartet \
         token new`"
    )]
    Malformed { path: String, source: Box<toml::de::Error> },
    #[error("auth.tokens_file: invalid token `{name}` in `{path}`: {what}")]
    Wrong { path: String, name: String, what: &'static str },
}

/// By the first eight bytes of their hash.
type Known = HashMap<[u8; 8], Vec<Arc<Grant>>>;

/// The tokens of a file, as it is now.
#[derive(Debug)]
pub(crate) struct Tokens {
    path: String,
    shown: Mutex<(String, Arc<Known>)>,
}

impl Tokens {
    pub(super) fn open(path: &str) -> Result<Self, TokensError> {
        let text = read(path)?;
        let known = parse(path, &text)?;
        Ok(Self { path: path.to_owned(), shown: Mutex::new((text, Arc::new(known))) })
    }

    /// Whether the file was another, and can be used.
    pub(crate) fn look(&self) -> Result<bool, TokensError> {
        let text = read(&self.path)?;
        if self.shown().0 == text {
            return Ok(false);
        }
        let known = Arc::new(parse(&self.path, &text)?);
        *self.shown() = (text, known);
        Ok(true)
    }

    fn shown(&self) -> std::sync::MutexGuard<'_, (String, Arc<Known>)> {
        // Replaced as a whole.
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What a token is worth now, if anything.
    pub(super) fn find(&self, token: &str, now_ms: u64) -> Option<Arc<Grant>> {
        let digest: [u8; 32] = Sha256::digest(token).into();
        let known = Arc::clone(&self.shown().1);
        let grants = known.get(&digest[..8])?.iter();
        let mut grants = grants.filter(|grant| is_same(&grant.digest, &digest));
        grants.find(|grant| grant.expires_ms.is_none_or(|end| now_ms < end)).cloned()
    }
}

/// Compares hashes of secrets: takes as long wherever they differ.
#[must_use]
pub fn is_same(one: &[u8; 32], other: &[u8; 32]) -> bool {
    one.iter().zip(other).fold(0, |differs, (one, other)| differs | (one ^ other)) == 0
}

fn read(path: &str) -> Result<String, TokensError> {
    let unreadable = |source| TokensError::Unreadable { path: path.to_owned(), source };
    crate::text_file::read_text(path).map_err(unreadable)
}

fn parse(path: &str, text: &str) -> Result<Known, TokensError> {
    let file: TokenFile = toml::from_str(text).map_err(|source| TokensError::Malformed {
        path: path.to_owned(),
        source: Box::new(source),
    })?;
    let mut known = Known::new();
    for entry in file.tokens {
        let name = entry.name.clone();
        let wrong = |what| TokensError::Wrong { path: path.to_owned(), name, what };
        let grant = grant(entry).map_err(wrong)?;
        let key = *grant.digest.first_chunk().expect("a SHA-256 digest has 32 bytes");
        known.entry(key).or_default().push(Arc::new(grant));
    }
    Ok(known)
}

fn grant(entry: TokenEntry) -> Result<Grant, &'static str> {
    let TokenEntry { name, sha256, roles, prefixes, expires } = entry;
    if name.is_empty() {
        return Err("`name` must not be empty");
    }
    if roles.is_empty() {
        return Err("`roles` must list at least one of read, write, consume and admin");
    }
    if prefixes.iter().any(String::is_empty) {
        return Err("a prefix must not be empty; omit `prefixes` to allow all names");
    }
    let digest = digest(&sha256).ok_or("`sha256` must be 64 hex digits")?;
    let end = |text: String| OffsetDateTime::parse(&text, &Rfc3339).ok();
    let end = expires.map(|text| {
        end(text).ok_or("`expires` must be an RFC 3339 time, such as 2027-01-01T00:00:00Z")
    });
    let expires_ms = end.transpose()?.map(|end| {
        // A time before 1970 has passed as well.
        u64::try_from(end.unix_timestamp_nanos() / 1_000_000).unwrap_or(0)
    });
    Ok(Grant { name, roles, prefixes, digest, expires_ms })
}

fn digest(hex: &str) -> Option<[u8; 32]> {
    if hex.len() != 64 || !hex.is_ascii() {
        return None;
    }
    let mut digest = [0; 32];
    for (byte, at) in digest.iter_mut().zip((0..64).step_by(2)) {
        // `+f` would be a number as well.
        let digits = hex[at..at + 2].bytes().all(|digit| digit.is_ascii_hexdigit());
        *byte = u8::from_str_radix(&hex[at..at + 2], 16).ok().filter(|_| digits)?;
    }
    Some(digest)
}

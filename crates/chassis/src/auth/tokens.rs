//! The tokens file: parsing, reloading and lookup by hash.

use std::collections::HashMap;
use std::sync::Arc;

use api::auth::Role;
use api::auth::latest::{TokenEntry, TokenFile, TokenRole};
use mutex::Mutex;
use scram::{Credential, InvalidCredential, KeyLine};
use sha2::{Digest as _, Sha256};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio_util::sync::CancellationToken;

/// The permissions of one token.
#[derive(Debug)]
pub struct Grant {
    pub(super) name: String,
    /// The roles besides `archive`. `observe` is listed as `read`.
    pub(super) roles: Vec<Role>,
    has_archive_role: bool,
    /// True if the token may read only because it has the role `observe`.
    pub(super) reads_passively: bool,
    pub(super) prefixes: Vec<String>,
    digest: [u8; 32],
    /// The SCRAM keys, in the order of their lines.
    pub(super) scram: Vec<Credential>,
    /// Expiry time in milliseconds since the Unix epoch.
    expires_ms: Option<u64>,
    /// Canceled when the token expires, is removed from the file or loses a permission.
    pub(super) revoked: CancellationToken,
}

impl Grant {
    fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|end_ms| end_ms <= now_ms)
    }

    /// Returns true if this is the same token as `other`, with at least its permissions.
    fn includes(&self, other: &Self) -> bool {
        let is_covered = |prefix: &String| self.covers(prefix.as_bytes());
        self.digest == other.digest
            && other.roles.iter().all(|role| self.has(*role))
            && (self.may_archive() || !other.may_archive())
            && (!self.reads_passively || other.reads_passively || !other.has(Role::Read))
            && other.prefixes.iter().all(is_covered)
            && (self.prefixes.is_empty() || !other.prefixes.is_empty())
    }

    pub(super) fn has(&self, role: Role) -> bool {
        self.roles.iter().any(|granted| *granted == role || *granted == Role::Admin)
    }

    pub(super) fn may_archive(&self) -> bool {
        self.has_archive_role || (self.has(Role::Admin) && self.prefixes.is_empty())
    }

    pub(super) const fn is_archive_only(&self) -> bool {
        self.has_archive_role && self.roles.is_empty()
    }

    /// Returns true if the token's prefixes cover every name that starts with `name`.
    pub(super) fn covers(&self, name: &[u8]) -> bool {
        let is_below = |prefix: &String| name.starts_with(prefix.as_bytes());
        self.prefixes.is_empty() || self.prefixes.iter().any(is_below)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TokensError {
    #[error("auth.tokens_file: cannot read `{path}`")]
    Unreadable { path: String, source: std::io::Error },
    #[error(
        "auth.tokens_file: `{path}` is not a valid tokens file; create one with `quartet \
         token new`"
    )]
    Malformed { path: String, source: Box<toml::de::Error> },
    #[error("auth.tokens_file: invalid token `{name}` in `{path}`: {reason}")]
    InvalidToken { path: String, name: String, reason: &'static str },
    #[error(
        "auth.tokens_file: invalid SCRAM keys in line {line} of `{path}`; delete the line, and add \
         the keys again with `quartet token add-scram`"
    )]
    InvalidScramKeys { path: String, line: usize, source: InvalidCredential },
}

/// Grants by the first 8 bytes of the token's hash.
type GrantsByHash = HashMap<[u8; 8], Vec<Arc<Grant>>>;

/// The current contents of the tokens file.
#[derive(Debug)]
pub(crate) struct Tokens {
    path: String,
    current: Mutex<LoadedFile>,
}

#[derive(Debug)]
struct LoadedFile {
    /// The text of the file, by which a reload detects a change.
    text: String,
    grants: Arc<GrantsByHash>,
}

impl Tokens {
    pub(super) fn open(path: &str) -> Result<Self, TokensError> {
        let text = read(path)?;
        let grants = Arc::new(parse(path, &text, &GrantsByHash::new())?);
        Ok(Self { path: path.to_owned(), current: Mutex::new(LoadedFile { text, grants }) })
    }

    fn grants(&self) -> Arc<GrantsByHash> {
        Arc::clone(&self.current.lock().grants)
    }

    /// Reloads the file and returns true if it has changed. On error, the previous tokens stay.
    /// Revokes the grants that have expired, or that the file no longer includes.
    pub(crate) fn reload(&self, now_ms: u64) -> Result<bool, TokensError> {
        let previous = self.grants();
        // Grants also expire while the file is unreadable, so an error is returned only at the end.
        let reloaded = self.replace(&previous);
        let current = self.grants();
        for (key, previous_grants) in previous.iter() {
            for grant in previous_grants {
                // A successor shares the signal of the grant that it replaces.
                let has_successor = current.get(key).into_iter().flatten().any(|successor| {
                    !successor.has_expired(now_ms) && successor.revoked == grant.revoked
                });
                if !has_successor {
                    grant.revoked.cancel();
                }
            }
        }
        reloaded
    }

    fn replace(&self, previous: &GrantsByHash) -> Result<bool, TokensError> {
        let text = read(&self.path)?;
        if self.current.lock().text == text {
            return Ok(false);
        }
        let grants = Arc::new(parse(&self.path, &text, previous)?);
        *self.current.lock() = LoadedFile { text, grants };
        Ok(true)
    }

    /// Returns the grant of a token that is known and has not expired.
    pub(super) fn find(&self, token: &str, now_ms: u64) -> Option<Arc<Grant>> {
        let digest: [u8; 32] = Sha256::digest(token).into();
        let grants_by_hash = self.grants();
        let grants = grants_by_hash.get(&digest[..8])?.iter();
        let mut grants = grants.filter(|grant| constant_time_eq(&grant.digest, &digest));
        grants.find(|grant| !grant.has_expired(now_ms)).cloned()
    }

    /// Returns the grants that have not expired, in no particular order.
    pub(super) fn valid(&self, now_ms: u64) -> Vec<Arc<Grant>> {
        let grants_by_hash = self.grants();
        let grants = grants_by_hash.values().flatten();
        grants.filter(|grant| !grant.has_expired(now_ms)).cloned().collect()
    }
}

/// Compares two hashes of secrets in constant time.
#[must_use]
pub fn constant_time_eq(one: &[u8; 32], other: &[u8; 32]) -> bool {
    one.iter().zip(other).fold(0, |differs, (one, other)| differs | (one ^ other)) == 0
}

fn read(path: &str) -> Result<String, TokensError> {
    let unreadable = |source| TokensError::Unreadable { path: path.to_owned(), source };
    crate::text_file::read_text(path).map_err(unreadable)
}

fn parse(path: &str, text: &str, previous: &GrantsByHash) -> Result<GrantsByHash, TokensError> {
    let file: TokenFile = toml::from_str(text).map_err(|source| TokensError::Malformed {
        path: path.to_owned(),
        source: Box::new(source),
    })?;
    let scram_keys = parse_scram_keys(path, text)?;
    let mut grants_by_hash = GrantsByHash::new();
    for entry in file.tokens {
        let name = entry.name.clone();
        let invalid = |reason| TokensError::InvalidToken { path: path.to_owned(), name, reason };
        let mut grant = grant(entry).map_err(invalid)?;
        grant.scram = scram_keys.get(&grant.digest).cloned().unwrap_or_default();
        let key = *grant.digest.first_chunk().expect("a SHA-256 digest has 32 bytes");
        let mut earlier = previous.get(&key).into_iter().flatten();
        if let Some(old) = earlier.find(|old| grant.includes(old) && !old.revoked.is_cancelled()) {
            grant.revoked = old.revoked.clone();
        }
        grants_by_hash.entry(key).or_default().push(Arc::new(grant));
    }
    Ok(grants_by_hash)
}

/// The SCRAM keys by the hash of their token.
type ScramKeys = HashMap<[u8; 32], Vec<Credential>>;

fn parse_scram_keys(path: &str, text: &str) -> Result<ScramKeys, TokensError> {
    let mut keys = ScramKeys::new();
    for (line, content) in (1..).zip(text.lines()) {
        let Some(key_line) = KeyLine::parse(content) else { continue };
        let invalid =
            |source| TokensError::InvalidScramKeys { path: path.to_owned(), line, source };
        let credential = key_line.credential().map_err(invalid)?;
        if let Some(digest) = digest(key_line.token_hash) {
            keys.entry(digest).or_default().push(credential);
        }
    }
    Ok(keys)
}

fn grant(entry: TokenEntry) -> Result<Grant, &'static str> {
    let TokenEntry { name, sha256, roles, prefixes, expires, .. } = entry;
    if name.is_empty() {
        return Err("`name` must not be empty");
    }
    if roles.is_empty() {
        return Err(
            "`roles` must list at least one of observe, read, write, consume, admin and archive",
        );
    }
    if prefixes.iter().any(String::is_empty) {
        return Err("a prefix must not be empty; omit `prefixes` to allow all names");
    }
    let has_archive_role = roles.contains(&TokenRole::Archive);
    if has_archive_role && !prefixes.is_empty() {
        return Err("the role `archive` covers all names; omit `prefixes`");
    }
    let reads_passively = roles.contains(&TokenRole::Observe)
        && !roles.contains(&TokenRole::Read)
        && !roles.contains(&TokenRole::Admin);
    let mut roles: Vec<Role> = roles.into_iter().filter_map(TokenRole::to_role).collect();
    if reads_passively {
        roles.push(Role::Read);
    }
    let digest = digest(&sha256).ok_or("`sha256` must be 64 hex digits")?;
    let expires_ms = expires.as_deref().map(parse_expiry_ms).transpose()?;
    let revoked = CancellationToken::new();
    Ok(Grant {
        name,
        roles,
        has_archive_role,
        reads_passively,
        prefixes,
        digest,
        scram: Vec::new(),
        expires_ms,
        revoked,
    })
}

fn parse_expiry_ms(text: &str) -> Result<u64, &'static str> {
    let Ok(time) = OffsetDateTime::parse(text, &Rfc3339) else {
        return Err("`expires` must be an RFC 3339 time, such as 2027-01-01T00:00:00Z");
    };
    // A time before 1970 has also expired.
    Ok(u64::try_from(time.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))
}

fn digest(hex: &str) -> Option<[u8; 32]> {
    if hex.len() != 64 || !hex.is_ascii() {
        return None;
    }
    let mut digest = [0; 32];
    for (byte, at) in digest.iter_mut().zip((0..64).step_by(2)) {
        // `from_str_radix` would accept a sign, as in `+f`.
        let digits = &hex[at..at + 2];
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        *byte = u8::from_str_radix(digits, 16).ok()?;
    }
    Some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::token_entry;

    #[test]
    fn archive_grant_is_revoked_with_its_role_and_cannot_have_prefixes() {
        let parse_token = |settings, previous: &GrantsByHash| {
            parse("tokens.toml", &token_entry("qt_a", settings), previous)
        };
        let only_grant = |grants: &GrantsByHash| Arc::clone(&grants.values().next().unwrap()[0]);
        let before = parse_token("roles = ['archive']", &GrantsByHash::new()).unwrap();
        for (after, is_included) in [("roles = ['admin']", true), ("roles = ['read']", false)] {
            let successor = only_grant(&parse_token(after, &before).unwrap());
            assert_eq!(successor.includes(&only_grant(&before)), is_included, "{after}");
        }
        let error = parse_token("roles = ['archive']\nprefixes = ['a']", &before).unwrap_err();
        assert!(error.to_string().contains("omit `prefixes`"), "{error}");
    }

    #[test]
    fn grant_is_revoked_unless_reloaded_file_includes_it() {
        let before = "roles = ['read']\nprefixes = ['app/']";
        let expiring = format!("{before}\nexpires = '1970-01-01T00:00:01Z'");
        for (token, after, is_revoked) in [
            ("qt_a", "roles = ['read']\nprefixes = ['app/', 'other/']", false),
            ("qt_a", "roles = ['admin']", false),
            ("qt_a", "roles = ['write']\nprefixes = ['app/']", true),
            ("qt_a", "roles = ['read']\nprefixes = ['app/a']", true),
            ("qt_a", "roles = ['observe']", true),
            ("qt_a", "roles = ['observe', 'read']", false),
            ("qt_a", &expiring, true),
            ("qt_b", before, true),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, token_entry("qt_a", before)).unwrap();
            let tokens = Tokens::open(file.path().to_str().unwrap()).unwrap();
            let grant = tokens.find("qt_a", 0).unwrap();
            std::fs::write(&file, token_entry(token, after)).unwrap();
            assert!(tokens.reload(1000).unwrap());
            assert_eq!(grant.revoked.is_cancelled(), is_revoked, "{token} {after}");
            std::fs::write(&file, "").unwrap();
            assert!(tokens.reload(1000).unwrap() && grant.revoked.is_cancelled());
        }
    }
}

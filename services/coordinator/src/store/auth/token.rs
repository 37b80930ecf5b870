//! Login tokens with a sliding expiry, and optionally a fixed deadline ([`LoginToken`]).
//!
//! Tokens are replicated, so every member accepts them and a revocation takes effect everywhere.
//! Signed tokens would need no state, but could be neither revoked nor extended by use, which etcd
//! clients expect. Only the SHA-256 of a token is stored, so a log or a backup does not reveal it.

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

/// Maximum tokens per user. A new token evicts the least recently used one.
const TOKENS_PER_USER_MAX: usize = 1000;

/// The SHA-256 of a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenDigest(pub [u8; 32]);

impl std::fmt::Debug for TokenDigest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TokenDigest")
    }
}

/// A token as a client presents it.
///
/// A token with a fixed lifetime has its deadline in its text. The digest covers that text, so a
/// client cannot change the deadline. The member that receives a request enforces it, and the store
/// treats all tokens alike. Such tokens therefore need no new command or snapshot version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoginToken {
    pub(crate) digest: TokenDigest,
    /// The time on the store's clock at which the token expires even if it is used.
    pub(crate) deadline_ms: Option<u64>,
}

impl LoginToken {
    /// A digest that no token has.
    const UNKNOWN: TokenDigest = TokenDigest([0; 32]);

    /// Returns the digest to authorize. After its deadline, the token counts as unknown.
    pub(crate) fn digest_at(self, now_ms: u64) -> TokenDigest {
        match self.deadline_ms {
            Some(deadline_ms) if now_ms >= deadline_ms => Self::UNKNOWN,
            _ => self.digest,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Token {
    pub(super) user: String,
    deadline_ms: u64,
    ttl_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tokens {
    by_digest: OrdMap<TokenDigest, Token>,
    by_user: OrdMap<String, OrdSet<(u64, TokenDigest)>>,
}

impl Tokens {
    /// Returns the token's user, unless the token has expired.
    pub(super) fn user(&self, digest: TokenDigest, now_ms: u64) -> Option<&str> {
        let token = self.by_digest.get(&digest)?;
        (now_ms < token.deadline_ms).then_some(&*token.user)
    }

    /// Returns true if over 20% of the TTL has passed, so that a use should extend the lifetime.
    pub(super) fn needs_refresh(&self, digest: TokenDigest, now_ms: u64) -> bool {
        self.by_digest.get(&digest).is_some_and(|token| {
            token.deadline_ms.saturating_sub(now_ms) < token.ttl_ms - token.ttl_ms / 5
        })
    }

    pub(super) fn issue(&mut self, digest: TokenDigest, user: String, ttl_ms: u64, now_ms: u64) {
        self.drop_expired(&user, now_ms);
        while self.by_user.get(&user).map_or(0, OrdSet::len) >= TOKENS_PER_USER_MAX {
            let first = self.by_user.get(&user).and_then(|tokens| tokens.get_min().copied());
            let Some((_, oldest)) = first else { break };
            self.remove(oldest);
        }
        let deadline_ms = now_ms.saturating_add(ttl_ms);
        self.insert(digest, Token { user, deadline_ms, ttl_ms });
    }

    /// Resets the lifetime of a valid token to its full TTL.
    pub(super) fn refresh(&mut self, digest: TokenDigest, now_ms: u64) {
        if self.user(digest, now_ms).is_some()
            && let Some(mut token) = self.remove(digest)
        {
            token.deadline_ms = now_ms.saturating_add(token.ttl_ms);
            self.insert(digest, token);
        }
    }

    /// Revokes all tokens of a user.
    pub(super) fn revoke(&mut self, user: &str) {
        for (_, digest) in self.by_user.remove(user).into_iter().flatten() {
            self.by_digest.remove(&digest);
        }
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn image(&self) -> Vec<(TokenDigest, Token)> {
        self.by_digest.iter().map(|(digest, token)| (*digest, token.clone())).collect()
    }

    pub(super) fn from_image(image: Vec<(TokenDigest, Token)>) -> Self {
        let mut tokens = Self::default();
        for (digest, token) in image {
            tokens.insert(digest, token);
        }
        tokens
    }

    fn drop_expired(&mut self, user: &str, now_ms: u64) {
        let Some(tokens) = self.by_user.get(user) else { return };
        let expired: Vec<_> =
            tokens.iter().take_while(|(deadline_ms, _)| now_ms >= *deadline_ms).copied().collect();
        for (_, digest) in expired {
            self.remove(digest);
        }
    }

    fn insert(&mut self, digest: TokenDigest, token: Token) {
        let tokens = self.by_user.entry(token.user.clone()).or_default();
        tokens.insert((token.deadline_ms, digest));
        self.by_digest.insert(digest, token);
    }

    fn remove(&mut self, digest: TokenDigest) -> Option<Token> {
        let token = self.by_digest.remove(&digest)?;
        if let Some(tokens) = self.by_user.get_mut(&token.user) {
            tokens.remove(&(token.deadline_ms, digest));
            if tokens.is_empty() {
                self.by_user.remove(&token.user);
            }
        }
        Some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL_MS: u64 = 300_000;

    fn digest(number: u64) -> TokenDigest {
        let mut digest = [0; 32];
        digest[..8].copy_from_slice(&number.to_le_bytes());
        TokenDigest(digest)
    }

    #[test]
    fn token_stays_valid_while_it_is_used() {
        let mut tokens = Tokens::default();
        tokens.issue(digest(1), "u".into(), TTL_MS, 0);
        assert_eq!(tokens.user(digest(1), TTL_MS - 1), Some("u"));
        assert!(!tokens.needs_refresh(digest(1), TTL_MS / 5));
        assert!(tokens.needs_refresh(digest(1), TTL_MS / 5 + 1));
        tokens.refresh(digest(1), TTL_MS - 1);
        assert_eq!(tokens.user(digest(1), 2 * TTL_MS - 2), Some("u"));
        tokens.refresh(digest(1), 2 * TTL_MS);
        assert_eq!(tokens.user(digest(1), 2 * TTL_MS), None, "an expired token stays expired");
    }

    #[test]
    fn tokens_per_user_are_limited() {
        let mut tokens = Tokens::default();
        tokens.issue(digest(0), "other".into(), TTL_MS, 0);
        for number in 1..=TOKENS_PER_USER_MAX as u64 + 1 {
            tokens.issue(digest(number), "u".into(), TTL_MS, number);
        }
        assert_eq!(tokens.by_digest.len(), TOKENS_PER_USER_MAX + 1);
        assert_eq!(tokens.user(digest(1), 2000), None);
        assert_eq!(tokens.user(digest(2), 2000), Some("u"));
        assert_eq!(tokens.user(digest(0), 2000), Some("other"));
        tokens.revoke("u");
        assert_eq!((tokens.by_digest.len(), tokens.by_user.len()), (1, 1));
    }
}

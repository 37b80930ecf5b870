//! Password authentication: verifies a password and issues a token.
//!
//! Passwords are hashed with Argon2id, and bcrypt hashes from etcd are verified too. Both are
//! deliberately slow, so hashing runs on blocking threads with a concurrency limit, and verified
//! credentials are cached. The cache holds keyed hashes, not passwords. They include the stored
//! hash, so a password change invalidates them.

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use argon2::{Algorithm, Argon2, Params, Version};
use chassis::auth::{AuthFailureLimit, constant_time_eq};
use chassis::clock::Clock;
use mutex::{Mutex, MutexGuard};
use rand::RngExt as _;
use rand::distr::{Alphanumeric, SampleString as _};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Semaphore, mpsc};

use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure};
use crate::store::{
    AuthCommand, AuthError, BCRYPT_HASH_BYTES, Command, LoginToken, PasswordHash, Subject,
    TokenDigest,
};

/// Argon2id parameters for new hashes: 19 MiB and 2 passes, about 20 ms.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
const LANES: u32 = 1;
/// Limits on running and on pending hash computations. Further requests are rejected as overloaded.
const MAX_RUNNING_HASHES: usize = 2;
const MAX_PENDING_HASHES: usize = 64;
/// Capacity of the cache of verified credentials.
const MAX_VERIFIED: usize = 4096;
pub(crate) const MAX_PASSWORD_BYTES: usize = 1024;
/// bcrypt ignores the rest of a longer password.
const BCRYPT_KEY_BYTES: usize = 72;
/// Login attempts before a user that keeps changing is reported as an error.
const MAX_ATTEMPTS: usize = 3;
/// Tokens refreshed by one command.
const MAX_REFRESHED: usize = 256;

/// Separates the secret of a token from its deadline.
const DEADLINE_SEPARATOR: char = '-';

/// The lifetime of the tokens that a member issues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TokenLifetime {
    pub(crate) ttl_ms: u64,
    /// If true, the TTL counts from the last use of a token. Otherwise it counts from the login.
    pub(crate) is_sliding: bool,
}

#[derive(Clone)]
pub(crate) struct Authenticator(Arc<Inner>);

struct Inner {
    lifetime: TokenLifetime,
    hashing: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    /// The key of the cache fingerprints, which makes them useless outside this process.
    secret: [u8; 32],
    verified: Mutex<HashSet<[u8; 32]>>,
    /// Verified in place of an unknown user's hash, so that timing does not reveal which users
    /// exist. It still reveals the users with a bcrypt hash, which takes a different time.
    dummy_hash: PasswordHash,
    failure_limit: AuthFailureLimit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AuthenticateError {
    #[error("authentication is not enabled")]
    NotEnabled,
    #[error("invalid user name or password")]
    Failed,
    #[error("too many failed authentication attempts from this address; retry later")]
    TooMany,
    #[error("the user was changed during authentication; authenticate again")]
    Changed,
    #[error("{0}")]
    Store(#[from] Failure),
}

impl Authenticator {
    pub(crate) fn new(lifetime: TokenLifetime, clock: Clock) -> Self {
        let mut random = rand::rng();
        Self(Arc::new(Inner {
            lifetime,
            hashing: Arc::new(Semaphore::new(MAX_RUNNING_HASHES)),
            waiting: Arc::new(Semaphore::new(MAX_PENDING_HASHES)),
            secret: random.random(),
            verified: Mutex::default(),
            dummy_hash: PasswordHash {
                memory_kib: MEMORY_KIB,
                passes: PASSES,
                lanes: LANES,
                salt: random.random(),
                hash: random.random(),
            },
            failure_limit: AuthFailureLimit::new(clock),
        }))
    }

    /// Hashes a new password with a random salt.
    pub(crate) async fn hash(&self, password: String) -> Result<PasswordHash, Failure> {
        let salt = rand::rng().random();
        let params = PasswordHash {
            memory_kib: MEMORY_KIB,
            passes: PASSES,
            lanes: LANES,
            salt,
            hash: [0; 32],
        };
        Ok(PasswordHash { hash: self.derive(&params, password).await?, ..params })
    }

    /// Verifies the password and issues a token.
    pub(crate) async fn authenticate(
        &self,
        coordinator: &Coordinator,
        from: Option<IpAddr>,
        name: &str,
        password: &str,
    ) -> Result<String, AuthenticateError> {
        // The password authorizes this command, not any token that the request carries.
        let coordinator = coordinator.with_subject(Subject::Node);
        for _ in 0..MAX_ATTEMPTS {
            let store = coordinator.snapshot().await?;
            if !store.auth.is_enabled() {
                return Err(AuthenticateError::NotEnabled);
            }
            let user = store.auth.user(name);
            let stored = user.and_then(|user| user.password.as_ref());
            let stored = stored.unwrap_or(&self.0.dummy_hash);
            // Cached credentials bypass the per-IP limit on failed attempts.
            if !self.is_verified(stored, password)
                && self.0.failure_limit.admit_user(from, name).is_err()
            {
                return Err(AuthenticateError::TooMany);
            }
            let is_correct = self.verify(stored, password).await?;
            let Some(user) = user.filter(|user| is_correct && user.password.is_some()) else {
                let _ = self.0.failure_limit.count_user(from, name);
                return Err(AuthenticateError::Failed);
            };
            let deadline_ms = self.deadline_ms(&coordinator).await?;
            let token = new_token(coordinator.applied_index(), deadline_ms);
            let issue = AuthCommand::Issue {
                user: name.to_owned(),
                password_revision: user.password_revision,
                token: digest(&token),
                ttl_ms: self.0.lifetime.ttl_ms,
            };
            match coordinator.auth(issue).await {
                Ok(()) => return Ok(token),
                Err(CommandError::Refused(AuthError::NotEnabled)) => {
                    return Err(AuthenticateError::NotEnabled);
                }
                // The user or the password has changed since the snapshot, so verify again.
                Err(CommandError::Refused(_)) => {}
                Err(CommandError::Failed(failure)) => return Err(failure.into()),
            }
        }
        Err(AuthenticateError::Changed)
    }

    /// Returns the deadline of a token that is issued now, if the lifetime is fixed.
    async fn deadline_ms(&self, coordinator: &Coordinator) -> Result<Option<u64>, Failure> {
        if self.0.lifetime.is_sliding {
            return Ok(None);
        }
        // The clock of a restarted follower lags until it applies a new command. Without this tick,
        // its tokens could already have expired on the other members.
        coordinator.command(Command::Tick).await?;
        Ok(Some(coordinator.now_ms() + self.0.lifetime.ttl_ms))
    }

    async fn verify(&self, stored: &PasswordHash, password: &str) -> Result<bool, Failure> {
        if password.len() > MAX_PASSWORD_BYTES {
            return Ok(false);
        }
        let fingerprint = self.fingerprint(stored, password);
        if self.verified().contains(&fingerprint) {
            return Ok(true);
        }
        let hash = self.derive(stored, password.to_owned()).await?;
        let is_correct = constant_time_eq(&hash, &stored.hash);
        if is_correct {
            let mut verified = self.verified();
            if verified.len() >= MAX_VERIFIED {
                // This is rare, and costs each client one more hash.
                verified.clear();
            }
            verified.insert(fingerprint);
        }
        Ok(is_correct)
    }

    /// Returns true if these credentials are in the cache.
    fn is_verified(&self, stored: &PasswordHash, password: &str) -> bool {
        password.len() <= MAX_PASSWORD_BYTES
            && self.verified().contains(&self.fingerprint(stored, password))
    }

    fn verified(&self) -> MutexGuard<'_, HashSet<[u8; 32]>> {
        self.0.verified.lock()
    }

    fn fingerprint(&self, stored: &PasswordHash, password: &str) -> [u8; 32] {
        // Only the last input has a variable length, so the concatenation is unambiguous.
        Sha256::new()
            .chain_update(self.0.secret)
            .chain_update(stored.salt)
            .chain_update(stored.hash)
            .chain_update(password)
            .finalize()
            .into()
    }

    /// Runs [`derive`] on a blocking thread.
    async fn derive(&self, params: &PasswordHash, password: String) -> Result<[u8; 32], Failure> {
        let params = params.clone();
        let waiting = Arc::clone(&self.0.waiting).try_acquire_owned();
        let waiting = waiting.map_err(|_full| Failure::Overloaded)?;
        let hashing = Arc::clone(&self.0.hashing).acquire_owned().await;
        let hashing = hashing.map_err(|_closed| Failure::Stopped)?;
        let hashed = runtime::spawn_blocking("hash_password", move || {
            // Hold the permits until the hash is done, even if the request is cancelled.
            let _permits = (waiting, hashing);
            derive(&params, &password)
        });
        match hashed.await {
            Ok(Ok(hash)) => Ok(hash),
            Ok(Err(error)) => {
                tracing::error!(%error, "cannot hash a password");
                Err(Failure::Stopped)
            }
            Err(_stopped) => Err(Failure::Stopped),
        }
    }
}

/// Hashes `password` with the algorithm, the salt and the cost parameters of `params`.
fn derive(params: &PasswordHash, password: &str) -> Result<[u8; 32], argon2::Error> {
    let PasswordHash { memory_kib, passes, lanes, salt, .. } = *params;
    let mut hash = [0; 32];
    if params.is_bcrypt() {
        let key: Vec<u8> = password.bytes().chain([0]).take(BCRYPT_KEY_BYTES).collect();
        let output = bcrypt::bcrypt(passes, salt, &key);
        hash[..BCRYPT_HASH_BYTES].copy_from_slice(&output[..BCRYPT_HASH_BYTES]);
    } else {
        let params = Params::new(memory_kib, passes, lanes, Some(hash.len()))?;
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        argon2.hash_password_into(password.as_bytes(), &salt, &mut hash)?;
    }
    Ok(hash)
}

/// Verifies a password on the calling thread, without the cache and the limits of a server.
pub(crate) fn is_password(stored: &PasswordHash, password: &str) -> bool {
    derive(stored, password).is_ok_and(|hash| constant_time_eq(&hash, &stored.hash))
}

/// Generates a token with 142 random bits. It has etcd's format, `<secret>.<number>`, or with a
/// deadline the format `<secret>-<deadline>.<number>`.
fn new_token(number: u64, deadline_ms: Option<u64>) -> String {
    let secret = Alphanumeric.sample_string(&mut rand::rng(), 24);
    match deadline_ms {
        Some(deadline_ms) => format!("{secret}{DEADLINE_SEPARATOR}{deadline_ms}.{number}"),
        None => format!("{secret}.{number}"),
    }
}

/// Reads the token that a client has sent. Only the store knows whether it is valid.
pub(crate) fn parse_token(text: &str) -> LoginToken {
    LoginToken { digest: digest(text), deadline_ms: parse_deadline(text) }
}

fn parse_deadline(token: &str) -> Option<u64> {
    let (_secret, rest) = token.split_once(DEADLINE_SEPARATOR)?;
    let (deadline_ms, _number) = rest.split_once('.')?;
    deadline_ms.parse().ok()
}

pub(crate) fn digest(token: &str) -> TokenDigest {
    TokenDigest(Sha256::digest(token).into())
}

/// Extends the lifetime of the tokens that were used for reads. Writes do this when they are
/// applied.
pub(crate) async fn refresh_tokens(
    coordinator: Coordinator,
    mut used: mpsc::Receiver<TokenDigest>,
) {
    loop {
        let mut tokens = Vec::new();
        if used.recv_many(&mut tokens, MAX_REFRESHED).await == 0 {
            return;
        }
        tokens.sort_unstable();
        tokens.dedup();
        let store = coordinator.recent().await;
        let now_ms = coordinator.now_ms();
        // A token is often queued several times before its first refresh is applied.
        tokens.retain(|token| store.auth.needs_refresh(*token, now_ms));
        if tokens.is_empty() {
            continue;
        }
        let refresh = Command::Auth(AuthCommand::Refresh { tokens });
        if let Err(failure) = coordinator.command(refresh).await {
            tracing::warn!(%failure, "cannot record token use; tokens may expire early");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const LIFETIME: TokenLifetime = TokenLifetime { ttl_ms: 1000, is_sliding: true };

    #[tokio::test]
    async fn verify_accepts_only_correct_password_with_and_without_cache() {
        let authenticator = Authenticator::new(LIFETIME, Clock::system());
        let hash = authenticator.hash("secret".to_owned()).await.unwrap();
        for _ in 0..2 {
            assert!(authenticator.verify(&hash, "secret").await.unwrap());
            assert!(!authenticator.verify(&hash, "Secret").await.unwrap());
        }
        let other = authenticator.hash("secret".to_owned()).await.unwrap();
        assert_ne!(hash, other, "each hash must have its own salt");
        assert_eq!(authenticator.verified().len(), 1);
        let long = "x".repeat(MAX_PASSWORD_BYTES + 1);
        assert!(!authenticator.verify(&hash, &long).await.unwrap());
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test occupies the blocking thread itself")]
    fn cancelled_request_keeps_permit_until_hash_finishes() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let _context = runtime.enter();
        // Occupy the only blocking thread, so that the hash cannot finish early.
        let (resume, paused) = std::sync::mpsc::sync_channel::<()>(0);
        runtime.spawn_blocking(move || paused.recv());
        let authenticator = Authenticator::new(LIFETIME, Clock::system());
        let permits = || authenticator.0.hashing.available_permits();
        assert!(authenticator.hash("secret".to_owned()).now_or_never().is_none());
        assert_eq!(permits(), MAX_RUNNING_HASHES - 1);
        drop(resume);
        // Blocking tasks run in order.
        runtime.block_on(runtime.spawn_blocking(|| ())).unwrap();
        assert_eq!(permits(), MAX_RUNNING_HASHES);
    }

    /// The hashes are from crypt(3).
    #[tokio::test]
    async fn bcrypt_hash_accepts_only_its_password() {
        let authenticator = Authenticator::new(LIFETIME, Clock::system());
        for (password, hash) in [
            ("secret", "2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW"),
            ("", "byCG3zY1GIXMyxfivm.ClDiInHzxjiq"),
            (&"é".repeat(40), "KiIlCeXB6chNXkLyAo8C7XcLPzh6zUe"),
        ] {
            let text = format!("$2b$04$abcdefghijklmnopqrstuu{hash}");
            let hash = PasswordHash::parse_bcrypt(text.as_bytes()).unwrap();
            assert!(authenticator.verify(&hash, password).await.unwrap(), "{password}");
            assert!(!authenticator.verify(&hash, &format!("x{password}")).await.unwrap());
        }
    }

    #[test]
    fn tokens_are_unique_and_valid_in_headers() {
        let one = new_token(7, None);
        let two = new_token(7, None);
        assert_ne!(one, two);
        assert!(one.ends_with(".7") && one.bytes().all(|byte| byte.is_ascii_graphic()));
    }
}

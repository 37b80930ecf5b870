//! HTTP basic authentication (RFC 7617) against bcrypt hashes.
//!
//! A digest of each user's verified password is cached, so only a first request and wrong passwords wait
//! for the [`hash_queue`]. A wrong password always costs a hash, which keeps guessing slow.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use api::gateway::latest::BasicAuthSpec;
use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chassis::problem::Problem;
use http::HeaderMap;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use mutex::Mutex;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use super::identity::{Identity, SUBJECT};
use super::{credentials, hash_queue};

pub(super) struct BasicAuth {
    users: BTreeMap<String, Arc<User>>,
    challenge: String,
}

struct User {
    hash: String,
    verified_digest: Mutex<Option<[u8; 32]>>,
}

/// Returns a bcrypt hash in its usual form. Older versions of Caddy encode it in base64.
pub(crate) fn parse_hash(text: &str) -> Option<String> {
    let text = text.trim();
    let hash = match STANDARD.decode(text) {
        Ok(decoded) => String::from_utf8(decoded).ok()?,
        Err(_) => text.to_owned(),
    };
    let cost = hash.parse::<bcrypt::HashParts>().ok()?.get_cost();
    // These are the costs that `htpasswd` accepts.
    (4..=17).contains(&cost).then_some(hash)
}

impl BasicAuth {
    /// A user whose hash is invalid, which validation prevents, is never admitted.
    pub(super) fn new(spec: &BasicAuthSpec) -> Self {
        let mut users = BTreeMap::new();
        for (name, hash) in &spec.users {
            if let Some(hash) = parse_hash(hash) {
                let user = User { hash, verified_digest: Mutex::new(None) };
                users.insert(name.clone(), Arc::new(user));
            }
        }
        let realm = spec.realm.as_deref().unwrap_or("restricted");
        Self { users, challenge: format!("Basic realm=\"{realm}\", charset=\"UTF-8\"") }
    }

    /// Verifies the password of a request, and removes it.
    pub(super) async fn check(
        &self,
        headers: &mut HeaderMap,
        client: Option<IpAddr>,
    ) -> Result<Identity, Problem> {
        let (name, password) = name_and_password(headers).ok_or_else(|| self.rejection())?;
        if !self.verify(&name, password, client).await? {
            return Err(self.rejection());
        }
        headers.remove(AUTHORIZATION);
        let mut identity = Identity::new("basic");
        identity.set_text(SUBJECT, &name);
        Ok(identity)
    }

    async fn verify(
        &self,
        name: &str,
        password: Vec<u8>,
        client: Option<IpAddr>,
    ) -> Result<bool, Problem> {
        let known = self.users.get(name);
        let is_known = known.is_some();
        // An unknown name costs a hash too, so that the response time does not reveal the names.
        let Some(user) = known.or_else(|| self.users.values().next()) else { return Ok(false) };
        let digest: [u8; 32] =
            Sha256::digest([user.hash.as_bytes(), password.as_slice()].concat()).into();
        let is_cached = || is_known && user.has_verified(&digest);
        let Some(permit) = hash_queue::acquire(client, is_known.then_some(name), is_cached).await?
        else {
            return Ok(true);
        };
        let user = Arc::clone(user);
        let hashing = runtime::spawn_blocking("verify_password", move || {
            let is_valid = bcrypt::verify(password, &user.hash).unwrap_or(false) && is_known;
            if is_valid {
                *user.verified_digest.lock() = Some(digest);
            }
            // The permit outlives a client that has disconnected.
            drop(permit);
            is_valid
        });
        hashing.await.map_err(|_| Problem::new(Code::Internal, "the password check failed"))
    }

    fn rejection(&self) -> Problem {
        Problem::new(Code::Unauthenticated, "the route requires a valid user name and password")
            .with_header(WWW_AUTHENTICATE, &self.challenge)
    }
}

impl User {
    fn has_verified(&self, digest: &[u8]) -> bool {
        let verified = *self.verified_digest.lock();
        verified.is_some_and(|verified| verified.as_slice().ct_eq(digest).into())
    }
}

impl fmt::Debug for BasicAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BasicAuth").finish_non_exhaustive()
    }
}

fn name_and_password(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let decoded = STANDARD.decode(credentials::authorization(headers, "basic")?).ok()?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let name = str::from_utf8(&decoded[..colon]).ok()?;
    Some((name.to_owned(), decoded[colon + 1..].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FROM_CADDY: &str = "$2a$14$3EGoJrPZ2SBQlQ3m2KtcHOKwlkFd43afeBhVoWXSoCVe0sAirvb4q";

    #[test]
    fn hash_is_accepted_as_tools_print_it() {
        for text in [format!("{FROM_CADDY}\r\n"), STANDARD.encode(FROM_CADDY)] {
            assert_eq!(parse_hash(&text).unwrap(), FROM_CADDY);
        }
        assert_eq!(parse_hash(&FROM_CADDY.replace("$14$", "$31$")), None);
    }

    #[tokio::test]
    async fn verified_password_does_not_wait_for_hash_queue() {
        let hash = bcrypt::hash_with_salt("secret", 4, [7; 16]).unwrap().to_string();
        let mut spec = BasicAuthSpec::default();
        spec.users.insert("ada".to_owned(), hash);
        let auth = BasicAuth::new(&spec);
        assert!(matches!(auth.verify("ada", b"secret".to_vec(), None).await, Ok(true)));
        let occupied = hash_queue::acquire(None, Some("ada"), || false).await;
        assert!(matches!(occupied, Ok(Some(_))));
        assert!(matches!(auth.verify("ada", b"secret".to_vec(), None).await, Ok(true)));
    }
}

//! The keys that a server stores for one password, and their text form (RFC 5803).

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::pbkdf2;
use subtle::ConstantTimeEq as _;

use crate::Mechanism;

/// The iteration count of new credentials, and the minimum that Kafka's clients accept.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("the count is not 0");
const SALT_BYTES: usize = 16;

/// The parameters with which a client derives its keys from its password.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Salt {
    bytes: Vec<u8>,
    iterations: NonZeroU32,
}

impl Salt {
    /// Returns the salt of a user's tokens, which is a hash of the user's name.
    ///
    /// A server sends one salt before it knows which token the client has, so the old and the new token
    /// of a rotation must share it. An unknown user gets a salt of the same kind from every server,
    /// so the salt does not reveal which users exist. A predictable salt is harmless here, because a
    /// token has 256 random bits and no table of guesses can contain it.
    #[must_use]
    pub fn of_user(mechanism: Mechanism, user: &str) -> Self {
        let mut bytes = mechanism.hmac(b"quartet SCRAM salt", user.as_bytes());
        bytes.truncate(SALT_BYTES);
        Self { bytes, iterations: ITERATIONS }
    }

    #[must_use]
    pub const fn new(bytes: Vec<u8>, iterations: NonZeroU32) -> Self {
        Self { bytes, iterations }
    }

    #[must_use]
    pub const fn iterations(&self) -> u32 {
        self.iterations.get()
    }

    pub(crate) fn to_base64(&self) -> String {
        BASE64.encode(&self.bytes)
    }
}

/// The salt, `StoredKey` and `ServerKey` of one password. They do not suffice to log in.
#[derive(Clone)]
pub struct Credential {
    mechanism: Mechanism,
    salt: Salt,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Credential {
    /// Derives the keys of a password (RFC 5802 §3).
    #[must_use]
    pub fn derive(mechanism: Mechanism, password: &str, salt: Salt) -> Self {
        let mut salted_password = vec![0; mechanism.key_len()];
        pbkdf2::derive(
            mechanism.pbkdf2_algorithm(),
            salt.iterations,
            &salt.bytes,
            password.as_bytes(),
            &mut salted_password,
        );
        let client_key = mechanism.hmac(&salted_password, b"Client Key");
        let stored_key = mechanism.hash(&client_key);
        let server_key = mechanism.hmac(&salted_password, b"Server Key");
        Self { mechanism, salt, stored_key, server_key }
    }

    /// Returns a credential that no password matches. A check against it takes as long as a real one.
    #[must_use]
    pub fn unmatchable(mechanism: Mechanism, salt: Salt) -> Self {
        let key = vec![0; mechanism.key_len()];
        Self { mechanism, salt, stored_key: key.clone(), server_key: key }
    }

    #[must_use]
    pub const fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    #[must_use]
    pub const fn salt(&self) -> &Salt {
        &self.salt
    }

    /// Checks a client's proof in constant time. Returns the server's signature if it is valid.
    pub(crate) fn verify(&self, auth_message: &[u8], proof: &[u8]) -> Option<Vec<u8>> {
        let client_signature = self.mechanism.hmac(&self.stored_key, auth_message);
        if proof.len() != client_signature.len() {
            return None;
        }
        let pairs = proof.iter().zip(client_signature);
        let client_key: Vec<u8> = pairs.map(|(proof, signature)| proof ^ signature).collect();
        let stored_key = self.mechanism.hash(&client_key);
        let is_valid = bool::from(stored_key.as_slice().ct_eq(&self.stored_key));
        is_valid.then(|| self.mechanism.hmac(&self.server_key, auth_message))
    }
}

/// Leaves out the keys, so that they reach no log.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("mechanism", &self.mechanism).finish_non_exhaustive()
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}${}:{}${}:{}",
            self.mechanism.name(),
            self.salt.iterations,
            self.salt.to_base64(),
            BASE64.encode(&self.stored_key),
            BASE64.encode(&self.server_key),
        )
    }
}

/// A text is not a credential.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected MECHANISM$ITERATIONS:SALT$STORED_KEY:SERVER_KEY, with at least 4096 iterations")]
#[non_exhaustive]
pub struct InvalidCredential;

impl FromStr for Credential {
    type Err = InvalidCredential;

    fn from_str(text: &str) -> Result<Self, InvalidCredential> {
        parse(text).ok_or(InvalidCredential)
    }
}

fn parse(text: &str) -> Option<Credential> {
    let (mechanism, rest) = text.split_once('$')?;
    let (parameters, keys) = rest.split_once('$')?;
    let (iterations, salt) = parameters.split_once(':')?;
    let (stored_key, server_key) = keys.split_once(':')?;
    let mechanism = Mechanism::from_name(mechanism)?;
    let iterations = iterations.parse().ok().filter(|count| *count >= ITERATIONS)?;
    let salt = BASE64.decode(salt).ok().filter(|salt| !salt.is_empty())?;
    let decode_key = |key: &str| {
        let key = BASE64.decode(key).ok()?;
        (key.len() == mechanism.key_len()).then_some(key)
    };
    Some(Credential {
        mechanism,
        salt: Salt::new(salt, iterations),
        stored_key: decode_key(stored_key)?,
        server_key: decode_key(server_key)?,
    })
}

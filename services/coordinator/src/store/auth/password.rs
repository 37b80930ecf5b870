//! Stored password hashes: Argon2id for passwords that the coordinator hashes, and bcrypt for those
//! that etcd has hashed. The store neither computes nor verifies them.

use base64::Engine as _;
use base64::alphabet::BCRYPT;
use base64::engine::GeneralPurpose;
use base64::engine::general_purpose::NO_PAD;
use serde::{Deserialize, Serialize};

/// The highest accepted bcrypt cost. A login then takes about 1 second, and each step doubles that.
const MAX_BCRYPT_COST: u32 = 14;
const MIN_BCRYPT_COST: u32 = 4;
/// bcrypt stores all but the last byte of its output.
pub(crate) const BCRYPT_HASH_BYTES: usize = 23;
/// The length of the encoded salt, which the encoded hash follows.
const BCRYPT_SALT_CHARS: usize = 22;
const BCRYPT_BASE64: GeneralPurpose =
    GeneralPurpose::new(&BCRYPT, NO_PAD.with_decode_allow_trailing_bits(true));

/// A password hash with its parameters.
///
/// It is an Argon2id hash unless `memory_kib` is 0, which Argon2 does not allow. It is then a bcrypt
/// hash whose cost is `passes`. A command that contains one has version 5, and a snapshot version 4.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PasswordHash {
    pub memory_kib: u32,
    pub passes: u32,
    pub lanes: u32,
    pub salt: [u8; 16],
    pub hash: [u8; 32],
}

/// The reason why a text is not a usable bcrypt hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BcryptError {
    #[error("it is not a bcrypt hash, which has 60 characters and starts with $2a$, $2b$ or $2y$")]
    Malformed,
    #[error("its bcrypt cost is {0}, but the limit is {MAX_BCRYPT_COST}")]
    Cost(u32),
}

impl PasswordHash {
    /// Parses a bcrypt hash of the form `$2a$COST$SALTHASH`.
    pub(crate) fn parse_bcrypt(text: &[u8]) -> Result<Self, BcryptError> {
        let [
            b'$',
            b'2',
            b'a' | b'b' | b'y',
            b'$',
            tens @ b'0'..=b'3',
            ones @ b'0'..=b'9',
            b'$',
            rest @ ..,
        ] = text.trim_ascii()
        else {
            return Err(BcryptError::Malformed);
        };
        let cost = u32::from((tens - b'0') * 10 + (ones - b'0'));
        let (salt, digest) = rest.split_at_checked(BCRYPT_SALT_CHARS).unwrap_or_default();
        let (Some(salt), Some(digest)) = (decode(salt), decode::<BCRYPT_HASH_BYTES>(digest)) else {
            return Err(BcryptError::Malformed);
        };
        if cost < MIN_BCRYPT_COST {
            return Err(BcryptError::Malformed);
        }
        if cost > MAX_BCRYPT_COST {
            return Err(BcryptError::Cost(cost));
        }
        let mut hash = [0; 32];
        hash[..BCRYPT_HASH_BYTES].copy_from_slice(&digest);
        Ok(Self { memory_kib: 0, passes: cost, lanes: 0, salt, hash })
    }

    pub(crate) const fn is_bcrypt(&self) -> bool {
        self.memory_kib == 0
    }
}

fn decode<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    BCRYPT_BASE64.decode(text).ok()?.try_into().ok()
}

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordHash")
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::{AuthCommand, Caller, Command, Stamp, Store};
    use super::*;

    const SALT_AND_HASH: &str = "abcdefghijklmnopqrstuuABCDEFGHIJKLMNOPQRSTUVWXYZ01232";
    const STAMP: Stamp = Stamp { now_ms: 0, quota_bytes: u64::MAX };

    fn parse(head: &str, rest: &str) -> Result<PasswordHash, BcryptError> {
        PasswordHash::parse_bcrypt(format!("{head}{rest}").as_bytes())
    }

    #[test]
    fn malformed_and_expensive_bcrypt_hashes_are_rejected() {
        for (head, cost) in [("$2a$04$", 4), ("$2b$10$", 10), ("$2y$14$", 14)] {
            assert_eq!(parse(head, SALT_AND_HASH).map(|hash| hash.passes), Ok(cost));
        }
        assert!(parse("$2a$10$", &format!("{SALT_AND_HASH}\r\n")).is_ok());
        assert_eq!(parse("$2a$15$", SALT_AND_HASH), Err(BcryptError::Cost(15)));
        for head in ["", "$2x$10$", "$2a$03$", "$2a$1$", "$2a$10$A"] {
            assert_eq!(parse(head, SALT_AND_HASH), Err(BcryptError::Malformed), "{head}");
        }
        for len in 0..SALT_AND_HASH.len() {
            assert_eq!(parse("$2a$10$", &SALT_AND_HASH[..len]), Err(BcryptError::Malformed));
        }
    }

    #[test]
    fn only_bcrypt_hashes_need_newer_formats() {
        let bcrypt = parse("$2a$10$", SALT_AND_HASH).unwrap();
        let argon2 = PasswordHash { memory_kib: 8, ..bcrypt };
        let name = || "alice".to_owned();
        let mut store = Store::default();
        for (command, command_version, snapshot_version) in [
            (AuthCommand::AddUser { name: name(), password: Some(bcrypt.clone()) }, 5, 4),
            (AuthCommand::SetPassword { name: name(), password: Some(argon2) }, 2, 2),
            (AuthCommand::SetPassword { name: name(), password: Some(bcrypt) }, 5, 4),
        ] {
            let command = Command::Auth(command);
            assert_eq!(command.encode(STAMP, Caller::Node)[0], command_version);
            store.apply(STAMP, command);
            assert_eq!(store.encode()[0], snapshot_version);
        }
    }
}

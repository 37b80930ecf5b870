//! A SCRAM login. The user name is the name of a token, and the password is the token.
//!
//! **Invariant:** a client cannot tell an unknown user from a wrong password. Both get a challenge,
//! and the same error after their proof. Only the broker's log has the cause.

use std::net::IpAddr;

use bytes::Bytes;
use chassis::Caller;
use chassis::auth::TokenVerifier;
use kafka::{Error, ErrorCode};
use rand::distr::{Alphanumeric, SampleString as _};
use scram::{Challenge, ClientFirst, Credential, InvalidMessage, Mechanism, Salt};

use crate::auth::denied;

/// 32 alphanumeric characters carry 190 bits of entropy.
const NONCE_CHARS: usize = 32;
const INVALID_CREDENTIALS: &str = "invalid credentials: the user name must be the name of a token, \
    and the password that token; the broker's log has the cause";

/// A login that awaits the client's proof.
#[derive(Debug)]
pub(crate) struct ScramLogin {
    address: IpAddr,
    mechanism: Mechanism,
    user: String,
    salt: Salt,
    challenge: Challenge,
}

impl ScramLogin {
    /// Handles the first message of a client.
    pub(super) fn start(
        tokens: &TokenVerifier,
        address: IpAddr,
        mechanism: Mechanism,
        message: &[u8],
    ) -> Result<Self, Error> {
        let first = ClientFirst::parse(message);
        let first = first.map_err(|invalid| reject_message(tokens, address, invalid))?;
        let salt = salt_of(tokens, mechanism, &first.user);
        let nonce = Alphanumeric.sample_string(&mut rand::rng(), NONCE_CHARS);
        let challenge = first.challenge(&salt, &nonce);
        Ok(Self { address, mechanism, user: first.user, salt, challenge })
    }

    pub(super) fn challenge(&self) -> Bytes {
        Bytes::copy_from_slice(self.challenge.message().as_bytes())
    }

    /// Checks the client's proof. Returns its permissions and the broker's final message.
    pub(super) fn finish(
        &self,
        tokens: &TokenVerifier,
        message: &[u8],
    ) -> Result<(Caller, Bytes), Error> {
        let response = self.challenge.parse_response(message);
        let response = response.map_err(|invalid| reject_message(tokens, self.address, invalid))?;
        // The tokens are read again, because one may have been revoked since the first message.
        let candidates = tokens_named(tokens, &self.user);
        let unmatchable = Credential::unmatchable(self.mechanism, self.salt.clone());
        if candidates.is_empty() {
            std::hint::black_box(response.verify(&unmatchable));
        }
        for caller in &candidates {
            let credential = caller.scram_credential(self.mechanism).unwrap_or(&unmatchable);
            if let Some(signature) = response.verify(credential) {
                return Ok((caller.clone(), signature.into()));
            }
        }
        Err(self.reject_proof(tokens, &candidates))
    }

    /// Counts the failure and logs its cause. `candidates` are the tokens with the user's name.
    fn reject_proof(&self, tokens: &TokenVerifier, candidates: &[Caller]) -> Error {
        if let Err(limited) = tokens.count_user_failure(Some(self.address), &self.user) {
            return denied(ErrorCode::SaslAuthenticationFailed)(limited);
        }
        let has_keys = |caller: &Caller| {
            let credential = caller.scram_credential(self.mechanism);
            credential.is_some_and(|credential| *credential.salt() == self.salt)
        };
        let reason = if candidates.is_empty() {
            "the user name is not the name of a token, or that token has expired"
        } else if candidates.iter().all(has_keys) {
            "the password is not a token with this name"
        } else {
            "a token with this name has no SCRAM keys; add them with `quartet token add-scram`"
        };
        // An unknown name is not logged, because it may be a token in the wrong field.
        let user = candidates.first().and_then(Caller::name);
        let mechanism = self.mechanism.name();
        tracing::warn!(address = %self.address, user, mechanism, reason, "SCRAM login failed");
        ErrorCode::SaslAuthenticationFailed.with(INVALID_CREDENTIALS)
    }
}

/// Returns the valid tokens with this name. There are several during a rotation.
fn tokens_named(tokens: &TokenVerifier, user: &str) -> Vec<Caller> {
    let mut callers = tokens.callers();
    callers.retain(|caller| caller.name() == Some(user));
    callers
}

/// Returns the salt that follows from the user's name, unless all of the user's keys have another one.
/// That is the case for a token that was renamed.
fn salt_of(tokens: &TokenVerifier, mechanism: Mechanism, user: &str) -> Salt {
    let usual = Salt::of_user(mechanism, user);
    let callers = tokens_named(tokens, user);
    let credentials = callers.iter().filter_map(|caller| caller.scram_credential(mechanism));
    let stored: Vec<&Salt> = credentials.map(Credential::salt).collect();
    match stored.iter().copied().min() {
        Some(other) if !stored.contains(&&usual) => other.clone(),
        _ => usual,
    }
}

fn reject_message(tokens: &TokenVerifier, address: IpAddr, invalid: InvalidMessage) -> Error {
    if let Err(limited) = tokens.count_failure(Some(address)) {
        return denied(ErrorCode::SaslAuthenticationFailed)(limited);
    }
    tracing::warn!(%address, reason = %invalid, "SCRAM login failed");
    ErrorCode::SaslAuthenticationFailed.with(invalid)
}

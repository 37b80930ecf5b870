//! The identity behind an asynchronous call.
//!
//! A call runs with its caller's own `Authorization` header, so the service authorizes it exactly
//! as it would the synchronous call. The gateway's service token only gives access to the queues.
//!
//! The header is sealed with the service token, which every release can open. A restart forgets the
//! previous tokens, so a second copy is sealed with a key that outlasts it: that of
//! `acme.sealing_key_file`, or else one of the [`KeyRing`].

use std::sync::Arc;

use api::auth::Role;
use api::broker::PeekedMessage;
use api::problem::Code;
use arc_swap::ArcSwap;
use chassis::auth::Principal;
use chassis::problem::Problem;
use client::credentials::TokenFile;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};

use super::{KeyRing, OWNER, StoredCall, digest};
use crate::acme::Secrets;
use crate::seal::Cipher;

const CIPHER: Cipher = Cipher { context: b"quartet asynchronous call v1" };
/// The associated data of [`StoredCall::key_check`].
const KEY_CHECK: &[u8] = b"key check";

/// The client that submits a call or requests its result.
pub(crate) struct Requester {
    caller: chassis::Caller,
    authorization: Option<HeaderValue>,
    /// A hash of the client's identity; `None` for an anonymous client.
    pub(super) owner: Option<String>,
}

impl Requester {
    /// A gateway without a tokens file identifies a client by its `Authorization` header.
    pub(crate) fn new(caller: chassis::Caller, headers: &HeaderMap) -> Self {
        let authorization = headers.get(AUTHORIZATION).cloned();
        let owner = match (caller.principal(), &authorization) {
            (Some(principal), _) => Some(principal.scope(&[])),
            (None, value) => {
                value.as_ref().map(|value| Principal::User("").scope(value.as_bytes()))
            }
        };
        Self { caller, authorization, owner }
    }

    /// The scope of the client's idempotency keys.
    pub(super) fn scope(&self) -> Option<&str> {
        self.caller.name().or(self.owner.as_deref())
    }

    /// Returns true if the client submitted this call, or is an administrator.
    pub(super) fn may_see(&self, message: &PeekedMessage) -> bool {
        match message.attributes.get(OWNER) {
            Some(owner) => {
                let is_admin = self.caller.is_known() && self.caller.may_all(Role::Admin).is_ok();
                is_admin || self.owner.as_ref() == Some(owner)
            }
            // The call is anonymous, or an older gateway handled it and recorded no owner.
            None => self.caller.may_all(Role::Write).is_ok(),
        }
    }
}

/// Seals and opens the credentials of stored calls.
#[derive(Clone)]
pub(crate) struct Vault {
    /// Without a service token there is no secret, and calls carry no credentials.
    pub(crate) service_token: Option<Arc<TokenFile>>,
    /// The secrets of `acme.sealing_key_file`, if it is set.
    pub(crate) sealing_keys: Option<Arc<ArcSwap<Secrets>>>,
    pub(crate) key_ring: Arc<KeyRing>,
    /// True if the gateway has a tokens file.
    pub(crate) authenticates: bool,
}

/// This gateway cannot verify that a gateway accepted a stored call.
pub(super) struct Unverified;

impl Vault {
    /// Adds the requester's credentials to a call that is otherwise complete.
    pub(super) fn seal(
        &self,
        stored: &mut StoredCall,
        requester: &Requester,
    ) -> Result<(), Problem> {
        let Some(owner) = &requester.owner else { return Ok(()) };
        let Some(secret) = self.service_token.as_deref().map(TokenFile::current) else {
            if requester.caller.is_known() {
                return Ok(());
            }
            let detail = "the gateway has no service_token_file, so it cannot store credentials \
                          with an asynchronous call; remove either `Prefer: respond-async` or the \
                          Authorization header";
            return Err(Problem::new(Code::InvalidRequest, detail));
        };
        let plaintext = requester.authorization.as_ref().map_or(&b""[..], HeaderValue::as_bytes);
        let binding = binding(stored, owner);
        let sealed = CIPHER.seal(secret.as_bytes(), binding.as_bytes(), plaintext);
        let failed = || Problem::new(Code::Internal, "cannot encrypt the credentials of the call");
        stored.credentials = Some(sealed.ok_or_else(failed)?);
        stored.key_check = CIPHER.seal(secret.as_bytes(), KEY_CHECK, b"");
        let copy = match &self.sealing_keys {
            Some(keys) => keys.load().seal(&binding, plaintext),
            None => KeyRing::seal(&secret, &binding, plaintext),
        };
        stored.credentials_copy = Some(copy.ok_or_else(failed)?);
        if requester.caller.may_all(Role::Write).is_err() {
            // An older gateway would run the call with its service token. It finds no method instead.
            stored.method = Some(std::mem::take(&mut stored.call.method));
        }
        Ok(())
    }

    /// Returns true if the call was sealed with a service token that this gateway has not had.
    pub(super) fn lacks_key(&self, stored: &StoredCall) -> bool {
        let Some(token) = &self.service_token else { return false };
        stored
            .key_check
            .as_ref()
            .is_some_and(|check| open_with_any(token, KEY_CHECK, check).is_none())
    }

    /// Restores a stored call and returns the `Authorization` header to run it with.
    pub(super) fn open(
        &self,
        stored: &mut StoredCall,
        owner: Option<&str>,
    ) -> Result<Option<HeaderValue>, Unverified> {
        if let Some(method) = stored.method.take() {
            stored.call.method = method;
        }
        let (sealed, secret) = match (&stored.credentials, &self.service_token) {
            (Some(sealed), Some(secret)) => (sealed, secret),
            (None, secret) if secret.is_none() || !self.authenticates => return Ok(None),
            _ => return Err(Unverified),
        };
        let binding = binding(stored, owner.unwrap_or_default());
        let plaintext = open_with_any(secret, binding.as_bytes(), sealed)
            .or_else(|| self.open_copy(stored, &binding))
            .ok_or(Unverified)?;
        let mut value = HeaderValue::from_bytes(&plaintext).map_err(|_| Unverified)?;
        value.set_sensitive(true);
        Ok(Some(value).filter(|value| !value.is_empty()))
    }

    fn open_copy(&self, stored: &StoredCall, binding: &str) -> Option<Vec<u8>> {
        let copy = stored.credentials_copy.as_ref()?;
        let configured =
            self.sealing_keys.as_ref().and_then(|keys| keys.load().open(binding, copy));
        configured.or_else(|| self.key_ring.open(binding, copy))
    }
}

/// Tries the current service token and then its predecessors.
fn open_with_any(token: &TokenFile, binding: &[u8], sealed: &str) -> Option<Vec<u8>> {
    token.history().iter().find_map(|secret| CIPHER.open(secret.as_bytes(), binding, sealed))
}

/// The associated data of a call: everything that decides what runs and where the result goes.
fn binding(stored: &StoredCall, owner: &str) -> String {
    let call = &stored.call;
    let parts: [&str; 7] = [
        &stored.id,
        &stored.key,
        owner,
        &call.method,
        call.data.as_ref().map_or("null", |data| data.get()),
        call.callback.as_deref().unwrap_or_default(),
        stored.secret.as_deref().unwrap_or_default(),
    ];
    digest(&parts)
}

#[cfg(test)]
mod tests {
    use client::credentials::Reload as _;

    use super::*;

    #[test]
    fn stored_key_check_identifies_its_service_token() {
        let json = include_str!("../../../tests/fixtures/async-call-v1.json");
        for (secret, authorization) in
            [("Bearer service", Some("Bearer user")), ("Bearer other", None)]
        {
            let mut stored: StoredCall = serde_json::from_str(json).unwrap();
            let secret = HeaderValue::from_static(secret);
            let token = TokenFile::new(secret.clone(), move || Ok(secret.clone()));
            let vault = Vault {
                service_token: Some(token),
                sealing_keys: None,
                key_ring: Arc::default(),
                authenticates: true,
            };
            assert_eq!(vault.lacks_key(&stored), authorization.is_none());
            let opened = vault.open(&mut stored, Some("owner")).ok().flatten();
            assert_eq!(opened, authorization.map(HeaderValue::from_static));
        }
    }

    #[test]
    fn calls_of_previous_and_next_service_token_open_after_reload() {
        let [old, new, user] = ["old", "new", "user"].map(HeaderValue::from_static);
        let stored_with = |secret: &HeaderValue| {
            let json = r#"{"id":"1","key":"k","call":{"method":"echo"}}"#;
            let mut stored: StoredCall = serde_json::from_str(json).unwrap();
            stored.credentials =
                CIPHER.seal(secret.as_bytes(), binding(&stored, "").as_bytes(), b"user");
            stored.key_check = CIPHER.seal(secret.as_bytes(), KEY_CHECK, b"");
            stored
        };
        let calls = [stored_with(&old), stored_with(&new)];
        let token = TokenFile::new(old, move || Ok(new.clone()));
        let vault = Vault {
            service_token: Some(Arc::clone(&token)),
            sealing_keys: None,
            key_ring: Arc::default(),
            authenticates: true,
        };
        assert_eq!(calls.each_ref().map(|stored| vault.lacks_key(stored)), [false, true]);
        assert!(token.reload(&[]).unwrap());
        for mut stored in calls {
            assert_eq!(vault.open(&mut stored, None).ok().flatten().as_ref(), Some(&user));
        }
    }

    #[test]
    fn copy_opens_only_with_its_sealing_key_and_unmodified_call() {
        let [old, new] = ["a", "b"].map(|letter| letter.repeat(22));
        let both = format!("{new}\n{old}");
        for (keys, method, opens) in
            [(&both, "echo", true), (&new, "echo", false), (&both, "kv.get", false)]
        {
            let json = r#"{"id":"1","key":"k","call":{"method":"echo"}}"#;
            let mut stored: StoredCall = serde_json::from_str(json).unwrap();
            let binding = binding(&stored, "");
            stored.credentials = CIPHER.seal(b"forgotten", binding.as_bytes(), b"user");
            stored.credentials_copy = Secrets::parse(&old).unwrap().seal(&binding, b"user");
            stored.call.method = method.to_owned();
            let token = HeaderValue::from_static("new");
            let vault = Vault {
                service_token: Some(TokenFile::new(token.clone(), move || Ok(token.clone()))),
                sealing_keys: Some(Arc::new(ArcSwap::from_pointee(Secrets::parse(keys).unwrap()))),
                key_ring: Arc::default(),
                authenticates: true,
            };
            let expected = opens.then_some(HeaderValue::from_static("user"));
            assert_eq!(vault.open(&mut stored, None).ok().flatten(), expected, "{method}");
        }
    }
}

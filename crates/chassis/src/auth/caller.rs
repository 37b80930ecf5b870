//! The authenticated caller, for authorization checks in handlers.

use std::convert::Infallible;
use std::sync::Arc;

use api::auth::Role;
use api::problem::Code;
use axum::extract::FromRequestParts;
use http::Extensions;
use http::request::Parts;
use scram::{Credential, Mechanism};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::idempotency::Principal;
use super::tokens::Grant;
use crate::problem::Problem;

/// The permissions of a request's token. Without authentication, it has all permissions.
#[derive(Clone, Debug, Default)]
pub struct Caller(Option<Arc<Grant>>);

impl From<Arc<Grant>> for Caller {
    fn from(grant: Arc<Grant>) -> Self {
        Self(Some(grant))
    }
}

impl Caller {
    /// Returns the caller of the request with these extensions.
    #[must_use]
    pub fn of(extensions: &Extensions) -> Self {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Returns true if the caller presented a valid token.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// Returns true if the token has expired, was removed or has lost a permission since the request
    /// started. The middleware then ends long polls and endless responses.
    #[must_use]
    pub fn is_revoked(&self) -> bool {
        self.0.as_ref().is_some_and(|grant| grant.revoked.is_cancelled())
    }

    /// Returns a future that resolves when the token [is revoked](Self::is_revoked).
    #[must_use]
    pub fn revocation(&self) -> Option<WaitForCancellationFutureOwned> {
        self.0.as_ref().map(|grant| grant.revoked.clone().cancelled_owned())
    }

    /// Returns true if both callers are clones of one, or have the same entry of the tokens file.
    pub(crate) fn has_same_grant(&self, other: &Self) -> bool {
        self.0.as_ref().map(Arc::as_ptr) == other.0.as_ref().map(Arc::as_ptr)
    }

    /// The name of the caller's token.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        self.0.as_ref().map(|grant| grant.name.as_str())
    }

    /// Returns the SCRAM keys of the caller's token. A later line of the file replaces an earlier one.
    #[must_use]
    pub fn scram_credential(&self, mechanism: Mechanism) -> Option<&Credential> {
        self.0.as_ref()?.scram.iter().rfind(|credential| credential.mechanism() == mechanism)
    }

    /// The identity that scopes this caller's idempotency keys; `None` without authentication.
    #[must_use]
    pub fn principal(&self) -> Option<Principal<'_>> {
        self.name().map(Principal::Token)
    }

    /// Returns true if the caller has `role`, regardless of its prefixes. The role `observe` counts
    /// as `read`, so Quartet's operations that do more than look also check `may_act`.
    #[must_use]
    pub fn has(&self, role: Role) -> bool {
        self.0.as_ref().is_none_or(|grant| grant.has(role))
    }

    /// Returns true if the caller may read only because it has the role `observe`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn reads_passively(&self) -> bool {
        self.0.as_ref().is_some_and(|grant| grant.reads_passively)
    }

    /// Returns true if the caller has the role `observe`, and no other one except `archive`.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn is_observer(&self) -> bool {
        self.reads_passively() && !self.has(Role::Write) && !self.has(Role::Consume)
    }

    /// Authorizes an operation that every role but `observe` allows. `action` follows "cannot" in the
    /// error.
    ///
    /// # Errors
    ///
    /// 403 for an [observer](Self::is_observer).
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn may_act(&self, action: &str) -> Result<(), Problem> {
        if !self.is_observer() {
            return Ok(());
        }
        let token = self.name().unwrap_or_default();
        let detail = format!(
            "token `{token}` cannot {action} with the role `observe`; use a token with another role"
        );
        Err(Problem::new(Code::Forbidden, detail))
    }

    /// Returns true if the caller has the role `archive`, or `admin` without a prefix restriction.
    #[must_use]
    pub fn may_archive(&self) -> bool {
        self.0.as_ref().is_none_or(|grant| grant.may_archive())
    }

    /// The name prefixes to which the token is limited. An empty list allows all names.
    #[must_use]
    pub fn prefixes(&self) -> &[String] {
        self.0.as_ref().map_or(&[], |grant| &grant.prefixes)
    }

    /// Requires `role` for `name`, and thereby for all names that start with it.
    ///
    /// # Errors
    ///
    /// 403, naming the missing permission.
    pub fn may(&self, role: Role, name: impl AsRef<[u8]>) -> Result<(), Problem> {
        let Some(grant) = &self.0 else { return Ok(()) };
        let name = name.as_ref();
        if grant.has(role) && grant.covers(name) {
            return Ok(());
        }
        let name: String = String::from_utf8_lossy(name).chars().take(200).collect();
        Err(forbidden(format!("token `{}` lacks the role `{role}` for `{name}`", grant.name)))
    }

    /// Authorizes access to a resource that Quartet itself uses on behalf of all clients. Besides
    /// `role`, the token needs the role `admin` or a matching [internal
    /// prefix](is_internal_prefix).
    ///
    /// # Errors
    ///
    /// 403, naming the missing permission.
    pub fn may_use_internal(&self, role: Role, name: impl AsRef<[u8]>) -> Result<(), Problem> {
        let name = name.as_ref();
        let matches =
            |prefix: &String| is_internal_prefix(prefix) && name.starts_with(prefix.as_bytes());
        let may_use = self.has(Role::Admin) || self.prefixes().iter().any(matches);
        if may_use && self.may(role, name).is_ok() {
            return Ok(());
        }
        Err(forbidden(format!(
            "`{name}` is internal to Quartet, so token `{}` needs the role `{role}` with the prefix \
             `{name}`",
            self.name().unwrap_or_default(),
            name = String::from_utf8_lossy(name),
        )))
    }

    /// Requires `role` for all names.
    ///
    /// # Errors
    ///
    /// 403, naming the missing permission.
    pub fn may_all(&self, role: Role) -> Result<(), Problem> {
        match &self.0 {
            Some(grant) if !(grant.has(role) && grant.prefixes.is_empty()) => {
                Err(forbidden(format!(
                    "token `{}` lacks the role `{role}` without a prefix restriction",
                    grant.name
                )))
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::may_all`], for a request that the query parameter `parameter` would narrow.
    pub(super) fn may_unscoped(&self, role: Role, parameter: &str) -> Result<(), Problem> {
        let token = self.name().unwrap_or_default();
        if !self.has(role) {
            return Err(forbidden(format!(
                "token `{token}` lacks the role `{role}`, for all names or for those that \
                 `?{parameter}=` selects"
            )));
        }
        if self.prefixes().is_empty() {
            return Ok(());
        }
        let detail = format!(
            "token `{token}` has the role `{role}` only for the prefixes `{}`; select names within \
             them with `?{parameter}=`",
            self.prefixes().join("`, `")
        );
        Err(Problem::new(Code::Forbidden, detail))
    }

    /// Returns true if the caller has any role for `name`.
    #[must_use]
    pub fn knows(&self, name: impl AsRef<[u8]>) -> bool {
        self.0.as_ref().is_none_or(|grant| !grant.roles.is_empty() && grant.covers(name.as_ref()))
    }
}

/// Returns true if a token's prefix names Quartet's own namespace, as `quartet/` and `quartet.rpc`
/// do, instead of merely including it, as `q` does.
#[must_use]
pub fn is_internal_prefix(prefix: &str) -> bool {
    prefix.starts_with("quartet")
}

fn forbidden(detail: String) -> Problem {
    Problem::new(Code::Forbidden, format!("{detail}; an operator can grant it in the tokens file"))
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::of(&parts.extensions))
    }
}

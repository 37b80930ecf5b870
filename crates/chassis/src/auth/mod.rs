//! Authentication and authorization: bearer tokens with roles, optionally limited to name prefixes.
//!
//! A service declares the requirement of each route in a table of [`Rule`]s. Access is denied by
//! default: a route without a rule needs an `admin` token without prefixes. If the resource names
//! are in the request body, the route requires only [`Need::Known`], and its handler checks each
//! name with the [`Caller`].
//!
//! Without a tokens file, authentication is disabled.
//!
//! **Invariant:** only hashes and SCRAM keys of tokens are stored, in memory and in files, and no token
//! is logged.

mod archiver;
mod audit;
mod caller;
mod failure_limit;
mod idempotency;
mod rules;
mod tokens;

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use api::auth::Role;
use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{self, AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Request};

use crate::budget;
use crate::clock::Clock;
use crate::problem::Problem;
use crate::request_info::peer_address;
use archiver::ArchiverRequest;
use rules::{Names, Requirement};

pub use audit::AuditRecord;
pub use caller::{Caller, is_internal_prefix};
pub use failure_limit::AuthFailureLimit;
pub use idempotency::Principal;
pub use rules::{Need, Rule, rule};
pub use tokens::constant_time_eq;
pub(crate) use tokens::{Tokens, TokensError};

/// The cookie in which a browser keeps its token for a service's web pages.
pub const COOKIE: &str = "quartet-token";

/// Authenticates and authorizes the requests of the client listener.
#[derive(Debug)]
pub(crate) struct Authenticator {
    rules: &'static [Rule],
    tokens: Tokens,
    failures: AuthFailureLimit,
    hasher: RandomState,
    clock: Clock,
}

/// An action to take once the status of the response is known.
#[derive(Debug)]
pub(crate) enum PostAuth {
    /// Write the audit record of an administrative request.
    Audit(Box<AuditRecord>),
    /// The credentials are not in the tokens file. Count a failed attempt if the service also
    /// rejects them.
    CountFailure(AuthAttempt),
}

/// An attempt to authenticate with a token that is not in the tokens file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AuthAttempt {
    address: Option<IpAddr>,
    token_hash: u64,
}

impl Authenticator {
    /// Loads the tokens file. Returns `None` if the path is empty, which disables authentication.
    pub(crate) fn open(
        tokens_file: &str,
        rules: &'static [Rule],
        clock: Clock,
    ) -> Result<Option<Arc<Self>>, TokensError> {
        if tokens_file.is_empty() {
            return Ok(None);
        }
        let tokens = Tokens::open(tokens_file)?;
        let failures = AuthFailureLimit::new(clock.clone());
        Ok(Some(Arc::new(Self { rules, tokens, failures, hasher: RandomState::new(), clock })))
    }

    /// Reloads the tokens file and returns true if it has changed.
    pub(crate) fn reload(&self) -> Result<bool, TokensError> {
        self.tokens.reload(self.clock.unix_ms())
    }

    /// Checks a request against the rules, and adds its [`Caller`] to the extensions.
    pub(crate) fn authorize<B>(
        &self,
        request: &mut Request<B>,
    ) -> Result<Option<PostAuth>, Problem> {
        // A CORS preflight carries no credentials.
        if request.method() == Method::OPTIONS {
            return Ok(None);
        }
        let requirement = rules::requirement(self.rules, request);
        if requirement == Requirement::Open {
            return Ok(None);
        }
        let is_service_auth = requirement == Requirement::ServiceAuth;
        let headers = request.headers();
        // Only an API that authenticates its clients itself accepts a token without a scheme.
        let bare_token = if is_service_auth { etcd_token(headers) } else { None };
        let token = bare_token.or_else(|| token(headers));
        let accepts_basic = token.is_none() && rules::accepts_basic(self.rules, request);
        let password = if accepts_basic { basic_password(headers) } else { None };
        let token = token.or(password.as_deref()).or_else(|| cookie_token(headers));
        let Some(grant) = token.and_then(|token| self.tokens.find(token, self.clock.unix_ms()))
        else {
            let address = peer_address(request.extensions()).map(|peer| peer.ip());
            if is_service_auth {
                let has_credentials = token.is_some() || headers.contains_key(AUTHORIZATION);
                let attempt = self.attempt(token.unwrap_or_default(), address);
                return Ok(has_credentials.then_some(PostAuth::CountFailure(attempt)));
            }
            return Err(match token {
                None => {
                    unauthenticated("authentication required: send `Authorization: Bearer TOKEN`")
                }
                Some(token) => self.reject_token(token, address),
            });
        };
        if let Some(kind) = ArchiverRequest::of(request).filter(|_| grant.may_archive()) {
            // The requests for changes, one per second, would flood the audit log.
            let record =
                (kind == ArchiverRequest::Base).then(|| AuditRecord::new(&grant.name, request));
            request.extensions_mut().insert(Caller::from(grant));
            return Ok(record.map(Box::new).map(PostAuth::Audit));
        }
        archiver::require_other_role(&grant)?;
        let caller = Caller::from(grant);
        let post_auth = match requirement {
            Requirement::Open | Requirement::AnyToken | Requirement::ServiceAuth => None,
            Requirement::Internal(role, name) => {
                caller.may_use_internal(role, &name)?;
                None
            }
            Requirement::Role(role, names) => {
                match &names {
                    Names::All => caller.may_all(role)?,
                    Names::Unscoped(parameter) => caller.may_unscoped(role, parameter)?,
                    Names::Prefix(name) => caller.may(role, name)?,
                }
                if role == Role::Admin {
                    let token_name = caller.name().unwrap_or_default();
                    Some(PostAuth::Audit(Box::new(AuditRecord::new(token_name, request))))
                } else {
                    None
                }
            }
        };
        request.extensions_mut().insert(caller);
        Ok(post_auth)
    }

    /// Rejects an unknown token with 401, or 429 after too many failures. Valid tokens never get
    /// here, so other clients' failures cannot lock them out.
    fn reject_token(&self, token: &str, address: Option<IpAddr>) -> Problem {
        match self.count(self.attempt(token, address)) {
            Ok(()) => unauthenticated("the token is unknown or has expired"),
            Err(problem) => problem,
        }
    }

    fn attempt(&self, token: &str, address: Option<IpAddr>) -> AuthAttempt {
        AuthAttempt { address, token_hash: self.hasher.hash_one(token) }
    }

    /// Counts a failed attempt. Returns 429 if the address or the token exceeds its limit.
    pub(crate) fn count(&self, attempt: AuthAttempt) -> Result<(), Problem> {
        let AuthAttempt { address, token_hash } = attempt;
        self.failures.count_user(address, token_hash)?;
        tracing::warn!(?address, "authentication failed: unknown or expired token");
        Ok(())
    }
}

/// Authenticates the requests that no [`Rule`] covers, such as those of a proxy's routes.
#[derive(Clone, Debug)]
pub struct TokenVerifier(pub(crate) Arc<Authenticator>);

impl TokenVerifier {
    /// Authenticates `token` and returns its permissions. A failure counts against the limit on failed
    /// attempts from the address `client`.
    ///
    /// # Errors
    ///
    /// 401 if the token is unknown or has expired, or 429 after too many failures. 403 if its only role
    /// is `archive`.
    pub fn verify(&self, token: &str, client: Option<IpAddr>) -> Result<Caller, Problem> {
        let grant = self.0.tokens.find(token, self.0.clock.unix_ms());
        let grant = grant.ok_or_else(|| self.0.reject_token(token, client))?;
        archiver::require_other_role(&grant)?;
        Ok(Caller::from(grant))
    }

    /// Returns every token that [`Self::verify`] accepts, for a login that does not send the token itself.
    /// The service must check the client's proof against [`Caller::scram_credential`].
    #[must_use]
    pub fn callers(&self) -> Vec<Caller> {
        let grants = self.0.tokens.valid(self.0.clock.unix_ms()).into_iter();
        grants.filter(|grant| !grant.is_archive_only()).map(Caller::from).collect()
    }

    /// Counts a login that the service has rejected itself, and does not log it.
    ///
    /// # Errors
    ///
    /// 429 after too many failures from the address `client`.
    pub fn count_failure(&self, client: Option<IpAddr>) -> Result<(), Problem> {
        self.0.failures.count(client)
    }

    /// Like [`Self::count_failure`], for a login as `user`.
    ///
    /// # Errors
    ///
    /// 429 after too many failures from the address `client`, or of `user` at that address.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn count_user_failure(&self, client: Option<IpAddr>, user: &str) -> Result<(), Problem> {
        self.0.failures.count_user(client, user)
    }
}

/// Records what the client of the current request lacks, for an authorization error whose type
/// cannot carry it. A later call replaces it. Outside a handler, it has no effect.
pub fn set_missing_permission(description: String) {
    budget::with_missing_permission(|current| *current = Some(description));
}

/// Returns what [`set_missing_permission`] last recorded for the current request.
#[must_use]
pub fn missing_permission() -> Option<String> {
    budget::with_missing_permission(|current| current.clone()).flatten()
}

/// Creates a 401 with a `WWW-Authenticate` challenge.
pub fn unauthenticated(detail: impl std::fmt::Display) -> Problem {
    Problem::new(Code::Unauthenticated, detail)
        .with_header(WWW_AUTHENTICATE, "Bearer realm=\"quartet\"")
}

/// Extracts a bearer token (RFC 6750 §2.1), or the access key ID of an AWS SigV4 header. SQS
/// clients send the token as that ID. The signature is not verified, which would need a stored
/// secret.
fn token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, rest) = value.trim().split_once(' ')?;
    let token = match scheme {
        "AWS4-HMAC-SHA256" => {
            let (_, credential) = rest.split_once("Credential=")?;
            credential.split(['/', ',']).next()?
        }
        _ if scheme.eq_ignore_ascii_case("bearer") => rest.trim(),
        _ => return None,
    };
    (!token.is_empty()).then_some(token)
}

/// Extracts the password of HTTP Basic (RFC 7617).
fn basic_password(headers: &HeaderMap) -> Option<String> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = value.trim().split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let credentials = STANDARD.decode(encoded.trim()).ok()?;
    let credentials = String::from_utf8_lossy(&credentials);
    let (_user, password) = credentials.split_once(':')?;
    Some(password.trim().to_owned())
}

/// A token as etcd clients send it: without a scheme, in `authorization` or in gRPC's `token`.
fn etcd_token(headers: &HeaderMap) -> Option<&str> {
    let value = crate::grpc::token(headers).or_else(|| headers.get(AUTHORIZATION));
    let value = value?.to_str().ok()?.trim();
    (!value.is_empty() && !value.contains(' ')).then_some(value)
}

fn cookie_token(headers: &HeaderMap) -> Option<&str> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
    let mut pairs = cookies.flat_map(|value| value.split(';'));
    let token = pairs.find_map(|pair| pair.trim().strip_prefix(COOKIE)?.strip_prefix('='));
    token.filter(|token| !token.is_empty())
}

/// Returns the request's credentials as an `Authorization` value, for calls on the client's behalf.
#[must_use]
pub fn credentials(headers: &HeaderMap) -> Option<HeaderValue> {
    if let Some(value) = headers.get(AUTHORIZATION) {
        return Some(value.clone());
    }
    let mut value = HeaderValue::try_from(format!("Bearer {}", cookie_token(headers)?)).ok()?;
    value.set_sensitive(true);
    Some(value)
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Act, Guesses, is_same, shown};

#[cfg(test)]
mod tests;

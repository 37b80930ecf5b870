//! Verifies JSON Web Tokens with the public keys of their issuer.
//!
//! **Invariant:** a token is verified only with the keys and the audiences of the issuer that it names.

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::gateway::latest::JwtAuthSpec;
use api::problem::Code;
use chassis::problem::Problem;
use http::HeaderValue;
use http::header::WWW_AUTHENTICATE;
use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::{AlgorithmFamily, Header, Validation, decode, decode_header};
use serde::Deserialize;
use serde_json::Value;
use telemetry::trace;

use super::identity::{ISSUER, Identity, SUBJECT};
use super::key_cache::{KeyCache, KeyCaches, KeyError, KeyStatus};
use super::key_set::KeySet;
use super::remote::{InvalidUrl, Remote};
use super::{AuthContext, signatures};
use crate::message::claims::CLAIMS;
use crate::upstream::Upstreams;

const DEFAULT_REFRESH_SECONDS: u64 = 300;
/// The largest claims header that is sent to every upstream by default. With a larger one, the header, the
/// token and a browser's other headers may exceed the 16 KiB that Node.js accepts.
const UNCONDITIONAL_CLAIMS_BYTES: usize = 6 * 1024;
/// The default limit of a route with `cookie`. A larger header and its token never fit in 16 KiB, and no
/// release has sent one on such a route.
const COOKIE_ROUTE_CLAIMS_BYTES: u64 = 8 * 1024;

/// The compiled `auth.jwt` of a route.
#[derive(Debug)]
pub(super) struct JwtAuth {
    issuers: Vec<Issuer>,
    /// The cookie that has the token of a request without an `Authorization` header.
    pub(super) cookie: Option<String>,
    leeway_seconds: u64,
    max_claims_bytes: Option<u64>,
}

#[derive(Debug)]
struct Issuer {
    /// The value of `iss`.
    name: String,
    audiences: Vec<String>,
    jwks: Remote,
    refresh_interval: Duration,
    keys: OnceLock<Arc<KeyCache>>,
}

/// An issuer of a route and the state of its keys, for the dashboard.
pub(crate) struct IssuerStatus {
    pub issuer: String,
    pub keys: KeyStatus,
}

/// The claims that the gateway reads itself. A claim of an unexpected type matches nothing.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Claims {
    iss: Value,
    sub: Value,
    aud: Value,
    client_id: Value,
    token_use: Value,
}

/// Returns true if `token` is a JWT, and not a Quartet token.
pub(super) fn is_jwt(token: &str) -> bool {
    token.starts_with("ey") && token.split('.').count() == 3
}

impl JwtAuth {
    pub(super) fn new(spec: &JwtAuthSpec) -> Result<Self, InvalidUrl> {
        signatures::install();
        let refresh_seconds = spec.refresh_seconds.unwrap_or(DEFAULT_REFRESH_SECONDS);
        let new_issuer =
            |name: &str, jwks_url: &str, audiences: &[String]| -> Result<_, InvalidUrl> {
                Ok(Issuer {
                    name: name.to_owned(),
                    audiences: audiences.to_vec(),
                    jwks: Remote::parse(jwks_url)?,
                    refresh_interval: Duration::from_secs(refresh_seconds),
                    keys: OnceLock::new(),
                })
            };
        let mut audiences = vec![spec.audience.clone()];
        audiences.extend_from_slice(&spec.additional_audiences);
        let mut issuers = vec![new_issuer(&spec.issuer, &spec.jwks_url, &audiences)?];
        for additional in &spec.additional_issuers {
            let audiences = additional.audiences.as_ref().unwrap_or(&audiences);
            issuers.push(new_issuer(&additional.issuer, &additional.jwks_url, audiences)?);
        }
        Ok(Self {
            issuers,
            cookie: spec.cookie.clone(),
            leeway_seconds: spec.leeway_seconds.unwrap_or(0),
            max_claims_bytes: spec.max_claims_bytes,
        })
    }

    /// Starts fetching the keys of all issuers, unless they are cached.
    pub(super) fn prefetch_keys(&self, caches: &KeyCaches, upstreams: &Upstreams) {
        for issuer in &self.issuers {
            issuer.keys(caches, upstreams);
        }
    }

    pub(super) fn status(&self) -> Vec<IssuerStatus> {
        let status = |issuer: &Issuer| {
            let keys = issuer.keys.get()?.status();
            Some(IssuerStatus { issuer: issuer.name.clone(), keys })
        };
        self.issuers.iter().filter_map(status).collect()
    }

    /// Authenticates a request by its token, and returns the identity that the upstream receives.
    ///
    /// # Errors
    /// 401 if the token is invalid, and 503 if the keys of its issuer cannot be fetched.
    pub(super) async fn verify(
        &self,
        token: &str,
        context: &AuthContext<'_>,
    ) -> Result<Identity, Problem> {
        let header = public_key_header(token)?;
        // The issuer is read before the signature is verified, because it selects the keys. A token that
        // names a false issuer then fails, since that issuer's keys have not signed it.
        let issuer = self.claimed_issuer(token)?;
        trace::annotate_request("quartet.auth.issuer", issuer.name.as_str());

        let key_cache = issuer.keys(context.key_caches, context.upstreams);
        let claims = self.verified_claims(token, &header, key_cache).await?;
        // An issuer signs the tokens of all its applications with the same keys, so only the audience
        // shows that this token is meant for this route.
        claims.check_audience(&issuer.audiences)?;

        let mut identity = self.identity(token, issuer, &claims);
        if context.rate_limits.is_enabled() {
            let subject = claims.subject().unwrap_or_default();
            let limiter = context.rate_limits.of_subject(&issuer.name, &subject);
            identity.rate_limiter = Some(Box::new(limiter));
        }
        Ok(identity)
    }

    /// Returns the claims of a token that one of the issuer's keys has signed and that is valid now.
    async fn verified_claims(
        &self,
        token: &str,
        header: &Header,
        key_cache: &Arc<KeyCache>,
    ) -> Result<Claims, Problem> {
        let validation = self.validation(header);
        // If no cached key has signed the token, the issuer may have rotated its keys. The cache can then
        // fetch them and call this again.
        let decode = |keys: &KeySet| decode_with_any_key(token, header, keys, &validation);
        match key_cache.verify_with(decode).await {
            Ok(decoded) => decoded.map_err(|error| invalid(reason(error.kind()))),
            Err(KeyError::NotSigned) => Err(invalid("none of the issuer's keys has signed it")),
            // The token may be valid, so the client must not be sent to log in again.
            Err(KeyError::Unavailable) => Err(Problem::new(
                Code::Unavailable,
                "cannot fetch the issuer's keys; retry shortly",
            )),
        }
    }

    /// Returns the issuer that an unverified token names.
    fn claimed_issuer(&self, token: &str) -> Result<&Issuer, Problem> {
        let claims: Claims =
            insecure_decode_claims(token).map_err(|error| invalid(reason(error.kind())))?;
        if claims.iss.is_null() {
            return Err(invalid("it has no `iss` claim"));
        }
        let issuer = self.issuers.iter().find(|issuer| contains(&claims.iss, &issuer.name));
        issuer.ok_or_else(|| invalid("it is from another issuer"))
    }

    /// Returns the rules for the signature and the validity period.
    fn validation(&self, header: &Header) -> Validation {
        let mut validation = Validation::new(header.alg);
        validation.set_required_spec_claims(&["exp"]);
        validation.validate_nbf = true;
        // `Claims::check_audience` does that, because it also accepts Cognito's `client_id`.
        validation.validate_aud = false;
        validation.leeway = self.leeway_seconds;
        validation
    }

    fn identity(&self, token: &str, issuer: &Issuer, claims: &Claims) -> Identity {
        let mut identity = Identity::new("jwt");
        identity.set_text(ISSUER, &issuer.name);
        if let Some(subject) = claims.subject() {
            identity.set_text(SUBJECT, &subject);
        }
        let payload = token.split('.').nth(1).unwrap_or_default();
        let default_limit =
            if self.cookie.is_some() { COOKIE_ROUTE_CLAIMS_BYTES } else { u64::MAX };
        if payload.len() as u64 > self.max_claims_bytes.unwrap_or(default_limit) {
            trace::annotate_request("quartet.auth.claims_omitted", true);
        } else if let Ok(payload) = HeaderValue::from_bytes(payload.as_bytes()) {
            identity.has_optional_claims =
                self.max_claims_bytes.is_none() && payload.len() > UNCONDITIONAL_CLAIMS_BYTES;
            identity.set(CLAIMS, payload);
        }
        identity
    }
}

impl Issuer {
    fn keys(&self, caches: &KeyCaches, upstreams: &Upstreams) -> &Arc<KeyCache> {
        self.keys.get_or_init(|| caches.open(&self.jwks, self.refresh_interval, upstreams))
    }
}

impl Claims {
    fn subject(&self) -> Option<Cow<'_, str>> {
        match &self.sub {
            Value::Null => None,
            Value::String(subject) => Some(Cow::Borrowed(subject)),
            other => Some(Cow::Owned(other.to_string())),
        }
    }

    fn check_audience(&self, accepted: &[String]) -> Result<(), Problem> {
        // Amazon Cognito names the app client in the `aud` of an ID token, but in the `client_id` of an
        // access token. For other issuers, `client_id` is the sender of the token and not its recipient.
        let is_cognito_access_token = self.aud.is_null() && self.token_use == "access";
        let audience = if is_cognito_access_token { &self.client_id } else { &self.aud };
        if audience.is_null() {
            return Err(invalid("it has no `aud` claim"));
        }
        if !accepted.iter().any(|name| contains(audience, name)) {
            return Err(invalid("it is for another audience"));
        }
        Ok(())
    }
}

/// Returns true if `claim` is the string `expected`, or an array with that string.
fn contains(claim: &Value, expected: &str) -> bool {
    match claim {
        Value::Array(values) => values.iter().any(|value| value == expected),
        value => value == expected,
    }
}

/// Returns the header of a token that names a public-key algorithm.
fn public_key_header(token: &str) -> Result<Header, Problem> {
    let header = decode_header(token).map_err(|_malformed| invalid("it is not a signed JWT"))?;
    // With HMAC, a client could sign its own token with the issuer's public key as the secret
    // (RFC 8725 §2.1).
    if header.alg.family() == AlgorithmFamily::Hmac {
        return Err(invalid("it is not signed with a public-key algorithm"));
    }
    Ok(header)
}

/// Verifies the signature and the validity period. Returns `None` if none of `keys` has signed the token.
fn decode_with_any_key(
    token: &str,
    header: &Header,
    keys: &KeySet,
    validation: &Validation,
) -> Option<Result<Claims, Error>> {
    for key in keys.candidates(header) {
        match decode::<Claims>(token, key, validation) {
            Ok(verified) => return Some(Ok(verified.claims)),
            // Another key may have signed the token.
            Err(error) if *error.kind() == ErrorKind::InvalidSignature => (),
            // No other key changes a result such as an expired token.
            Err(error) => return Some(Err(error)),
        }
    }
    None
}

fn reason(error: &ErrorKind) -> String {
    match error {
        ErrorKind::ExpiredSignature => "it has expired".to_owned(),
        ErrorKind::ImmatureSignature => "it is not valid yet".to_owned(),
        ErrorKind::MissingRequiredClaim(claim) => format!("it has no valid `{claim}` claim"),
        _ => "it is malformed".to_owned(),
    }
}

fn invalid(reason: impl Display) -> Problem {
    Problem::new(Code::Unauthenticated, format!("the token is invalid: {reason}"))
        .with_header(WWW_AUTHENTICATE, r#"Bearer error="invalid_token""#)
}

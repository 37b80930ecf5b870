//! Verifies JSON Web Tokens with the public keys of their issuer.
//!
//! The keys are fetched when they are old, and when none of them has signed a token, which is how a
//! rotation shows. A fetch that fails or lacks the key starts a cooldown, which limits the load on the issuer.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::gateway::latest::JwtAuthSpec;
use api::problem::Code;
use arc_swap::ArcSwapOption;
use chassis::extract::strip_bom;
use chassis::problem::Problem;
use http::header::{ACCEPT, USER_AGENT, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{AlgorithmFamily, DecodingKey, Header, Validation, decode, decode_header};
use resilience::{Clock as _, SystemClock};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::remote::{InvalidUrl, Remote};
use super::{CLAIMS, Identity, signatures};
use crate::upstream::Upstreams;

const DEFAULT_REFRESH_SECONDS: u64 = 300;
/// Time for which keys stay in use after a refresh was due, while the issuer is unreachable.
const STALE_KEYS_GRACE: Duration = Duration::from_secs(3600);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_JWKS_BYTES: usize = 1024 * 1024;
/// Cooldown between fetches, for a token that no known key has signed.
const UNKNOWN_KEY_COOLDOWN: Duration = Duration::from_secs(1);
/// Cooldown between fetches, for a token that an old key has signed.
const REFRESH_COOLDOWN: Duration = Duration::from_secs(10);

type Verdict = Result<Identity, Problem>;

#[derive(Debug)]
pub(super) struct JwtAuth {
    pub(super) issuer: Remote,
    validation: Validation,
    refresh: Duration,
    keys: ArcSwapOption<KeySet>,
    /// Held during a fetch.
    fetches: Mutex<Fetches>,
}

#[derive(Debug, Default)]
struct Fetches {
    cooldown_start: Option<Instant>,
    has_failed: bool,
}

#[derive(Debug)]
struct KeySet {
    keys: Vec<Key>,
    fetched_at: Instant,
}

#[derive(Debug)]
struct Key {
    id: Option<String>,
    /// The only algorithm that the issuer uses with this key, if it names one.
    algorithm: Option<Value>,
    key: DecodingKey,
}

#[derive(Deserialize)]
struct Claims {
    sub: Option<Value>,
}

/// Returns true if `token` is a JWT, and not a Quartet token.
pub(super) fn is_jwt(token: &str) -> bool {
    token.starts_with("ey") && token.split('.').count() == 3
}

impl JwtAuth {
    pub(super) fn new(spec: &JwtAuthSpec) -> Result<Self, InvalidUrl> {
        signatures::install();
        let mut validation = Validation::default();
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        validation.set_issuer(&[&spec.issuer]);
        validation.set_audience(&[&spec.audience]);
        validation.validate_nbf = true;
        validation.leeway = spec.leeway_seconds.unwrap_or(0);
        Ok(Self {
            issuer: Remote::parse(&spec.jwks_url)?,
            validation,
            refresh: Duration::from_secs(spec.refresh_seconds.unwrap_or(DEFAULT_REFRESH_SECONDS)),
            keys: ArcSwapOption::empty(),
            fetches: Mutex::default(),
        })
    }

    pub(super) async fn verify(&self, token: &str, upstreams: &Upstreams) -> Verdict {
        let header = decode_header(token).map_err(|_| invalid("it is not a signed JWT"))?;
        if header.alg.family() == AlgorithmFamily::Hmac {
            return Err(invalid("it is not signed with a public-key algorithm"));
        }
        let seen = self.keys.load_full();
        let fetched_at = |keys: &Option<Arc<KeySet>>| keys.as_ref().map(|keys| keys.fetched_at);
        let is_fresh = fetched_at(&seen).is_some_and(|at| SystemClock.now() < at + self.refresh);
        let (mut fetches, cooldown) = match self.verdict(seen.as_deref(), token, &header) {
            Some(verdict) if is_fresh => return verdict,
            // One request refreshes the keys, and the others do not wait for it.
            Some(verdict) => match self.fetches.try_lock() {
                Ok(fetches) => (fetches, REFRESH_COOLDOWN.min(self.refresh)),
                Err(_) => return verdict,
            },
            None => (self.fetches.lock().await, UNKNOWN_KEY_COOLDOWN),
        };
        let is_due = fetched_at(&seen) == fetched_at(&self.keys.load())
            && fetches.cooldown_start.is_none_or(|start| SystemClock.now() >= start + cooldown);
        if is_due {
            // A client that disconnects cancels the fetch, which must not skip the cooldown.
            fetches.cooldown_start = Some(SystemClock.now());
            fetches.has_failed = !self.fetch(upstreams).await;
            fetches.cooldown_start = Some(SystemClock.now());
        }
        let has_failed = fetches.has_failed;
        let succeeded = (is_due && !has_failed).then_some(fetches);
        let verdict = self.verdict(self.keys.load().as_deref(), token, &header);
        if let (Some(mut fetches), Some(_)) = (succeeded, &verdict) {
            fetches.cooldown_start = None;
        }
        verdict.unwrap_or_else(|| match has_failed {
            true => Err(Problem::new(
                Code::Unavailable,
                "cannot fetch the issuer's keys; retry shortly",
            )),
            false => Err(invalid("none of the issuer's keys has signed it")),
        })
    }

    /// Returns `None` if none of the usable `keys` has signed the token.
    fn verdict(&self, keys: Option<&KeySet>, token: &str, header: &Header) -> Option<Verdict> {
        let lifetime = self.refresh + STALE_KEYS_GRACE;
        let keys = keys.filter(|keys| SystemClock.now() < keys.fetched_at + lifetime)?;
        let validation = Validation { algorithms: vec![header.alg], ..self.validation.clone() };
        keys.keys.iter().filter(|key| key.fits(header)).find_map(|Key { key, .. }| {
            match decode::<Claims>(token, key, &validation) {
                Ok(verified) => Some(Ok(identity(token, verified.claims))),
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => None,
                Err(error) => Some(Err(invalid(reason(error.kind())))),
            }
        })
    }

    /// Replaces the keys. Returns false if that fails.
    async fn fetch(&self, upstreams: &Upstreams) -> bool {
        let headers = [(ACCEPT, "application/json"), (USER_AGENT, "quartet-gateway")];
        let headers =
            HeaderMap::from_iter(headers.map(|(name, it)| (name, HeaderValue::from_static(it))));
        let response = self.issuer.get(upstreams, headers, MAX_JWKS_BYTES, FETCH_TIMEOUT).await;
        let keys = response.and_then(|response| match (response.status(), response.body()) {
            (status, _) if !status.is_success() => Err(format!("the server returned {status}")),
            (_, None) => Err(format!("the response exceeds {MAX_JWKS_BYTES} bytes")),
            (_, Some(body)) => parse_keys(body),
        });
        match keys {
            Ok(keys) => {
                self.keys.store(Some(Arc::new(KeySet { keys, fetched_at: SystemClock.now() })))
            }
            Err(cause) => {
                tracing::warn!(url = ?self.issuer, cause, "cannot fetch a JWKS");
                return false;
            }
        }
        true
    }
}

impl Key {
    fn parse(json: Value) -> Option<Self> {
        let algorithm = json.get("alg").cloned();
        let jwk: Jwk = serde_json::from_value(json).ok()?;
        let key = DecodingKey::from_jwk(&jwk).ok()?;
        let is_for_signatures =
            jwk.common.public_key_use.is_none_or(|it| it == PublicKeyUse::Signature);
        is_for_signatures.then_some(Self { id: jwk.common.key_id, algorithm, key })
    }

    fn fits(&self, header: &Header) -> bool {
        self.key.family() == header.alg.family()
            && self.id.as_ref().zip(header.kid.as_ref()).is_none_or(|(own, named)| own == named)
            && self.algorithm.as_ref().is_none_or(|own| *own == json!(header.alg))
    }
}

/// Parses a JWKS. Keys of unknown types are skipped (RFC 7517 §5).
fn parse_keys(body: &[u8]) -> Result<Vec<Key>, String> {
    #[derive(Deserialize)]
    struct Document {
        keys: Vec<Value>,
    }
    let document = serde_json::from_slice::<Document>(strip_bom(body));
    let document = document.map_err(|error| format!("the response is not a JWKS: {error}"))?;
    Ok(document.keys.into_iter().filter_map(Key::parse).collect())
}

fn identity(token: &str, claims: Claims) -> Identity {
    let subject = claims.sub.filter(|sub| !sub.is_null()).map(|sub| match sub {
        Value::String(text) => text,
        other => other.to_string(),
    });
    let mut identity = Identity::new("jwt", subject.as_deref());
    let payload = token.split('.').nth(1).and_then(|payload| HeaderValue::from_str(payload).ok());
    identity.headers.extend(payload.map(|payload| (CLAIMS, payload)));
    identity
}

fn reason(error: &ErrorKind) -> String {
    match error {
        ErrorKind::ExpiredSignature => "it has expired".to_owned(),
        ErrorKind::ImmatureSignature => "it is not valid yet".to_owned(),
        ErrorKind::InvalidIssuer => "it is from another issuer".to_owned(),
        ErrorKind::InvalidAudience => "it is for another audience".to_owned(),
        ErrorKind::MissingRequiredClaim(claim) => format!("it has no valid `{claim}` claim"),
        _ => "it is malformed".to_owned(),
    }
}

fn invalid(reason: impl Display) -> Problem {
    Problem::new(Code::Unauthenticated, format!("the token is invalid: {reason}"))
        .with_header(WWW_AUTHENTICATE, r#"Bearer error="invalid_token""#)
}

//! Authentication of a route's requests: IP lists, then a token or a password, then [`forward`] auth.
//!
//! **Invariant:** a check that cannot be made rejects the request.
//! **Invariant:** only this module sets the identity headers. `message::headers` removes a client's.

mod basic;
mod credentials;
mod forward;
mod hash_queue;
mod identity;
mod jwt;
mod key_cache;
mod key_set;
mod remote;
mod signatures;

use std::net::IpAddr;

use api::auth::Role;
use api::gateway::latest::{AuthSpec, TokenAuthSpec};
use api::problem::Code;
use chassis::auth::TokenVerifier;
use chassis::problem::Problem;
use chassis::rate_limit::RateLimits;
use http::Response;
use http::header::AUTHORIZATION;
use http::request::Parts;
use ipnet::IpNet;

use self::basic::BasicAuth;
pub(crate) use self::basic::parse_hash;
use self::credentials::Credential;
pub(crate) use self::forward::{ForwardAuth, RenewedCookies, copied_headers};
pub(crate) use self::identity::Identity;
pub(crate) use self::jwt::IssuerStatus;
use self::jwt::JwtAuth;
pub(crate) use self::key_cache::KeyCaches;
pub(crate) use self::remote::Remote;
use crate::message::body::BoxBody;
use crate::message::claims::OptionalClaims;
use crate::message::headers::upgrade_of;
use crate::message::headers::{Downstream, Pseudonym, is_identity, remove_all};
use crate::message::trusted_proxies::parse_network;
use crate::upstream::Upstreams;

/// The compiled `auth` of a route.
#[derive(Debug)]
pub(crate) struct RouteAuth {
    /// `None` if a setting is invalid, which validation prevents.
    checks: Option<Checks>,
}

#[derive(Debug)]
struct Checks {
    allow: Vec<IpNet>,
    deny: Vec<IpNet>,
    tokens: Option<TokenAuthSpec>,
    jwt: Option<JwtAuth>,
    basic: Option<BasicAuth>,
    forward: Option<ForwardAuth>,
}

/// The inputs of the checks, besides the request's head.
pub(crate) struct AuthContext<'a> {
    pub route: &'a str,
    /// The route's upstream is one of Quartet's services, which checks a Quartet token itself.
    pub forwards_token: bool,
    /// The client's address, which may be that of a hop before `downstream`.
    pub client: Option<IpAddr>,
    pub downstream: Downstream,
    pub pseudonym: &'a Pseudonym,
    pub tokens: Option<&'a TokenVerifier>,
    pub rate_limits: &'a RateLimits,
    pub key_caches: &'a KeyCaches,
    pub upstreams: &'a Upstreams,
}

/// The reason why a request is not forwarded.
pub(crate) enum Denial {
    Problem(Problem),
    /// The response of the authentication service.
    Response(Box<Response<BoxBody>>),
}

impl From<Problem> for Denial {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

impl RouteAuth {
    pub(crate) fn new(spec: &AuthSpec) -> Self {
        Self { checks: Checks::new(spec) }
    }

    /// Makes the checks that need no authentication service, and adds the client's identity to `head`.
    /// The request must then also pass [`Self::forward`].
    pub(crate) async fn check_locally(
        &self,
        head: &mut Parts,
        context: &AuthContext<'_>,
    ) -> Result<Identity, Problem> {
        let Some(checks) = &self.checks else {
            return Err(Problem::new(Code::Unavailable, "the route's `auth` settings are invalid"));
        };
        checks.check_address(context.client)?;
        remove_all(&mut head.headers, is_identity);
        let identity = if let Some(basic) = &checks.basic
            && !checks.has_token(head)
        {
            // The application could take a JWT in the cookie for verified.
            if let Some(name) = checks.jwt_cookie() {
                crate::message::cookies::remove(&mut head.headers, name);
            }
            Box::pin(basic.check(&mut head.headers, context.client)).await?
        } else if checks.tokens.is_some() || checks.jwt.is_some() {
            checks.check_credential(head, context).await?
        } else if checks.forward.is_some() {
            Identity::new("forward")
        } else {
            Identity::default()
        };
        identity.apply(&mut head.headers);
        if identity.has_optional_claims {
            head.extensions.insert(OptionalClaims);
        }
        Ok(identity)
    }

    /// Returns the check by an authentication service, if the route has one.
    pub(crate) fn forward(&self) -> Option<&ForwardAuth> {
        self.checks.as_ref()?.forward.as_ref()
    }

    /// Starts fetching the keys of the route's issuers, unless they are cached.
    pub(crate) fn prefetch_keys(&self, caches: &KeyCaches, upstreams: &Upstreams) {
        if let Some(jwt) = self.jwt() {
            jwt.prefetch_keys(caches, upstreams);
        }
    }

    /// Returns the route's issuers, with the state of their keys.
    pub(crate) fn issuers(&self) -> Vec<IssuerStatus> {
        self.jwt().map(JwtAuth::status).unwrap_or_default()
    }

    /// Closes the idle connections to the authentication service.
    pub(crate) fn sweep(&self) {
        if let Some(forward) = self.forward() {
            forward.sweep();
        }
    }

    fn jwt(&self) -> Option<&JwtAuth> {
        self.checks.as_ref()?.jwt.as_ref()
    }
}

impl Checks {
    fn new(spec: &AuthSpec) -> Option<Self> {
        let networks = |list: &[String]| {
            list.iter().map(|network| parse_network(network)).collect::<Option<_>>()
        };
        Some(Self {
            allow: networks(&spec.allow)?,
            deny: networks(&spec.deny)?,
            tokens: spec.tokens.clone(),
            basic: spec.basic.as_ref().map(BasicAuth::new),
            jwt: spec.jwt.as_ref().map(JwtAuth::new).transpose().ok()?,
            forward: spec.forward.as_ref().map(ForwardAuth::new).transpose().ok()?,
        })
    }

    fn jwt_cookie(&self) -> Option<&str> {
        self.jwt.as_ref()?.cookie.as_deref()
    }

    /// Returns true if the route accepts tokens and the request has one.
    fn has_token(&self, head: &Parts) -> bool {
        (self.tokens.is_some() || self.jwt.is_some())
            && credentials::find(&head.headers, self.jwt_cookie()).is_ok()
    }

    fn check_address(&self, client: Option<IpAddr>) -> Result<(), Problem> {
        let is_admitted = |client: IpAddr| {
            let client = client.to_canonical();
            let is_in = |list: &[IpNet]| list.iter().any(|network| network.contains(&client));
            !is_in(&self.deny) && (self.allow.is_empty() || is_in(&self.allow))
        };
        if client.is_some_and(is_admitted) {
            Ok(())
        } else {
            Err(Problem::new(Code::Forbidden, "the route does not admit this IP address"))
        }
    }

    /// Verifies the request's JWT or Quartet token. A cookie can only have a JWT.
    async fn check_credential(
        &self,
        head: &mut Parts,
        context: &AuthContext<'_>,
    ) -> Result<Identity, Problem> {
        let cookie = self.jwt_cookie();
        let credential = credentials::find(&head.headers, cookie)?;
        let (token, is_jwt) = match credential {
            Credential::Cookie(token) => (token, true),
            Credential::Bearer(token) => (token, self.tokens.is_none() || jwt::is_jwt(token)),
        };
        let jwt = if is_jwt { self.jwt.as_ref() } else { None };
        let identity = match jwt {
            Some(jwt) => jwt.verify(token, context).await?,
            None => self.check_quartet_token(token, head, context)?,
        };
        if let Some(name) = cookie
            && let Credential::Bearer(token) = credential
        {
            let token = token.to_owned();
            credentials::remove_unverified_cookie(&mut head.headers, name, &token);
        }
        // An application could use a Quartet token for anything else that it permits.
        if jwt.is_none() && !context.forwards_token {
            head.headers.remove(AUTHORIZATION);
        }
        Ok(identity)
    }

    fn check_quartet_token(
        &self,
        token: &str,
        head: &Parts,
        context: &AuthContext<'_>,
    ) -> Result<Identity, Problem> {
        let Some(verifier) = context.tokens else {
            let detail = "the route requires a token, but this gateway has no auth.tokens_file";
            return Err(Problem::new(Code::Unavailable, detail));
        };
        let caller = verifier.verify(token, context.client)?;
        let default_role = if head.method.is_safe() { Role::Read } else { Role::Write };
        let role = self.tokens.as_ref().and_then(|tokens| tokens.role).unwrap_or(default_role);
        caller.may(role, context.route)?;
        // The client of an upgraded connection can send anything.
        if !head.method.is_safe() || upgrade_of(&head.headers).is_some() {
            caller.may_act("send data to an application")?;
        }
        let mut identity = Identity::new("token");
        if let Some(name) = caller.name() {
            identity.set_text(identity::SUBJECT, name);
        }
        // A service that receives the token charges the request itself.
        if context.rate_limits.is_enabled() && !context.forwards_token {
            identity.rate_limiter = context.rate_limits.of_client(&caller, None).map(Box::new);
        }
        Ok(identity)
    }
}

//! Authentication of a route's requests: IP lists, then a bearer token, then [`forward`] auth.
//!
//! **Invariant:** a check that cannot be made rejects the request.
//! **Invariant:** only this module sets the identity headers. `message::headers` removes a client's.

mod forward;
mod jwt;
mod remote;
mod signatures;

use std::net::IpAddr;

use api::auth::Role;
use api::gateway::latest::{AuthSpec, TokenAuthSpec};
use api::problem::Code;
use chassis::auth::TokenVerifier;
use chassis::problem::Problem;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use ipnet::IpNet;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use self::forward::ForwardAuth;
pub(crate) use self::forward::copied_headers;
use self::jwt::JwtAuth;
pub(crate) use self::remote::Remote;
use crate::message::body::BoxBody;
use crate::message::headers::{Downstream, Pseudonym, is_identity, remove_all, text};
use crate::message::trusted_proxies::parse_network;
use crate::upstream::Upstreams;

const METHOD: HeaderName = HeaderName::from_static("x-quartet-auth-method");
const SUBJECT: HeaderName = HeaderName::from_static("x-quartet-auth-subject");
const CLAIMS: HeaderName = HeaderName::from_static("x-quartet-auth-claims");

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
    pub upstreams: &'a Upstreams,
}

/// The headers that carry the client's identity to the upstream.
#[derive(Debug, Default)]
pub(crate) struct Identity {
    /// Headers that only an authentication service may set, whether it did or not.
    reserved: Vec<HeaderName>,
    headers: HeaderMap,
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

impl Identity {
    fn new(method: &'static str, subject: Option<&str>) -> Self {
        const ESCAPED: &AsciiSet = &CONTROLS.add(b'%').add(b' ');
        let encode = |subject| text(&utf8_percent_encode(subject, ESCAPED).to_string());
        let mut headers = HeaderMap::from_iter([(METHOD, HeaderValue::from_static(method))]);
        headers.extend(subject.map(|subject| (SUBJECT, encode(subject))));
        Self { reserved: Vec::new(), headers }
    }

    pub(crate) fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.reserved {
            headers.remove(name);
        }
        headers.extend(self.headers.clone());
    }
}

impl RouteAuth {
    pub(crate) fn new(spec: &AuthSpec) -> Self {
        let networks =
            |list: &[String]| list.iter().map(|it| parse_network(it)).collect::<Option<_>>();
        let compile = || {
            Some(Checks {
                allow: networks(&spec.allow)?,
                deny: networks(&spec.deny)?,
                tokens: spec.tokens.clone(),
                jwt: spec.jwt.as_ref().map(JwtAuth::new).transpose().ok()?,
                forward: spec.forward.as_ref().map(ForwardAuth::new).transpose().ok()?,
            })
        };
        Self { checks: compile() }
    }

    /// Admits or denies a request. An admitted one has its identity in `head`, for the route's limits.
    pub(crate) async fn check(
        &self,
        head: &mut Parts,
        context: AuthContext<'_>,
    ) -> Result<Identity, Denial> {
        let invalid = || Problem::new(Code::Unavailable, "the route's `auth` settings are invalid");
        let checks = self.checks.as_ref().ok_or_else(invalid)?;
        checks.check_address(context.client)?;
        remove_all(&mut head.headers, is_identity);
        let mut identity = match checks.tokens.is_some() || checks.jwt.is_some() {
            true => checks.check_bearer(head, &context).await?,
            false if checks.forward.is_some() => Identity::new("forward", None),
            false => Identity::default(),
        };
        if let Some(forward) = &checks.forward {
            forward.check(head, &context, &mut identity).await?;
        }
        identity.apply(&mut head.headers);
        Ok(identity)
    }

    /// Closes the idle connections to the issuer and the authentication service.
    pub(crate) fn sweep(&self) {
        let Some(Checks { jwt, forward, .. }) = &self.checks else { return };
        let remotes = jwt.iter().map(|it| &it.issuer).chain(forward.iter().map(|it| &it.service));
        remotes.for_each(Remote::sweep);
    }
}

impl Checks {
    fn check_address(&self, client: Option<IpAddr>) -> Result<(), Problem> {
        let is_admitted = |client: IpAddr| {
            let is_in = |list: &[IpNet]| list.iter().any(|it| it.contains(&client.to_canonical()));
            !is_in(&self.deny) && (self.allow.is_empty() || is_in(&self.allow))
        };
        match client.is_some_and(is_admitted) {
            true => Ok(()),
            false => Err(Problem::new(Code::Forbidden, "the route does not admit this IP address")),
        }
    }

    async fn check_bearer(
        &self,
        head: &mut Parts,
        context: &AuthContext<'_>,
    ) -> Result<Identity, Problem> {
        let token = bearer_token(&head.headers)?;
        if let Some(jwt) = &self.jwt
            && (self.tokens.is_none() || jwt::is_jwt(token))
        {
            return jwt.verify(token, context.upstreams).await;
        }
        let Some(verifier) = context.tokens else {
            let detail = "the route requires a token, but this gateway has no auth.tokens_file";
            return Err(Problem::new(Code::Unavailable, detail));
        };
        let caller = verifier.verify(token, context.client)?;
        let default = if head.method.is_safe() { Role::Read } else { Role::Write };
        caller
            .may(self.tokens.as_ref().and_then(|it| it.role).unwrap_or(default), context.route)?;
        // An application could use the token for anything else that it permits.
        if !context.forwards_token {
            head.headers.remove(AUTHORIZATION);
        }
        Ok(Identity::new("token", caller.name()))
    }
}

/// Returns the token of the only `Authorization` header. The upstream could read a second one.
fn bearer_token(headers: &HeaderMap) -> Result<&str, Problem> {
    let mut lines = headers.get_all(AUTHORIZATION).iter();
    let only = lines.next().filter(|_| lines.next().is_none());
    match only.and_then(|line| line.to_str().ok()?.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(token.trim()),
        _ => {
            let detail = "the route requires one `Authorization: Bearer TOKEN` header";
            Err(Problem::new(Code::Unauthenticated, detail).with_header(WWW_AUTHENTICATE, "Bearer"))
        }
    }
}

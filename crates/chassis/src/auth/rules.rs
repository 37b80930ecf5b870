//! Authorization rules: the permission that each route requires.

use std::borrow::Cow;

use api::auth::Role;
use http::{Method, Request};
use percent_encoding::percent_decode_str;

use crate::fast_path;
use crate::request_info::route;

/// The permission that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// No authentication.
    Open,
    /// Any valid token. The handler makes further checks.
    Known,
    /// The service authenticates callers itself. It receives a [`Caller`](super::Caller) if the
    /// token is in the tokens file.
    Own,
    /// A role without a prefix restriction.
    All(Role),
    /// A role for the name in the first path parameter.
    Named(Role),
    /// A role for the prefix in this query parameter, or for all names if the parameter is absent.
    Below(Role, &'static str),
    /// Like `Below`, for a subject pattern. Its prefix is the text before the first `*` or `>`.
    Matching(Role, &'static str),
}

/// The requirements of one route, by method.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    pattern: &'static str,
    read: Need,
    write: Need,
    delete: Need,
    internal: &'static [&'static str],
    accepts_basic: bool,
}

/// Creates a rule. `read` applies to GET and HEAD, and `write` to all other methods. The pattern
/// `*` matches every remaining route.
#[must_use]
pub const fn rule(pattern: &'static str, read: Need, write: Need) -> Rule {
    Rule { pattern, read, write, delete: write, internal: &[], accepts_basic: false }
}

impl Rule {
    /// Sets a different requirement for DELETE.
    #[must_use]
    pub const fn delete(self, delete: Need) -> Self {
        Self { delete, ..self }
    }

    /// Marks names of a [`Need::Named`] data path as internal: see
    /// [`Caller::may_use_internal`](super::Caller::may_use_internal).
    #[must_use]
    pub const fn internal(self, internal: &'static [&'static str]) -> Self {
        Self { internal, ..self }
    }

    /// Also accepts the token as the password of HTTP Basic, with any user name. A browser sends such
    /// credentials by itself, so the route must have no effect.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub const fn accept_basic(self) -> Self {
        Self { accepts_basic: true, ..self }
    }

    fn of(&self, method: &Method) -> Need {
        match *method {
            Method::GET | Method::HEAD => self.read,
            Method::DELETE => self.delete,
            _ => self.write,
        }
    }
}

/// The rules of the system routes. Metrics need a role because their labels reveal resource names.
const SYSTEM_ROUTES: &[Rule] = &[
    rule("/livez", Need::Open, Need::Open),
    rule("/readyz", Need::Open, Need::Open),
    rule("/readyz/{check}", Need::Open, Need::Open),
    rule("/healthz", Need::Open, Need::Open),
    rule("/version", Need::Open, Need::Open),
    rule("/docs", Need::Open, Need::Open),
    rule("/docs/{asset}", Need::Open, Need::Open),
    rule("/openapi.json", Need::Open, Need::Open),
    rule("/metrics", Need::All(Role::Read), Need::All(Role::Read)),
];

/// The rules of the placeholder routes during startup: any authenticated client receives the 503.
const STARTING: &[Rule] =
    &[rule("/", Need::Known, Need::Known), rule("/{*path}", Need::Known, Need::Known)];

/// The requirement of one request, with its resource name resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Requirement<'a> {
    Open,
    AnyToken,
    ServiceAuth,
    Role(Role, Names<'a>),
    /// A role for a name that Quartet itself uses.
    Internal(Role, Cow<'a, [u8]>),
}

/// The names for which a request needs its role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Names<'a> {
    All,
    /// All names, because the request lacks this query parameter, which would narrow it.
    Unscoped(&'static str),
    Prefix(Cow<'a, [u8]>),
}

/// Returns true if the route of a request accepts HTTP Basic.
pub(super) fn accepts_basic<B>(rules: &[Rule], request: &Request<B>) -> bool {
    let pattern = route(request.extensions());
    rules.iter().any(|rule| rule.accepts_basic && Some(rule.pattern) == pattern)
}

/// Resolves the requirement of a request. An unknown path needs authentication before it gets 404.
pub(super) fn requirement<'a, B>(
    rules: &'static [Rule],
    request: &'a Request<B>,
) -> Requirement<'a> {
    let Some(pattern) = route(request.extensions()) else {
        let is_service_auth = rules.iter().any(|rule| rule.pattern == "*");
        return if is_service_auth { Requirement::ServiceAuth } else { Requirement::AnyToken };
    };
    let uri = request.uri();
    let method = request.method();
    let mut all = SYSTEM_ROUTES.iter().chain(rules).chain(STARTING);
    let rule = all.find(|rule| rule.pattern == pattern || rule.pattern == "*");
    let Some(rule) = rule else { return Requirement::Role(Role::Admin, Names::All) };
    let query_value = |parameter| parameter_of(uri.query().unwrap_or_default(), parameter);
    match rule.of(method) {
        Need::Open => Requirement::Open,
        Need::Known => Requirement::AnyToken,
        Need::Own => Requirement::ServiceAuth,
        Need::All(role) => Requirement::Role(role, Names::All),
        Need::Named(role) => {
            let mut name: Option<Cow<'a, [u8]>> = None;
            fast_path::match_path(pattern, uri.path(), |value| {
                name.get_or_insert_with(|| Cow::from(percent_decode_str(value)));
            });
            match name {
                Some(name)
                    if rule.internal.iter().any(|internal| internal.as_bytes() == &*name) =>
                {
                    Requirement::Internal(role, name)
                }
                name => Requirement::Role(role, name.map_or(Names::All, Names::Prefix)),
            }
        }
        Need::Below(role, parameter) => {
            let prefix = query_value(parameter);
            Requirement::Role(role, prefix.map_or(Names::Unscoped(parameter), Names::Prefix))
        }
        Need::Matching(role, parameter) => {
            let literal = |pattern: Cow<'a, [u8]>| {
                let end = pattern.iter().position(|byte| matches!(byte, b'*' | b'>'));
                Cow::from(pattern[..end.unwrap_or(pattern.len())].to_vec())
            };
            let prefix = query_value(parameter).map(literal);
            Requirement::Role(role, prefix.map_or(Names::Unscoped(parameter), Names::Prefix))
        }
    }
}

/// Returns a query parameter as far as all handlers agree on its value.
///
/// A parameter that is repeated, or whose name is percent-encoded, counts as absent. Some parsers
/// read `+` as a space and others literally, so the value ends at the first `+`.
fn parameter_of<'a>(query: &'a str, parameter: &str) -> Option<Cow<'a, [u8]>> {
    let mut values = query
        .split('&')
        .filter_map(|pair| pair.strip_prefix(parameter)?.strip_prefix('='))
        .map(|value| value.split('+').next().unwrap_or_default());
    let value = values.next()?;
    values.next().is_none().then(|| percent_decode_str(value).into())
}

//! What each path needs.

use std::borrow::Cow;

use api::auth::Role;
use http::{Method, Request};
use percent_encoding::percent_decode_str;

use crate::fast_path;
use crate::layers::route;

/// What a path asks of whoever comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nothing.
    Open,
    /// Some token that is known. The handler asks further.
    Known,
    /// The service has ways of its own to know its callers: it learns of a token if there is a known one.
    Own,
    /// A role for everything.
    All(Role),
    /// A role for the name that is the path's first variable part.
    Named(Role),
    /// A role for all names that begin as this parameter of the query says; for everything without it.
    Below(Role, &'static str),
    /// The same for a pattern, of which what stands before the first `*` or `>` counts.
    Matching(Role, &'static str),
}

/// What the methods of one path need.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    pattern: &'static str,
    look: Need,
    change: Need,
    delete: Need,
    internal: &'static [&'static str],
}

/// `look`: for GET and HEAD; `change`: for all other methods. The pattern `*` is for every path that is left.
#[must_use]
pub const fn rule(pattern: &'static str, look: Need, change: Need) -> Rule {
    Rule { pattern, look, change, delete: change, internal: &[] }
}

impl Rule {
    /// What DELETE needs, where that is something else.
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

    fn of(&self, method: &Method) -> Need {
        match *method {
            Method::GET | Method::HEAD => self.look,
            Method::DELETE => self.delete,
            _ => self.change,
        }
    }
}

/// What every service has. Its metrics tell what things are called.
const OPERATIONS: &[Rule] = &[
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

/// What a service has that starts: whoever is known is told so.
const STARTING: &[Rule] =
    &[rule("/", Need::Known, Need::Known), rule("/{*path}", Need::Known, Need::Known)];

/// What one request needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Asked<'a> {
    Nothing,
    Known,
    Own,
    /// `None`: for everything.
    Role(Role, Option<Cow<'a, [u8]>>),
    /// A role for a name that Quartet itself uses.
    Internal(Role, Cow<'a, [u8]>),
}

/// Looks the request's path up. One that nothing serves tells only whoever is known that it is not there.
pub(super) fn need<'a, B>(rules: &'static [Rule], request: &'a Request<B>) -> Asked<'a> {
    let Some(pattern) = route(request.extensions()) else {
        let is_own = rules.iter().any(|rule| rule.pattern == "*");
        return if is_own { Asked::Own } else { Asked::Known };
    };
    let (uri, method) = (request.uri(), request.method());
    let mut all = OPERATIONS.iter().chain(rules).chain(STARTING);
    let rule = all.find(|rule| rule.pattern == pattern || rule.pattern == "*");
    let Some(rule) = rule else { return Asked::Role(Role::Admin, None) };
    let names = |role, parameter| (role, parameter_of(uri.query().unwrap_or_default(), parameter));
    match rule.of(method) {
        Need::Open => Asked::Nothing,
        Need::Known => Asked::Known,
        Need::Own => Asked::Own,
        Need::All(role) => Asked::Role(role, None),
        Need::Named(role) => {
            let mut name: Option<Cow<'a, [u8]>> = None;
            fast_path::walk(pattern, uri.path(), |value| {
                name.get_or_insert_with(|| Cow::from(percent_decode_str(value)));
            });
            match name {
                Some(name) if rule.internal.iter().any(|it| it.as_bytes() == &*name) => {
                    Asked::Internal(role, name)
                }
                name => Asked::Role(role, name),
            }
        }
        Need::Below(role, parameter) => {
            let (role, prefix) = names(role, parameter);
            Asked::Role(role, prefix)
        }
        Need::Matching(role, parameter) => {
            let (role, pattern) = names(role, parameter);
            let literal = |pattern: Cow<'a, [u8]>| {
                let end = pattern.iter().position(|byte| matches!(byte, b'*' | b'>'));
                Cow::from(pattern[..end.unwrap_or(pattern.len())].to_vec())
            };
            Asked::Role(role, pattern.map(literal))
        }
    }
}

/// A parameter of the query, if all handlers take it for the same.
///
/// One whose name is encoded, or that is there twice, counts as absent. A plus means a space to some and
/// itself to others: what stands before it counts.
fn parameter_of<'a>(query: &'a str, parameter: &str) -> Option<Cow<'a, [u8]>> {
    let mut values = query
        .split('&')
        .filter_map(|pair| pair.strip_prefix(parameter)?.strip_prefix('='))
        .map(|value| value.split('+').next().unwrap_or_default());
    let value = values.next()?;
    values.next().is_none().then(|| percent_decode_str(value).into())
}

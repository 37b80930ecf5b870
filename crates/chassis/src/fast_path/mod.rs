//! The fast path, which serves hot routes without axum's router.
//!
//! The router stores a request's path parameters in its extensions and boxes every layer of every route.
//! A [`Front`] compares a few patterns and calls the handler directly, through the same middleware.
//! "Router bypass" in `docs/benchmarks.md` has the measurement that justifies it.
//!
//! **Invariant:** the router would serve a [`Front::route`] in the same way, so the fast path may leave any
//! request to it, and does so with percent-encoded paths. A [`RouteTable`](crate::RouteTable) ensures this
//! by building both from one registration. A proxy may also claim requests by their host, which the router
//! does not match on ([`Front::requests`]).

pub(crate) mod route_table;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::Method;

use crate::access_log::AccessLog;

/// An answer in the making.
pub type Answering = BoxFuture<'static, Response>;

/// See the module. Clones share everything.
#[derive(Clone, Default)]
pub struct Front {
    ways: Vec<Way>,
    pub(crate) access_log: Option<Arc<dyn AccessLog>>,
    pub(crate) trusted_proxies: Option<TrustedProxies>,
}

/// The peers whose `X-Forwarded-Prefix` applies to the service's own responses.
#[derive(Clone)]
pub(crate) struct TrustedProxies(pub(crate) Arc<dyn Fn(IpAddr) -> bool + Send + Sync>);

impl fmt::Debug for TrustedProxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TrustedProxies")
    }
}

/// One thing that a [`Front`] takes.
#[derive(Clone)]
pub(crate) struct Way {
    takes: Takes,
    answer: Arc<dyn Fn(Request) -> Answering + Send + Sync>,
}

/// Under which pattern metrics, traces and rules know a request; none: it is not taken.
type Pattern = dyn Fn(&Request) -> Option<&'static str> + Send + Sync;

#[derive(Clone)]
enum Takes {
    One {
        method: &'static Method,
        pattern: &'static str,
        /// What every path of this pattern ends with: most others do not.
        end: &'static str,
    },
    Many(Arc<Pattern>),
}

impl Front {
    /// Answers requests of this method, to paths of this pattern.
    #[must_use]
    pub fn route(
        self,
        method: &'static Method,
        pattern: &'static str,
        answer: impl Fn(Request) -> Answering + Send + Sync + 'static,
    ) -> Self {
        let end = pattern.rsplit('}').next().unwrap_or_default();
        self.with(Takes::One { method, pattern, end }, answer)
    }

    /// Passes on every request of which `pattern` says under which pattern metrics, traces and rules of
    /// `auth` know it, for as long as that takes.
    #[must_use]
    pub fn requests(
        self,
        pattern: impl Fn(&Request) -> Option<&'static str> + Send + Sync + 'static,
        answer: impl Fn(Request) -> Answering + Send + Sync + 'static,
    ) -> Self {
        self.with(Takes::Many(Arc::new(pattern)), answer)
    }

    /// Applies `middleware` to the responses of all routes added so far, like a layer of a router.
    #[must_use]
    pub fn layer(mut self, middleware: fn(Answering) -> Answering) -> Self {
        for way in &mut self.ways {
            let inner = Arc::clone(&way.answer);
            way.answer = Arc::new(move |request| middleware(inner(request)));
        }
        self
    }

    /// Writes the requests of the public listener to `log`, including those that the router serves.
    #[must_use]
    pub fn access_log(self, log: impl AccessLog + 'static) -> Self {
        Self { access_log: Some(Arc::new(log)), ..self }
    }

    /// Accepts `X-Forwarded-Prefix` only from the addresses for which `is_trusted` returns true. By
    /// default it is accepted from every peer; see [`crate::forwarded`].
    #[must_use]
    pub fn trusted_proxies(
        self,
        is_trusted: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { trusted_proxies: Some(TrustedProxies(Arc::new(is_trusted))), ..self }
    }

    fn with(
        mut self,
        takes: Takes,
        answer: impl Fn(Request) -> Answering + Send + Sync + 'static,
    ) -> Self {
        self.ways.push(Way { takes, answer: Arc::new(answer) });
        self
    }

    pub(crate) fn ways(self) -> impl Iterator<Item = Way> {
        self.ways.into_iter()
    }
}

/// What a router would do with this handler.
pub fn call<T, S, H>(state: &S, handler: H) -> impl Fn(Request) -> Answering + Send + Sync + 'static
where
    H: Handler<T, S, Future = Answering>,
    S: Clone + Send + Sync + 'static,
{
    let state = state.clone();
    move |request| handler.clone().call(request, state.clone())
}

impl Way {
    /// The pattern of a request that it takes.
    pub(crate) fn pattern(&self, request: &Request) -> Option<&'static str> {
        match &self.takes {
            Takes::Many(pattern) => pattern(request),
            Takes::One { method, pattern, end } => {
                let path = request.uri().path();
                let may_fit = path.ends_with(end) && request.method() == *method;
                (may_fit && walk(pattern, path, |_| ()) && !path.contains('%')).then_some(*pattern)
            }
        }
    }

    /// Whether somebody else answers.
    pub(crate) fn passes_on(&self) -> bool {
        matches!(self.takes, Takes::Many(_))
    }

    pub(crate) fn answer(&self, request: Request) -> Answering {
        (self.answer)(request)
    }
}

/// Whether a path has this pattern, as routers write them: `{name}` is a part of it, `{*rest}` all that
/// is left. Says what stands in their place.
pub(crate) fn walk<'a>(pattern: &str, path: &'a str, mut found: impl FnMut(&'a str)) -> bool {
    let (mut pattern, mut path) = (pattern, path);
    while let Some((literal, rest)) = pattern.split_once('{') {
        let Some((name, after)) = rest.split_once('}') else { return false };
        let Some(from_here) = path.strip_prefix(literal) else { return false };
        let end = if name.starts_with('*') { None } else { from_here.find('/') };
        let (value, left) = from_here.split_at(end.unwrap_or(from_here.len()));
        if value.is_empty() {
            return false;
        }
        found(value);
        (pattern, path) = (after, left);
    }
    pattern == path
}

impl fmt::Debug for Front {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.ways).finish()
    }
}

impl fmt::Debug for Way {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.takes {
            Takes::One { method, pattern, .. } => write!(f, "{method} {pattern}"),
            Takes::Many(_) => f.write_str("many"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pattern: &str, path: &str, expected: Option<&[&str]>) {
        let mut found = Vec::new();
        let fits = walk(pattern, path, |value| found.push(value));
        assert_eq!(fits.then_some(&found[..]), expected, "{pattern} {path}");
    }

    #[test]
    fn a_path_is_taken_apart_as_a_router_does_it() {
        const PULL: &str = "/t/{topic}/s/{name}/pull";
        check("/t", "/t", Some(&[]));
        check("/t", "/t/", None);
        check(PULL, "/t/a/s/b/pull", Some(&["a", "b"]));
        check(PULL, "/t/a/s/b/pull/", None);
        check(PULL, "/t//s/b/pull", None);
        check(PULL, "/t/a/s/b", None);
        check("/kv/{*key}", "/kv/a/b//", Some(&["a/b//"]));
        check("/kv/{*key}", "/kv/", None);
    }
}

//! The fast path, which serves hot routes without axum's router.
//!
//! The router stores a request's path parameters in its extensions and boxes every layer of every route.
//! A [`FastPath`] compares a few patterns and calls the handler directly, through the same middleware.
//! That saves about 4,500 instructions per request, or up to a fifth of the CPU time of a replica read.
//!
//! **Invariant:** the router would serve a [`FastPath::route`] in the same way, so the fast path may leave any
//! request to it, and does so with percent-encoded paths. A [`RouteTable`] ensures this
//! by building both from one registration. A proxy may also claim requests by their host, which the router
//! does not match on ([`FastPath::requests`]).

mod route_table;

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use futures_util::future::BoxFuture;
use http::Method;

use crate::access_log::AccessLog;
use crate::virtual_hosts::VirtualHosts;
pub use route_table::RouteTable;

/// The boxed future of a handler.
pub type ResponseFuture = BoxFuture<'static, Response>;

/// The routes that bypass the router, and the hooks that a proxy needs. Clones share the handlers.
#[derive(Clone, Default)]
pub struct FastPath {
    pub(crate) routes: Vec<FastRoute>,
    pub(crate) access_log: Option<Arc<dyn AccessLog>>,
    pub(crate) trusted_proxies: Option<TrustedProxies>,
    pub(crate) hosts: Option<Arc<dyn VirtualHosts>>,
}

/// The peers whose `X-Forwarded-Prefix` applies to the service's own responses.
#[derive(Clone)]
pub(crate) struct TrustedProxies(pub(crate) Arc<dyn Fn(IpAddr) -> bool + Send + Sync>);

impl fmt::Debug for TrustedProxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TrustedProxies")
    }
}

#[derive(Clone)]
pub(crate) struct FastRoute {
    matcher: Matcher,
    handler: Arc<dyn Fn(Request) -> ResponseFuture + Send + Sync>,
}

/// Returns the route pattern for metrics, traces and authorization, or `None` to decline a request.
type ProxyMatcher = dyn Fn(&Request) -> Option<&'static str> + Send + Sync;

#[derive(Clone)]
enum Matcher {
    Route { method: &'static Method, pattern: Pattern },
    Proxy(Arc<ProxyMatcher>),
    Application(Arc<dyn Fn(&Request) -> bool + Send + Sync>),
}

/// The origin of a request's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Responder {
    /// A handler of this service.
    Local,
    /// A server to which this service proxies the request, with a timeout of its own.
    Upstream,
    /// Like `Upstream`, but a user's application, to which the rules of Quartet's APIs do not apply.
    Application,
}

/// The route pattern of all requests to users' applications.
const APPLICATION: &str = "/{*path}";

impl FastPath {
    /// Adds a route for a method and a path pattern.
    #[must_use]
    pub fn route(
        self,
        method: &'static Method,
        pattern: &'static str,
        handler: impl Fn(Request) -> ResponseFuture + Send + Sync + 'static,
    ) -> Self {
        self.with(Matcher::Route { method, pattern: Pattern::new(pattern) }, handler)
    }

    /// Adds a proxy route for every request for which `pattern` returns a route pattern. Metrics,
    /// traces and authorization rules use that pattern. The request timeout does not apply.
    #[must_use]
    pub fn requests(
        self,
        pattern: impl Fn(&Request) -> Option<&'static str> + Send + Sync + 'static,
        handler: impl Fn(Request) -> ResponseFuture + Send + Sync + 'static,
    ) -> Self {
        self.with(Matcher::Proxy(Arc::new(pattern)), handler)
    }

    /// Adds a proxy route to users' applications, for every request that `matches`. Only the limits
    /// on requests in flight and on memory, the client's deadline and the reporting apply; see
    /// [`crate::proxy`].
    #[must_use]
    pub fn applications(
        self,
        matches: impl Fn(&Request) -> bool + Send + Sync + 'static,
        handler: impl Fn(Request) -> ResponseFuture + Send + Sync + 'static,
    ) -> Self {
        self.with(Matcher::Application(Arc::new(matches)), handler)
    }

    /// Applies `middleware` to the responses of all routes added so far, like a layer of a router.
    #[must_use]
    pub fn layer(mut self, middleware: fn(ResponseFuture) -> ResponseFuture) -> Self {
        for route in &mut self.routes {
            let inner = Arc::clone(&route.handler);
            route.handler = Arc::new(move |request| middleware(inner(request)));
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

    /// Adds the headers of `hosts` to all responses, including those of the router.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn response_headers(self, hosts: Arc<dyn VirtualHosts>) -> Self {
        Self { hosts: Some(hosts), ..self }
    }

    fn with(
        mut self,
        matcher: Matcher,
        handler: impl Fn(Request) -> ResponseFuture + Send + Sync + 'static,
    ) -> Self {
        self.routes.push(FastRoute { matcher, handler: Arc::new(handler) });
        self
    }
}

/// Binds an axum handler to its state, as a router does.
pub fn call<T, S, H>(
    state: &S,
    handler: H,
) -> impl Fn(Request) -> ResponseFuture + Send + Sync + 'static
where
    H: Handler<T, S, Future = ResponseFuture>,
    S: Clone + Send + Sync + 'static,
{
    let state = state.clone();
    move |request| handler.clone().call(request, state.clone())
}

impl FastRoute {
    /// Returns the route pattern if this route matches the request.
    pub(crate) fn pattern(&self, request: &Request) -> Option<&'static str> {
        match &self.matcher {
            Matcher::Application(matches) => matches(request).then_some(APPLICATION),
            Matcher::Proxy(pattern) => pattern(request),
            Matcher::Route { method, pattern } => {
                let path = request.uri().path();
                let is_match = request.method() == *method && pattern.matches(path);
                (is_match && !path.contains('%')).then_some(pattern.text)
            }
        }
    }

    pub(crate) const fn responder(&self) -> Responder {
        match self.matcher {
            Matcher::Route { .. } => Responder::Local,
            Matcher::Proxy(_) => Responder::Upstream,
            Matcher::Application(_) => Responder::Application,
        }
    }

    pub(crate) fn call(&self, request: Request) -> ResponseFuture {
        (self.handler)(request)
    }
}

/// A route pattern without its literal start and end, which are compared first.
#[derive(Clone)]
struct Pattern {
    text: &'static str,
    prefix: &'static str,
    /// The part from the first parameter to the last.
    parameters: &'static str,
    suffix: &'static str,
}

impl Pattern {
    fn new(text: &'static str) -> Self {
        let (prefix, rest) = text.split_at(text.find('{').unwrap_or(text.len()));
        let (parameters, suffix) = rest.split_at(rest.rfind('}').map_or(0, |at| at + 1));
        Self { text, prefix, parameters, suffix }
    }

    fn matches(&self, path: &str) -> bool {
        let middle = path.strip_suffix(self.suffix).and_then(|rest| rest.strip_prefix(self.prefix));
        middle.is_some_and(|middle| match_path(self.parameters, middle, |_| ()))
    }
}

/// Matches a path against a pattern in axum's syntax, where `{name}` captures a segment and
/// `{*rest}` the remainder. Passes each captured value to `capture`.
pub(crate) fn match_path<'a>(
    mut pattern: &'a str,
    mut path: &'a str,
    mut capture: impl FnMut(&'a str),
) -> bool {
    // On text this short, a plain scan costs a fraction of `str::find`.
    let split = |text: &'a str, at: u8| {
        text.split_at(text.bytes().position(|byte| byte == at).unwrap_or(text.len()))
    };

    while let (literal, parameter) = split(pattern, b'{')
        && !parameter.is_empty()
    {
        let Some(remainder) = path.strip_prefix(literal) else { return false };
        let (_name, from_closing_brace) = split(parameter, b'}');
        let Some(after) = from_closing_brace.strip_prefix('}') else { return false };
        let (value, unmatched) =
            if parameter.starts_with("{*") { (remainder, "") } else { split(remainder, b'/') };
        if value.is_empty() {
            return false;
        }
        capture(value);
        pattern = after;
        path = unmatched;
    }
    pattern == path
}

impl fmt::Debug for FastPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(&self.routes).finish()
    }
}

impl fmt::Debug for FastRoute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.matcher {
            Matcher::Route { method, pattern } => write!(f, "{method} {}", pattern.text),
            Matcher::Proxy(_) => f.write_str("proxy"),
            Matcher::Application(_) => f.write_str("applications"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(pattern: &str, path: &str, expected: Option<&[&str]>) {
        let mut captured = Vec::new();
        let matches = match_path(pattern, path, |value| captured.push(value));
        assert_eq!(matches.then_some(&captured[..]), expected, "{pattern} {path}");
    }

    #[test]
    fn path_matching_agrees_with_router() {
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

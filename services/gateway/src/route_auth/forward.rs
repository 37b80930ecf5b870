//! Forward auth: another service decides from the headers of a request.
//!
//! The service receives the headers that Traefik's `forwardAuth` sends, which services such as
//! oauth2-proxy are written for.

use std::fmt;
use std::sync::OnceLock;
use std::time::Duration;

use api::gateway::latest::ForwardAuthSpec;
use api::problem::Code;
use chassis::problem::Problem;
use http::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, PROXY_AUTHORIZATION, SET_COOKIE, TE, TRAILER,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Response, Version};
use resilience::{Clock as _, SystemClock};
use telemetry::trace;

use super::remote::{InvalidUrl, Remote, RemoteResponse};
use super::{AuthContext, Denial, Identity};
use crate::message::body::{BoxBody, full};
use crate::message::claims::{CLAIMS, SizeRejection};
use crate::message::cookies;
use crate::message::headers::{
    X_FORWARDED_HOST, add_client_and_port, is_same_name, remove_all, to_client, to_upstream,
};
use crate::upstream::pool::Pool;

const DEFAULT_TIMEOUT_MS: u64 = 5_000;
/// A denial with a longer body is relayed without it.
const MAX_DENIAL_BYTES: usize = 64 * 1024;

/// The headers in which authentication services expect the method and the target of the request.
static METHOD_HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("x-forwarded-method"), HeaderName::from_static("x-original-method")];
static TARGET_HEADERS: [HeaderName; 2] =
    [HeaderName::from_static("x-forwarded-uri"), HeaderName::from_static("x-original-uri")];
/// Further headers that a service behind Traefik can trust, and that only a trusted proxy may send.
static PROXY_HEADERS: [HeaderName; 3] = [
    HeaderName::from_static("x-forwarded-server"),
    HeaderName::from_static("x-forwarded-tls-client-cert"),
    HeaderName::from_static("x-forwarded-tls-client-cert-info"),
];

/// The compiled `auth.forward` of a route.
pub(crate) struct ForwardAuth {
    service: Remote,
    pool: OnceLock<Pool>,
    /// The headers that are copied from the service's response to the upstream's request.
    copied_headers: Vec<HeaderName>,
    /// Name patterns of the cookies that are copied to the client's response. `None` copies all.
    copied_cookies: Option<Vec<String>>,
    timeout: Duration,
}

/// The `Set-Cookie` headers with which an authentication service has admitted a request.
///
/// **Invariant:** every response to that request carries them, also an error. The service may have
/// invalidated the client's previous session when it issued them.
#[derive(Debug, Default)]
pub(crate) struct RenewedCookies(Vec<HeaderValue>);

impl RenewedCookies {
    /// Adds the cookies after those of the upstream, so that they take precedence.
    pub(crate) fn append_to(self, response: &mut HeaderMap) {
        for cookie in self.0 {
            response.append(SET_COOKIE, cookie);
        }
    }
}

/// Returns the headers that are copied from the service's response to the upstream's request.
pub(crate) fn copied_headers(spec: &ForwardAuthSpec) -> impl Iterator<Item = HeaderName> {
    spec.headers.iter().filter_map(|name| name.parse().ok())
}

impl ForwardAuth {
    pub(super) fn new(spec: &ForwardAuthSpec) -> Result<Self, InvalidUrl> {
        Ok(Self {
            service: Remote::parse(&spec.url)?,
            pool: OnceLock::new(),
            copied_headers: copied_headers(spec).collect(),
            copied_cookies: spec.cookies.clone(),
            timeout: Duration::from_millis(spec.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS)),
        })
    }

    /// Calls the service. If it admits the request, its headers are added to `identity` and to `head`.
    pub(crate) async fn check(
        &self,
        head: &mut Parts,
        context: &AuthContext<'_>,
        identity: &mut Identity,
    ) -> Result<RenewedCookies, Denial> {
        let mut headers = describe(head, context);
        identity.apply(&mut headers);
        let fallback = identity.has_optional_claims.then(|| headers.clone());
        let mut response = self.call(headers, context).await?;
        if let Some(mut headers) = fallback
            && let Some(rejection) = SizeRejection::of(&response)
        {
            headers.remove(CLAIMS);
            let second = self.call(headers, context).await?;
            if rejection.is_confirmed_by(second.status()) {
                response = second;
            }
        }
        match response.status().as_u16() {
            200..300 => {
                identity.copy_from(response.headers(), &self.copied_headers);
                identity.apply(&mut head.headers);
                Ok(self.renewed_cookies(response.headers()))
            }
            300..500 => Err(Denial::Response(Box::new(relayed(response)))),
            _ => Err(self.failed(&format!("it returned {}", response.status())).into()),
        }
    }

    async fn call(
        &self,
        headers: HeaderMap,
        context: &AuthContext<'_>,
    ) -> Result<RemoteResponse, Problem> {
        let pool = self.pool.get_or_init(|| self.service.new_pool(context.upstreams));
        let response = self.service.get(pool, headers, MAX_DENIAL_BYTES, self.timeout).await;
        response.map_err(|cause| self.failed(&cause))
    }

    /// Closes the idle connections to the service.
    pub(super) fn sweep(&self) {
        if let Some(pool) = self.pool.get() {
            pool.sweep(SystemClock.now());
        }
    }

    fn renewed_cookies(&self, response: &HeaderMap) -> RenewedCookies {
        let all = response.get_all(SET_COOKIE).iter();
        let copied = all.filter(|cookie| self.copies_cookie(cookies::name_of(cookie)));
        let copied: Vec<_> = copied.cloned().collect();
        if !copied.is_empty() {
            trace::annotate_request("quartet.auth.cookies_renewed", true);
        }
        RenewedCookies(copied)
    }

    fn copies_cookie(&self, name: &[u8]) -> bool {
        let Some(patterns) = &self.copied_cookies else { return true };
        patterns.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix.as_bytes()),
            None => name == pattern.as_bytes(),
        })
    }

    fn failed(&self, cause: &str) -> Problem {
        tracing::warn!(url = %self.service, cause, "the authentication service failed");
        Problem::new(Code::Unavailable, "the route's authentication service failed; retry shortly")
    }
}

impl fmt::Debug for ForwardAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ForwardAuth").field("service", &self.service).finish_non_exhaustive()
    }
}

/// Converts a denial of the service to the client's response.
fn relayed(denial: RemoteResponse) -> Response<BoxBody> {
    let (mut head, body) = denial.into_parts();
    to_client(&mut head.headers);
    head.headers.remove(CONTENT_LENGTH);
    head.headers.remove(TRAILER);
    if body.is_none() {
        head.headers.remove(CONTENT_ENCODING);
    }
    head.version = Version::HTTP_11;
    Response::from_parts(head, full(body.unwrap_or_default()))
}

/// Returns the headers of the client's request, with its address, method and URL before any rewrite.
fn describe(head: &Parts, context: &AuthContext<'_>) -> HeaderMap {
    let mut headers = head.headers.clone();
    to_upstream(&mut headers, &context.downstream, context.pseudonym, head.version);
    // The check has no body, and so no trailers.
    headers.remove(TE);
    headers.remove(TRAILER);
    // This header is hop-by-hop, but the service authenticates on behalf of this hop.
    for credentials in head.headers.get_all(PROXY_AUTHORIZATION) {
        headers.append(PROXY_AUTHORIZATION, credentials.clone());
    }
    if !context.downstream.is_proxy {
        remove_spellings(&mut headers, &PROXY_HEADERS);
    }
    let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
    replace_all(&mut headers, &METHOD_HEADERS, head.method.as_str());
    replace_all(&mut headers, &TARGET_HEADERS, target);
    if let Some(host) = last_forwarded_host(&headers) {
        headers.insert(X_FORWARDED_HOST, host);
    }
    add_client_and_port(&mut headers, context.client, &context.downstream);
    headers
}

/// Sets each header in `names` to `value`.
fn replace_all(headers: &mut HeaderMap, names: &[HeaderName], value: &str) {
    remove_spellings(headers, names);
    let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) else { return };
    for name in names {
        headers.insert(name, value.clone());
    }
}

fn remove_spellings(headers: &mut HeaderMap, names: &[HeaderName]) {
    remove_all(headers, |name| names.iter().any(|removed| is_same_name(name, removed)));
}

/// Returns the last host in `X-Forwarded-Host`. A trusted proxy may have appended it to hosts that the
/// client has chosen.
fn last_forwarded_host(headers: &HeaderMap) -> Option<HeaderValue> {
    let line = headers.get_all(X_FORWARDED_HOST).iter().next_back()?;
    let host = line.as_bytes().rsplit(|byte| *byte == b',').next()?;
    HeaderValue::from_bytes(host.trim_ascii()).ok()
}

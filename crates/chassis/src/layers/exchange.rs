//! The passage of one request through the middleware.
//!
//! A single future holds the state of all steps, and each step changes the request or the response in
//! place. As tower layers, the steps would each copy the future and the response, and tower-http's
//! `CatchPanic`, `Timeout` and sensitive headers alone took about 4,000 instructions per request.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::{HeaderName, HeaderValue, StatusCode, header};
use telemetry::Observer;

use super::Middleware;
use super::admission::{Admission, Profile};
use super::handler::Handler;
use super::header_scan::{HeaderScan, hide_cookies};
use super::report::PendingReport;
use crate::auth::PostAuth;
use crate::error_formats::Render;
use crate::fast_path::{Responder, ResponseFuture, TrustedProxies};
use crate::limit_overrides::LimitOverride;
use crate::problem::{self, Problem};
use crate::sse::Endless;
use crate::{browser, connections, forwarded, request_info};

/// The response header with the name of the node that served the request.
const X_QUARTET_NODE: HeaderName = HeaderName::from_static(api::headers::NODE);

/// The future of a request's response.
pub(crate) struct Exchange {
    handler: Handler,
    /// `None` for a probe or a rejected request.
    admission: Option<Admission>,
    context: ResponseContext,
    report: PendingReport,
    middleware: Arc<Middleware>,
}

impl Exchange {
    /// Passes a request through the middleware to `handler`.
    pub(super) fn start(
        middleware: &Arc<Middleware>,
        observer: &Observer,
        mut request: Request,
        responder: Responder,
        handler: &mut dyn FnMut(Request) -> ResponseFuture,
    ) -> Self {
        let mut report =
            PendingReport::start(&mut request, responder, observer, &middleware.access_log);
        let mut context = ResponseContext::new(&request, responder);
        let mut admission = None;
        let handler = report.in_scope(|| {
            let profile = context.authorize(middleware, &mut request, responder);
            connections::identify(&request, middleware.authenticator.is_some());
            match profile.and_then(|profile| Admission::new(middleware, &mut request, profile)) {
                Ok(Some(admitted)) => Handler::start(|| {
                    admission.insert(admitted).start(middleware, request, handler)
                }),
                Ok(None) => Handler::start(|| handler(request)),
                Err(problem) => Handler::failed(problem),
            }
        });
        Self { handler, admission, context, report, middleware: Arc::clone(middleware) }
    }
}

impl Future for Exchange {
    type Output = Result<Response, Infallible>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { handler, admission, context, report, middleware } = self.get_mut();
        let mut response = ready!(report.in_scope(|| {
            let mut polled = match admission {
                Some(admission) => admission.poll(middleware, handler, cx),
                None => handler.poll(cx),
            };
            if let Poll::Ready(response) = &mut polled {
                handler.cancel();
                if let Some(admission) = admission.take() {
                    admission.finish(middleware, response);
                }
                context.finish(middleware, response);
            }
            polled
        }));
        report.finish(&mut response, &middleware.drain);
        Poll::Ready(Ok(response))
    }
}

/// The properties of a request that are needed to finish its response.
struct ResponseContext {
    responder: Responder,
    is_http1: bool,
    error_format: Option<Render>,
    post_auth: Option<PostAuth>,
    client: browser::Client,
    /// The `X-Forwarded-Prefix` to prepend to `Location`.
    prefix: Option<HeaderValue>,
}

impl ResponseContext {
    fn new(request: &Request, responder: Responder) -> Self {
        Self {
            responder,
            is_http1: request.version() < http::Version::HTTP_2,
            error_format: None,
            post_auth: None,
            client: browser::Client::Browser,
            prefix: None,
        }
    }

    /// Applies the checks of browsers' requests, authentication and authorization.
    fn authorize(
        &mut self,
        middleware: &Middleware,
        request: &mut Request,
        responder: Responder,
    ) -> Result<Profile, Problem> {
        if telemetry::trace::is_recorded() {
            record_client(middleware, request);
        }
        let conventions = middleware.conventions.get();
        if let Some(conventions) = conventions {
            (conventions.normalize_token)(request);
        }
        let headers = HeaderScan::of(request.headers_mut());
        if headers.is_public {
            middleware.loopback.check(request.headers())?;
        }
        let mut profile = Profile { responder, limit_override: Some(LimitOverride::Time), headers };
        if responder == Responder::Application {
            self.client = browser::Client::Exempt;
            return Ok(profile);
        }
        // A compatible API's error format could drop the setting's name, or add CORS headers.
        self.client = middleware.browser.check(request, headers.browser)?;
        let authorized =
            middleware.authenticator.as_ref().map(|authenticator| authenticator.authorize(request));
        if responder == Responder::Local {
            if let Some(conventions) = conventions {
                self.error_format = Some(conventions.render_error);
                let has_own_timeout = (conventions.has_own_timeout)(request);
                profile.limit_override = has_own_timeout.then_some(LimitOverride::Time);
            } else {
                let path = request.uri().path();
                self.error_format = middleware.error_formats.for_request(path, request.headers());
                // The middleware decodes a compressed body only within its own limit.
                let route = request_info::route(request.extensions());
                let route = route.filter(|_| !headers.has_coding);
                profile.limit_override = middleware.limit_overrides.for_request(path, route);
            }
            if headers.has_prefix {
                self.prefix = prefix(middleware, request);
            }
        }
        // A rejection is returned only now, so that it has the API's error format.
        if let Some(authorized) = authorized {
            self.post_auth = authorized?;
        }
        Ok(profile)
    }

    /// Applies the error format and the common headers to a response, and writes the audit record.
    fn finish(&self, middleware: &Middleware, response: &mut Response) {
        if let Some(PostAuth::CountFailure(attempt)) = &self.post_auth
            && let Some(authenticator) = &middleware.authenticator
            && response.status() == StatusCode::UNAUTHORIZED
            && let Err(problem) = authenticator.count(*attempt)
        {
            *response = problem.into_response();
        }
        problem::finish(response, self.error_format);
        // A watch or an event stream only waits. For a proxied one, its service decides.
        if telemetry::trace::is_recorded()
            && self.responder == Responder::Local
            && response.extensions().get::<Endless>().is_some()
        {
            telemetry::trace::mark_idle();
        }
        self.client.protect(response);
        hide_cookies(response.headers_mut());
        if let Some(prefix) = &self.prefix {
            forwarded::prefix_location(response.headers_mut(), prefix);
        }
        if let Some(PostAuth::Audit(record)) = &self.post_auth {
            record.log(response.status());
        }
        response.headers_mut().entry(X_QUARTET_NODE).or_insert_with(|| middleware.node.clone());
        if self.is_http1
            && middleware.closing.load(Ordering::Relaxed)
            && response.status() != StatusCode::SWITCHING_PROTOCOLS
        {
            // The client opens its next connection elsewhere. HTTP/2 gets a GOAWAY instead.
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
    }
}

fn record_client(middleware: &Middleware, request: &Request) {
    let Some(peer) = request_info::peer_address(request.extensions()) else { return };
    let client =
        middleware.trusted_proxies.get().map_or(peer.ip(), |TrustedProxies(is_trusted)| {
            forwarded::client_address(request.headers(), peer.ip(), &**is_trusted)
        });
    telemetry::trace::annotate_request("client.address", client.to_canonical());
    if client == peer.ip() {
        telemetry::trace::annotate_request("client.port", peer.port());
    }
}

/// Returns the `X-Forwarded-Prefix` of a request, or removes it if the peer is not trusted.
fn prefix(middleware: &Middleware, request: &mut Request) -> Option<HeaderValue> {
    if let Some(TrustedProxies(is_trusted)) = middleware.trusted_proxies.get()
        && !request_info::peer_address(request.extensions())
            .is_some_and(|peer| is_trusted(peer.ip()))
    {
        request.headers_mut().remove(forwarded::PREFIX);
    }
    request.headers().get(forwarded::PREFIX).cloned()
}

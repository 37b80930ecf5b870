//! Admits a request, and keeps its handler within the limits that apply to it.

use std::net::Ipv4Addr;
use std::task::{Context, Poll, ready};

use api::problem::Code;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use http::{Method, header};
use http_body::Body as _;
use resilience::deadline::for_caller;
use telemetry::Undelivered;
use tokio::time::Instant;

use super::handler::Handler;
use super::header_scan::HeaderScan;
use super::long_poll_limit::RequestPermit;
use super::meter::Meter;
use super::timeout::{self, PossibleEffect, Restart, Timeout};
use super::{BodyLimit, Middleware};
use crate::deadline::Deadline;
use crate::extract::MaxBody;
use crate::fast_path::{Responder, ResponseFuture};
use crate::limit_overrides::{LimitOverride, is_grpc};
use crate::options::BodyCheck;
use crate::problem::Problem;
use crate::rate_limit::{RateLimits, RequestMeter};
use crate::request_info;
use crate::sse::Endless;

/// The `Allow` value for `CONNECT`: the methods that any route may accept.
const METHODS: &str = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS";

/// The prefix of the routes of gRPC health probes, which have no rate limit.
const GRPC_HEALTH: &str = "/grpc.health.v1.Health/";

/// The properties of a request that determine its limits.
#[derive(Clone, Copy)]
pub(super) struct Profile {
    pub(super) responder: Responder,
    pub(super) limit_override: Option<LimitOverride>,
    pub(super) headers: HeaderScan,
}

/// The limits of an admitted request.
pub(super) struct Admission {
    /// The client's own deadline.
    deadline: Option<Deadline>,
    /// The shorter of the client's deadline and the request timeout, if either applies.
    timeout: Option<Timeout>,
    /// `None` if the body is complete and within the limit, or is a gRPC stream.
    body_limit: Option<BodyLimit>,
    meter: Meter,
    effect: PossibleEffect,
    permit: RequestPermit,
    body_check: Option<Box<BodyCheck>>,
    /// `None` if the client is anonymous or no client has a rate limit.
    rate_meter: Option<RequestMeter>,
}

impl Admission {
    /// Takes a permit and computes the limits of a request. Returns `None` for a probe, which has none.
    pub(super) fn new(
        middleware: &Middleware,
        request: &mut Request,
        profile: Profile,
    ) -> Result<Option<Self>, Problem> {
        let Profile { responder, limit_override, headers } = profile;
        if request.method() == Method::CONNECT {
            return Err(reject_connect());
        }
        if responder.is_probe(request.uri().path()) {
            return Ok(None);
        }
        let rate_meter = match &middleware.rate_limits {
            Some(limits) if limits.is_enabled() => admit_at_rate(limits, request)?,
            _ => None,
        };
        let Some(permit) = middleware.in_flight.try_enter() else {
            let detail = "too many requests in flight on this node (`limits.max_in_flight`); \
                 retry with backoff";
            return Err(Problem::new(Code::Overloaded, detail));
        };
        let (deadline, timeout) = time_limits(middleware, request, profile)?;
        let peer = request_info::peer_address(request.extensions());
        let address = peer.map_or(Ipv4Addr::UNSPECIFIED.into(), |peer| peer.ip());
        let caller =
            middleware.authenticator.as_ref().map(|_| crate::Caller::of(request.extensions()));
        // This comes first, because it may take the body.
        let body_check = match (responder, middleware.operations.get()) {
            (Responder::Local, Some(operations)) => {
                operations.check(request, headers.has_option)?
            }
            _ => None,
        };
        Ok(Some(Self {
            body_check,
            rate_meter,
            deadline,
            timeout,
            body_limit: body_limit(middleware, request, profile),
            meter: middleware.bodies.admit(
                request,
                responder,
                limit_override,
                headers.has_coding,
            )?,
            effect: if request.method().is_safe() {
                PossibleEffect::None
            } else {
                PossibleEffect::Write
            },
            permit: RequestPermit::InFlight { _permit: permit, address, caller },
        }))
    }

    /// Calls `handler`. Each step that only some requests need wraps its future in another one.
    pub(super) fn start(
        &mut self,
        middleware: &Middleware,
        request: Request,
        handler: &mut dyn FnMut(Request) -> ResponseFuture,
    ) -> ResponseFuture {
        let mut fields = None;
        let mut unread = None;
        match self.body_check.take().map(|check| *check) {
            Some(BodyCheck::Merge(body_fields)) => fields = Some(body_fields),
            Some(BodyCheck::Unread(body)) => unread = Some(body),
            Some(BodyCheck::Rejected(credentials, problem)) => {
                let rejection = credentials.rejection_or(problem);
                return Box::pin(async move { rejection.await.into_response() });
            }
            None => (),
        }
        let mut metered = |mut request| {
            self.meter.request(&mut request);
            match fields.take() {
                Some(fields) => handler(fields.merge_into(request)),
                None => handler(request),
            }
        };
        let mut future = match &self.body_limit {
            Some(limit) => limit.call(&mut metered, request),
            None => metered(request),
        };
        if let Some(Deadline(at)) = self.deadline {
            future = Box::pin(for_caller(resilience::deadline::Deadline::new(at), future));
        }
        let Some(body) = unread else { return future };
        let timeout = middleware.limits.body_timeout();
        Box::pin(async move {
            match body.check(timeout).await {
                Ok(()) => future.await,
                Err(problem) => problem.into_response(),
            }
        })
    }

    /// Polls the handler until it responds or its time is up.
    pub(super) fn poll(
        &mut self,
        middleware: &Middleware,
        handler: &mut Handler,
        cx: &mut Context<'_>,
    ) -> Poll<Response> {
        let Self { timeout, body_limit, meter, permit, effect, .. } = self;
        let mut is_expired = false;
        loop {
            let polled =
                meter.scope.enter(|| middleware.long_polls.poll_handler(handler, permit, cx));
            if polled.is_ready() {
                return polled;
            }
            let Some(timeout) = timeout.as_mut() else { return Poll::Pending };
            if is_expired {
                return Poll::Ready(timeout::expired(*effect).into_response());
            }
            let last_data = || body_limit.as_ref()?.last_data();
            ready!(timeout.poll(|| last_data().max(meter.scope.progressed_at()), cx));
            // A handler that observes the same deadline has a more precise error, such as the upstream
            // that did not respond, so it is polled once more.
            is_expired = true;
        }
    }

    /// Releases the permit and the request body, and charges the response instead.
    pub(super) fn finish(self, middleware: &Middleware, response: &mut Response) {
        // A stream must also follow a limit that is configured after it has started.
        let stream_limiter = match (&self.rate_meter, self.permit.caller()) {
            (None, Some(caller)) if response.extensions().get::<Endless>().is_some() => {
                middleware.rate_limits.as_ref().and_then(|limits| limits.of_client(caller, None))
            }
            _ => None,
        };
        middleware.long_polls.admit_stream(response, self.permit);
        if self.body_limit.is_some_and(|limit| limit.is_disconnected()) {
            response.extensions_mut().insert(Undelivered);
        }
        self.meter.response(response, &middleware.bodies);
        if let Some(rate_meter) = self.rate_meter {
            rate_meter.finish(response);
        } else if let Some(limiter) = stream_limiter {
            limiter.charge_response(response);
        }
    }
}

/// Applies the rate limit of the request's client.
fn admit_at_rate(
    limits: &RateLimits,
    request: &mut Request,
) -> Result<Option<RequestMeter>, Problem> {
    if request_info::route(request.extensions()).is_some_and(|route| route.starts_with(GRPC_HEALTH))
    {
        return Ok(None);
    }
    let Some(limiter) = limits.of_request(request) else { return Ok(None) };
    let mut body = std::mem::take(request.body_mut());
    let admitted = limiter.admit(request.extensions(), &mut body);
    *request.body_mut() = body;
    let meter = admitted?;
    request.extensions_mut().insert(meter.clone());
    Ok(Some(meter))
}

/// `CONNECT` has no path, so no route can supply the `Allow` header.
fn reject_connect() -> Problem {
    let detail =
        format!("CONNECT is not allowed: this server is not a forward proxy; use one of {METHODS}");
    Problem::new(Code::MethodNotAllowed, detail).with_header(header::ALLOW, METHODS)
}

/// Returns the client's deadline, which also becomes an extension, and the timeout of the request.
fn time_limits(
    middleware: &Middleware,
    request: &mut Request,
    Profile { limit_override, headers, .. }: Profile,
) -> Result<(Option<Deadline>, Option<Timeout>), Problem> {
    let has_server_timeout = limit_override != Some(LimitOverride::Time);
    let limit = middleware.limits.request_timeout();
    let mut deadline = None;
    let mut allowed = None;
    if headers.has_deadline {
        let now = middleware.clock.now();
        deadline = Deadline::from_headers(request.headers(), now)?;
        if let Some(deadline) = deadline {
            request.extensions_mut().insert(deadline);
            // The handler has not started, so even a write has had no effect.
            allowed = Some(
                deadline.remaining(now).ok_or_else(|| timeout::expired(PossibleEffect::None))?,
            );
        }
    }
    let timeout = if has_server_timeout && allowed.is_none_or(|allowed| limit <= allowed) {
        // The server's timeout is the shorter one. Unlike a deadline, it restarts while the body flows.
        Some(Timeout::new(Instant::now() + limit, Some(Restart { limit, deadline })))
    } else {
        let end = allowed.and_then(|allowed| Instant::now().checked_add(allowed));
        end.map(|end| Timeout::new(end, None))
    };
    Ok((deadline, timeout))
}

/// Returns the limit to enforce on the body, if it needs one.
fn body_limit(
    middleware: &Middleware,
    request: &Request,
    Profile { responder, limit_override, .. }: Profile,
) -> Option<BodyLimit> {
    let body = request.body();
    if responder == Responder::Application || body.is_end_stream() {
        return None;
    }
    let is_endless = limit_override == Some(LimitOverride::Length);
    let max = if is_endless { u64::MAX } else { middleware.limits.max_body_bytes };
    let fits =
        request_info::is_body_received(request.extensions()) && body.size_hint().lower() <= max;
    // A proxied gRPC stream may be of any length and may be idle in one direction.
    let is_proxied_grpc = || {
        limit_override == Some(LimitOverride::Time)
            && request.version() == http::Version::HTTP_2
            && is_grpc(request.headers())
    };
    if fits || is_proxied_grpc() {
        return None;
    }
    Some(BodyLimit::new(MaxBody(max), middleware.limits.body_timeout()))
}

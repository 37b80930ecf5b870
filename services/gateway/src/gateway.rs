//! The state that all requests share, and the entry point for sending a request upstream.

use std::sync::Arc;
use std::time::Duration;

use api::headers::{ATTEMPT, EVENT_STREAM, LAST_EVENT_ID};
use arc_swap::ArcSwap;
use bytes::Bytes;
use chassis::auth::TokenVerifier;
use chassis::long_poll::mark;
use chassis::proxy::DrainPeriod;
use chassis::rate_limit::RateLimits;
use http::request::Parts;
use http::{Request, Response};
use resilience::deadline::Deadline;
use resilience::retry::{self, Repeat};
use resilience::{Clock, SystemClock};

use crate::access_log::AccessLog;
use crate::call::mirror::{MirroredRequest, Mirrors};
use crate::call::timeouts::Timeouts;
use crate::call::{Call, CallError, Plan, Upgrade, call};
use crate::message::body::{BoxBody, full};
use crate::message::headers::Pseudonym;
use crate::message::request_body::RequestBody;
use crate::message::trusted_proxies::TrustedProxies;
use crate::metrics::Metrics;
use crate::route_auth::KeyCaches;
use crate::routing::table::{Policy, RouteTable, SERVICE_POLICY, SERVICES};
use crate::spans::events::{Skipped, not_attempted};
use crate::upstream::Upstreams;
use crate::upstream::exposure::Audience;

/// The time within which one of Quartet's services responds, unless the request is a long poll.
const SERVICE_RESPONSE_TIME: Duration = Duration::from_secs(15);

/// A handle to the shared state, for the requests of one audience. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gateway {
    pub(crate) shared: Arc<Shared>,
    pub(crate) audience: Audience,
}

/// The components and settings that every request uses.
pub(crate) struct Shared {
    pub(crate) table: ArcSwap<RouteTable>,
    pub(crate) upstreams: Upstreams,
    pub(crate) metrics: Metrics,
    /// Idle timeout of response bodies and tunnels.
    pub(crate) idle_timeout: Duration,
    /// Upper limit for every route's timeout.
    pub(crate) max_timeout: Duration,
    pub(crate) pseudonym: Pseudonym,
    pub(crate) proxies: TrustedProxies,
    /// Limit of a request body, unless its route has one.
    pub(crate) max_body_bytes: u64,
    /// Idle timeout of a request body, unless its route has one.
    pub(crate) body_timeout: Duration,
    pub(crate) drain: Arc<DrainPeriod>,
    /// `None` without `auth.tokens_file`.
    pub(crate) tokens: Option<TokenVerifier>,
    pub(crate) rate_limits: RateLimits,
    pub(crate) key_caches: KeyCaches,
    pub(crate) mirrors: Mirrors,
    pub(crate) access_log: Option<Arc<AccessLog>>,
}

/// A request for an upstream, with the policy for sending it.
pub(crate) struct OutboundRequest {
    pub upstream: String,
    /// The URI is in origin form, and the headers are sanitized. Boxed because it is moved often.
    pub head: Box<Parts>,
    pub body: RequestBody,
    pub policy: Policy,
    /// The route sets `timeout_ms`, which then also limits the upload.
    pub has_route_timeout: bool,
    /// The client's own deadline.
    pub deadline: Option<std::time::Instant>,
    pub repeat: Repeat,
    /// The gateway has built the request so that a second execution is harmless, whatever its operation.
    pub is_deduplicated: bool,
    pub upgrade: Option<Upgrade>,
    /// The upstream may delay its response until an event occurs.
    pub is_long_poll: bool,
    /// A gRPC call on a route without a timeout. It may be a stream that stays idle for a long
    /// time.
    pub is_untimed_grpc: bool,
    /// The service that receives a mirrored request.
    pub mirror: Option<String>,
    pub failure_statuses: Option<Arc<[u16]>>,
}

/// A call that is ready to run. Its parts are boxed, because every enclosing future would otherwise
/// reserve space for the whole request.
pub(crate) enum PreparedCall {
    Ready { call: Box<Call>, mirrored: Option<Box<MirroredRequest>> },
    UnknownUpstream(String),
}

impl OutboundRequest {
    /// Wraps a request that the gateway originates, with its body in memory.
    pub(crate) fn own(service: &str, request: Request<Bytes>) -> Self {
        let (mut head, body) = request.into_parts();
        // An unsampled parent would stop an application from recording its own trace.
        let is_sampled = || telemetry::trace::current().is_some_and(|context| context.sampled);
        if SERVICES.contains(&service) || is_sampled() {
            telemetry::trace::inject(&mut head.headers);
        }
        Self {
            upstream: service.to_owned(),
            repeat: Repeat::of(&head.method, &head.headers),
            is_deduplicated: false,
            head: Box::new(head),
            body: RequestBody::new(full(body)),
            policy: SERVICE_POLICY,
            has_route_timeout: false,
            deadline: None,
            upgrade: None,
            is_long_poll: false,
            is_untimed_grpc: false,
            mirror: None,
            failure_statuses: None,
        }
    }
}

impl Gateway {
    /// Returns a handle that sends its requests on behalf of `audience`.
    pub(crate) fn for_audience(&self, audience: Audience) -> Self {
        Self { shared: Arc::clone(&self.shared), audience }
    }

    pub(crate) fn upstreams(&self) -> &Upstreams {
        &self.shared.upstreams
    }

    /// Sends a request to its upstream.
    pub(crate) fn send(
        &self,
        outbound: OutboundRequest,
    ) -> impl Future<Output = Result<Response<BoxBody>, CallError>> + use<'_> {
        self.execute(self.prepare(outbound))
    }

    /// Looks up the upstream and builds the call, whose timeout starts now.
    pub(crate) fn prepare(&self, outbound: OutboundRequest) -> PreparedCall {
        let Some(upstream) = self.shared.upstreams.get(&outbound.upstream) else {
            not_attempted(&outbound.upstream, Skipped::NoEndpoint);
            return PreparedCall::UnknownUpstream(outbound.upstream);
        };
        let plan = self.plan(&outbound, SystemClock.now());
        let call = Call::new(upstream, outbound.head, outbound.body, plan);
        let mut call = Box::new(Call { upgrade: outbound.upgrade, ..call });
        if !outbound.is_deduplicated {
            call.restrict_resends();
        }
        let mirrored =
            outbound.mirror.map(|service| Box::new(MirroredRequest::new(service, &call)));
        PreparedCall::Ready { call, mirrored }
    }

    /// Runs a call, and then sends its mirrored request.
    pub(crate) async fn execute(
        &self,
        prepared: PreparedCall,
    ) -> Result<Response<BoxBody>, CallError> {
        let (prepared, mirrored) = match prepared {
            PreparedCall::Ready { call, mirrored } => (call, mirrored),
            PreparedCall::UnknownUpstream(service) => {
                return Err(CallError::NoEndpoint { service });
            }
        };
        let Shared { metrics, mirrors, upstreams, .. } = &*self.shared;
        let Call { upstream, plan, .. } = &*prepared;
        let timer = metrics.time_call(upstream.name(), &upstream.calls, plan.timeouts.start);
        let result = if plan.is_long_poll {
            Box::pin(self.long_poll(&prepared)).await
        } else {
            call(&prepared, metrics).await
        };
        timer.ended(result.as_ref().ok().map(Response::status));
        if let Some(mirrored) = mirrored {
            mirrors.send(*mirrored, upstreams, metrics);
        }
        result
    }

    /// Runs a long poll until the gateway drains. It could otherwise delay the shutdown by a minute,
    /// and its client should use another gateway.
    async fn long_poll(&self, prepared: &Call) -> Result<Response<BoxBody>, CallError> {
        tokio::select! {
            result = mark(call(prepared, &self.shared.metrics)) => result,
            () = self.shared.drain.started().cancelled() => {
                Err(CallError::Draining { service: prepared.upstream.name().to_owned(), kind: "long poll" })
            }
        }
    }

    fn timeouts(
        &self,
        outbound: &OutboundRequest,
        is_service: bool,
        now: std::time::Instant,
    ) -> Timeouts {
        let client =
            outbound.deadline.map(|at| Deadline::after(now, at.saturating_duration_since(now)));
        let route_timeout = if outbound.is_untimed_grpc {
            outbound.policy.idle_timeout.unwrap_or(self.shared.idle_timeout)
        } else {
            outbound.policy.timeout.min(self.shared.max_timeout)
        };
        // The deadline of a gRPC client replaces the gateway's timeout, even if it is longer.
        let grpc_deadline = if outbound.is_untimed_grpc { client } else { None };
        let total = match grpc_deadline {
            Some(deadline) => deadline.remaining(now).unwrap_or_default(),
            None => route_timeout,
        };
        // The timeout of `SERVICE_POLICY` allows for long polls. Other requests take far less.
        let is_service = is_service && outbound.policy == SERVICE_POLICY;
        let expected =
            if is_service { route_timeout.min(SERVICE_RESPONSE_TIME) } else { route_timeout };
        Timeouts {
            start: now,
            total,
            restarts: !outbound.has_route_timeout
                && grpc_deadline.is_none()
                && outbound.body.upload().is_incomplete,
            per_try: outbound.policy.per_try,
            client,
            expected: (!outbound.is_long_poll).then_some(expected),
        }
    }

    fn plan(&self, outbound: &OutboundRequest, now: std::time::Instant) -> Plan {
        let is_service = SERVICES.contains(&&*outbound.upstream);
        let policy = &outbound.policy;
        let timeouts = self.timeouts(outbound, is_service, now);
        // A response may be idle for as long as its route or its gRPC client would wait for the headers.
        let is_chosen = outbound.has_route_timeout || outbound.is_untimed_grpc;
        let allowed = if is_chosen { timeouts.total } else { Duration::ZERO };
        // A protocol upgrade is never retried.
        let retries_max = if outbound.upgrade.is_some() { 0 } else { policy.retries };
        let mut downstream_retries = false;
        let mut accepts_event_stream = false;
        for (name, value) in &outbound.head.headers {
            match name.as_str() {
                ATTEMPT => downstream_retries = true,
                LAST_EVENT_ID => accepts_event_stream = true,
                "accept" => {
                    accepts_event_stream |=
                        value.to_str().is_ok_and(|accept| accept.contains(EVENT_STREAM))
                }
                _ => (),
            }
        }
        Plan {
            timeouts,
            retry: retry::Policy { retries_max, ..retry::Policy::default() },
            repeat: outbound.repeat,
            downstream_retries,
            selection: policy.selection,
            is_service,
            audience: self.audience,
            failure_statuses: outbound.failure_statuses.clone(),
            hedge: policy.hedge,
            is_long_poll: outbound.is_long_poll,
            send_deadline: timeouts.client.is_some()
                || !(outbound.is_untimed_grpc || accepts_event_stream),
            idle_timeout: policy.idle_timeout.unwrap_or(self.shared.idle_timeout.max(allowed)),
            reports_endpoint: policy.has_cookie || self.shared.access_log.is_some(),
            drain: Arc::clone(&self.shared.drain),
        }
    }
}

//! What every request shares: routes, upstreams and how to call them.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use chassis::field;
use chassis::long_poll::noted;
use http::request::Parts;
use http::{Request, Response};
use resilience::deadline::Deadline;
use resilience::retry::{self, Repeat};
use resilience::{Clock, SystemClock};

use tokio_util::sync::CancellationToken;

use crate::access_log::AccessLog;
use crate::call::mirror::{Copied, Mirrors};
use crate::call::timeouts::Timeouts;
use crate::call::{Call, CallError, Plan, Upgrade, call};
use crate::message::body::{BoxBody, full};
use crate::message::headers::Pseudonym;
use crate::message::request_body::Content;
use crate::message::trusted_proxies::Proxies;
use crate::metrics::Metrics;
use crate::routing::table::{Policy, SERVICE_POLICY, SERVICES, Table};
use crate::spans::events::{Skipped, not_attempted};
use crate::upstream::Upstreams;

/// The time within which one of Quartet's services responds, unless the request is a long poll.
const SERVICE_RESPONSE_TIME: Duration = Duration::from_secs(15);

/// The gateway's parts. Clones share them.
#[derive(Clone)]
pub(crate) struct Gateway {
    pub(crate) shared: Arc<Shared>,
}

pub(crate) struct Shared {
    pub(crate) table: ArcSwap<Table>,
    pub(crate) upstreams: Upstreams,
    pub(crate) metrics: Metrics,
    pub(crate) idle: Duration,
    /// No answer may take longer to begin.
    longest: Duration,
    pub(crate) us: Pseudonym,
    /// Those in front of us.
    pub(crate) proxies: Proxies,
    /// Cancelled when the gateway shuts down: event streams end, their readers go elsewhere. To clone the
    /// token itself takes a lock.
    pub(crate) draining: Arc<CancellationToken>,
    mirrors: Mirrors,
    pub(crate) access_log: Option<Arc<AccessLog>>,
}

/// A request on its way out: what it is and how it is to be served.
pub(crate) struct Outbound {
    pub upstream: String,
    /// Path and query in origin form; header cleaned. Boxed: it goes through many hands.
    pub head: Box<Parts>,
    pub body: Content,
    pub policy: Policy,
    /// The route sets `timeout_ms`, which then also limits the upload.
    pub is_timed: bool,
    /// The client's own deadline.
    pub deadline: Option<std::time::Instant>,
    pub repeat: Repeat,
    pub upgrade: Option<Upgrade>,
    /// Whether the upstream may hold its answer back until something happens.
    pub waits: bool,
    /// A call of gRPC, which may be a stream that says nothing for long, and for which no route sets a time.
    pub is_open: bool,
    /// The service that gets a copy.
    pub mirror: Option<String>,
}

impl Outbound {
    /// A request that the gateway makes itself, whole as it is.
    pub(crate) fn own(service: &str, request: Request<Bytes>) -> Self {
        let (mut head, body) = request.into_parts();
        telemetry::trace::inject(&mut head.headers);
        Self {
            upstream: service.to_owned(),
            repeat: Repeat::of(&head.method, &head.headers),
            head: Box::new(head),
            body: Content::new(full(body)),
            policy: SERVICE_POLICY,
            is_timed: false,
            deadline: None,
            upgrade: None,
            waits: false,
            is_open: false,
            mirror: None,
        }
    }
}

impl Gateway {
    pub(crate) fn new(
        upstreams: Upstreams,
        metrics: Metrics,
        (idle, longest): (Duration, Duration),
        (us, proxies, draining): (Pseudonym, Proxies, Arc<CancellationToken>),
        access_log: Option<Arc<AccessLog>>,
    ) -> Self {
        let (table, mirrors) = (ArcSwap::default(), Mirrors::default());
        let shared = Shared {
            table,
            upstreams,
            metrics,
            idle,
            longest,
            us,
            proxies,
            draining,
            mirrors,
            access_log,
        };
        Self { shared: Arc::new(shared) }
    }

    pub(crate) fn upstreams(&self) -> &Upstreams {
        &self.shared.upstreams
    }

    /// Sends a request to its upstream.
    ///
    /// No `async fn`, and what is prepared is in a box: every future on the way has room for all that it
    /// hands on.
    pub(crate) fn send(
        &self,
        outbound: Outbound,
    ) -> impl Future<Output = Result<Response<BoxBody>, CallError>> + use<'_> {
        let began = SystemClock.now();
        let prepared = self.prepare(outbound, began);
        async move {
            let (prepared, copy) = prepared?;
            let (service, waits) = (Arc::clone(&prepared.upstream), prepared.plan.waits);
            let measured = self.shared.metrics.call(service.name(), &service.calls, began);
            let calling = pin!(call(prepared, &self.shared.metrics));
            let answered = match waits {
                false => calling.await,
                true => tokio::select! {
                    answered = noted(calling) => answered,
                    // Nothing may come for a minute; its caller is better served by another gateway.
                    () = self.shared.draining.cancelled() => {
                        Err(CallError::Draining { service: service.name().to_owned() })
                    }
                },
            };
            measured.ended(answered.as_ref().ok().map(Response::status));
            if let Some(copy) = copy {
                self.shared.mirrors.send(*copy, self);
            }
            answered
        }
    }

    /// The call, and a copy of it if somebody gets one.
    fn prepare(
        &self,
        outbound: Outbound,
        now: std::time::Instant,
    ) -> Result<(Box<Call>, Option<Box<Copied>>), CallError> {
        let Some(upstream) = self.shared.upstreams.get(&outbound.upstream) else {
            not_attempted(&outbound.upstream, Skipped::NoEndpoint);
            return Err(CallError::NoEndpoint { service: outbound.upstream });
        };
        let plan = self.plan(&outbound, now);
        let call = Call::new(upstream, outbound.head, outbound.body, plan);
        let call = Box::new(Call { upgrade: outbound.upgrade, ..call });
        let copy = outbound.mirror.map(|service| Box::new(Copied::new(service, &call)));
        Ok((call, copy))
    }

    fn timeouts(&self, outbound: &Outbound, now: std::time::Instant) -> Timeouts {
        let client =
            outbound.deadline.map(|at| Deadline::after(now, at.saturating_duration_since(now)));
        let ours = match outbound.is_open {
            true => self.shared.idle,
            false => outbound.policy.timeout.min(self.shared.longest),
        };
        // The deadline of a gRPC client replaces the gateway's timeout, even if it is longer.
        let replaced = client.filter(|_| outbound.is_open);
        // The timeout of `SERVICE_POLICY` allows for long polls. Other requests take far less.
        let is_service =
            outbound.policy == SERVICE_POLICY && SERVICES.contains(&&*outbound.upstream);
        let expected = if is_service { ours.min(SERVICE_RESPONSE_TIME) } else { ours };
        Timeouts {
            began: now,
            total: replaced.map_or(ours, |client| client.remaining(now).unwrap_or_default()),
            restarts: !outbound.is_timed
                && replaced.is_none()
                && outbound.body.upload().is_incomplete,
            per_try: outbound.policy.per_try,
            client,
            expected: (!outbound.waits).then_some(expected),
        }
    }

    fn plan(&self, outbound: &Outbound, now: std::time::Instant) -> Plan {
        let (policy, timeouts) = (&outbound.policy, self.timeouts(outbound, now));
        // A protocol change is never tried twice (U3).
        let retries_max = if outbound.upgrade.is_some() { 0 } else { policy.retries };
        Plan {
            timeouts,
            retry: retry::Policy { retries_max, ..retry::Policy::default() },
            repeat: outbound.repeat,
            outer_retries: field(&outbound.head.headers, api::headers::ATTEMPT).is_some(),
            strategy: policy.strategy,
            hedge: policy.hedge,
            waits: outbound.waits,
            tell_deadline: timeouts.client.is_some()
                || !(outbound.is_open || wants_events(&outbound.head)),
            idle: self.shared.idle,
            is_logged: self.shared.access_log.is_some(),
            draining: Arc::clone(&self.shared.draining),
        }
    }
}

fn wants_events(head: &Parts) -> bool {
    let accept = head.headers.get(http::header::ACCEPT).and_then(|accept| accept.to_str().ok());
    field(&head.headers, api::headers::LAST_EVENT_ID).is_some()
        || accept.is_some_and(|accept| accept.contains(api::headers::EVENT_STREAM))
}

//! Request mirroring (shadowing): sends copies of requests to a second service and discards the
//! responses.
//!
//! A request is mirrored after the primary response has arrived, so it adds no latency, and only if
//! its whole body fit in the 64 KiB replay buffer. Mirrored requests are never retried, and are
//! dropped when too many are in flight.

use std::sync::Arc;
use std::time::Duration;

use api::headers::MIRRORED;
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use http_body_util::BodyExt as _;
use resilience::retry::{self, BodyState, Repeat};
use resilience::{Clock, SystemClock};
use runtime::Spawn as _;
use telemetry::trace::{InSpan as _, Span};
use tokio::sync::Semaphore;

use crate::call::timeouts::Timeouts;
use crate::call::{Call, Plan, call};
use crate::message::request_body::RequestBody;
use crate::metrics::Metrics;
use crate::routing::table::SERVICES;
use crate::upstream::Upstreams;

/// Maximum number of mirrored requests in flight.
const MAX_IN_FLIGHT: usize = 256;
/// Timeout of a mirrored request, including its response body.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Sends mirrored requests, up to a concurrency limit.
pub(crate) struct Mirrors(Arc<Semaphore>);

impl Default for Mirrors {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_IN_FLIGHT)))
    }
}

/// A copy of an upstream request.
pub(crate) struct MirroredRequest {
    service: String,
    head: Box<Parts>,
    body: RequestBody,
    plan: Plan,
}

impl MirroredRequest {
    pub(crate) fn new(service: String, call: &Call) -> Self {
        let mut head = call.head.clone();
        let marker = HeaderValue::from_static("true");
        head.headers.insert(HeaderName::from_static(MIRRORED), marker);
        Self { service, head, body: call.body.clone(), plan: call.plan.clone() }
    }
}

impl Mirrors {
    /// Sends a mirrored request in the background.
    pub(crate) fn send(&self, mirrored: MirroredRequest, upstreams: &Upstreams, metrics: &Metrics) {
        let Some(upstream) = upstreams.get(&mirrored.service) else { return };
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else { return };
        if mirrored.body.state() != BodyState::Complete {
            return;
        }
        let plan = Plan {
            timeouts: Timeouts {
                start: SystemClock.now(),
                total: TIMEOUT,
                restarts: false,
                client: None,
                ..mirrored.plan.timeouts
            },
            retry: retry::Policy { retries_max: 0, ..mirrored.plan.retry },
            is_service: SERVICES.contains(&upstream.name()),
            repeat: Repeat::Unsafe,
            hedge: false,
            send_deadline: true,
            ..mirrored.plan
        };
        let mirrored = Box::new(Call::new(upstream, mirrored.head, mirrored.body, plan));
        let metrics = metrics.clone();
        let tasks = upstreams.tasks();
        let span = Span::internal("mirror").subject(mirrored.upstream.name()).start();
        tasks.tracker.spawn_for_request_until("mirror", tasks.stop.clone(), async move {
            let exchange = async {
                let Ok(mut response) = Box::pin(call(&mirrored, &metrics)).await else { return };
                // Drain the body so that the connection can be reused.
                while let Some(Ok(_)) = response.body_mut().frame().await {}
            };
            let exchange = exchange.in_span(&span);
            let _ = tokio::time::timeout(TIMEOUT, exchange).await;
            drop(permit);
        });
    }
}

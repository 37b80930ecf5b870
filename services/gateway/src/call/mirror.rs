//! Copies of requests for a service whose answers nobody sees: a new version under real traffic.
//!
//! A copy is sent after the answer is there, so it delays nobody, and only if the whole body was kept
//! (64 KiB). Copies are never repeated, and dropped when too many are under way.

use std::sync::Arc;
use std::time::Duration;

use api::headers::MIRRORED;
use http::request::Parts;
use http::{HeaderName, HeaderValue};
use http_body_util::BodyExt as _;
use resilience::retry::{self, BodyState};
use resilience::{Clock, SystemClock};
use telemetry::trace::{InSpan as _, Span};
use tokio::sync::Semaphore;

use crate::call::timeouts::Timeouts;
use crate::call::{Call, Plan, call};
use crate::gateway::Gateway;
use crate::message::request_body::Content;

/// Copies that may be under way at once.
const UNDER_WAY_MAX: usize = 256;
/// How long a copy may take, its answer included.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Mirrors(Arc<Semaphore>);

impl Default for Mirrors {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(UNDER_WAY_MAX)))
    }
}

/// A request as it was sent.
pub(crate) struct Copied {
    service: String,
    head: Box<Parts>,
    body: Content,
    plan: Plan,
}

impl Copied {
    pub(crate) fn new(service: String, call: &Call) -> Self {
        let mut head = call.head.clone();
        let yes = HeaderValue::from_static("true");
        head.headers.insert(HeaderName::from_static(MIRRORED), yes);
        Self { service, head, body: call.body.clone(), plan: call.plan.clone() }
    }
}

impl Mirrors {
    /// Sends a copy and forgets about it.
    pub(crate) fn send(&self, copy: Copied, gateway: &Gateway) {
        let Some(upstream) = gateway.upstreams().get(&copy.service) else { return };
        let Ok(permit) = Arc::clone(&self.0).try_acquire_owned() else { return };
        if copy.body.state() != BodyState::Complete {
            return;
        }
        let plan = Plan {
            timeouts: Timeouts {
                began: SystemClock.now(),
                total: TIMEOUT,
                restarts: false,
                client: None,
                ..copy.plan.timeouts
            },
            retry: retry::Policy { retries_max: 0, ..copy.plan.retry },
            hedge: false,
            tell_deadline: true,
            ..copy.plan
        };
        let copy = Box::new(Call::new(upstream, copy.head, copy.body, plan));
        let (metrics, tasks) = (gateway.shared.metrics.clone(), gateway.upstreams().tasks());
        let stop = tasks.stop.clone();
        let span = Span::internal("mirror").subject(copy.upstream.name()).start();
        tasks.tracker.spawn(async move {
            let answered = async {
                let Ok(mut response) = Box::pin(call(copy, &metrics)).await else { return };
                // Read to its end, so that the connection can be used again.
                while let Some(Ok(_)) = response.body_mut().frame().await {}
            };
            let answered = answered.in_span(&span);
            let _ = stop.run_until_cancelled(tokio::time::timeout(TIMEOUT, answered)).await;
            drop(permit);
        });
    }
}
